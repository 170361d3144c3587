//! Changes this peer's own entries, and queues them for the broadcast and the disk.

use std::time::Instant;

use super::{Registry, registration, to_wire};
use crate::marker::is_marker;
use crate::origin_table::{EntryKey, Revision};
use crate::{AddName, NamesOutput};

impl Registry {
    /// Deletes our own live names that match, and the IPv6 markers that only they needed. Returns the names.
    pub(super) fn delete_own(
        &mut self,
        is_selected: impl Fn(&EntryKey) -> bool,
        now: Instant,
    ) -> Vec<EntryKey> {
        let deleted = self.tombstone_own(|key| is_selected(key) && !is_marker(&key.hostname), now);
        if !deleted.is_empty() {
            self.update_markers(now);
        }
        deleted
    }

    /// Replaces our own live entries that match by tombstones.
    pub(super) fn tombstone_own(
        &mut self,
        is_selected: impl Fn(&EntryKey) -> bool,
        now: Instant,
    ) -> Vec<EntryKey> {
        let own = self.tables[&self.us].table.live();
        let selected = own.filter(|(key, _)| is_selected(key));
        let selected: Vec<_> = selected
            .map(|(key, state)| (key.clone(), state.revision.version + 1))
            .collect();

        let tombstone = self.clock.unix_secs(now).max(1);
        for (key, version) in &selected {
            self.change_own(
                key.clone(),
                Revision {
                    version: *version,
                    tombstone,
                },
                now,
            );
        }
        selected.into_iter().map(|(key, _)| key).collect()
    }

    /// Changes an entry of ours, and queues it for broadcast.
    pub(super) fn change_own(&mut self, key: EntryKey, revision: Revision, now: Instant) {
        self.unsent.push(to_wire(self.us, &key, revision));
        self.put(self.us, key.clone(), revision, now);
        let is_deleted = !self.tables[&self.us].table.is_live(&key);
        let suspended = self.suspended.get(&key.container);
        let is_suspended = suspended.is_some_and(|names| names.contains(&registration(&key)));
        if is_deleted && !is_suspended {
            self.track_deleted(key);
        }
    }

    /// Undoes [`Self::track_added`] for a name that was deleted.
    pub(super) fn track_deleted(&mut self, key: EntryKey) {
        self.reverse.remove(&key);
        if self.manual.remove(&registration(&key)) {
            self.persist(key, false);
        }
    }

    /// Makes an added name a candidate for its address's reverse name, and stores it on disk if a user added it. Such a
    /// name stays on disk if it is later also registered automatically.
    pub(super) fn track_added(&mut self, key: &EntryKey, is_manual: bool) {
        self.reverse.add(key);
        if is_manual && self.manual.insert(registration(key)) {
            self.persist(key.clone(), true);
        }
    }

    pub(super) fn persist(&mut self, key: EntryKey, is_live: bool) {
        let name = AddName {
            hostname: key.hostname,
            container: key.container.to_string(),
            address: key.address,
            is_manual: true,
        };
        self.outputs
            .push_back(NamesOutput::Persist { name, is_live });
    }
}
