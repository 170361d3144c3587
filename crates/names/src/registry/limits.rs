//! Keeps the name table within its size limits, and expires what it no longer needs.

use std::time::Instant;

use tracing::warn;
use wire::PeerName;

use super::{
    ENTRIES_MAX, KEPT_FOR, PEER_ENTRIES_MAX, Registry, TABLES_MAX, UNREACHABLE_ENTRIES_MAX,
};

impl Registry {
    /// Expires tombstones and hidden tables.
    pub(super) fn sweep(&mut self, now: Instant) {
        self.due.sweep = None;
        let secs = self.secs(now);
        let us = self.us;
        for (name, stored) in &mut self.tables {
            if let Some(version) = stored.table.expire_tombstones(secs)
                && *name == us
            {
                self.version_floor = self.version_floor.max(version + 1);
            }
        }

        let kept_secs = KEPT_FOR.as_secs();
        self.tables.retain(|_, stored| {
            let hidden = stored.hidden_since.map(|since| secs.saturating_sub(since));
            hidden.is_none_or(|hidden| u64::from(hidden) < kept_secs)
        });

        self.recount_entries();
        self.has_logged_full = false;
    }

    /// Drops expired tombstones to make room for live names.
    fn make_room(&mut self) {
        let us = self.us;
        for (_, stored) in self.tables.iter_mut().filter(|(name, _)| **name != us) {
            stored.table.forget_expired();
        }
        self.recount_entries();
    }

    pub(super) fn entries_of_others(&self) -> usize {
        self.entries - self.tables[&self.us].table.len()
    }

    pub(super) fn recount_entries(&mut self) {
        self.entries = self.tables.values().map(|stored| stored.table.len()).sum();
        self.received_while_hidden = self
            .tables
            .values()
            .map(|stored| stored.received_while_hidden)
            .sum();
    }

    /// Returns whether there is room for an entry of another peer. If there is none, it tries to make room, at most
    /// once per sweep, and logs a warning if that fails.
    pub(super) fn has_room(&mut self, origin: PeerName) -> bool {
        if self.is_within_limits(origin) {
            return true;
        }
        if self.has_logged_full {
            return false;
        }
        self.has_logged_full = true;

        if self.entries_of_others() >= ENTRIES_MAX {
            self.make_room();
        }
        let has_room = self.is_within_limits(origin);
        if !has_room {
            warn!(%origin, "the DNS table is full: some names do not resolve on this host");
        }
        has_room
    }

    /// Returns whether one more entry of this origin stays within all size limits.
    pub(super) fn is_within_limits(&self, origin: PeerName) -> bool {
        let stored = self.tables.get(&origin);
        let is_unreachable = match stored {
            Some(stored) => stored.hidden_since.is_some(),
            None => self.mesh.peers.get(&origin).is_none_or(|uid| *uid == 0),
        };
        if is_unreachable && self.received_while_hidden >= UNREACHABLE_ENTRIES_MAX {
            return false;
        }

        let fits_table = match stored {
            // An unknown entry that others attribute to us becomes a tombstone at once, so tombstones count here.
            Some(stored) if origin == self.us => stored.table.len() < PEER_ENTRIES_MAX,
            Some(stored) => stored.table.live_count() < PEER_ENTRIES_MAX,
            None => self.tables.len() < TABLES_MAX,
        };
        fits_table && self.entries_of_others() < ENTRIES_MAX
    }
}
