//! Requests about who had an address, so that a container that returns gets it again (docs/internals/ipam.md).

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use wire::Range;

use crate::address::Subnet;

/// A container as it is recognised after a stop or a recreation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenant {
    /// Its runtime and its name, as `docker/db`.
    pub name: String,
    /// Its id, if that is known.
    pub container: Option<String>,
    /// A hash of its DNS names and rules, if those are known.
    pub fingerprint: Option<String>,
}

impl Tenant {
    /// Returns a tenant whose names and rules are not known.
    pub fn new(runtime: &str, name: &str, container: Option<&str>) -> Self {
        Self {
            name: format!("{runtime}/{name}"),
            container: container.map(str::to_owned),
            fingerprint: None,
        }
    }

    /// Returns whether two tenants have the same name, or are the same container under two names.
    pub fn matches(&self, other: &Self) -> bool {
        self.name == other.name || self.container.is_some() && self.container == other.container
    }

    /// Returns whether the name has the form of those that Docker and Podman make up, such as `happy_turing`. Such a
    /// container is rarely started twice, and its removal may go unreported.
    pub(crate) fn has_generated_name(&self) -> bool {
        let is_word =
            |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_lowercase());
        let name = self.name.split_once('/').map_or("", |(_, name)| name);
        name.split_once('_')
            .is_some_and(|(adjective, surname)| is_word(adjective) && is_word(surname))
    }
}

/// An address that a tenant has or had.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tenancy {
    /// The address.
    pub address: Ipv4Addr,
    /// Who had it last.
    pub tenant: Tenant,
    /// Whether the tenant asked for exactly this address.
    pub is_fixed: bool,
    /// Whether the tenant's container has been removed.
    pub is_removed: bool,
}

impl Tenancy {
    /// Returns whether a matching tenant also has the same DNS names and rules. Without fingerprints, it must
    /// be the same container. One without an id counts as that, unless the container has been removed.
    pub fn is_unchanged_for(&self, tenant: &Tenant) -> bool {
        if tenant.name != self.tenant.name {
            false
        } else if tenant.fingerprint.is_some() && self.tenant.fingerprint.is_some() {
            tenant.fingerprint == self.tenant.fingerprint
        } else if tenant.container.is_some() {
            tenant.container == self.tenant.container
        } else {
            !self.is_removed
        }
    }
}

/// Lists the tenancies in a subnet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recall {
    /// Where; `None` is the default subnet.
    pub subnet: Option<Subnet>,
    /// Only those with this tenant's name or container.
    pub tenant: Option<Tenant>,
}

/// Changes which free addresses are allocated last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remember {
    /// This address, which must be in use, is a tenant's.
    Tenant(Ipv4Addr, Tenant),
    /// This address, which must be in use, was asked for exactly.
    Fixed(Ipv4Addr),
    /// This address was given up on purpose.
    Nothing(Ipv4Addr),
    /// These subnets have a part for fixed addresses. They replace the earlier ones, and are not stored.
    SetAside(Vec<DividedSubnet>),
    /// These subnets belong to named networks, so only a request inside one gets its addresses. One outside the range gets
    /// stand-ins. They replace the earlier ones, and are not stored.
    Networks(Vec<Range>),
}

/// A subnet of which only a part is meant for allocation, as with Docker's `--ip-range`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DividedSubnet {
    /// All of it.
    pub subnet: Range,
    /// The part for allocation.
    pub dynamic: Range,
}
