//! The DNS server's copy of the live names, indexed for forward and reverse lookups.
//!
//! A zone has one owner, which applies changes between queries. Reading therefore needs no lock or copy, and never
//! calls the registry. A name is found by its hash. Only on a miss does an ordered set tell whether any name is below
//! it, in which case it exists without addresses (an empty non-terminal, RFC 8020).

mod history;
mod local;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::ops::Bound;
use std::sync::Arc;

use wire::{Cidr, Ipv4Cidr, Ipv6Prefix, PeerName};

use crate::choice::Choice;
use crate::key::{Labels, NameKey};
use crate::marker::{is_marker, marked_reverse_name, marker_name, stopping_name};
use crate::message::ZoneName;
use crate::rank::{Rank, select_best};
use crate::{AddressRecord, Hostname, Outlook, Recall, ZoneChange};
use history::FormerNames;
pub use history::LastSeen;
pub use local::{LocalNames, LocalNetworks};

/// The subnets of all named networks, each with the other subnets of its network if this host has that.
pub type Parts = BTreeMap<Ipv4Cidr, BTreeSet<Ipv4Cidr>>;

/// The address records of one domain, and the reverse mapping from addresses to names.
#[derive(Debug)]
pub struct Zone {
    domain: Hostname,
    domain_key: Box<[u8]>,
    soa_name: ZoneName,
    /// The addresses of each name, keyed without the domain. An address appears once for each container that has it.
    addresses: HashMap<Arc<[u8]>, Vec<Replica>>,
    /// The same names in order.
    order: BTreeSet<Arc<[u8]>>,
    former: FormerNames,
    /// The reverse index: each pair of address and name, with a reference count. It includes names of other domains.
    names: BTreeMap<NameOfAddress, u32>,
    /// The names that the owners of each address have marked as its reverse name.
    reverse_names: HashMap<Ipv4Addr, Vec<Hostname>>,
    record_count: usize,
    /// The prefix of the IPv6 addresses, and the name of its markers.
    ipv6: Option<(Ipv6Prefix, Hostname)>,
    /// For each address that also exists in IPv6, the number of its markers.
    ipv6_markers: HashMap<Ipv4Addr, u32>,
    /// The name of the markers for containers that are being stopped, and how many of them an address has.
    stopping_name: Option<Hostname>,
    stopping: HashMap<Ipv4Addr, u32>,
    /// The names that have a remembered record of each peer.
    remembered: BTreeMap<PeerName, BTreeSet<Arc<[u8]>>>,
    outlook: Outlook,
    parts: Parts,
    local: LocalNetworks,
    us: PeerName,
    /// Whether this host's own names are still being registered.
    is_starting: bool,
}

/// One name of an address. The external names of an address sort after its others.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct NameOfAddress {
    address: Ipv4Addr,
    is_external: bool,
    /// `None` only as the start of a range.
    hostname: Option<Hostname>,
}

impl From<AddressRecord> for NameOfAddress {
    fn from(record: AddressRecord) -> Self {
        Self {
            address: record.address,
            is_external: record.is_external,
            hostname: Some(record.hostname),
        }
    }
}

/// One address of a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Replica {
    pub(crate) address: Ipv4Addr,
    origin: PeerName,
    /// Whether it is only the last known address.
    is_remembered: bool,
    /// Whether it had an IPv6 address when it was last known.
    had_ipv6: bool,
}

impl Replica {
    const fn live(record: &AddressRecord) -> Self {
        Self {
            address: record.address,
            origin: record.origin,
            is_remembered: false,
            had_ipv6: false,
        }
    }
}

/// The result of looking a name up in the zone.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ZoneLookup<'a> {
    /// The name has these addresses, at least one.
    Addresses(&'a [Replica]),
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
            stopping_name: stopping_name(&domain),
            domain,
            domain_key,
            addresses: HashMap::new(),
            order: BTreeSet::new(),
            former: FormerNames::default(),
            names: BTreeMap::new(),
            reverse_names: HashMap::new(),
            record_count: 0,
            ipv6: None,
            ipv6_markers: HashMap::new(),
            stopping: HashMap::new(),
            remembered: BTreeMap::new(),
            outlook: Outlook::default(),
            parts: Parts::new(),
            local: LocalNetworks::new(),
            us: PeerName::UNKNOWN,
            is_starting: false,
        }
    }

    /// Makes an empty zone serve the IPv6 addresses with this prefix.
    #[must_use]
    pub fn with_ipv6_prefix(self, prefix: Option<Ipv6Prefix>) -> Self {
        let ipv6 = prefix.and_then(|prefix| Some((prefix, marker_name(prefix, &self.domain)?)));
        Self { ipv6, ..self }
    }

    /// Sets the peer whose records are on this host.
    #[must_use]
    pub fn on_host(self, us: PeerName) -> Self {
        Self { us, ..self }
    }

    /// Sets whether this host's own names are still being registered.
    pub const fn set_starting(&mut self, is_starting: bool) {
        self.is_starting = is_starting;
    }

    /// Sets which subnets belong to one named network.
    pub fn set_parts(&mut self, parts: Parts) {
        self.parts = parts;
    }

    /// Returns whether an address is in any named network.
    pub(crate) fn is_in_some_network(&self, address: Ipv4Addr) -> bool {
        let contains = |subnet: &Ipv4Cidr| Cidr::from(*subnet).contains(address.into());
        self.parts.keys().any(contains)
    }

    /// Returns whether an address is in the named network that has this subnet.
    pub(crate) fn is_in_network(&self, subnet: Ipv4Cidr, address: Ipv4Addr) -> bool {
        let contains = |subnet: &Ipv4Cidr| Cidr::from(*subnet).contains(address.into());
        contains(&subnet) || self.parts.get(&subnet).into_iter().flatten().any(contains)
    }

    /// Returns whether all names have arrived that this host waits for after its start.
    pub const fn is_complete(&self) -> bool {
        !self.is_starting && !self.outlook.is_arrival_near && !self.outlook.is_syncing
    }

    /// Returns whether a name that is not in the zone may still arrive, so that a query for it should wait.
    pub(crate) fn may_arrive(&self, below: &[u8]) -> bool {
        self.is_starting
            || self.outlook.is_arrival_near
            || self.outlook.is_syncing && (self.knows(below) || self.knows_choice(below))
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
            ZoneChange::Added(record) if is_marker(&record.hostname) => {
                self.apply_marker(&record, 1)
            }
            ZoneChange::Removed(record) | ZoneChange::Hidden(record)
                if is_marker(&record.hostname) =>
            {
                self.apply_marker(&record, -1)
            }
            ZoneChange::Added(record) => self.add(record),
            ZoneChange::Removed(record) | ZoneChange::Hidden(record) => self.remove(record),
            ZoneChange::Remembered(record) if is_marker(&record.hostname) => {}
            ZoneChange::Remembered(record) => self.remember(&record),
            ZoneChange::Outlook(outlook) => self.set_outlook(*outlook),
        }
    }

    fn apply_marker(&mut self, marker: &AddressRecord, difference: i32) {
        if let Some(name) = marked_reverse_name(&marker.hostname) {
            return self.mark_reverse_name(marker.address, name, difference > 0);
        }

        let name = Some(&marker.hostname);
        let counts = if name == self.ipv6.as_ref().map(|(_, name)| name) {
            &mut self.ipv6_markers
        } else if name == self.stopping_name.as_ref() {
            &mut self.stopping
        } else {
            return;
        };
        let count = counts.remove(&marker.address).unwrap_or(0);
        let count = count.saturating_add_signed(difference);
        if count > 0 {
            counts.insert(marker.address, count);
        }
    }

    fn mark_reverse_name(&mut self, address: Ipv4Addr, name: Hostname, is_added: bool) {
        let names = self.reverse_names.entry(address).or_default();
        if is_added {
            names.push(name);
        } else if let Some(position) = names.iter().position(|known| *known == name) {
            names.swap_remove(position);
        }

        if names.is_empty() {
            self.reverse_names.remove(&address);
        }
    }

    /// Returns the IPv6 address of a replica, if it has one.
    pub(crate) fn ipv6_address_of(&self, replica: Replica) -> Option<Ipv6Addr> {
        let (prefix, _) = self.ipv6.as_ref()?;
        let has_ipv6 = replica.had_ipv6 || self.ipv6_markers.contains_key(&replica.address);
        has_ipv6.then(|| prefix.address(replica.address))
    }

    /// Returns the IPv6 address that is derived from an address, if it exists.
    pub(crate) fn ipv6_address(&self, address: Ipv4Addr) -> Option<Ipv6Addr> {
        let (prefix, _) = self.ipv6.as_ref()?;
        self.ipv6_markers
            .contains_key(&address)
            .then(|| prefix.address(address))
    }

    fn add(&mut self, record: AddressRecord) {
        let key = NameKey::from_text(record.hostname.folded());
        let replica = Replica::live(&record);
        self.record_count += 1;
        *self.names.entry(record.into()).or_insert(0) += 1;

        if let Some(below) = self.below_domain(key.as_bytes()) {
            self.insert(below, replica);
        }
    }

    fn remember(&mut self, record: &AddressRecord) {
        let key = NameKey::from_text(record.hostname.folded());
        let Some(below) = self.below_domain(key.as_bytes()) else {
            return;
        };
        let replica = Replica {
            is_remembered: true,
            had_ipv6: self.ipv6_markers.contains_key(&record.address),
            ..Replica::live(record)
        };
        self.insert(below, replica);
        self.remembered
            .entry(record.origin)
            .or_default()
            .insert(below.into());
    }

    /// Adds a replica to a name, in place of a remembered one with its address and origin.
    fn insert(&mut self, below: &[u8], replica: Replica) {
        let Some(replicas) = self.addresses.get_mut(below) else {
            self.former.handle_first_address(below);
            let below: Arc<[u8]> = below.into();
            self.order.insert(Arc::clone(&below));
            self.addresses.insert(below, vec![replica]);
            return;
        };
        if self.remembered.contains_key(&replica.origin) {
            let identity = (replica.address, replica.origin);
            replicas.retain(|old| !old.is_remembered || (old.address, old.origin) != identity);
        }
        replicas.push(replica);
    }

    fn remove(&mut self, record: AddressRecord) {
        let key = NameKey::from_text(record.hostname.folded());
        let replica = Replica::live(&record);
        let named = NameOfAddress::from(record);
        let Some(count) = self.names.get_mut(&named) else {
            return;
        };
        self.record_count -= 1;
        *count -= 1;
        if *count == 0 {
            self.names.remove(&named);
        }

        if let Some(below) = self.below_domain(key.as_bytes()) {
            self.remove_replicas(below, |replicas| {
                if let Some(position) = replicas.iter().position(|known| *known == replica) {
                    replicas.swap_remove(position);
                }
            });
        }
    }

    fn set_outlook(&mut self, outlook: Outlook) {
        let is_forgotten = |origin: &PeerName, _: &mut _| !outlook.recall.contains_key(origin);
        for (origin, names) in Vec::from_iter(self.remembered.extract_if(.., is_forgotten)) {
            for below in names {
                self.remove_replicas(&below, |replicas| {
                    replicas.retain(|replica| !replica.is_remembered || replica.origin != origin);
                });
            }
        }
        self.outlook = outlook;
    }

    /// Removes replicas from a name, and the name if none is left.
    fn remove_replicas(&mut self, below: &[u8], remove: impl FnOnce(&mut Vec<Replica>)) {
        let Some(replicas) = self.addresses.get_mut(below) else {
            return;
        };
        remove(replicas);
        if replicas.is_empty() {
            self.addresses.remove(below);
            self.order.remove(below);
            self.former.handle_last_address(below);
        }
    }

    /// Looks a name up, and returns which of its addresses the client asks for.
    ///
    /// A client puts `one`, `near` or `all` before a name to choose among its addresses. A container may have such a
    /// name itself, so `one.near.web` is tried first as it stands, then as `near.web`, and then as `web`.
    pub(crate) fn resolve(&self, mut below: &[u8]) -> (ZoneLookup<'_>, Choice) {
        let mut found = self.find(below);
        let mut choice = Choice::default();
        while !matches!(found, ZoneLookup::Addresses(_))
            && let Some(shorter) = choice.take_label(below)
        {
            (choice, below) = shorter;
            if let addresses @ ZoneLookup::Addresses(_) = self.find(below) {
                found = addresses;
            }
        }
        (found, choice)
    }

    /// Replaces `best` with the addresses of a name that have the best [`Rank`]. For example, a container that is
    /// stopping is left out while another one serves the name. The result is empty only if all are [`Rank::Outdated`].
    pub(crate) fn select<'a>(
        &self,
        replicas: impl Iterator<Item = &'a Replica>,
        is_near: bool,
        best: &mut Vec<Replica>,
    ) {
        let ranked = replicas.map(|replica| (self.rank(*replica, is_near), *replica));
        select_best(ranked, best);
    }

    /// Returns the addresses that a client gets for a name, each with its host.
    pub fn serving(&self, name: &Hostname) -> BTreeMap<Ipv4Addr, PeerName> {
        let key = NameKey::from_text(name.folded());
        let mut best = Vec::new();
        if let Some(below) = self.below_domain(key.as_bytes())
            && let ZoneLookup::Addresses(all) = self.find(below)
        {
            self.select(all.iter(), false, &mut best);
        }
        BTreeMap::from_iter(best.iter().map(|replica| (replica.address, replica.origin)))
    }

    /// Returns the addresses in a subnet that have a name, each once for every name.
    pub fn named_in(&self, subnet: Ipv4Cidr) -> impl Iterator<Item = Ipv4Addr> {
        let first = NameOfAddress {
            address: subnet.address(),
            is_external: false,
            hostname: None,
        };
        let addresses = self.names.range(first..).map(|(name, _)| name.address);
        addresses.take_while(move |address| Cidr::from(subnet).contains((*address).into()))
    }

    /// Rates how likely an address is to serve a client. `is_near` says that the client prefers this host.
    fn rank(&self, replica: Replica, is_near: bool) -> Rank {
        if replica.is_remembered {
            // Its host has left or restarted, so this is only the last address that we knew.
            match self.outlook.recall.get(&replica.origin) {
                Some(Recall::Failure) => Rank::Outdated,
                Some(Recall::Addresses) | None => Rank::Remembered,
            }
        } else if self.outlook.unreachable.contains(&replica.origin) {
            Rank::Unreachable
        } else if self.stopping.contains_key(&replica.address) {
            Rank::Stopping
        } else if is_near && replica.origin == self.us {
            Rank::Near
        } else {
            Rank::Serving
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
        let after = (Bound::Excluded(below), Bound::Unbounded);
        let next = self.order.range::<[u8], _>(after).next();
        if below.is_empty() || next.is_some_and(|next| next.starts_with(below)) {
            ZoneLookup::Empty
        } else {
            ZoneLookup::NxDomain
        }
    }

    /// Returns the names below a name, without that. All are keys without the domain.
    pub(crate) fn names_below<'a>(&'a self, parent: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let after = (Bound::Excluded(parent), Bound::Unbounded);
        let following = self.order.range::<[u8], _>(after);
        following.map_while(move |name| name.strip_prefix(parent))
    }

    /// Returns whether a replica runs on this host.
    pub(crate) fn is_here(&self, replica: &Replica) -> bool {
        replica.origin == self.us
    }

    /// Returns the reverse name of an address: the one that its owner has marked, or else the alphabetically first.
    /// External names count only if the address has no other, because any host can add them.
    pub(crate) fn name_of(&self, address: Ipv4Addr) -> Option<&Hostname> {
        let start = NameOfAddress {
            address,
            is_external: false,
            hostname: None,
        };
        let (first, _) = self.names.range(start..).next()?;
        if first.address != address {
            return None;
        }

        let marked = self.reverse_names.get(&address).into_iter().flatten();
        let registered = marked.filter_map(|name| {
            let wanted = NameOfAddress {
                hostname: Some(name.clone()),
                ..*first
            };
            self.names.get_key_value(&wanted).map(|(found, _)| found)
        });
        registered.min().unwrap_or(first).hostname.as_ref()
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
