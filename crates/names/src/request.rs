//! The requests that a registry accepts, and the errors of a registration.

use std::net::Ipv4Addr;

use crate::Hostname;

/// Registers an address of a container under a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddName {
    /// The name.
    pub hostname: Hostname,
    /// The container's id, or a word that begins with `weave:`.
    pub container: String,
    /// The address.
    pub address: Ipv4Addr,
    /// Whether a user added the name manually, so that it must be stored on disk. A container's own names are
    /// rediscovered instead.
    pub is_manual: bool,
}

/// Deletes our own entries that match all given fields. With no field given, it deletes all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemoveNames {
    /// The name, in whatever case.
    pub hostname: Option<Hostname>,
    /// The container's id.
    pub container: Option<String>,
    /// The address.
    pub address: Option<Ipv4Addr>,
}

/// Deletes the names of a container's address, except the listed ones and those that were added manually.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetainNames {
    /// The container's id.
    pub container: String,
    /// The address.
    pub address: Ipv4Addr,
    /// The names to keep.
    pub hostnames: Vec<Hostname>,
}

/// Takes all present and future names of a container out of DNS without forgetting them, or puts them back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SuspendNames {
    /// The container's id.
    pub container: String,
    /// Whether the names are out of DNS.
    pub is_suspended: bool,
}

/// Why a name was not registered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddError {
    /// DNS is turned off.
    #[error("DNS is disabled (--no-dns)")]
    Disabled,
    /// The name must be stored, and the state cannot be written for this reason.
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
