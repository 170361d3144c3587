//! IPv6 markers: the entries of the name table that say which addresses also exist in IPv6 (docs/protocol/dns.md).
//!
//! An entry has room only for an IPv4 address. To say that the address also exists in IPv6, its owner registers it
//! once more under the name `~ipv6.PREFIX.DOMAIN`, which Weave Net relays like any other. The tilde sorts last, so
//! peers that do not know markers still answer a PTR query with the real name. There are five more kinds of marker.
//! `~held.NAME` stands for a name of a suspended container. `~held.~stopping.DOMAIN` lists the addresses of
//! containers that are being stopped.
//! `~ipv6.~ptr.NAME` says that NAME is the reverse name of an address. `~ipv6.~net.…` stands for a [named network](crate::networks).
//! `~ipv6.~mac.MAC.DOMAIN` says that a container of its origin was given that MAC address.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use wire::Ipv6Prefix;
use wire::ethernet::MacAddr;

use crate::Hostname;

/// The first label of an IPv6 marker.
const FIRST_LABEL: &str = "~ipv6.";
/// The first label of the marker for a name that DNS does not answer but network policy counts.
pub(crate) const HELD_LABEL: &str = "~held.";
/// The second label of the marker for containers that are being stopped.
pub(crate) const STOPPING_LABEL: &str = "~stopping.";
/// The first labels of the marker for a reverse name.
pub(crate) const REVERSE_LABELS: &str = "~ipv6.~ptr.";
/// The first labels of the marker for a named network.
pub(crate) const NETWORK_LABELS: &str = "~ipv6.~net.";
/// The first labels of the marker for a given MAC address.
pub(crate) const MAC_LABELS: &str = "~ipv6.~mac.";

/// Which of this peer's addresses exist in IPv6.
#[derive(Debug)]
pub(crate) struct Markers {
    pub(crate) prefix: Option<Ipv6Prefix>,
    pub(crate) name: Option<Hostname>,
    pub(crate) addresses: BTreeSet<Ipv4Addr>,
}

/// Returns the name of the markers for a prefix, unless the domain is too long for it.
pub(crate) fn marker_name(prefix: Ipv6Prefix, domain: &Hostname) -> Option<Hostname> {
    Hostname::parse(&format!(
        "{FIRST_LABEL}{}.{}",
        prefix.hex(),
        domain.folded()
    ))
    .ok()
}

/// Returns the name of the marker for a suspended name, unless that is too long.
pub(crate) fn held_name(name: &Hostname) -> Option<Hostname> {
    Hostname::parse(&format!("{HELD_LABEL}{}", name.folded())).ok()
}

/// Returns the name of the marker for containers that are being stopped, unless the domain is too long for it.
pub(crate) fn stopping_name(domain: &Hostname) -> Option<Hostname> {
    Hostname::parse(&format!("{HELD_LABEL}{STOPPING_LABEL}{}", domain.folded())).ok()
}

/// Returns the name of the marker for a reverse name, unless that is too long.
pub(crate) fn reverse_marker_name(name: &Hostname) -> Option<Hostname> {
    Hostname::parse(&format!("{REVERSE_LABELS}{}", name.folded())).ok()
}

/// Returns the reverse name that a marker stands for, if it is such a marker.
pub(crate) fn marked_reverse_name(marker: &Hostname) -> Option<Hostname> {
    Hostname::parse(marker.folded().strip_prefix(REVERSE_LABELS)?).ok()
}

/// Returns the name of the marker for a given MAC address, unless the domain is too long for it.
pub(crate) fn mac_marker_name(mac: MacAddr, domain: &Hostname) -> Option<Hostname> {
    let digits = mac.to_string().replace(':', "-");
    Hostname::parse(&format!("{MAC_LABELS}{digits}.{}", domain.folded())).ok()
}

/// Returns the MAC address that a marker stands for, if it is such a marker.
pub(crate) fn marked_mac(marker: &Hostname) -> Option<MacAddr> {
    let rest = marker.folded().strip_prefix(MAC_LABELS)?;
    rest.split('.').next()?.replace('-', ":").parse().ok()
}

/// Returns whether a name is that of an IPv6 marker.
pub(crate) fn is_ipv6_marker(name: &Hostname) -> bool {
    let rest = name.folded().strip_prefix(FIRST_LABEL);
    rest.is_some_and(|rest| !rest.starts_with('~'))
}

/// Returns whether a name is that of the marker for a suspended name.
pub(crate) fn is_held(name: &Hostname) -> bool {
    name.folded().starts_with(HELD_LABEL)
}

/// Returns whether a name is that of any marker.
pub(crate) fn is_marker(name: &Hostname) -> bool {
    name.folded().starts_with(FIRST_LABEL) || is_held(name)
}
