//! The names channel between Weft peers ([`wire::names`]). Changes are broadcast, and lost ones are repaired by
//! anti-entropy: neighbours compare a digest of everything, then one for each origin, then one for each entry.
//!
//! ```text
//! one                                  the other
//!  digest ───────────────────────────►  differs: who leads?
//!  origins ◄──────────────────────────  it has fewer neighbours, so it does
//!  entries it lacks, what we have ───►
//!         ◄── what it wants, entries we lack
//!  entries ──────────────────────────►
//! ```
//!
//! The peer with fewer neighbours leads, because it is more likely to be the one that was away. A peer leads only one
//! comparison at a time, so one that returns to a hundred neighbours receives what it missed only once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tracing::warn;
use wire::PeerName;
use wire::digest::{Narrowing, Next, Row, Scope, digest};
use wire::message::Delivery;
use wire::names::{Digest, EntryDigests, NamesMessage, OriginDigest};
use wire::nameserver::Entry;

use super::gossip::{BATCH, EntrySource, Freshness};
use super::{Registry, TABLES_MAX, to_wire};
use crate::NamesOutput;
use crate::origin_table::OriginTable;

/// How long a comparison may be silent before it is given up.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// How long after a comparison our digest is sent again to the other neighbours whose digests differed.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(500);
/// The delay between a change and sending our digest, so that one digest covers several changes.
const DIGEST_DELAY: Duration = Duration::from_millis(50);
/// Replaces [`DIGEST_DELAY`] in a sparse mesh. A broadcast is much cheaper there than a comparison on every link, so
/// it must arrive first.
const SPARSE_DIGEST_DELAY: Duration = Duration::from_secs(2);
/// Most neighbours remembered that differ.
const DIFFERING_MAX: usize = 1024;

/// Encodes entries as a payload of [`WEFT_CHANNEL`](crate::WEFT_CHANNEL).
pub fn encode_for_weft(entries: Vec<Entry>) -> Vec<u8> {
    NamesMessage::Entries(entries).encode()
}

/// The state of table comparisons with neighbours.
#[derive(Debug, Default)]
pub(super) struct AntiEntropy {
    /// The comparison that we lead, if one is in progress.
    with: Option<Partner>,
    /// The neighbours whose last digest differed from ours.
    differing: BTreeSet<PeerName>,
    /// When our digest is sent again to the neighbours in `differing`.
    ask_at: Option<Instant>,
    /// When our digest is gossiped after a change.
    send_digest_at: Option<Instant>,
}

/// The other end of the comparison we lead.
#[derive(Debug)]
struct Partner {
    name: PeerName,
    /// When the comparison times out.
    until: Instant,
    /// Whether the neighbour has sent its entry digests.
    has_answered: bool,
    /// The number of requested entries that have not arrived yet.
    wanted: usize,
}

impl AntiEntropy {
    /// Returns when the next comparison timer is due.
    pub(super) fn due(&self) -> Option<Instant> {
        let given_up = self.with.as_ref().map(|partner| partner.until);
        let all = [given_up, self.ask_at, self.send_digest_at];
        all.into_iter().flatten().min()
    }
}

impl Registry {
    /// Handles gossip on [`WEFT_CHANNEL`](crate::WEFT_CHANNEL). A malformed payload changes nothing.
    pub fn handle_weft_gossip(&mut self, delivery: Delivery, payload: &[u8], now: Instant) {
        let from = delivery.sender();
        let news = match NamesMessage::decode(payload) {
            Ok(news) => news,
            Err(error) => return warn!(%from, %error, "cannot decode DNS update from a Weft peer"),
        };

        match (delivery, news) {
            (Delivery::Broadcast(origin), NamesMessage::Entries(entries)) => {
                let heard = self.merge_entries(entries, EntrySource::Origin(origin), now);
                // If the origin has registered a name again that we still hold as a newer tombstone, send it the
                // tombstone. It then raises its version above that.
                let better = heard.of(|freshness| {
                    matches!(freshness, Freshness::Outdated | Freshness::LongDeleted)
                });
                self.send_entries(origin, &better);
                self.relay(origin, heard.all());
            }
            // Only changes are broadcast.
            (Delivery::Broadcast(_), _) => {}
            (_, NamesMessage::Digest(digest)) => self.hear_digest(from, digest, now),
            (
                _,
                NamesMessage::OriginDigests {
                    scope,
                    known,
                    hidden,
                },
            ) => self.answer(from, scope, &known, &hidden),
            (_, NamesMessage::Narrowing(step)) => self.narrow(from, step.follow(self.rows())),
            (_, NamesMessage::Have(tables)) => self.settle(from, tables, now),
            (_, NamesMessage::Want(tables)) => {
                let wanted = by_origin(tables).into_iter();
                let entries = wanted.flat_map(|(origin, marks)| self.marked(origin, &marks));
                let entries: Vec<Entry> = entries.collect();
                self.send_entries(from, &entries);
            }
            (_, NamesMessage::Entries(entries)) => {
                let (entries, count) = self.retain_current(entries);
                let heard = self.merge_entries(entries, EntrySource::Weft, now);
                let better = heard.of(|freshness| {
                    matches!(freshness, Freshness::Outdated | Freshness::LongDeleted)
                });
                self.send_entries(from, &better);
                self.pass_on(
                    heard.of(|freshness| freshness == Freshness::Newer),
                    None,
                    now,
                );
                self.progress(from, count, now);
            }
        }
        self.finish(now);
    }

    /// Encodes the message that starts anti-entropy with a Weft neighbour: a hash of the live names of all reachable
    /// peers, our clock and our number of neighbours.
    pub fn weft_state(&self, now: Instant) -> Vec<u8> {
        NamesMessage::Digest(self.digest(false, now)).encode()
    }

    /// Schedules sending our digest, because neighbours may now lack something that we have.
    pub(super) fn schedule_digest(&mut self, now: Instant) {
        if self.mesh.weft_neighbours > 0 {
            let delay = if self.mesh.is_sparse {
                SPARSE_DIGEST_DELAY
            } else {
                DIGEST_DELAY
            };
            self.comparing.send_digest_at.get_or_insert(now + delay);
        }
    }

    /// Sends the digests that are due, and abandons a comparison that has timed out.
    pub(super) fn tend_comparing(&mut self, now: Instant) {
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        if is_due(self.comparing.send_digest_at) {
            self.comparing.send_digest_at = None;
            self.outputs.push_back(NamesOutput::GossipDigest);
        }

        if is_due(self.comparing.with.as_ref().map(|partner| partner.until)) {
            // The missing entries may have been dropped on a congested link, so compare with this neighbour again
            // later.
            let name = self.comparing.with.take().map(|partner| partner.name);
            self.comparing.differing.extend(name);
            self.end_comparison(now);
        }

        if is_due(self.comparing.ask_at) {
            self.comparing.ask_at = None;
            for name in std::mem::take(&mut self.comparing.differing) {
                self.tell(name, &NamesMessage::Digest(self.digest(false, now)));
            }
        }
    }

    fn digest(&self, is_answer: bool, now: Instant) -> Digest {
        Digest {
            hash: digest(self.rows()),
            clock: self.clock.unix_secs(now),
            neighbours: self.mesh.weft_neighbours as u64,
            is_answer,
        }
    }

    /// Returns a hash of the live names of each peer.
    fn rows(&self) -> impl Iterator<Item = Row> {
        let full = self.seen().filter(|(_, table)| table.live_count() > 0);
        full.map(|(name, table)| (name, table.hash()))
    }

    fn hear_digest(&mut self, from: PeerName, theirs: Digest, now: Instant) {
        if self.mesh.peers.contains_key(&from) {
            self.clock.observe_clock(from, theirs.clock, now);
        }
        if theirs.hash == digest(self.rows()) {
            self.comparing.differing.remove(&from);
            return;
        }

        let ours = (self.mesh.weft_neighbours as u64, self.us);
        if theirs.is_answer || ours < (theirs.neighbours, from) {
            self.lead(from, now);
        } else {
            self.tell(from, &NamesMessage::Digest(self.digest(true, now)));
        }
    }

    /// Begins a comparison, or puts it off until the one under way is over.
    fn lead(&mut self, name: PeerName, now: Instant) {
        if let Some(partner) = &self.comparing.with {
            if partner.name != name && self.comparing.differing.len() < DIFFERING_MAX {
                self.comparing.differing.insert(name);
            }
            return;
        }

        self.comparing.differing.remove(&name);
        self.comparing.with = Some(Partner {
            name,
            until: now + SILENCE_MAX,
            has_answered: false,
            wanted: 0,
        });

        let uses_buckets = self.mesh.bucket_neighbours.contains(&name);
        self.narrow(name, Narrowing::start(uses_buckets, self.rows()));
    }

    /// Sends the next step of a comparison: hashes of smaller buckets, or the digest of each origin in a bucket.
    fn narrow(&mut self, name: PeerName, next: Next) {
        let scope = match next {
            Next::Send(step) => return self.tell(name, &NamesMessage::Narrowing(step)),
            Next::List(scope) => scope,
        };

        let digests = |is_hidden: bool| {
            let tables = self
                .tables
                .iter()
                .filter(|(origin, _)| scope.contains(**origin));
            let tables = tables.filter(|(_, held)| held.hidden_since.is_some() == is_hidden);
            let full = tables.filter(|(_, held)| held.table.live_count() > 0);
            let digests = full.map(|(name, held)| OriginDigest {
                origin: *name,
                hash: held.table.hash(),
            });
            digests.collect()
        };

        let known = digests(false);
        let hidden = digests(true);
        self.tell(
            name,
            &NamesMessage::OriginDigests {
                scope,
                known,
                hidden,
            },
        );
    }

    /// Answers the per-origin digests of a neighbour that leads a comparison.
    fn answer(
        &mut self,
        from: PeerName,
        scope: Scope,
        known: &[OriginDigest],
        hidden: &[OriginDigest],
    ) {
        let [known, hidden] = [known, hidden].map(|all| &all[..all.len().min(TABLES_MAX)]);
        let listed = known.iter().chain(hidden);
        let listed: BTreeMap<PeerName, u64> =
            listed.map(|digest| (digest.origin, digest.hash)).collect();

        let mut lacking = Vec::new();
        let mut have = Vec::new();
        let mut seen = BTreeSet::new();
        for (name, table) in self
            .seen()
            .filter(|(name, table)| scope.contains(*name) && table.live_count() > 0)
        {
            seen.insert(name);
            match listed.get(&name) {
                Some(hash) if *hash == table.hash() => {}
                Some(_) => have.push(marks(name, table)),
                None => lacking.extend(live_entries(name, table)),
            }
        }

        // We may soon reach the origins that only the neighbour reaches now.
        for digest in known.iter().filter(|digest| !seen.contains(&digest.origin)) {
            let held = self.tables.get(&digest.origin);
            match held.map(|held| &held.table) {
                Some(table) if table.hash() == digest.hash => {}
                Some(table) => have.push(marks(digest.origin, table)),
                None => have.push(EntryDigests {
                    origin: digest.origin,
                    digests: Vec::new(),
                }),
            }
        }

        self.send_entries(from, &lacking);
        self.tell(from, &NamesMessage::Have(have));
    }

    /// Handles the partner's list of entry digests: requests the entries that we lack, and sends those that it lacks.
    fn settle(&mut self, from: PeerName, theirs: Vec<EntryDigests>, now: Instant) {
        let mut want = Vec::new();
        let mut lacking = Vec::new();
        let nothing = OriginTable::default();
        for (origin, mut theirs) in by_origin(theirs) {
            let held = self.tables.get(&origin);
            let table = held.map_or(&nothing, |held| &held.table);
            for (key, state) in table.live() {
                if !theirs.remove(&state.digest) {
                    lacking.push(to_wire(origin, key, state.revision));
                }
            }
            if !theirs.is_empty() {
                let marks = theirs.into_iter().collect();
                want.push(EntryDigests {
                    origin,
                    digests: marks,
                });
            }
        }

        let wanted = want.iter().map(|origin| origin.digests.len()).sum();
        if wanted > 0 {
            self.tell(from, &NamesMessage::Want(want));
        }
        self.send_entries(from, &lacking);

        let with = self.comparing.with.as_mut();
        if let Some(partner) = with.filter(|partner| partner.name == from) {
            partner.has_answered = true;
            partner.wanted = wanted;
        }
        self.progress(from, 0, now);
    }

    /// Records progress in a comparison, and ends it if nothing is outstanding.
    fn progress(&mut self, from: PeerName, entries: usize, now: Instant) {
        let with = self.comparing.with.as_mut();
        let Some(partner) = with.filter(|partner| partner.name == from) else {
            return;
        };
        partner.until = now + SILENCE_MAX;
        partner.wanted = partner.wanted.saturating_sub(entries);
        if partner.has_answered && partner.wanted == 0 {
            self.end_comparison(now);
        }
    }

    fn end_comparison(&mut self, now: Instant) {
        self.comparing.with = None;
        if !self.comparing.differing.is_empty() {
            self.comparing.ask_at = Some(now + ASK_AGAIN_AFTER);
        }
    }

    /// Returns the live entries with these digests.
    fn marked(&self, origin: PeerName, marks: &BTreeSet<u64>) -> Vec<Entry> {
        let held = self.tables.get(&origin).into_iter();
        let live = held.flat_map(|held| held.table.live());
        let live = live.filter(|(_, state)| marks.contains(&state.digest));
        live.map(|(key, state)| to_wire(origin, key, state.revision))
            .collect()
    }

    fn send_entries(&mut self, to: PeerName, entries: &[Entry]) {
        for entries in entries.chunks(BATCH) {
            self.tell(
                to,
                &NamesMessage::Entries(self.with_incarnations(to, entries)),
            );
        }
    }

    fn tell(&mut self, to: PeerName, news: &NamesMessage) {
        let payload = news.encode();
        self.outputs.push_back(NamesOutput::Unicast { to, payload });
    }
}

/// Groups entry digests by origin, so that a repeated origin does not cost another scan of its table.
fn by_origin(tables: Vec<EntryDigests>) -> BTreeMap<PeerName, BTreeSet<u64>> {
    let mut all: BTreeMap<PeerName, BTreeSet<u64>> = BTreeMap::new();
    for EntryDigests {
        origin,
        digests: marks,
    } in tables
    {
        all.entry(origin).or_default().extend(marks);
    }
    all
}

fn marks(origin: PeerName, table: &OriginTable) -> EntryDigests {
    let marks = table.live().map(|(_, state)| state.digest).collect();
    EntryDigests {
        origin,
        digests: marks,
    }
}

fn live_entries(origin: PeerName, table: &OriginTable) -> impl Iterator<Item = Entry> {
    let live = table.live();
    live.map(move |(key, state)| to_wire(origin, key, state.revision))
}
