//! Merges the name entries that peers send on either channel, and implements Weave Net's channel
//! (docs/protocol/dns.md 3).

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tracing::warn;
use wire::PeerName;
use wire::message::Delivery;
use wire::nameserver::{self, Entry};

use super::{Deferred, OriginState, Registry, UNREACHABLE_ENTRIES_MAX, from_wire, to_wire};
use crate::clock::SKEW_MAX_SECS;
use crate::marker::REVERSE_LABELS;
use crate::origin_table::{EntryKey, MergeOutcome, Revision};
use crate::{NamesOutput, origin_table};

/// The most entries in one message, which keeps it far below the frame limit.
pub(super) const BATCH: usize = 4096;
/// The greatest version that is accepted. It cannot be reached by counting.
pub(super) const VERSION_MAX: u64 = 1 << 40;
/// The greatest version that is accepted for our own entries, so that others still accept our correction.
const OWN_VERSION_MAX: u64 = VERSION_MAX / 2;
/// The most bytes of entries in one state for Weave Net. The rest is sent next time.
const STATE_BYTES_MAX: usize = 8 << 20;
/// The most bytes that an entry takes in that state, apart from its strings.
const ENTRY_BYTES: usize = 48;

/// The sender of received entries, which matters if their origin was unreachable. The origin itself sends only
/// current names, and so does Weave Net, which forgets a lost peer's names at once. A Weft neighbour may still hold
/// names from before the origin was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EntrySource {
    /// The peer that broadcast them.
    Origin(PeerName),
    /// A Weave Net neighbour.
    Weave,
    /// A Weft neighbour.
    Weft,
}

/// How a received entry compared with ours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Freshness {
    /// It is newer than ours.
    Newer,
    /// It is the same as ours.
    Same,
    /// It is older than ours.
    Outdated,
    /// It is older than a tombstone of ours that has expired, and is no longer gossiped.
    LongDeleted,
}

/// The valid entries of a message after merging: each in its winning state, with how the received one compared.
#[derive(Debug, Default)]
pub(super) struct MergedEntries(Vec<(Freshness, Entry)>);

impl MergedEntries {
    /// Returns all entries.
    pub(super) fn all(self) -> Vec<Entry> {
        self.0.into_iter().map(|(_, entry)| entry).collect()
    }

    /// Returns the entries whose freshness matches.
    pub(super) fn matching(&self, is_selected: impl Fn(Freshness) -> bool) -> Vec<Entry> {
        let selected = self
            .0
            .iter()
            .filter(|(freshness, _)| is_selected(*freshness));
        selected.map(|(_, entry)| entry.clone()).collect()
    }
}

impl Registry {
    /// Handles gossip on [`CHANNEL`](crate::CHANNEL). A malformed payload changes nothing.
    pub fn handle_gossip(&mut self, delivery: Delivery, payload: &[u8], now: Instant) {
        let sender = delivery.sender();
        let gossip = match nameserver::decode(payload) {
            Ok(gossip) => gossip,
            Err(error) => return warn!(%sender, %error, "cannot decode DNS gossip"),
        };

        match delivery {
            Delivery::Neighbour(from) => {
                self.clock.observe_weave_clock(from, gossip.timestamp, now);
                let merged = self.merge_entries(gossip.entries, EntrySource::Weave, now);
                self.pass_on(
                    merged.matching(|freshness| freshness == Freshness::Newer),
                    Some(from),
                    now,
                );
                // The neighbour has missed a deletion so old that other peers may have dropped its tombstone. Gossip ours.
                self.gossip_to_weave(
                    &merged.matching(|freshness| freshness == Freshness::LongDeleted),
                    None,
                );
            }
            Delivery::Broadcast(origin) => {
                let merged = self.merge_entries(gossip.entries, EntrySource::Origin(origin), now);
                self.relay(origin, merged.all());
            }
            // Weave Net ignores unicasts on this channel too.
            Delivery::Unicast(_) => {}
        }
        self.finish(now);
    }

    /// Requests the state of [`CHANNEL`](crate::CHANNEL) for Weave Net neighbours. It is output as
    /// [`NamesOutput::WeaveState`] as soon as we know which timestamp they accept.
    pub fn handle_state_wanted(&mut self, now: Instant) {
        self.deferred.state = true;
        self.finish(now);
    }

    /// Encodes entries as a payload of [`CHANNEL`](crate::CHANNEL), with a timestamp that Weave Net accepts. Returns
    /// `None` while we do not know such a timestamp; the entries are then sent later.
    pub fn encode_for_weave(&mut self, mut entries: Vec<Entry>, now: Instant) -> Option<Vec<u8>> {
        if !self.may_send_to_weave() {
            self.deferred.changes = true;
            return None;
        }

        // Weave Net would list these markers as names, and has no use for them.
        entries.retain(|entry| !entry.hostname.starts_with(REVERSE_LABELS));

        let weave_time = self.clock.weave_time(now);
        for entry in &mut entries {
            entry.tombstone = tombstone_for_weave(entry.tombstone, weave_time);
        }
        Some(nameserver::encode(weave_time, entries))
    }

    /// Returns whether Weave Net will probably accept our timestamp. It closes the link if not. If all neighbours
    /// disagree with our clock, we wait a limited time for a Weave Net neighbour to send its own.
    fn may_send_to_weave(&self) -> bool {
        if self.clock.knows_weave_time() {
            return true;
        }
        let is_waiting = self.due.clock_wait.is_some()
            || self.clock.disagrees_with_all() && self.due.long_clock_wait.is_some();
        !is_waiting
    }

    /// Sends Weave Net the gossip that was deferred, if our timestamp is now acceptable.
    pub(super) fn send_deferred(&mut self, now: Instant) {
        if !self.may_send_to_weave() {
            return;
        }
        let Deferred { state, changes } = std::mem::take(&mut self.deferred);
        if !state && !changes {
            return;
        }

        let entries = self.next_state_for_weave(now);
        if changes {
            self.gossip_to_weave(&entries, None);
        }
        if state && let Some(state) = self.encode_for_weave(entries, now) {
            self.outputs.push_back(NamesOutput::WeaveState(state));
        }
    }

    /// Returns the entries for one full-state message to Weave Net. If the table does not fit, each call starts where
    /// the last one ended.
    fn next_state_for_weave(&mut self, now: Instant) -> Vec<Entry> {
        let started_at = self.start_in_weave_time(now);
        let mut entries: Vec<Entry> = self
            .reachable_tables()
            .flat_map(|(name, table)| entries_for_weave(name, table, started_at))
            .collect();

        let first = self.weave_state_offset % entries.len().max(1);
        entries.rotate_left(first);

        let mut bytes = 0;
        let fitting = entries.iter().take_while(|entry| {
            bytes += ENTRY_BYTES + entry.hostname.len() + entry.container.len();
            bytes <= STATE_BYTES_MAX
        });
        let count = fitting.count();

        self.weave_state_offset = if count < entries.len() {
            first + count
        } else {
            0
        };
        entries.truncate(count);
        entries
    }

    /// Gossips the names of recently arrived peers again. By now all peers know of them, and so keep their names.
    pub(super) fn gossip_arrived_peers(&mut self, now: Instant) {
        // `split_off` leaves the keys below its argument, so the nanosecond makes a reminder at `now` count as due.
        let later = self
            .due
            .reminders
            .split_off(&(now + Duration::from_nanos(1)));
        let due = std::mem::replace(&mut self.due.reminders, later);
        let arrived: BTreeSet<PeerName> = due.into_values().flatten().collect();

        // If nearly all peers are new to us, we are the peer that has just joined. Our first broadcast may have come
        // before they knew us, and in a sparse mesh our digests reach only a few neighbours.
        let have_we_joined = arrived.len() > self.mesh.peers.len() * 3 / 4;
        if self.mesh.is_sparse && have_we_joined {
            self.broadcast_own_names();
        }

        let arrived_tables: Vec<_> = self
            .reachable_tables()
            .filter(|(peer, table)| arrived.contains(peer) && table.live_count() > 0)
            .collect();
        if arrived_tables.is_empty() {
            return;
        }

        // Weave Net neighbours get the names themselves. Weft neighbours get a digest, and ask for what they lack.
        let started_at = self.start_in_weave_time(now);
        let mut entries = Vec::new();
        if self.mesh.weave_neighbours > 0 {
            for (peer, table) in arrived_tables {
                entries.extend(entries_for_weave(peer, table, started_at));
            }
        }
        self.gossip_to_weave(&entries, None);

        if self.mesh.is_sparse {
            self.schedule_digest(now);
        } else {
            self.outputs.push_back(NamesOutput::GossipDigest);
        }
    }

    fn broadcast_own_names(&mut self) {
        let own = self.tables[&self.us].table.live();
        let entries = own.map(|(key, state)| to_wire(self.us, key, state.revision));
        self.unsent.extend(entries);
    }

    /// Returns when the registry started, in Weave Net's time.
    fn start_in_weave_time(&self, now: Instant) -> i64 {
        self.clock.weave_time(now) - i64::from(self.secs(now))
    }

    /// Merges received entries, and skips invalid ones.
    pub(super) fn merge_entries(
        &mut self,
        entries: Vec<Entry>,
        source: EntrySource,
        now: Instant,
    ) -> MergedEntries {
        let mut results = Vec::new();
        for entry in entries {
            let Some((key, received)) = from_wire(&entry) else {
                continue;
            };

            let is_current = match source {
                EntrySource::Origin(origin) => origin == entry.origin,
                EntrySource::Weave => true,
                EntrySource::Weft => false,
            };
            if is_current {
                self.keep_for_hidden_peer(entry.origin, &key, received);
            }

            let merged = if entry.origin == self.us {
                self.merge_own(&key, received, now)
            } else {
                self.merge(entry.origin, &key, received, now)
            };
            match merged {
                None => {}
                Some(MergeOutcome::Newer(change)) => {
                    self.changes.extend(change);
                    self.completeness.handle_new_name(entry.origin, now);
                    self.replace_lingering(entry.origin, &key);
                    results.push((Freshness::Newer, entry));
                }
                Some(MergeOutcome::Same) => results.push((Freshness::Same, entry)),
                Some(MergeOutcome::Older(ours)) => {
                    let freshness = if ours.is_expired {
                        Freshness::LongDeleted
                    } else {
                        Freshness::Outdated
                    };
                    results.push((freshness, to_wire(entry.origin, &key, ours.revision)));
                }
            }
        }
        MergedEntries(results)
    }

    /// Keeps a current entry of an unreachable peer, to merge it again when that peer returns.
    fn keep_for_hidden_peer(&mut self, origin: PeerName, key: &EntryKey, received: Revision) {
        let stored = self.tables.get_mut(&origin);
        let Some(stored) = stored.filter(|stored| stored.hidden_since.is_some()) else {
            return;
        };
        if let Some(known) = stored.pending_until_return.get_mut(key) {
            *known = received.max(*known);
        } else if stored.pending_until_return.len() < BATCH
            && self.received_while_hidden < UNREACHABLE_ENTRIES_MAX
        {
            stored.pending_until_return.insert(key.clone(), received);
            stored.received_while_hidden += 1;
            self.received_while_hidden += 1;
        }
    }

    /// Merges an entry of another peer, or returns `None` if there is no room for it. Entries of a hidden peer do not
    /// change the zone.
    fn merge(
        &mut self,
        origin: PeerName,
        key: &EntryKey,
        received: Revision,
        now: Instant,
    ) -> Option<MergeOutcome> {
        let secs = self.secs(now);
        let stored = self.tables.get(&origin);
        let is_known = stored.is_some_and(|stored| stored.table.get(key).is_some());
        if !is_known && !self.has_room(origin) {
            return None;
        }

        let incarnation = self.mesh.peers.get(&origin).copied().unwrap_or_default();
        let stored = self.tables.entry(origin).or_insert_with(|| OriginState {
            table: origin_table::OriginTable::new(origin),
            incarnation,
            hidden_since: (incarnation == 0).then_some(secs),
            pending_until_return: BTreeMap::new(),
            received_while_hidden: 0,
        });

        let before = stored.table.len();
        let merged = stored.table.merge(key.clone(), received, secs);
        let new = stored.table.len() - before;
        self.entries += new;
        if stored.hidden_since.is_some() {
            stored.received_while_hidden += new;
            self.received_while_hidden += new;
        }

        let is_hidden_news =
            matches!(merged, MergeOutcome::Newer(_)) && stored.hidden_since.is_some();
        Some(if is_hidden_news {
            MergeOutcome::Newer(None)
        } else {
            merged
        })
    }

    /// Merges a received entry with our own origin. Only we decide whether it is live, so what an earlier run
    /// registered or deleted is corrected by broadcasting a greater version.
    fn merge_own(
        &mut self,
        key: &EntryKey,
        received: Revision,
        now: Instant,
    ) -> Option<MergeOutcome> {
        if self.mesh.has_duplicate_peer {
            // The entry may belong to the other machine with our peer name. Correcting it would make the two machines
            // contradict each other for ever.
            return None;
        }
        if received.version > OWN_VERSION_MAX {
            warn!(hostname = %key.hostname, "cannot override another peer's update to a DNS entry of this host");
            return None;
        }

        let own = self.tables[&self.us].table.get(key).copied();
        let deleted_now = self.clock.unix_secs(now).max(1);
        // The tombstone field of the correction that we must publish, if any. It is 0 to say that the name is live.
        let correction = match own {
            // Our tombstone has expired, but a peer had missed it.
            Some(own) if own.is_expired && received.is_live() => Some(deleted_now),
            // The received entry would win, and would delete a live name or bring back a deleted one.
            Some(own)
                if received > own.revision && received.is_live() != own.revision.is_live() =>
            {
                Some(own.revision.tombstone)
            }
            // This run has not registered the name, so it is left from an earlier run or forged. Delete it, but later if we
            // have only just started. Ignore it if there is no room for a tombstone.
            None if received.is_live() && self.postpone_deletion(key, received) => return None,
            None if received.is_live() && self.has_room(self.us) => Some(deleted_now),
            None if received.is_live() => return None,
            Some(_) | None => None,
        };
        let Some(tombstone) = correction else {
            return self.merge(self.us, key, received, now);
        };

        let version = own.map_or(received.version, |own| {
            own.revision.version.max(received.version)
        }) + 1;
        self.change_own(key.clone(), Revision { version, tombstone }, now);
        None
    }

    /// Keeps a name of our earlier run for [`Self::delete_leftovers`], and returns whether it did. The daemon may be
    /// about to register the name again. If we deleted it now, a peer that has not heard of the restart would answer
    /// NXDOMAIN in between.
    fn postpone_deletion(&mut self, key: &EntryKey, received: Revision) -> bool {
        let leftovers = &mut self.restarts.leftovers;
        if !self.completeness.is_syncing() || leftovers.len() >= UNREACHABLE_ENTRIES_MAX {
            return false;
        }
        let newest = leftovers.entry(key.clone()).or_insert(received);
        *newest = received.max(*newest);
        true
    }

    /// Deletes the names of our earlier run that were not registered again, once the other peers' names have arrived.
    pub(super) fn delete_leftovers(&mut self, now: Instant) {
        if self.completeness.is_syncing() {
            return;
        }
        for (key, received) in std::mem::take(&mut self.restarts.leftovers) {
            if let Some(MergeOutcome::Newer(change)) = self.merge_own(&key, received, now) {
                self.changes.extend(change);
            }
        }
    }

    /// Gossips new entries from a neighbour onwards, except those of unreachable peers.
    pub(super) fn pass_on(
        &mut self,
        mut entries: Vec<Entry>,
        source: Option<PeerName>,
        now: Instant,
    ) {
        entries.retain(|entry| {
            let stored = self.tables.get(&entry.origin);
            stored.is_some_and(|stored| stored.hidden_since.is_none())
        });
        if !entries.is_empty() {
            self.schedule_digest(now);
            self.gossip_to_weave(&entries, source);
        }
    }

    /// Relays a broadcast.
    pub(super) fn relay(&mut self, origin: PeerName, entries: Vec<Entry>) {
        if !entries.is_empty() && origin != self.us {
            self.outputs
                .push_back(NamesOutput::Broadcast { origin, entries });
        }
    }

    /// Gossips entries to Weave Net neighbours.
    fn gossip_to_weave(&mut self, entries: &[Entry], except: Option<PeerName>) {
        if self.mesh.weave_neighbours == 0 {
            return;
        }
        for entries in entries.chunks(BATCH) {
            let entries = entries.to_vec();
            self.outputs
                .push_back(NamesOutput::GossipToWeave { except, entries });
        }
    }
}

/// Returns the tombstone date to send to Weave Net, which keeps a tombstone until half an hour after its date. One from
/// a clock that is days ahead therefore gets the time at which it arrived. Weave Net's own dates are never changed,
/// because each peer would insist on its own.
fn tombstone_for_weave(tombstone: i64, received_at: i64) -> i64 {
    let is_ahead = tombstone.saturating_sub(received_at) > 2 * SKEW_MAX_SECS.cast_signed();
    if is_ahead { received_at } else { tombstone }
}

/// Returns a table's entries for Weave Net. `started_at` is the registry's start in Weave Net's time. Only one spelling of
/// each name, container and address is sent, because several make Weave Net's table grow for ever.
fn entries_for_weave(
    origin: PeerName,
    table: &origin_table::OriginTable,
    started_at: i64,
) -> Vec<Entry> {
    // Among the spellings of one name, a live entry wins, and then the greater revision.
    let rank = |revision: Revision| (revision.is_live(), revision);

    let mut chosen: Vec<(&EntryKey, Revision)> = Vec::new();
    for (key, state) in table.iter().filter(|(_, state)| !state.is_expired) {
        let received_at = started_at + i64::from(state.since);
        let revision = Revision {
            tombstone: tombstone_for_weave(state.revision.tombstone, received_at),
            ..state.revision
        };

        // The table is sorted, so the spellings of one name are adjacent.
        match chosen.last_mut() {
            Some((best_key, best)) if best_key.eq_ignore_case(key) => {
                if rank(*best) < rank(revision) {
                    *best_key = key;
                    *best = revision;
                }
            }
            Some(_) | None => chosen.push((key, revision)),
        }
    }

    chosen
        .into_iter()
        .map(|(key, revision)| to_wire(origin, key, revision))
        .collect()
}
