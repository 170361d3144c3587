//! Routes to peers that were reachable, and to which no established links lead any more
//! (docs/internals/forwarding.md#the-last-resort).
//!
//! A link is not established while its probes go unanswered. If the peer's daemon is frozen or starved, its kernel or its
//! threads may still forward frames, so a route over such a link is better than none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use wire::PeerName;

use super::Routes;
use crate::peers::{AdjacencyLists, Graph};

/// The routes over all links that both ends list, for the peers that have lost their ordinary route.
#[derive(Debug, Default)]
pub struct LastResort {
    /// The known peers that have had an ordinary route, each with whether one was ever direct.
    reached: BTreeMap<PeerName, bool>,
    /// Those of them that have none now.
    lost: BTreeSet<PeerName>,
    /// The peers that still have ordinary routes, but only to or through a neighbour whose daemon is frozen. Such a
    /// route reaches that neighbour through a relay that has not noticed yet. The frozen host cannot update its routes,
    /// so it would not forward our frames if they came from that relay. They must keep using the direct link.
    behind_frozen: BTreeSet<PeerName>,
    /// `None` while both sets are empty.
    routes: Option<Routes>,
}

impl LastResort {
    /// Follows new ordinary routes. `frozen` are the neighbours that do not respond, but whose frames still arrive.
    pub(crate) fn update(&mut self, ordinary: &Routes, frozen: &BTreeSet<PeerName>) {
        let graph = &ordinary.graph;
        self.reached.retain(|peer, _| graph.index(*peer).is_some());
        for (peer, hop) in &ordinary.unicast {
            *self.reached.entry(*peer).or_default() |= hop == peer;
        }

        let reached = self.reached.keys().copied();
        self.lost =
            BTreeSet::from_iter(reached.filter(|peer| !ordinary.unicast.contains_key(peer)));
        self.behind_frozen = behind(frozen, ordinary);

        let is_needed = self.peers().next().is_some();
        self.routes = is_needed.then(|| Routes::over(Arc::clone(graph), &self.edges(graph)));
    }

    /// Returns the links that both ends list, without those of this host that have never carried frames.
    fn edges(&self, graph: &Graph) -> AdjacencyLists {
        let has_worked =
            |neighbour: usize| self.reached.get(&graph.names[neighbour]) == Some(&true);

        let mut edges = AdjacencyLists::default();
        for peer in 0..graph.names.len() {
            let neighbours = graph.listed.neighbours_of(peer);
            edges.push(
                neighbours.filter(|neighbour| peer != graph.own_index || has_worked(*neighbour)),
            );
        }
        edges.symmetric()
    }

    /// Returns the peers to which these routes apply.
    pub fn peers(&self) -> impl Iterator<Item = PeerName> {
        self.lost.union(&self.behind_frozen).copied()
    }

    /// Returns the next hop to a peer.
    pub fn next_hop(&self, peer: PeerName) -> Option<PeerName> {
        self.routes.as_ref()?.unicast.get(&peer).copied()
    }

    /// Returns the neighbour from which the frames of a peer arrive.
    pub fn parent(&self, origin: PeerName) -> Option<PeerName> {
        self.routes.as_ref()?.parent(origin)
    }

    /// Returns the neighbours that get a copy of a flood, beyond those of the ordinary routes.
    pub fn broadcast(&self, origin: PeerName) -> Vec<PeerName> {
        let Some(routes) = &self.routes else {
            return Vec::new();
        };

        let mut copies = routes.broadcast(origin);
        if !self.lost.contains(&origin) {
            copies.retain(|neighbour| self.lost.contains(neighbour));
        }
        copies
    }
}

/// Returns the peers that have an ordinary route, but none that avoids these neighbours.
fn behind(neighbours: &BTreeSet<PeerName>, ordinary: &Routes) -> BTreeSet<PeerName> {
    if neighbours.is_empty() {
        return BTreeSet::new();
    }

    let graph = &ordinary.graph;
    let mut edges = AdjacencyLists::default();
    for peer in 0..graph.names.len() {
        let linked = graph.mutually_established().neighbours_of(peer);
        edges.push(linked.filter(|other| !neighbours.contains(&graph.names[*other])));
    }

    let avoiding = Routes::over(Arc::clone(graph), &edges.symmetric());
    let routed = ordinary.unicast.keys().copied();
    routed
        .filter(|peer| !avoiding.unicast.contains_key(peer))
        .collect()
}
