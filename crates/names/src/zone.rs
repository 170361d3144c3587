//! What lives under which name, as whoever answers questions sees it.
//!
//! A zone has one owner, who applies changes between two questions: so reading needs no lock and no
//! copy, and the registry is never asked. A name that is asked for is found by its hash; only where there is
//! none an ordered set tells whether anything is below it, for then it exists, without addresses
//! (RFC 8020).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::Ipv4Addr;
use std::ops::Bound;
use std::sync::Arc;

use crate::key::{Labels, NameKey};
use crate::message::ZoneName;
use crate::{AddressRecord, Hostname, ZoneChange};

/// The names of one domain, and the names of addresses.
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
}

/// What there is at a name of the domain.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Found<'a> {
    /// These addresses, at least one.
    Addresses(&'a [Ipv4Addr]),
    /// No addresses, but the name exists: there are others below it.
    Empty,
    /// Nothing.
    Nothing,
}

impl Zone {
    /// An empty one.
    pub fn new(domain: Hostname) -> Self {
        let domain_key = NameKey::from_text(domain.folded()).as_bytes().into();
        Self {
            soa_name: ZoneName::at(&domain),
            domain,
            domain_key,
            addresses: HashMap::new(),
            order: BTreeSet::new(),
            names: BTreeMap::new(),
            record_count: 0,
        }
    }

    /// Its domain.
    pub const fn domain(&self) -> &Hostname {
        &self.domain
    }

    /// Addresses of names that live, each as often as somebody has it.
    pub const fn record_count(&self) -> usize {
        self.record_count
    }

    /// Follows a change of what lives. What vanishes without having appeared changes nothing.
    pub fn apply(&mut self, change: ZoneChange) {
        match change {
            ZoneChange::Added(live) => self.add(live),
            ZoneChange::Removed(live) => self.remove(live),
        }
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

    /// The part of a name that is below the domain; empty for the domain itself.
    pub(crate) fn below_domain<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        key.strip_prefix(&*self.domain_key)
    }

    /// What there is at this name below the domain.
    pub(crate) fn find(&self, below: &[u8]) -> Found<'_> {
        if let Some(addresses) = self.addresses.get(below) {
            return Found::Addresses(addresses);
        }
        let behind = (Bound::Excluded(below), Bound::Unbounded);
        let next = self.order.range::<[u8], _>(behind).next();
        if below.is_empty() || next.is_some_and(|next| next.starts_with(below)) {
            Found::Empty
        } else {
            Found::Nothing
        }
    }

    /// The first name that an address has.
    pub(crate) fn name_of(&self, address: Ipv4Addr) -> Option<&Hostname> {
        let names = self.names.range((address, None)..);
        let ((found, name), _) = names.take(1).next()?;
        name.as_ref().filter(|_| *found == address)
    }

    /// How the domain is named in its own record.
    pub(crate) const fn soa_name(&self) -> &ZoneName {
        &self.soa_name
    }
}

/// The address that a reverse name is about: what stands below `in-addr.arpa.`, read backwards.
pub(crate) fn reverse_address(below: &[u8]) -> Option<Ipv4Addr> {
    let mut labels = Labels(below);
    let mut octets = [0; 4];
    for octet in &mut octets {
        let label = labels.next()?;
        *octet = read_octet(label)?;
    }
    labels.next().is_none().then_some(octets.into())
}

/// Whether a label is a part of an address.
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
