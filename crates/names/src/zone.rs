//! The DNS server's copy of the live names, indexed for forward and reverse lookups.
//!
//! A zone has one owner, which applies changes between queries. Reading therefore needs no lock or copy, and never
//! calls the registry. A name is found by its hash. Only on a miss does an ordered set tell whether any name is below
//! it, in which case it exists without addresses (an empty non-terminal, RFC 8020).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::ops::Bound;
use std::sync::Arc;

use wire::Ipv6Prefix;

use crate::key::{Labels, NameKey};
use crate::marker::{is_marker, marker_name};
use crate::message::ZoneName;
use crate::{AddressRecord, Hostname, ZoneChange};

/// The address records of one domain, and the reverse mapping from addresses to names.
#[derive(Debug)]
pub struct Zone {
    domain: Hostname,
    domain_key: Box<[u8]>,
    soa_name: ZoneName,
    /// Addresses by name below the domain; one that several containers have is there as often.
    addresses: HashMap<Arc<[u8]>, Vec<Ipv4Addr>>,
    /// The same names in order.
    order: BTreeSet<Arc<[u8]>>,
    /// How often an address has a name. Names of other domains are here too.
    names: BTreeMap<(Ipv4Addr, Option<Hostname>), u32>,
    record_count: usize,
    /// The prefix of the IPv6 addresses, and the name of its markers.
    ipv6: Option<(Ipv6Prefix, Hostname)>,
    /// How many of those markers an address has.
    marked: HashMap<Ipv4Addr, u32>,
}

/// The result of looking a name up in the zone.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ZoneLookup<'a> {
    /// The name has these addresses, at least one.
    Addresses(&'a [Ipv4Addr]),
    /// The name exists without addresses: it is the apex, or has names below it.
    Empty,
    /// The name does not exist.
    NxDomain,
}

impl Zone {
    /// Creates an empty zone.
    pub fn new(domain: Hostname) -> Self {
        let domain_key = NameKey::from_text(domain.folded()).as_bytes().into();
        Self {
            soa_name: ZoneName::from_hostname(&domain),
            domain,
            domain_key,
            addresses: HashMap::new(),
            order: BTreeSet::new(),
            names: BTreeMap::new(),
            record_count: 0,
            ipv6: None,
            marked: HashMap::new(),
        }
    }

    /// Makes an empty zone serve the IPv6 addresses with this prefix.
    #[must_use]
    pub fn with_ipv6_prefix(self, prefix: Option<Ipv6Prefix>) -> Self {
        let ipv6 = prefix.and_then(|prefix| Some((prefix, marker_name(prefix, &self.domain)?)));
        Self { ipv6, ..self }
    }

    /// Returns the zone's domain.
    pub const fn domain(&self) -> &Hostname {
        &self.domain
    }

    /// Returns the number of address records, counting each container's separately.
    pub const fn record_count(&self) -> usize {
        self.record_count
    }

    /// Applies an update from the registry. Removing a record that was never added changes nothing.
    pub fn apply(&mut self, change: ZoneChange) {
        match change {
            ZoneChange::Added(live) if is_marker(&live.hostname) => self.mark(&live, 1),
            ZoneChange::Removed(live) | ZoneChange::Hidden(live) if is_marker(&live.hostname) => {
                self.mark(&live, -1)
            }
            ZoneChange::Added(live) => self.add(live),
            ZoneChange::Removed(live) | ZoneChange::Hidden(live) => self.remove(live),
        }
    }

    fn mark(&mut self, marker: &AddressRecord, difference: i32) {
        if self
            .ipv6
            .as_ref()
            .is_some_and(|(_, name)| *name == marker.hostname)
        {
            let count = self
                .marked
                .remove(&marker.address)
                .unwrap_or(0)
                .saturating_add_signed(difference);
            self.marked
                .extend((count > 0).then_some((marker.address, count)));
        }
    }

    /// Returns the IPv6 address that is derived from an address, if it exists.
    pub(crate) fn ipv6_address(&self, address: Ipv4Addr) -> Option<Ipv6Addr> {
        let (prefix, _) = self.ipv6.as_ref()?;
        self.marked
            .contains_key(&address)
            .then(|| prefix.address(address))
    }

    fn add(&mut self, live: AddressRecord) {
        let AddressRecord { hostname, address } = live;
        self.record_count += 1;
        let key = NameKey::from_text(hostname.folded());
        *self.names.entry((address, Some(hostname))).or_insert(0) += 1;
        let Some(below) = self.below_domain(key.as_bytes()) else {
            return;
        };
        if let Some(addresses) = self.addresses.get_mut(below) {
            addresses.push(address);
            return;
        }
        let below: Arc<[u8]> = below.into();
        self.order.insert(Arc::clone(&below));
        self.addresses.insert(below, vec![address]);
    }

    fn remove(&mut self, live: AddressRecord) {
        let AddressRecord { hostname, address } = live;
        let key = NameKey::from_text(hostname.folded());
        let named = (address, Some(hostname));
        let Some(count) = self.names.get_mut(&named) else {
            return;
        };
        self.record_count -= 1;
        *count -= 1;
        if *count == 0 {
            self.names.remove(&named);
        }
        let Some(below) = self.below_domain(key.as_bytes()) else {
            return;
        };
        let Some(addresses) = self.addresses.get_mut(below) else {
            return;
        };
        if let Some(at) = addresses.iter().position(|known| *known == address) {
            addresses.swap_remove(at);
        }
        if addresses.is_empty() {
            self.addresses.remove(below);
            self.order.remove(below);
        }
    }

    /// Strips the zone's domain from a name in [`NameKey`] form. The result is empty for the domain itself, and `None`
    /// for a name outside it.
    pub(crate) fn below_domain<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        key.strip_prefix(&*self.domain_key)
    }

    /// Looks up a name in the zone. `below` is the result of [`Self::below_domain`].
    pub(crate) fn find(&self, below: &[u8]) -> ZoneLookup<'_> {
        if let Some(addresses) = self.addresses.get(below) {
            return ZoneLookup::Addresses(addresses);
        }
        let behind = (Bound::Excluded(below), Bound::Unbounded);
        let next = self.order.range::<[u8], _>(behind).next();
        if below.is_empty() || next.is_some_and(|next| next.starts_with(below)) {
            ZoneLookup::Empty
        } else {
            ZoneLookup::NxDomain
        }
    }

    /// Returns the alphabetically first name of an address.
    pub(crate) fn name_of(&self, address: Ipv4Addr) -> Option<&Hostname> {
        let names = self.names.range((address, None)..);
        let ((found, name), _) = names.take(1).next()?;
        name.as_ref().filter(|_| *found == address)
    }

    /// Returns the zone's name for its SOA record.
    pub(crate) const fn soa_name(&self) -> &ZoneName {
        &self.soa_name
    }
}

/// Parses the IPv4 address of a reverse-lookup (PTR) name. `below` is the name in [`NameKey`] form, without
/// `in-addr.arpa.`.
pub(crate) fn reverse_address(below: &[u8]) -> Option<Ipv4Addr> {
    let mut labels = Labels(below);
    let mut octets = [0; 4];
    for octet in &mut octets {
        let label = labels.next()?;
        *octet = read_octet(label)?;
    }
    labels.next().is_none().then_some(octets.into())
}

/// Like [`reverse_address`], for a name without `ip6.arpa.`.
pub(crate) fn reverse_ipv6_address(below: &[u8]) -> Option<Ipv6Addr> {
    let (labels, rest) = below.as_chunks::<2>();
    let digit = |bits: u128, &[length, digit]: &[u8; 2]| {
        let value = char::from(digit).to_digit(16).filter(|_| length == 1)?;
        Some(bits << 4 | u128::from(value))
    };
    let bits = labels.iter().try_fold(0, digit)?;
    (labels.len() == 32 && rest.is_empty()).then(|| Ipv6Addr::from_bits(bits))
}

/// Returns whether a label is a decimal octet of an IPv4 address.
pub(crate) fn is_octet(label: &[u8]) -> bool {
    read_octet(label).is_some()
}

fn read_octet(label: &[u8]) -> Option<u8> {
    let is_number = matches!(label.len(), 1..=3) && label.iter().all(u8::is_ascii_digit);
    let text = std::str::from_utf8(label).ok().filter(|_| is_number)?;
    text.parse().ok()
}

#[cfg(test)]
mod tests;
