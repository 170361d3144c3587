//! The commands that ask the daemon or examine the host, and print the result.

pub(crate) mod access;
pub(crate) mod acknowledge;
pub(crate) mod attach;
pub(crate) mod bridges;
pub(crate) mod clients;
pub(crate) mod compose;
pub(crate) mod containers;
pub(crate) mod doctor;
pub(crate) mod encryption;
pub(crate) mod explain;
pub(crate) mod flows;
pub(crate) mod kube;
pub(crate) mod log;
pub(crate) mod names;
pub(crate) mod ping;
pub(crate) mod policy;
pub(crate) mod proxy;
pub(crate) mod verbs;
pub(crate) mod wireguard;
