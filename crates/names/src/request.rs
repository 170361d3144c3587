//! The requests that change this peer's entries in the replicated DNS name table, and the errors of a registration.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use wire::Ipv6Prefix;

use wire::ethernet::MacAddr;

use crate::Hostname;

/// The container id of names for addresses that belong to no container.
pub const EXTERN: &str = "weave:extern";

/// A request to register a DNS name for an address of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddName {
    /// The fully qualified DNS name to register.
    pub hostname: Hostname,
    /// The container's id, or a pseudo id that begins with `weave:` for an address that belongs to no container.
    pub container: String,
    /// The IPv4 address that the name resolves to.
    pub address: Ipv4Addr,
    /// Whether a user added the name manually, so that it must be stored on disk. A container's own names are
    /// rediscovered instead.
    pub is_manual: bool,
}

/// A request to delete this peer's DNS entries that match all given fields. With no field given, it deletes all of
/// them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemoveNames {
    /// The DNS name to match, ignoring case.
    pub hostname: Option<Hostname>,
    /// The container id to match.
    pub container: Option<String>,
    /// The IPv4 address to match.
    pub address: Option<Ipv4Addr>,
}

/// A request to delete the DNS names of a container's address, except the listed ones and those that were added
/// manually.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetainNames {
    /// The container's id.
    pub container: String,
    /// The container address whose names are pruned.
    pub address: Ipv4Addr,
    /// The names to keep. The first one that is registered is the reverse name of the address.
    pub hostnames: Vec<Hostname>,
}

/// A request to take all present and future names of a container out of DNS without forgetting them, or to put them
/// back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SuspendNames {
    /// The container's id.
    pub container: String,
    /// `true` takes the names out of DNS, and `false` puts them back.
    pub is_suspended: bool,
    /// Whether the container is being stopped. Its addresses are then answered only for names that have no other.
    pub is_stopping: bool,
    /// Further names, which network policy counts for the container's named addresses, but DNS never answers.
    pub withheld: Vec<Hostname>,
}

/// A request that says which of this peer's addresses get AAAA records. It replaces the previous one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SetIpv6Addresses {
    /// The prefix of the containers' IPv6 addresses, if they have any.
    pub prefix: Option<Ipv6Prefix>,
    /// The IPv4 addresses whose derived IPv6 address is on an interface.
    pub addresses: BTreeSet<Ipv4Addr>,
}

/// Why a name was not registered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddError {
    /// DNS is turned off.
    #[error("DNS is disabled (--no-dns)")]
    Disabled,
    /// A manually added name could not be saved to disk. Holds the error text.
    #[error("{0}")]
    NotSaved(String),
    /// The name is outside our domain. This is not reported to users as a failure.
    #[error("{hostname} is not in the domain {domain}")]
    OutsideDomain {
        /// The name.
        hostname: Hostname,
        /// Our domain.
        domain: Hostname,
    },
    /// The name is one of those that Weft uses itself.
    #[error("{0} is reserved: names must not begin with '~ipv6.' or '~held.'")]
    Reserved(Hostname),
    /// The container id is too long.
    #[error("the container's id has more than {limit} bytes")]
    LongContainer {
        /// The limit in bytes.
        limit: usize,
    },
    /// This peer has reached its limit of names.
    #[error("this peer has reached the limit of {limit} names")]
    Full {
        /// Most names a peer may have.
        limit: usize,
    },
}

/// A request that says which MAC addresses this peer's containers were given by their users. It replaces the previous one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SetMacs(pub BTreeSet<MacAddr>);
