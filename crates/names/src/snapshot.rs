//! Snapshots and counts of the registry, for the status and metrics.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use wire::{Ipv6Prefix, PeerName};

use crate::Hostname;
use crate::choice::Choice;
use crate::clock::ClockSkew;
use crate::marker::{MAC_LABELS, NETWORK_LABELS, is_marker, marked_mac, marker_name};
use crate::networks::{NETWORKS_MAX, Network};
use crate::origin_table::{Entries, markers_among};
use wire::ethernet::MacAddr;

/// One entry of the replicated DNS name table: a name that a peer has registered for a container address, or the
/// tombstone of a deleted one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryEntry {
    /// The fully qualified DNS name.
    pub hostname: Hostname,
    /// The peer that registered it.
    pub origin: PeerName,
    /// The id of the container that the name belongs to.
    pub container: Arc<str>,
    /// The IPv4 address that the name resolves to.
    pub address: Ipv4Addr,
    /// The IPv6 address that the name resolves to, if there is one.
    pub ipv6_address: Option<Ipv6Addr>,
    /// The version, which grows with each change.
    pub version: u64,
    /// When the entry was deleted, in Unix seconds by the clock of the peer that registered it, or 0 if it is not
    /// deleted.
    pub tombstone: i64,
}

/// The DNS entries of this peer and all reachable peers at one moment. The entries that the registry still keeps for
/// unreachable peers are omitted. Taking it is cheap, because the entries are shared copy-on-write.
#[derive(Debug, Clone)]
pub struct NamesSnapshot {
    /// The DNS domain in which names are registered.
    pub(crate) domain: Hostname,
    /// Each reachable peer, including this one, with the entries that it has registered.
    pub(crate) tables: Vec<(PeerName, Arc<Entries>)>,
    /// The neighbours whose clocks are more than 900 s from ours.
    pub(crate) skews: Vec<ClockSkew>,
    pub(crate) ipv6_prefix: Option<Ipv6Prefix>,
}

/// The numbers of registered DNS entries, without tombstones, for metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NamesCounts {
    /// The number of entries that this peer has registered and not deleted.
    pub own: usize,
    /// The number of entries, not deleted, of this peer and all reachable peers.
    pub live: usize,
}

impl NamesSnapshot {
    /// Returns our domain.
    pub fn domain(&self) -> &Hostname {
        &self.domain
    }

    /// Returns the neighbours whose clocks are more than 900 s from ours.
    pub fn skews(&self) -> &[ClockSkew] {
        &self.skews
    }

    /// Returns the named networks of this peer and all reachable peers.
    pub fn networks(&self) -> impl Iterator<Item = (PeerName, Network)> {
        self.tables.iter().flat_map(|(origin, entries)| {
            // The markers come in descending order, so this skips those for IPv6.
            let markers = markers_among(entries)
                .take_while(|marker| marker.hostname.folded() >= NETWORK_LABELS);
            let networks = markers.filter_map(Network::from_marker).take(NETWORKS_MAX);
            networks.map(|network| (*origin, network))
        })
    }

    /// Returns the MAC addresses that the containers of this peer and all reachable peers were given, each with its peer.
    pub fn macs(&self) -> impl Iterator<Item = (PeerName, MacAddr)> {
        self.tables.iter().flat_map(|(origin, entries)| {
            let markers =
                markers_among(entries).take_while(|marker| marker.hostname.folded() >= MAC_LABELS);
            markers.filter_map(|marker| Some((*origin, marked_mac(&marker.hostname)?)))
        })
    }

    /// Returns the origin, the container and the address of each live name, including those that DNS withholds.
    pub fn addresses(&self) -> impl Iterator<Item = (PeerName, &str, Ipv4Addr)> {
        self.tables.iter().flat_map(|(origin, entries)| {
            let live = entries.iter().filter(|(key, state)| {
                state.revision.is_live() && !key.hostname.folded().starts_with(NETWORK_LABELS)
            });
            live.map(|(key, _)| (*origin, &*key.container, key.address))
        })
    }

    /// Returns the addresses of a name, which may lack the domain. A name such as `one.web` gives all of `web`.
    pub fn addresses_of(&self, name: &str) -> Vec<Ipv4Addr> {
        let entries = self.entries();
        let registered = |name: &str| {
            let forms = [name.to_owned(), format!("{name}.{}", self.domain)];
            let forms = forms.map(|form| Hostname::parse(&form).ok());
            let has_name = |entry: &&RegistryEntry| {
                entry.tombstone == 0 && forms.iter().flatten().any(|form| *form == entry.hostname)
            };
            Vec::from_iter(entries.iter().filter(has_name).map(|entry| entry.address))
        };

        let candidates = std::iter::successors(Some(name.trim_end_matches('.')), |name| {
            let (label, rest) = name.split_once('.')?;
            Choice::default().with_label(label.as_bytes()).map(|_| rest)
        });
        let mut found = candidates.map(registered);
        found
            .find(|addresses| !addresses.is_empty())
            .unwrap_or_default()
    }

    /// Returns all entries of reachable peers, including unexpired tombstones, sorted by lower-case name, origin,
    /// container and address. IPv6 markers show only as the `ipv6_address` of other entries.
    pub fn entries(&self) -> Vec<RegistryEntry> {
        let name = self
            .ipv6_prefix
            .and_then(|prefix| marker_name(prefix, &self.domain));
        let markers = self
            .tables
            .iter()
            .flat_map(|(_, entries)| markers_among(entries));
        let markers = markers.filter(|marker| Some(&marker.hostname) == name.as_ref());
        let marked = BTreeSet::from_iter(markers.map(|marker| marker.address));
        let ipv6_address = |address| Some(self.ipv6_prefix?.address(*marked.get(&address)?));

        let tables = self.tables.iter();
        let all = tables.flat_map(|(origin, entries)| {
            let visible = entries
                .iter()
                .filter(|(key, state)| !state.is_expired && !is_marker(&key.hostname));
            visible.map(|(key, state)| RegistryEntry {
                hostname: key.hostname.clone(),
                origin: *origin,
                container: Arc::clone(&key.container),
                address: key.address,
                ipv6_address: ipv6_address(key.address),
                version: state.revision.version,
                tombstone: state.revision.tombstone,
            })
        });

        let mut all: Vec<RegistryEntry> = all.collect();
        // The sort is stable, so entries with the same name and origin keep their table's order.
        all.sort_by(|left, right| {
            (&left.hostname, left.origin).cmp(&(&right.hostname, right.origin))
        });
        all
    }
}
