//! Keeps the direct peers, which are those that the operator named, and the addresses that their names resolve to.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use wire::canonical;

use super::target::DialTarget;
use super::{DialScheduler, URGENT_MAX};

/// A peer that the operator named, with the addresses that its host name has resolved to so far.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectPeer {
    /// The peer exactly as the user typed it. `forget` matches this text.
    pub text: String,
    /// The peer's addresses, tried in turn. Empty while its name does not resolve. Port 0 means that the user gave
    /// none.
    pub addresses: Vec<SocketAddr>,
}

impl DirectPeer {
    /// Creates a direct peer with a single address.
    pub fn new(text: impl Into<String>, ip: IpAddr, port: Option<u16>) -> Self {
        Self {
            text: text.into(),
            addresses: vec![SocketAddr::new(ip, port.unwrap_or(0))],
        }
    }
}

impl DialScheduler {
    /// Adds direct peers, or replaces them all, and makes them due now. Returns whether the direct peers changed.
    pub(crate) fn connect(&mut self, peers: Vec<DirectPeer>, replace: bool, now: Instant) -> bool {
        let before = self.direct.clone();
        if replace {
            self.direct.clear();
        }
        let are_few = peers.len() <= URGENT_MAX;
        for peer in peers {
            let addresses = peer.addresses.into_iter().map(canonical);
            let mut addresses: Vec<SocketAddr> = addresses.collect();
            if addresses.is_empty() {
                // Its name does not resolve now; it did before.
                addresses = before.get(&peer.text).cloned().unwrap_or_default();
            }
            for address in &addresses {
                let target = self.targets.entry(self.complete(*address));
                let target = target.or_insert_with(|| DialTarget::new(now));
                target.retry_now(now);
                target.is_urgent = are_few;
            }
            self.direct.insert(peer.text, addresses);
        }
        self.direct != before
    }

    /// Updates the resolved addresses of direct peers. Ignores peers that have been forgotten.
    pub(crate) fn update_addresses(&mut self, peers: Vec<DirectPeer>) {
        for peer in peers.into_iter().filter(|peer| !peer.addresses.is_empty()) {
            if let Some(addresses) = self.direct.get_mut(&peer.text) {
                *addresses = peer.addresses.into_iter().map(canonical).collect();
            }
        }
    }

    /// Removes direct peers. Returns the texts that matched none.
    pub(crate) fn forget(&mut self, texts: &[String]) -> Vec<String> {
        let is_unknown = |text: &&String| !self.direct.contains_key(*text);
        let unknown = texts.iter().filter(is_unknown).cloned().collect();
        self.direct.retain(|text, _| !texts.contains(text));
        unknown
    }

    /// Returns the direct peers as the user typed them.
    pub(crate) fn direct_peers(&self) -> Vec<String> {
        self.direct.keys().cloned().collect()
    }

    /// Returns the addresses at which each direct peer is dialled.
    pub(crate) fn resolved(&self) -> BTreeMap<String, Vec<SocketAddr>> {
        let complete = |all: &[SocketAddr]| all.iter().map(|one| self.complete(*one)).collect();
        self.direct
            .iter()
            .map(|(text, all)| (text.clone(), complete(all)))
            .collect()
    }

    /// Returns the direct peers whose names have not resolved.
    pub(crate) fn unresolved(&self) -> Vec<String> {
        let without = self.direct.iter().filter(|(_, found)| found.is_empty());
        without.map(|(text, _)| text.clone()).collect()
    }

    /// Returns the number of distinct direct peers, except those that turned out to be this host.
    pub(crate) fn active_direct_count(&self) -> usize {
        let (unresolved, resolved): (Vec<_>, Vec<_>) =
            self.direct.values().partition(|all| all.is_empty());
        let others = resolved.into_iter();
        let others = others.filter(|all| !all.iter().all(|one| self.is_ourselves(*one)));
        unresolved.len() + others.collect::<BTreeSet<_>>().len()
    }

    /// Returns the addresses of all direct peers.
    pub(crate) fn direct_addresses(&self) -> BTreeSet<SocketAddr> {
        let direct = self.direct.values().flatten();
        direct.map(|address| self.complete(*address)).collect()
    }

    /// Returns the addresses of these peers. For a name that does not resolve now, returns its previous addresses.
    pub(crate) fn addresses_of(&self, peers: &[DirectPeer]) -> BTreeSet<SocketAddr> {
        let addresses = peers
            .iter()
            .flat_map(|peer| match self.direct.get(&peer.text) {
                Some(known) if peer.addresses.is_empty() => known,
                _ => &peer.addresses,
            });
        let addresses = addresses.map(|address| self.complete(canonical(*address)));
        addresses.collect()
    }

    /// Returns the alternatives to the address `of`: the other addresses of each direct peer that resolves to it.
    pub(crate) fn other_addresses(&self, of: SocketAddr) -> BTreeSet<SocketAddr> {
        let peers = self.direct.values().filter(|all| all.len() > 1);
        let peers = peers.map(|all| all.iter().map(|one| self.complete(*one)));
        let its = peers.filter(|all| all.clone().any(|one| one == of));
        its.flatten().filter(|one| *one != of).collect()
    }
}
