//! What can be asked of a registry.

use std::net::Ipv4Addr;

use crate::Hostname;

/// Registers an address of a container under a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Add {
    /// The name.
    pub hostname: Hostname,
    /// The container's id, or a word that begins with `weave:`.
    pub container: String,
    /// The address.
    pub address: Ipv4Addr,
    /// Whether somebody gave it this name: nobody else knows of it, so it is to be remembered. A container's own
    /// is found again.
    pub is_manual: bool,
}

/// Deletes those of our own entries that have all of this; without any, all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Remove {
    /// The name, in whatever case.
    pub hostname: Option<Hostname>,
    /// The container's id.
    pub container: Option<String>,
    /// The address.
    pub address: Option<Ipv4Addr>,
}

/// Deletes the names of a container's address, except these and those that somebody gave.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retain {
    /// The container's id.
    pub container: String,
    /// The address.
    pub address: Ipv4Addr,
    /// The names to keep.
    pub hostnames: Vec<Hostname>,
}

/// Takes all present and future names of a container out of DNS without forgetting them, or puts them back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Suspend {
    /// The container's id.
    pub container: String,
    /// Whether the names are out of DNS.
    pub is_suspended: bool,
}

/// Why a name was not registered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddError {
    /// There is no registry.
    #[error("DNS is disabled (--no-dns)")]
    Disabled,
    /// The name must be stored, and the state cannot be written for this reason.
    #[error("{0}")]
    NotSaved(String),
    /// It is in no domain of ours. Users are not troubled with that.
    #[error("{hostname} is not in the domain {domain}")]
    OutsideDomain {
        /// The name.
        hostname: Hostname,
        /// Our domain.
        domain: Hostname,
    },
    /// The id of its container is longer than any.
    #[error("the container's id has more than {limit} bytes")]
    LongContainer {
        /// Most bytes it may have.
        limit: usize,
    },
    /// There are too many.
    #[error("this peer has reached the limit of {limit} names")]
    Full {
        /// Most names a peer may have.
        limit: usize,
    },
}
