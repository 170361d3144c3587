//! The bridge, ports and firewall of a host, and the lab that provides the hosts.

pub(crate) mod firewall;
mod forwarding;
pub(crate) mod lab;
pub(crate) mod repair;
pub(crate) mod unusual_hosts;
