//! Publishes the names of suspended containers as `~held.NAME`. DNS does not answer for those, but network policy counts them
//! as `NAME`, so that a health check which needs another container can pass.

use std::collections::BTreeSet;
use std::time::Instant;

use super::Registry;
use crate::marker::{held_name, is_held};
use crate::origin_table::EntryKey;

impl Registry {
    /// Makes our held entries match the suspended names.
    pub(super) fn update_held(&mut self, now: Instant) {
        let names = self.suspended.values().flatten();
        let wanted =
            names
                .filter(|_| self.publishes_held)
                .filter_map(|(name, container, address)| {
                    Some(EntryKey {
                        hostname: held_name(name)?,
                        container: container.clone(),
                        address: *address,
                    })
                });
        let wanted = BTreeSet::from_iter(wanted);
        let is_outdated = |key: &EntryKey| is_held(&key.hostname) && !wanted.contains(key);
        if self.tables[&self.us].table.markers().any(is_outdated) {
            self.tombstone_own(is_outdated, now);
        }
        wanted.into_iter().for_each(|key| self.revive(key, now));
    }
}
