//! Snapshots and counts of the registry, for the status and metrics.

use std::net::Ipv4Addr;
use std::sync::Arc;

use wire::PeerName;

use crate::Hostname;
use crate::clock::ClockSkew;
use crate::origin_table::Entries;

/// One entry of the table all peers share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryEntry {
    /// The name.
    pub hostname: Hostname,
    /// The peer that registered it.
    pub origin: PeerName,
    /// Its container.
    pub container: Arc<str>,
    /// Its address.
    pub address: Ipv4Addr,
    /// The version, which grows with each change.
    pub version: u64,
    /// When it was deleted, Unix seconds by the clock of its origin; 0 if it lives.
    pub tombstone: i64,
}

/// The state of a registry at one moment; the entries are shared with it.
#[derive(Debug, Clone)]
pub struct NamesSnapshot {
    pub(crate) domain: Hostname,
    pub(crate) tables: Vec<(PeerName, Arc<Entries>)>,
    pub(crate) skews: Vec<ClockSkew>,
}

/// Counts for metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NamesCounts {
    /// Live entries registered here.
    pub own: usize,
    /// Live entries of all peers that can be reached.
    pub live: usize,
}

impl NamesSnapshot {
    /// Returns our domain.
    pub fn domain(&self) -> &Hostname {
        &self.domain
    }

    /// Peers whose clock is more than 900 s from ours.
    pub fn skews(&self) -> &[ClockSkew] {
        &self.skews
    }

    /// Returns all entries of reachable peers, including unexpired tombstones, sorted by lower-case name, origin,
    /// container and address.
    pub fn entries(&self) -> Vec<RegistryEntry> {
        let tables = self.tables.iter();
        let all = tables.flat_map(|(origin, entries)| {
            let told = entries.iter().filter(|(_, state)| !state.is_expired);
            told.map(|(key, state)| RegistryEntry {
                hostname: key.hostname.clone(),
                origin: *origin,
                container: Arc::clone(&key.container),
                address: key.address,
                version: state.revision.version,
                tombstone: state.revision.tombstone,
            })
        });
        let mut all: Vec<RegistryEntry> = all.collect();
        // The sort is stable, so entries with the same name and origin keep their table's order.
        all.sort_by(|one, two| (&one.hostname, one.origin).cmp(&(&two.hostname, two.origin)));
        all
    }
}
