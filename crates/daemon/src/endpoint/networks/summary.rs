//! What the status says about named networks.

use std::collections::{BTreeMap, BTreeSet};

use api::v1::status::NamedNetwork;
use ipam::address::Subnet;
use names::networks::Network;
use node::NodeSnapshot;
use report::health::{Condition, Kind};
use report::hosts::some_of;
use wire::quote::printable;
use wire::{Ipv4Cidr, PeerName};

use super::known::Known;

/// The networks of all reachable hosts, and the conditions of this host's.
#[derive(Debug, Clone, Default)]
pub(crate) struct Summary {
    pub(crate) networks: Vec<NamedNetwork>,
    pub(crate) conditions: Vec<Condition>,
    /// The allocation range, once any network is known.
    pub(super) range: Option<Subnet>,
}

impl Summary {
    pub(super) fn new(known: &Known, node: &NodeSnapshot, range: Subnet) -> Self {
        let mut nicknames =
            BTreeMap::from_iter(node.peers().map(|(peer, nickname, _)| (peer, nickname)));
        nicknames.insert(node.name(), node.nickname());
        let labels = |peers: &BTreeSet<PeerName>| {
            let label = |peer: &PeerName| match nicknames.get(peer) {
                Some(nickname) if !nickname.is_empty() => printable(nickname),
                _ => peer.to_string(),
            };
            Vec::from_iter(peers.iter().map(label))
        };

        let mut hosts = BTreeMap::<_, BTreeSet<PeerName>>::new();
        let us = BTreeSet::from([node.name()]);
        for (network, peers) in known
            .all_own()
            .map(|own| (own, &us))
            .chain(known.with_peers())
        {
            hosts
                .entry((&network.name, network.subnet))
                .or_default()
                .extend(peers);
        }
        let networks = hosts.iter().map(|((name, subnet), peers)| NamedNetwork {
            name: printable(name),
            subnet: subnet.to_string(),
            hosts: labels(peers),
            is_local: peers.contains(&node.name()),
        });

        let mut conditions = Vec::new();
        for own in known.all_own() {
            let parts = known.parts_of(own);
            let differences = known.with_peers();
            conditions.extend(differences.filter_map(|(other, peers)| {
                compare(own, &parts, other, || in_words(&labels(peers)))
            }));
        }
        for (own, peers) in strangers(known, node) {
            let name = printable(&own.name);
            let evidence = format!(
                "the subnet {} of the network {name} has containers on {}, without that network",
                own.subnet,
                in_words(&labels(&peers))
            );
            conditions.push(Condition::new(Kind::NetworkConflict, evidence).about(&name));
        }
        Self {
            networks: networks.collect(),
            conditions,
            range: Some(range),
        }
    }
}

fn in_words(hosts: &[String]) -> String {
    some_of(&Vec::from_iter(hosts.iter().map(String::as_str)))
}

/// Returns the condition if one of this host's networks disagrees with one that `hosts` have. `parts` are its other subnets.
fn compare(
    own: &Network,
    parts: &BTreeSet<Ipv4Cidr>,
    other: &Network,
    hosts: impl Fn() -> String,
) -> Option<Condition> {
    let is_namesake = own.name == other.name;
    if !is_namesake && !own.overlaps(other.subnet) {
        return None;
    }

    let name = printable(&own.name);
    let [ours, theirs] = [own.subnet, other.subnet];
    let (kind, difference) = if !is_namesake {
        let other = printable(&other.name);
        let difference = format!("has {ours} here, which overlaps {theirs} of the network {other}");
        (Kind::NetworkConflict, difference)
    } else if ours != theirs && !parts.contains(&theirs) {
        (
            Kind::NetworkConflict,
            format!("has {ours} here, but {theirs}"),
        )
    } else if own.settings != other.settings {
        let difference = "has other rules or another setting of --internal here than".to_owned();
        (Kind::NetworkRulesDiffer, difference)
    } else {
        return None;
    };
    let evidence = format!("the network {name} {difference} on {}", hosts());
    Some(Condition::new(kind, evidence).about(&name))
}

/// Finds the peers that have named containers in the subnet of one of this host's networks, but no network there. Weave Net
/// allocates anywhere.
fn strangers<'a>(
    known: &'a Known,
    node: &NodeSnapshot,
) -> BTreeMap<&'a Network, BTreeSet<PeerName>> {
    let by_address = BTreeMap::from_iter(known.all_own().map(|own| (own.subnet.address(), own)));
    let mut found = BTreeMap::<_, BTreeSet<_>>::new();
    let names = node.names().filter(|_| !by_address.is_empty());
    for (peer, container, address) in names.into_iter().flat_map(|names| names.addresses()) {
        if let Some((_, &own)) = by_address.range(..=address).next_back()
            && own.contains(address)
            && peer != node.name()
            && !container.starts_with("weave:")
            && !host::EndpointId::parse(container).is_client()
        {
            found.entry(own).or_default().insert(peer);
        }
    }

    for (other, peers) in known.with_peers() {
        for (_, found) in found
            .iter_mut()
            .filter(|(own, _)| own.overlaps(other.subnet))
        {
            found.retain(|peer| !peers.contains(peer));
        }
    }
    found.retain(|_, peers| !peers.is_empty());
    found
}
