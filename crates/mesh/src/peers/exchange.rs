//! Neighbours that understand deltas compare what they hold, and tell each other the difference
//! (`wire::delta`).

use std::time::Instant;

use wire::PeerName;
use wire::delta::{EntryContent, EntryNews, KnownEntry};
use wire::digest::{Row, Scope, digest, mix};
use wire::topology::PeerSummary;

use super::conflicts::{GossipSource, precedence};
use super::entry::Peer;
use super::history::{ChangedEntries, EntryVersion};
use super::table::PeerTable;

/// What news brought.
#[derive(Debug, Default)]
pub(crate) struct DeltaResult {
    /// Entries we knew an older version of, or none.
    pub(crate) improved: ChangedEntries,
    /// Entries of which we know too little to make use of the difference.
    pub(crate) wanted: Vec<KnownEntry>,
    /// Whether we outran an entry left over from an earlier run of ours.
    pub(crate) bumped_own: bool,
}

impl PeerTable {
    /// A hash over the versions of all entries but our own and a neighbour's, which tell each other
    /// of theirs anyway.
    pub(crate) fn digest_for(&self, neighbour: PeerName) -> u64 {
        let others = self
            .entries(Scope::ALL)
            .filter(|(name, _)| *name != neighbour && *name != self.us());
        digest(others.map(|(name, peer)| (name, peer.uid ^ mix(peer.version))))
    }

    /// A hash over the versions and contents of all entries. Now and then both ends compare this one,
    /// so that each learns what the other was told about it, true or not.
    pub(crate) fn digest_of_all(&self) -> u64 {
        digest(self.rows())
    }

    /// The rows of that digest.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Row> {
        self.entries(Scope::ALL).map(|(name, peer)| {
            let content = if name == self.us() {
                peer.hash_content()
            } else {
                peer.content_hash
            };
            (name, peer.uid ^ mix(peer.version) ^ content)
        })
    }

    /// The entries in a scope, without placeholders.
    fn entries(&self, scope: Scope) -> impl Iterator<Item = (PeerName, &Peer)> {
        self.iter()
            .filter(move |(name, peer)| scope.contains(*name) && peer.version > 0)
    }

    /// The checks of all entries, for a neighbour whose digest differs although its versions do not.
    pub(crate) fn checksums(&self, scope: Scope) -> Vec<EntryNews> {
        let entries = self.entries(scope);
        entries.map(|(name, peer)| peer.unchanged(name)).collect()
    }

    /// Which version of each entry we have. Entries nobody told us about are left out.
    pub(crate) fn known_entries(&self, scope: Scope) -> Vec<KnownEntry> {
        let entries = self.entries(scope);
        let known = entries.map(|(name, peer)| KnownEntry {
            name,
            uid: peer.uid,
            version: peer.version,
        });
        known.collect()
    }

    /// Which versions of some entries we have.
    pub(crate) fn entry_versions(&self, names: impl Iterator<Item = PeerName>) -> ChangedEntries {
        let known = names.filter_map(|name| Some((name, self.get(name)?.entry_version())));
        known.collect()
    }

    /// What those who know these versions have to be told.
    pub(crate) fn deltas_since(&self, changes: &ChangedEntries) -> Vec<EntryNews> {
        let news = changes
            .iter()
            .filter_map(|(name, base)| self.get(*name)?.delta_since(*name, *base));
        news.collect()
    }

    /// Compares what a neighbour has with what we have: what it lacks, and what we lack. `complete`
    /// is the scope in which it has no other entries.
    pub(crate) fn compare(
        &mut self,
        source: GossipSource,
        theirs: &[KnownEntry],
        complete: Option<Scope>,
        now: Instant,
    ) -> (ChangedEntries, DeltaResult) {
        let mut lacking = ChangedEntries::new();
        let mut applied = DeltaResult::default();
        if let Some(scope) = complete {
            let ours = self.entries(scope);
            lacking.extend(ours.map(|(name, _)| (name, EntryVersion::default())));
        }
        for entry in theirs.iter().filter(|entry| !entry.name.is_unknown()) {
            let known = self
                .get(entry.name)
                .map(Peer::entry_version)
                .unwrap_or_default();
            let (our_age, their_age) = (
                precedence(known.version, known.uid),
                precedence(entry.version, entry.uid),
            );
            if our_age > their_age {
                let base = EntryVersion {
                    uid: entry.uid,
                    version: entry.version,
                };
                lacking.insert(entry.name, base);
            } else {
                lacking.remove(&entry.name);
            }
            if entry.name == self.us() {
                applied.bumped_own |= self.bump_version_past_seen(entry);
            } else if complete.is_some()
                && (our_age < their_age || self.is_overruled_by(source, entry, now))
            {
                // What contradicts ours is wanted whole: it is judged like any gossip.
                let version = if our_age < their_age {
                    known.version
                } else {
                    0
                };
                applied.wanted.push(KnownEntry {
                    version,
                    uid: known.uid,
                    ..*entry
                });
            }
        }
        (lacking, applied)
    }

    /// Takes over what a neighbour tells.
    pub(crate) fn apply(
        &mut self,
        source: GossipSource,
        news: Vec<EntryNews>,
        now: Instant,
    ) -> DeltaResult {
        let mut applied = DeltaResult::default();
        for entry in news {
            let before = self
                .get(entry.name)
                .map(Peer::entry_version)
                .unwrap_or_default();
            let (name, told) = (entry.name, entry.told);
            let improved = match entry.content {
                EntryContent::Whole {
                    nickname,
                    connections,
                } => {
                    let summary = PeerSummary {
                        name,
                        nickname,
                        uid: entry.uid,
                        version: entry.version,
                        short_id: entry.short_id,
                        connections,
                    };
                    let merged = self.merge_from(source, &[summary], now);
                    applied.bumped_own |= merged.bumped_own;
                    merged.improved.contains(&name)
                }
                EntryContent::Change { .. } if name == self.us() => {
                    applied.bumped_own |= self.bump_version_past_seen(&KnownEntry {
                        name,
                        uid: entry.uid,
                        version: entry.version,
                    });
                    continue;
                }
                EntryContent::Change { .. } => match self.judge_change(source, &entry) {
                    DeltaVerdict::Useless => continue,
                    DeltaVerdict::Unusable(wanted) => {
                        applied.wanted.push(wanted);
                        continue;
                    }
                    DeltaVerdict::Usable(new) => self.apply_delta(source, name, new, now),
                },
            };
            if improved {
                self.set_announced_by_owner(name, told);
                applied.improved.insert(name, before);
            }
        }
        applied
    }
}

/// What can be done with a change of an entry.
enum DeltaVerdict {
    /// We know as much.
    Useless,
    /// We do not know what it was made from: this has to be asked for.
    Unusable(KnownEntry),
    /// The entry after it.
    Usable(Peer),
}

impl PeerTable {
    fn judge_change(&mut self, source: GossipSource, news: &EntryNews) -> DeltaVerdict {
        let EntryContent::Change {
            base,
            check,
            connections,
            removed,
        } = &news.content
        else {
            return DeltaVerdict::Useless;
        };
        let name = news.name;
        let is_upstream = self.is_upstream(source, name);
        let known = self.get(name);
        let before = known.map(Peer::entry_version).unwrap_or_default();
        let ask_since = |version| {
            DeltaVerdict::Unusable(KnownEntry {
                name,
                uid: before.uid,
                version,
            })
        };
        let (age_now, age_then) = (
            precedence(news.version, news.uid),
            precedence(before.version, before.uid),
        );
        let is_first_hand = source.name == name && source.uid == news.uid;
        if age_now <= age_then {
            // What it says of itself is wanted whole if what we were told is something else, and so
            // is a twin that wins.
            let is_twin = || known.is_some_and(|known| !known.agrees(*check, news.short_id));
            let is_contradiction = if age_now == age_then {
                (is_first_hand || is_upstream) && is_twin()
            } else {
                is_first_hand
            };
            return if is_contradiction {
                ask_since(0)
            } else {
                DeltaVerdict::Useless
            };
        }
        let is_usable = before.uid == news.uid && (*base..news.version).contains(&before.version);
        let Some(known) = known.filter(|_| is_usable && before.version > 0) else {
            return ask_since(before.version);
        };
        let new = known.changed(news, connections, removed);
        if new.checksum() == *check {
            DeltaVerdict::Usable(new)
        } else {
            ask_since(0)
        }
    }
}

#[cfg(test)]
mod tests;
