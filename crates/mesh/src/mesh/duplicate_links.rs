//! Which of two links to one peer survives (docs/protocol/mesh.md 6).
//!
//! The original keeps the smaller connection UID, so that both ends decide alike. That alone lets a
//! link whose other end is gone keep a returning peer out until its read deadline, a minute later.
//! So we look first whether the old link can still be alive; both rules agree whenever it is. One that is silent since its
//! overlay's path ceased to work is taken for dead: a host that lost the address it came from cannot even refuse it.

use std::collections::VecDeque;
use std::time::Instant;

use wire::PeerName;

use crate::link::{Link, ReadyLink};

/// Most incarnations remembered.
pub(super) const SUPERSEDED_MAX: usize = 256;

/// Who survives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Survivor {
    /// The link that was there.
    Old,
    /// The link that was just introduced.
    New,
    /// Equal connection UIDs: nobody.
    Neither,
}

/// Incarnations of peers that gave way to another one of the same name. One that comes back was not
/// restarted: two live peers share the name, and neither may displace the other for ever.
#[derive(Debug, Default)]
pub(super) struct Superseded {
    latest_first: VecDeque<(PeerName, u64)>,
}

impl Superseded {
    fn note(&mut self, name: PeerName, uid: u64) {
        if !self.has(name, uid) {
            self.latest_first.truncate(SUPERSEDED_MAX - 1);
            self.latest_first.push_front((name, uid));
        }
    }

    /// Lets an incarnation displace another again, because a check has found that it has the name.
    pub(super) fn forget(&mut self, name: PeerName, uid: u64) {
        self.latest_first.retain(|known| *known != (name, uid));
    }

    fn has(&self, name: PeerName, uid: u64) -> bool {
        self.latest_first.contains(&(name, uid))
    }

    /// Judges two introduced links to the same name, `old` being our connection to it. One that anybody on the way may
    /// have given this name never ends another.
    pub(super) fn judge(&mut self, old: &Link, new: &ReadyLink, now: Instant) -> Survivor {
        if !new.is_name_authentic() {
            return Survivor::Old;
        }
        let is_silent = old.seems_dead(now);
        let old = old.ready().expect("our connections are introduced");
        if !old.is_name_authentic() {
            return Survivor::New;
        }
        let (name, old_uid, new_uid) = (new.remote(), old.features.uid, new.features.uid);
        let is_restarted = old_uid != new_uid && !self.has(name, new_uid);
        let survivor = match new.uid.cmp(&old.uid) {
            _ if is_restarted || is_silent => Survivor::New,
            std::cmp::Ordering::Less => Survivor::New,
            std::cmp::Ordering::Equal => Survivor::Neither,
            std::cmp::Ordering::Greater => Survivor::Old,
        };
        if survivor == Survivor::New && old_uid != new_uid {
            self.note(name, old_uid);
        }
        survivor
    }

    /// How many are remembered.
    pub(super) fn len(&self) -> usize {
        self.latest_first.len()
    }
}
