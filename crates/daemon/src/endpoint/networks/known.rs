//! The networks that this host knows of. They are stored, so that their subnets are left alone while their hosts are away.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use ipam::address::Subnet;
use ipam::network::UnfitSubnet;
use ipam::snapshot::IpamCounts;
use names::networks::{NETWORKS_MAX, Network};
use node::NodeSnapshot;
use platform::store::Store;
use serde::{Deserialize, Serialize};
use wire::quote::printable;
use wire::{Ipv4Cidr, PeerName};

use super::error::NetworkError;

/// The name of the record.
const RECORD: &str = "named_networks";
/// The name of the record with the networks that this host has left.
const FORMER_RECORD: &str = "former_networks";
/// How long a reachable peer must lack a network before that is forgotten. Its names arrive some time after it does.
const FORGET_AFTER: Duration = Duration::from_secs(20);
/// The most networks of peers that are known, counting each variant once.
const VARIANTS_MAX: usize = 4096;

/// This host's networks and those of its peers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Known {
    /// This host's networks by name, with the runtimes that have them.
    own: BTreeMap<String, (Network, BTreeSet<String>)>,
    others: BTreeMap<Network, Holders>,
    /// The networks that this host has left, oldest first.
    former: Vec<Network>,
}

/// The peers that have a network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Holders {
    /// The reachable peers that publish it now.
    present: BTreeSet<PeerName>,
    /// The peers that published it earlier. One that is reachable or removed has the time since which that is so.
    absent: BTreeMap<PeerName, Option<Instant>>,
}

/// A network in the record.
#[derive(Serialize, Deserialize)]
struct Stored {
    name: String,
    subnet: String,
    is_fixed: bool,
    settings: u32,
    /// The runtimes of this host that have it.
    runtimes: BTreeSet<String>,
    /// The peers that have it.
    peers: BTreeSet<String>,
}

/// Returns a subnet, if a network can have it.
pub(super) fn check_possible(subnet: Ipv4Cidr, ipam: &IpamCounts) -> Result<Subnet, UnfitSubnet> {
    ipam::network::check_subnet(subnet, ipam.range, ipam.default_subnet)
}

impl Stored {
    fn network(&self) -> Option<Network> {
        Some(Network {
            name: self.name.clone(),
            subnet: self.subnet.parse().ok()?,
            is_fixed: self.is_fixed,
            settings: self.settings,
        })
    }
}

impl Known {
    pub(super) fn load(store: &Store) -> Self {
        let read = |record| {
            let stored = store.get::<Vec<Stored>>(record).unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot load the saved networks");
                None
            });
            let stored = stored.into_iter().flatten();
            stored.filter_map(|stored| Some((stored.network()?, stored)))
        };

        let mut known = Self {
            former: read(FORMER_RECORD).map(|(network, _)| network).collect(),
            ..Self::default()
        };
        for (network, stored) in read(RECORD) {
            for peer in stored.peers.iter().filter_map(|peer| peer.parse().ok()) {
                let holders = known.others.entry(network.clone()).or_default();
                holders.absent.insert(peer, None);
            }
            for runtime in &stored.runtimes {
                known.set_own(network.clone(), Some(runtime));
            }
        }
        known
    }

    pub(super) fn save(&self, store: &Store) {
        let stored = |network: &Network, runtimes, peers| Stored {
            name: network.name.clone(),
            subnet: network.subnet.to_string(),
            is_fixed: network.is_fixed,
            settings: network.settings,
            runtimes,
            peers,
        };
        let own = self.own.values();
        let own = own.map(|(network, runtimes)| stored(network, runtimes.clone(), BTreeSet::new()));
        let others = self.others.iter().map(|(network, holders)| {
            let peers = holders.present.iter().chain(holders.absent.keys());
            stored(
                network,
                BTreeSet::new(),
                peers.map(PeerName::to_string).collect(),
            )
        });

        let former = self.former.iter();
        let former = former.map(|network| stored(network, BTreeSet::new(), BTreeSet::new()));

        let mut batch = store.batch();
        batch.put(RECORD, &Vec::from_iter(own.chain(others)));
        batch.put(FORMER_RECORD, &Vec::from_iter(former));
        if !store.has(&batch) {
            store.commit_eventually(&batch);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.own.is_empty() && self.others.is_empty()
    }

    pub(super) fn own(&self, name: &str) -> Option<&Network> {
        self.own.get(name).map(|(network, _)| network)
    }

    /// Returns the networks that this host has left.
    pub(super) fn former(&self) -> impl Iterator<Item = &Network> {
        self.former.iter()
    }

    pub(super) fn all_own(&self) -> impl Iterator<Item = &Network> {
        self.own.values().map(|(network, _)| network)
    }

    /// Returns one of this host's networks, with the runtimes that have it.
    pub(super) fn with_runtimes(&self, name: &str) -> Option<&(Network, BTreeSet<String>)> {
        self.own.get(name)
    }

    pub(super) fn own_count(&self) -> usize {
        self.own.len()
    }

    /// Returns the networks of this host that may have to move: those whose name or addresses another network has too.
    pub(super) fn own_with_rivals(&self) -> Vec<Network> {
        let mut all = Vec::from_iter(self.all());
        all.sort_by_key(|network| network.subnet.address());
        let mut contested = BTreeSet::new();
        for (index, network) in all.iter().enumerate() {
            let later = all[index + 1..].iter();
            for other in later.take_while(|other| network.overlaps(other.subnet)) {
                if other.name != network.name {
                    contested.extend([&network.name, &other.name]);
                }
            }
        }

        let differs = |other: &&Network| {
            self.own(&other.name)
                .is_some_and(|own| own.subnet != other.subnet)
        };
        contested.extend(self.others.keys().filter(differs).map(|other| &other.name));
        let own = contested.into_iter().filter_map(|name| self.own(name));
        own.cloned().collect()
    }

    pub(super) fn of_runtime(&self, runtime: &str) -> impl Iterator<Item = &Network> {
        let own = self.own.values();
        own.filter_map(move |(network, runtimes)| runtimes.contains(runtime).then_some(network))
    }

    /// Returns each variant of a network that reachable peers have, with those peers.
    pub(super) fn with_peers(&self) -> impl Iterator<Item = (&Network, &BTreeSet<PeerName>)> {
        let all = self
            .others
            .iter()
            .map(|(network, holders)| (network, &holders.present));
        all.filter(|(_, peers)| !peers.is_empty())
    }

    /// Returns each variant of a network that peers have, with those peers, reachable or not.
    pub(super) fn with_all_peers(&self) -> impl Iterator<Item = (&Network, &PeerName)> {
        self.others.iter().flat_map(|(network, holders)| {
            let peers = holders.present.iter().chain(holders.absent.keys());
            peers.map(move |peer| (network, peer))
        })
    }

    /// Returns the other subnets of a network, which hosts chose while they were apart. Two subnets that users gave are not
    /// parts of one network, and neither are two that overlap.
    pub(super) fn parts_of(&self, network: &Network) -> BTreeSet<Ipv4Cidr> {
        let first = Network {
            subnet: Ipv4Cidr::new(Ipv4Addr::UNSPECIFIED, 0).unwrap_or(network.subnet),
            is_fixed: false,
            settings: 0,
            ..network.clone()
        };
        let of_peers = self.others.range(first..).map(|(other, _)| other);
        let namesakes = of_peers.take_while(|other| other.name == network.name);
        let namesakes = Vec::from_iter(namesakes.chain(self.own(&network.name)));

        let is_fixed = |subnet: Ipv4Cidr| {
            let mut namesakes = namesakes.iter();
            namesakes.any(|other| other.subnet == subnet && other.is_fixed)
        };
        let subnets = namesakes.iter().map(|other| other.subnet);
        subnets
            .filter(|subnet| !network.overlaps(*subnet))
            .filter(|subnet| !(is_fixed(*subnet) && is_fixed(network.subnet)))
            .collect()
    }

    pub(super) fn of_present_peers(&self) -> impl Iterator<Item = &Network> {
        self.with_peers().map(|(network, _)| network)
    }

    /// Returns the networks of peers in two lists: those that a peer publishes that is not `silent`, and all others.
    pub(super) fn by_presence(&self, silent: &BTreeSet<PeerName>) -> [Vec<&Network>; 2] {
        let [mut present, mut absent] = [Vec::new(), Vec::new()];
        for (network, holders) in &self.others {
            match holders.present.is_subset(silent) {
                true => absent.push(network),
                false => present.push(network),
            }
        }
        [present, absent]
    }

    /// Returns the networks of this host and of reachable peers.
    pub(super) fn present(&self) -> impl Iterator<Item = &Network> {
        self.all_own().chain(self.of_present_peers())
    }

    /// Returns the networks whose subnets no other may get: all but those that their peers seem to have removed.
    pub(super) fn reserved(&self) -> impl Iterator<Item = &Network> {
        let kept = self.others.iter().filter(|(_, holders)| {
            !holders.present.is_empty() || holders.absent.values().any(Option::is_none)
        });
        self.all_own().chain(kept.map(|(network, _)| network))
    }

    /// Returns the error for a subnet that overlaps a network.
    pub(super) fn overlap(&self, subnet: Ipv4Cidr, other: &Network) -> NetworkError {
        let is_present = self.present().any(|network| network.subnet == other.subnet);
        let mut peers = self.with_all_peers().filter(|_| !is_present);
        let mut name = printable(&other.name);
        if let Some((_, peer)) = peers.find(|(network, _)| *network == other) {
            name += &format!(" on the unreachable peer {peer}");
        }
        NetworkError::Overlap(subnet, other.subnet, name)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Network> {
        self.all_own().chain(self.others.keys())
    }

    /// Adds or changes one of this host's networks.
    pub(super) fn set_own(&mut self, network: Network, runtime: Option<&str>) {
        self.former.retain(|former| former.name != network.name);
        let before = self.own.remove(&network.name);
        let mut runtimes = before.map_or_default(|(_, runtimes)| runtimes);
        runtimes.extend(runtime.map(str::to_owned));
        self.own.insert(network.name.clone(), (network, runtimes));
    }

    /// Removes a runtime from its networks of other names, and those that no runtime has. Returns whether that is a change.
    pub(super) fn retain_own(&mut self, runtime: &str, names: &BTreeSet<String>) -> bool {
        let mut has_changed = false;
        let left = self.own.extract_if(.., |name, (_, runtimes)| {
            has_changed |= !names.contains(name) && runtimes.remove(runtime);
            runtimes.is_empty()
        });
        self.former.extend(left.map(|(_, (network, _))| network));
        self.former
            .drain(..self.former.len().saturating_sub(NETWORKS_MAX));
        has_changed
    }

    /// Takes in the networks that peers publish now.
    pub(super) fn observe(&mut self, node: &NodeSnapshot, ipam: &IpamCounts, now: Instant) {
        for holders in self.others.values_mut() {
            let present = std::mem::take(&mut holders.present);
            holders
                .absent
                .extend(present.into_iter().map(|peer| (peer, None)));
        }

        let published = node.names().into_iter().flat_map(|names| names.networks());
        for (peer, network) in published.filter(|(peer, _)| *peer != node.name()) {
            let has_room = self.others.len() < VARIANTS_MAX || self.others.contains_key(&network);
            if has_room && check_possible(network.subnet, ipam).is_ok() {
                let holders = self.others.entry(network).or_default();
                holders.present.insert(peer);
                holders.absent.remove(&peer);
            }
        }

        // A peer that owns no addresses has no containers, or has been removed.
        let owners = ipam.shares.owners();
        let is_away =
            |peer: &PeerName| owners.contains(peer) && !ipam.shares.reachable().contains(peer);
        self.others.retain(|_, holders| {
            holders.absent.retain(|peer, since| {
                *since = (!is_away(peer)).then(|| since.unwrap_or(now));
                since.is_none_or(|since| now < since + FORGET_AFTER)
            });
            !holders.present.is_empty() || !holders.absent.is_empty()
        });
    }

    /// Logs which of this host's networks are new, or have another subnet.
    pub(super) fn log_changes_since(&self, before: &Self) {
        for Network { name, subnet, .. } in self.all_own() {
            match before.own(name).map(|network| network.subnet) {
                None => tracing::info!(network = name, %subnet, "joined a network"),
                Some(former) if former != *subnet => {
                    tracing::info!(network = name, %subnet, %former, "moved an unused network");
                }
                Some(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_network_whose_name_or_addresses_another_has_may_have_to_move() {
        let network = |name: &str, subnet: &str| Network {
            name: name.to_owned(),
            subnet: subnet.parse().expect("a subnet"),
            is_fixed: false,
            settings: 0,
        };
        let mut known = Known::default();
        for (name, subnet) in [
            ("alone", "10.33.0.0/22"),
            ("agreed", "10.34.0.0/22"),
            ("disputed", "10.35.0.0/22"),
            ("covered", "10.36.8.0/22"),
            ("covering", "10.37.0.0/22"),
        ] {
            known.set_own(network(name, subnet), Some("docker"));
        }
        for (name, subnet) in [
            ("agreed", "10.34.0.0/22"),
            ("disputed", "10.38.0.0/22"),
            ("large", "10.36.0.0/16"),
            ("small", "10.37.1.0/24"),
        ] {
            known.others.entry(network(name, subnet)).or_default();
        }

        let names = known.own_with_rivals().into_iter().map(|own| own.name);
        assert_eq!(Vec::from_iter(names), ["covered", "covering", "disputed"]);
    }
}
