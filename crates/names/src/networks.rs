//! Named networks: what a host says about its own, and which subnet a name gets (docs/internals/networks.md).

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use wire::{Cidr, Ipv4Cidr};

use crate::Hostname;
use crate::marker::NETWORK_LABELS;
use crate::origin_table::EntryKey;

/// The most networks of one host.
pub const NETWORKS_MAX: usize = 1024;
/// The longest name of a network, in bytes.
pub const NAME_BYTES_MAX: usize = 200;
/// The prefix length of a chosen subnet in a large range.
const PREFIX_LEN: u8 = 22;
/// The prefix length of the smallest subnet that is chosen.
const PREFIX_LEN_MAX: u8 = 29;
/// A small range is divided into 2^3 subnets.
const DIVISION_BITS: u8 = 3;
/// The most subnets that are tried for one name.
const CANDIDATES_MAX: u32 = 4096;
/// What precedes the network's name in the container id of its marker.
const ID_PREFIX: &str = "weave:network:";

/// A network as one host has it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Network {
    /// The name, which makes it one network on all hosts.
    pub name: String,
    /// The subnet.
    pub subnet: Ipv4Cidr,
    /// Whether the user gave the subnet.
    pub is_fixed: bool,
    /// A hash of the rules and other settings that all hosts should share.
    pub settings: u32,
}

/// A request that says which networks this peer has. It replaces the previous one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SetNetworks(pub Vec<Network>);

impl Network {
    /// Returns whether an address is in the subnet.
    pub fn contains(&self, address: Ipv4Addr) -> bool {
        Cidr::from(self.subnet).contains(address.into())
    }

    /// Returns whether the subnet shares an address with another.
    pub fn overlaps(&self, subnet: Ipv4Cidr) -> bool {
        Cidr::from(self.subnet).overlaps(&subnet.into())
    }

    /// Returns the entry that publishes the network, unless the domain is too long for it.
    pub(crate) fn marker(&self, domain: &Hostname) -> Option<EntryKey> {
        let name = format!(
            "{NETWORK_LABELS}{}.{}.{:08x}.{}",
            self.subnet.prefix_len(),
            if self.is_fixed { "fixed" } else { "chosen" },
            self.settings,
            domain.folded()
        );
        Some(EntryKey {
            hostname: Hostname::parse(&name).ok()?,
            container: format!("{ID_PREFIX}{}", self.name).into(),
            address: self.subnet.address(),
        })
    }

    /// Reads a peer's entry, if it is a well-formed marker of a network.
    pub(crate) fn from_marker(marker: &EntryKey) -> Option<Self> {
        let mut labels = marker
            .hostname
            .folded()
            .strip_prefix(NETWORK_LABELS)?
            .split('.');
        let subnet = Ipv4Cidr::new(marker.address, labels.next()?.parse().ok()?)?;
        let network = Self {
            name: marker.container.strip_prefix(ID_PREFIX)?.to_owned(),
            subnet,
            is_fixed: labels.next()? == "fixed",
            settings: u32::from_str_radix(labels.next()?, 16).ok()?,
        };
        (Cidr::from(subnet).network() == subnet.into()).then_some(network)
    }
}

/// Returns the subnets of a range in the order in which a name tries them. All releases must agree on that order.
pub fn candidates(name: &str, range: Ipv4Cidr) -> impl Iterator<Item = Ipv4Cidr> + use<> {
    let prefix_len = PREFIX_LEN.max(range.prefix_len() + DIVISION_BITS);
    let count = match prefix_len {
        ..=PREFIX_LEN_MAX => 1_u32 << (prefix_len - range.prefix_len()),
        _ => 0,
    };

    // The count is a power of two, so an odd step visits every subnet once.
    let hash = fnv1a(name.as_bytes());
    let first = (hash >> 32) as u32;
    let step = (hash >> 16) as u32 | 1;
    (0..count.min(CANDIDATES_MAX)).filter_map(move |attempt| {
        let index = first.wrapping_add(step.wrapping_mul(attempt)) % count;
        let base = range.address().to_bits() + (index << (32 - prefix_len));
        Ipv4Cidr::new(Ipv4Addr::from_bits(base), prefix_len)
    })
}

/// The 64-bit FNV-1a hash, with a final multiplication that spreads the last byte over the high bits.
fn fnv1a(bytes: &[u8]) -> u64 {
    let hash = bytes.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    });
    hash.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// What the choice of a subnet depends on.
pub struct Surroundings<'a> {
    /// The allocation range.
    pub range: Ipv4Cidr,
    /// The networks of reachable peers, and this host's networks of other names.
    pub present: Vec<&'a Network>,
    /// The last known networks of peers that cannot be reached.
    pub absent: Vec<&'a Network>,
    /// Returns whether any container is known to have an address in a subnet.
    pub is_in_use: &'a dyn Fn(Ipv4Cidr) -> bool,
    /// Returns whether a subnet should be left to containers outside networks.
    pub is_needed_otherwise: &'a dyn Fn(Ipv4Cidr) -> bool,
    /// Returns whether this host can get an address in a subnet now.
    pub is_available: &'a dyn Fn(Ipv4Cidr) -> bool,
}

impl Surroundings<'_> {
    /// Chooses the subnet of a network in which this host has no address. `current` is the one that it had so far. Hosts
    /// that see each other choose alike, so an unused network moves until they agree.
    pub fn choose(&self, name: &str, current: Option<Ipv4Cidr>) -> Option<Ipv4Cidr> {
        let has_same_name = |network: &&&Network| network.name == name;
        let present = self.present.iter().filter(has_same_name);
        let absent = self.absent.iter().filter(has_same_name);

        let mut known = Vec::from_iter(present.map(|network| (network.subnet, network.is_fixed)));
        // Hosts may disagree about the subnet. A container that restarts must still return to the subnet in which the
        // network's other containers are.
        if let Some(current) = current
            && known.iter().any(|(subnet, _)| *subnet == current)
            && (self.is_in_use)(current)
        {
            return Some(current);
        }

        known.extend(
            absent
                .map(|network| (network.subnet, network.is_fixed))
                .chain(current.map(|subnet| (subnet, false)))
                .filter(|(subnet, _)| (self.is_available)(*subnet)),
        );
        known.retain(|(subnet, _)| !self.yields(name, *subnet));
        known.sort();
        known.dedup();
        if let [(only, _)] = known[..] {
            return Some(only);
        }

        // Prefer a subnet that is in use, then one that the user gave, then the one that the name tries first.
        let rank = |(subnet, is_fixed): &(Ipv4Cidr, bool)| {
            let position = candidates(name, self.range).position(|tried| tried == *subnet);
            (!(self.is_in_use)(*subnet), !is_fixed, position, *subnet)
        };
        let best = known.into_iter().min_by_key(rank).map(|(subnet, _)| subnet);
        best.or_else(|| self.first_unused(name))
    }

    /// Returns whether a name must leave a subnet to a network of another name. If the other is neither fixed nor in
    /// use, the alphabetically later name yields.
    fn yields(&self, name: &str, subnet: Ipv4Cidr) -> bool {
        let mut others = self.present.iter().filter(|network| network.name != name);
        others.any(|other| {
            other.overlaps(subnet)
                && (other.is_fixed || *other.name < *name || (self.is_in_use)(other.subnet))
        })
    }

    /// Returns the first candidate that nothing else has, preferably one in which this host can get an address.
    fn first_unused(&self, name: &str) -> Option<Ipv4Cidr> {
        let mut available = self
            .unused(name)
            .filter(|subnet| (self.is_available)(*subnet));
        available.next().or_else(|| self.unused(name).next())
    }

    /// Returns the candidates of a name that nothing else has.
    pub fn unused(&self, name: &str) -> impl Iterator<Item = Ipv4Cidr> {
        let others = self.present.iter().chain(&self.absent);
        let others = others.filter(|network| network.name != name);
        // Most networks have a candidate as their subnet, and are found without a search.
        let size = candidates(name, self.range)
            .next()
            .map(|subnet| subnet.prefix_len());
        let (taken, odd): (BTreeSet<_>, BTreeSet<_>) = others
            .map(|network| network.subnet)
            .partition(|subnet| Some(subnet.prefix_len()) == size);

        candidates(name, self.range).filter(move |subnet| {
            let overlaps = |other: &Ipv4Cidr| Cidr::from(*other).overlaps(&(*subnet).into());
            !taken.contains(subnet)
                && !odd.iter().any(overlaps)
                && !(self.is_needed_otherwise)(*subnet)
                && !(self.is_in_use)(*subnet)
        })
    }
}

#[cfg(test)]
mod tests;
