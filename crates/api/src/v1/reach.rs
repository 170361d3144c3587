//! The [queries](super::query) about a container's resolver and gateway, and their replies (docs/protocol/extensions.md).

use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

/// Where a route leads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextHop {
    /// The name of the outgoing interface.
    pub interface: String,
    /// The gateway; null if the destination is on the link.
    pub gateway: Option<IpAddr>,
    /// The source address that the kernel chooses.
    pub source: Option<IpAddr>,
}

/// A packet that arrives at a gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forward {
    /// The gateway's address.
    pub gateway: Ipv4Addr,
    /// The packet's source.
    pub from: Ipv4Addr,
    /// Its destination.
    pub to: Ipv4Addr,
}

/// What the gateway's sysctls and routes do with that packet. Its firewall is not considered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Forwarding {
    /// The destination is an address of the gateway.
    Local,
    /// It is forwarded there.
    Onward(NextHop),
    /// It is dropped, because the sysctl of this name is 0.
    Off(String),
    /// It is dropped, because the route lookup fails with this error.
    NoRoute(String),
}

/// A name that a container looks up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resolve {
    /// The container's address.
    pub from: Ipv4Addr,
    /// The name, to which the container's search domains apply.
    pub name: String,
}

/// The result of that lookup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resolved {
    /// The resolver that gave the result, or `/etc/hosts`. Empty if none was asked.
    pub resolver: String,
    /// Whether the container's own configuration chose it. Otherwise that is unknown, and Weft's server was tried.
    pub is_configured: bool,
    /// Whether it is the DNS server of the container's host.
    pub is_weft: bool,
    /// What it said.
    pub answer: Answer,
    /// The upstream resolvers of that host that do not respond.
    pub silent_upstream: Vec<String>,
}

/// What a resolver has said.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// The name has these IPv4 addresses.
    Addresses(Vec<Ipv4Addr>),
    /// The name does not exist, or has no IPv4 address.
    NoSuchName,
    /// The resolver returned an error, such as SERVFAIL.
    Failed,
    /// Nothing came back in time.
    Timeout,
    /// The query could not be delivered, with this error.
    Unreachable(String),
    /// Nothing can be concluded, for this reason.
    Untested(String),
}
