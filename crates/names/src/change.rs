//! The updates that the registry sends to the DNS server's zone.

use std::net::Ipv4Addr;

use crate::Hostname;

/// A live name with one of its addresses. If several containers have the same pair, it is reported once for each.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AddressRecord {
    /// The name.
    pub hostname: Hostname,
    /// Its address.
    pub address: Ipv4Addr,
}

/// An update of the live address records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ZoneChange {
    /// The record was added.
    Added(AddressRecord),
    /// A record that had been added was removed.
    Removed(AddressRecord),
}
