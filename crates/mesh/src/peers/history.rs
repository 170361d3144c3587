//! The change history of a topology entry, from which deltas are computed.

use std::collections::BTreeMap;

use wire::PeerName;

/// The most removed connections that an entry remembers. A peer with an older version gets the whole entry.
const REMOVED_MAX: usize = 64;

/// The recent changes of one entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct History {
    /// The oldest version since which every change is known; 0 in entries fresh from gossip.
    floor: u64,
    /// One version older than `floor` from which a delta can also be computed, or 0. We never saw the versions
    /// between the two.
    also: u64,
    /// The removed connections, each with the first version that no longer had it.
    removed: BTreeMap<PeerName, u64>,
    /// Whether the peer itself tells this version to all its neighbours that understand deltas.
    pub(super) told: bool,
}

impl History {
    /// Returns whether the difference from the previous entry has been recorded.
    pub(super) fn has_recorded_changes(&self) -> bool {
        self.floor != 0
    }

    /// Starts the history at `version`. The difference from the earlier version `also` is known too.
    pub(super) fn begin(&mut self, version: u64, also: u64) {
        self.floor = version;
        self.also = also;
    }

    /// Returns whether every change since a version is known.
    pub(super) fn knows(&self, version: u64) -> bool {
        version >= self.floor || version == self.also
    }

    /// Returns the connections that were removed after a version.
    pub(super) fn removed_since(&self, version: u64) -> Vec<PeerName> {
        let removed = self.removed.iter().filter(|(_, at)| **at > version);
        removed.map(|(name, _)| *name).collect()
    }

    /// Records that a removed connection exists again.
    pub(super) fn restore(&mut self, remote: PeerName) {
        self.removed.remove(&remote);
    }

    /// Forgets what was before a version: whoever knows an older one gets the entry whole.
    pub(super) fn restart(&mut self, version: u64) {
        self.floor = version;
        self.also = 0;
        self.removed.clear();
    }

    /// Records that a connection was removed in a version.
    pub(super) fn remove(&mut self, remote: PeerName, version: u64) {
        self.removed.insert(remote, version);
        if self.removed.len() > REMOVED_MAX {
            let oldest = self.removed.values().min().copied().unwrap_or_default();
            self.removed.retain(|_, at| *at > oldest);
            self.floor = self.floor.max(oldest);
            if self.also < oldest {
                self.also = 0;
            }
        }
    }
}

/// Identifies one version of a peer's topology entry, as the base against which a delta is computed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct EntryVersion {
    /// The UID of the daemon run (incarnation) that published the entry. 0 means that there is no usable base.
    pub(crate) uid: u64,
    /// The entry's change counter.
    pub(crate) version: u64,
}

impl EntryVersion {
    /// Returns a base whose delta serves the holders of both versions: the older one, or none if the incarnations
    /// differ.
    pub(crate) fn common_base(self, other: Self) -> Self {
        if self.uid != other.uid {
            return Self::default();
        }
        Self {
            uid: self.uid,
            version: self.version.min(other.version),
        }
    }
}

/// The peers whose entries have changed, each with its version before the change.
pub(crate) type ChangedEntries = BTreeMap<PeerName, EntryVersion>;
