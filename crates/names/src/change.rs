//! What those who answer questions hear from the registry.

use std::net::Ipv4Addr;

use crate::Hostname;

/// A name that lives, with one address of it. Several containers may have the same one: then it is told
/// once for each.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AddressRecord {
    /// The name.
    pub hostname: Hostname,
    /// Its address.
    pub address: Ipv4Addr,
}

/// A change of what lives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ZoneChange {
    /// It came.
    Added(AddressRecord),
    /// One that had come went.
    Removed(AddressRecord),
}
