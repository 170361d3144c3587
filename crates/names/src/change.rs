//! The updates that the registry sends to the DNS server's zone.

use std::net::Ipv4Addr;

use crate::Hostname;
use crate::marker::{HELD_LABEL, is_marker};

/// A live name with one of its addresses. If several containers have the same pair, it is reported once for each.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AddressRecord {
    /// The fully qualified DNS name.
    pub hostname: Hostname,
    /// The IPv4 address that the name resolves to.
    pub address: Ipv4Addr,
}

impl AddressRecord {
    /// Returns the name for which network policy counts it, in lower case and without the final dot.
    pub fn policy_name(&self) -> Option<&str> {
        let name = self.hostname.folded().trim_end_matches('.');
        match name.strip_prefix(HELD_LABEL) {
            None if is_marker(&self.hostname) => None,
            held => held.or(Some(name)),
        }
    }
}

/// An update of the live address records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ZoneChange {
    /// Add this A record to the zone.
    Added(AddressRecord),
    /// Remove this A record, which was added earlier, from the zone.
    Removed(AddressRecord),
    /// Like `Removed`, but because its peer cannot be reached. The container may still have the name.
    Hidden(AddressRecord),
}
