//! Remembers the Weave Net peers whose ring was rejected.
//!
//! Weave Net closes the connection when the rings cannot be merged, and dials again with a backoff. Such a peer is in the
//! mesh only for a moment, whereas the conflict lasts. A Weft peer stays connected, so it needs no memory. Nothing here
//! affects allocation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use wire::PeerName;

use crate::refusal::Peer;

/// How long a conflict is reported after the last connection. Weave Net waits at most nine minutes between its attempts.
const MEMORY: Duration = Duration::from_secs(10 * 60);
/// The most conflicts that are remembered.
const CONFLICTS_MAX: usize = 64;

#[derive(Debug, Clone)]
struct Conflict {
    peer: Peer,
    reason: String,
    expires: Instant,
}

#[derive(Debug, Clone, Default)]
pub(super) struct WeaveConflicts {
    conflicts: BTreeMap<PeerName, Conflict>,
    /// The peers in the mesh that are known to run Weft.
    weft_peers: BTreeSet<PeerName>,
}

impl WeaveConflicts {
    /// Records that the ring of a neighbour was rejected.
    pub(super) fn record(&mut self, peer: Peer, reason: String, now: Instant) {
        if self.weft_peers.contains(&peer.name) || self.conflicts.len() >= CONFLICTS_MAX {
            return;
        }
        let conflict = Conflict {
            peer,
            reason,
            expires: now + MEMORY,
        };
        self.conflicts.insert(conflict.peer.name, conflict);
    }

    pub(super) fn forget(&mut self, peer: PeerName) {
        self.conflicts.remove(&peer);
    }

    /// Notes that a peer runs Weft. `is_known` says whether it is in the mesh.
    pub(super) fn note_weft_peer(&mut self, peer: PeerName, is_known: bool) {
        self.forget(peer);
        if is_known {
            self.weft_peers.insert(peer);
        }
    }

    /// Forgets which of the peers that have left the mesh ran Weft.
    pub(super) fn peers_changed(&mut self, known: &BTreeSet<PeerName>) {
        self.weft_peers.retain(|peer| known.contains(peer));
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.conflicts
            .values()
            .map(|conflict| conflict.expires)
            .min()
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.conflicts.retain(|_, conflict| now < conflict.expires);
    }

    /// Returns each peer with the reason why its ring was rejected.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Peer, String)> {
        let conflicts = self.conflicts.values();
        conflicts.map(|conflict| (conflict.peer.clone(), conflict.reason.clone()))
    }
}
