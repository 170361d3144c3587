//! Decides which of two links to the same peer survives (docs/protocol/mesh.md 6).
//!
//! Weave Net keeps the smaller connection UID, so that both ends decide alike. With that rule alone, a dead link can
//! keep a returning peer out until its read timeout, a minute later. So Weft first checks whether the old link can
//! still be alive; if it is, both rules agree. A link that has been silent since its tunnel stopped working counts as
//! dead, because a host that has lost its address cannot even reset the link. So does a link that the new one was dialled
//! to replace.

use std::collections::VecDeque;
use std::time::Instant;

use wire::PeerName;

use crate::link::{Link, ReadyLink};

/// The most superseded incarnations that are remembered.
pub(super) const SUPERSEDED_MAX: usize = 256;

/// Which of two links to the same peer is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Survivor {
    /// The link that was there.
    Old,
    /// The link that has just completed its handshake.
    New,
    /// Both links are closed, because their connection UIDs are equal.
    Neither,
}

/// The incarnations (daemon runs) whose connection was displaced by another incarnation with the same peer name. If
/// one of them connects again, there was no restart: two live daemons share the name. It is then not treated as a
/// restarted peer, or the two would displace each other for ever.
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

    /// Chooses between two ready links to the same peer name, of which `old` is our connection. A link whose name an
    /// on-path attacker could have changed never displaces another.
    pub(super) fn judge(&mut self, old: &Link, new: &ReadyLink, now: Instant) -> Survivor {
        if !new.is_name_authentic() {
            return Survivor::Old;
        }
        let is_silent = old.seems_dead(now);
        let old = old.ready().expect("our connections are ready");
        if !old.is_name_authentic() {
            return Survivor::New;
        }

        let name = new.remote();
        let old_uid = old.features.uid;
        let new_uid = new.features.uid;
        let is_restarted = old_uid != new_uid && !self.has(name, new_uid);
        let is_replaced = old_uid == new_uid && new.replaces == Some(old.uid);
        let survivor = match new.uid.cmp(&old.uid) {
            _ if is_restarted || is_silent || is_replaced => Survivor::New,
            std::cmp::Ordering::Less => Survivor::New,
            std::cmp::Ordering::Equal => Survivor::Neither,
            std::cmp::Ordering::Greater => Survivor::Old,
        };

        if survivor == Survivor::New && old_uid != new_uid {
            self.note(name, old_uid);
        }
        survivor
    }

    /// Returns the number of remembered incarnations.
    pub(super) fn len(&self) -> usize {
        self.latest_first.len()
    }
}
