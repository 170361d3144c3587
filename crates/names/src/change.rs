//! The updates that the registry sends to the DNS server's zone.

use std::net::Ipv4Addr;

use crate::Hostname;

/// A live name with one of its addresses. If several containers have the same pair, it is reported once for each.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AddressRecord {
    /// The fully qualified DNS name.
    pub hostname: Hostname,
    /// The IPv4 address that the name resolves to.
    pub address: Ipv4Addr,
}

/// An update of the live address records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ZoneChange {
    /// Add this A record to the zone.
    Added(AddressRecord),
    /// Remove this A record, which was added earlier, from the zone.
    Removed(AddressRecord),
}
