//! Reverse-path forwarding (RPF) check, which keeps frames from looping while peers disagree about the topology
//! (docs/internals/forwarding.md). `bpf/reverse_path.h` is the same check for the eBPF programs.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use wire::PeerName;

/// How long the alternate neighbour must have been silent before another takes its place.
const ALTERNATE_IDLE_MILLIS: u64 = 250;

/// The neighbours from which the frames of one origin are accepted.
#[derive(Debug, Default)]
pub(crate) struct ReversePath {
    /// Our parent in the origin's broadcast tree.
    parent: Option<PeerName>,
    /// The last neighbour that brought a frame for this host and is neither the parent nor the origin.
    alternate: AtomicU64,
    /// Until when no other neighbour can replace `alternate`, on the data-plane threads' clock.
    alternate_until_millis: AtomicU64,
}

impl ReversePath {
    /// Creates the check for an origin. `parent` is this host's parent in that origin's broadcast tree.
    pub(crate) fn new(parent: PeerName) -> Self {
        Self {
            parent: Some(parent),
            ..Self::default()
        }
    }

    /// Returns whether the neighbour is this host's parent in the origin's broadcast tree. Only the parent's frames may
    /// be forwarded to other peers.
    pub(crate) fn is_parent(&self, neighbour: PeerName) -> bool {
        self.parent == Some(neighbour)
    }

    /// Returns whether a frame for this host is delivered although this neighbour is neither the parent nor the origin.
    ///
    /// One such neighbour at a time is accepted. Traffic therefore survives a change of route that the sender learns of
    /// before we do, and a flood that every neighbour passes on arrives at most three times.
    pub(crate) fn accepts_alternate(&self, neighbour: PeerName, now_millis: u64) -> bool {
        let is_accepted = self.alternate.load(Relaxed) == neighbour.to_u64()
            || self.alternate_until_millis.load(Relaxed) <= now_millis;
        if is_accepted {
            self.alternate_until_millis
                .store(now_millis + ALTERNATE_IDLE_MILLIS, Relaxed);
            self.alternate.store(neighbour.to_u64(), Relaxed);
        }
        is_accepted
    }
}
