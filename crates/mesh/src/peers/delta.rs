//! Saying only what changed of an entry: those who know an earlier version are told the difference.
//! Not part of what originals understand; the messages are in `wire::delta`.

use wire::PeerName;
use wire::delta::{EntryContent, EntryNews};
use wire::digest::mix;
use wire::topology::ConnectionSummary;

use super::address::RemoteAddress;
use super::conflicts::PLAUSIBLE_VERSIONS;
use super::entry::{Adjacency, Peer};
use super::history::EntryVersion;
use super::shortid::SHORT_IDS;

impl Peer {
    /// Which version this is.
    pub(crate) fn entry_version(&self) -> EntryVersion {
        EntryVersion {
            uid: self.uid,
            version: self.version,
        }
    }

    /// Notes what became different since the entry this one replaces, unless that was done.
    pub(crate) fn record_changes(&mut self, old: Option<&Self>) {
        if self.history.is_dated() {
            return;
        }
        let version = self.version;
        let old = old.filter(|old| old.uid == self.uid && (1..version).contains(&old.version));
        self.history
            .begin(version, old.map_or(0, |old| old.version));
        let Some(old) = old else {
            for adjacency in self.adjacencies.values_mut() {
                adjacency.changed_at = version;
            }
            return;
        };
        for (remote, adjacency) in &mut self.adjacencies {
            let before = old.adjacencies.get(remote);
            adjacency.changed_at = before
                .filter(|before| before.matches(adjacency))
                .map_or(version, |before| before.changed_at);
        }
        for remote in old.adjacencies.keys() {
            if !self.adjacencies.contains_key(remote) {
                self.history.remove(*remote, version);
            }
        }
    }

    /// Sets one connection, as of the present version.
    pub(crate) fn set_adjacency(&mut self, remote: PeerName, mut adjacency: Adjacency) {
        adjacency.changed_at = self.version;
        self.adjacencies.insert(remote, adjacency);
        self.history.restore(remote);
    }

    /// Removes one connection, as of the present version.
    pub(crate) fn remove_adjacency(&mut self, remote: PeerName) {
        self.adjacencies.remove(&remote);
        // Somebody may have it whom we told nothing yet, even if we never had.
        self.history.remove(remote, self.version);
    }

    /// What somebody who knows a version has to be told, if anything.
    pub(super) fn delta_since(&self, name: PeerName, base: EntryVersion) -> Option<EntryNews> {
        if self.version == 0 || base == self.entry_version() {
            return None;
        }
        // Nothing was made from a version out of all reason, and it is not ahead of ours either.
        let can_differ = base.uid == self.uid && (1..PLAUSIBLE_VERSIONS).contains(&base.version);
        let content = if can_differ && self.history.knows(base.version) {
            if base.version > self.version {
                return None;
            }
            EntryContent::Change {
                base: base.version,
                check: self.checksum(),
                connections: self.connections(|adjacency| adjacency.changed_at > base.version),
                removed: self.history.removed_since(base.version),
            }
        } else {
            EntryContent::Whole {
                nickname: self.nickname.clone(),
                connections: self.connections(|_| true),
            }
        };
        Some(self.news(name, content))
    }

    fn news(&self, name: PeerName, content: EntryContent) -> EntryNews {
        EntryNews {
            name,
            uid: self.uid,
            version: self.version,
            short_id: self.short_id,
            told: self.history.told,
            content,
        }
    }

    /// A hash over the nickname and all connections, the same in every process.
    pub(crate) fn checksum(&self) -> u32 {
        let all = self.adjacencies.iter();
        let start = mix_bytes(self.nickname.as_bytes());
        let sum = all.fold(start, |sum, (remote, adjacency)| {
            let state = u64::from(adjacency.outbound) | u64::from(adjacency.established) << 1;
            let address = match &adjacency.remote_address {
                RemoteAddress::V4(address) => {
                    u64::from(address.ip().to_bits()) << 16 | u64::from(address.port())
                }
                RemoteAddress::Text(text) => mix_bytes(text.as_bytes()),
            };
            sum.wrapping_add(mix(mix(address) ^ (remote.to_u64() << 2 | state)))
        });
        // The low half is as good as any.
        mix(sum) as u32
    }

    /// Whether an entry of the same version, with this check and short id, says nothing else.
    pub(super) fn agrees(&self, check: u32, short_id: Option<u16>) -> bool {
        self.checksum() == check && (short_id.is_none() || short_id == self.short_id)
    }

    /// A hash over all that twins may differ in.
    pub(super) fn hash_content(&self) -> u64 {
        u64::from(self.checksum()) << 16 | u64::from(self.short_id.unwrap_or(SHORT_IDS))
    }

    /// A change of nothing, by whose check the holder of a twin knows that it is one.
    pub(super) fn unchanged(&self, name: PeerName) -> EntryNews {
        let content = EntryContent::Change {
            base: self.version,
            check: self.checksum(),
            connections: Vec::new(),
            removed: Vec::new(),
        };
        self.news(name, content)
    }

    /// The entry as it is after a change, without what it does not tell.
    pub(super) fn changed(
        &self,
        news: &EntryNews,
        connections: &[ConnectionSummary],
        removed: &[PeerName],
    ) -> Self {
        let mut entry = self.clone();
        entry.version = news.version;
        entry.short_id = news.short_id.filter(|id| *id < SHORT_IDS);
        for remote in removed {
            entry.remove_adjacency(*remote);
        }
        for connection in connections.iter().filter(|c| !c.remote.is_unknown()) {
            entry.set_adjacency(connection.remote, Adjacency::from_summary(connection));
        }
        entry
    }
}

fn mix_bytes(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(1, |sum, byte| mix(sum ^ u64::from(*byte)))
}
