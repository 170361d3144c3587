//! Addresses of containers and hosts, and the ring that divides them among hosts.

pub(crate) mod backup;
pub(crate) mod commands;
pub(crate) mod faults;
pub(crate) mod fixed;
pub(crate) mod ipv6;
pub(crate) mod requests;
pub(crate) mod ring;
