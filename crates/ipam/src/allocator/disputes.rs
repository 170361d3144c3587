//! Ranges nobody here may use for now: contested ones and those behind the fence.
//!
//! A range is *contested* while the ring somebody told us gives it to another although addresses in
//! use here are in it, or to a rival who took it over too; our ring is kept.
//! A range is *fenced* that a ring gave to us although by our
//! own ring it belonged to a peer who is in reach and said nothing itself: that peer may be using
//! it. Both end by themselves: by the next ring of whoever told us, by the former owner's consent,
//! or when these peers are gone, a former owner for half a minute.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use wire::{PeerName, Range};

use crate::address::{merge_ranges, overlaps_any};
use crate::ring::{Contest, Ring, RingError};
use crate::status::ContestStatus;

/// Most contests of one teller that are shown. All are heeded.
const SHOWN_MAX: usize = 256;
/// In how many rounds, 5 s apart, a witness of a takeover is asked for its ring.
pub(super) const ASKED_MAX: u32 = 6;

/// How often these rounds begin again for a witness that comes into reach.
const RETURNS_MAX: u32 = 3;

/// After which absence of a former owner nobody is expected to object any more.
const ABANDONED: Duration = Duration::from_secs(30);

/// What one peer disputes.
#[derive(Debug, Clone, Default)]
struct Told {
    shown: Vec<Contest>,
    ranges: Vec<Range>,
    lost: Vec<Range>,
    /// Rounds in which it could have been asked for its ring.
    rounds: u32,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Disputes {
    contests: BTreeMap<PeerName, Told>,
    /// Ranges with their former owner.
    pub(super) fence: Vec<(Range, PeerName)>,
    /// Since when former owners are out of reach, of those in the fence.
    absent: BTreeMap<PeerName, Instant>,
    /// What we took over since we started, or were told to own after our disk was lost: somebody may know better,
    /// and then we yield.
    pub(super) taken: Vec<Range>,
    /// Ranges whose history nobody knows that we could ask, as long as they are in the fence.
    pub(super) unknown: Vec<Range>,
    /// Who told us a ring since our disk was lost, or we are new here; `None` once everybody did, and what a ring
    /// newly says is ours was just given to us.
    heard: Option<BTreeSet<PeerName>>,
    /// In how many rounds the word of peers was asked for that have not answered.
    asked: BTreeMap<PeerName, u32>,
    /// How often those whose word is awaited came into reach meanwhile.
    returns: BTreeMap<PeerName, u32>,
    /// Who came into reach while we held back what it may have taken over too, and has told no ring since.
    pub(super) possible_rivals: BTreeSet<PeerName>,
    /// Who says that a range is ours but does not know since when, and for how many rounds.
    behind: BTreeMap<PeerName, u32>,
    /// Peers whose ring is none of ours, and why.
    refused: BTreeMap<PeerName, RingError>,
}

impl Disputes {
    /// Every range that may not be used, merged.
    pub(super) fn blocked(&self) -> Vec<Range> {
        let contested = self.contests.values().flat_map(|told| &told.ranges);
        let fenced = self.fence.iter().map(|(range, _)| range);
        merge_ranges(contested.chain(fenced).copied().collect())
    }

    /// What is contested by the rings of all but one peer.
    pub(super) fn contested_by_others(&self, but: PeerName) -> impl Iterator<Item = Range> {
        let others = self
            .contests
            .iter()
            .filter(move |(teller, _)| **teller != but);
        others.flat_map(|(_, told)| told.ranges.iter().copied())
    }

    /// What is fenced, whoever's word is awaited; merged.
    pub(super) fn unconfirmed(&self) -> Vec<Range> {
        merge_ranges(self.fence.iter().map(|(range, _)| *range).collect())
    }

    /// Whether another ring may end a dispute.
    pub(super) fn are_open(&self) -> bool {
        !self.fence.is_empty() || !self.contests.is_empty()
    }

    /// Those whose ring may end a dispute, in this round. Who told of a contest may mean it, and is asked less and less.
    pub(super) fn disputants(&self) -> BTreeSet<PeerName> {
        let formers = self.fence.iter().map(|(_, former)| *former);
        let mut disputants: BTreeSet<PeerName> = formers.collect();
        disputants.extend(&self.possible_rivals);
        for (teller, told) in &self.contests {
            if told.rounds.is_power_of_two() {
                disputants.insert(*teller);
            }
        }
        disputants
    }

    /// Ranges of unknown history that we may use from now on.
    pub(super) fn take_open_unknown(&mut self) -> Vec<Range> {
        let fence = if self.unknown.is_empty() {
            Vec::new()
        } else {
            self.unconfirmed()
        };
        let is_open = |range: &mut Range| !overlaps_any(&fence, *range);
        self.unknown.extract_if(.., is_open).collect()
    }

    /// Where our entries must not look newer: contested ranges that everybody else takes for another's, and
    /// [those we may have given away](Self::forgotten).
    pub(super) fn frozen(&self) -> Vec<Range> {
        let lost = self.contests.values().flat_map(|told| &told.lost);
        merge_ranges(lost.copied().chain(self.forgotten()).collect())
    }

    /// Ranges of unknown history that are still held, ascending: somebody may have a later word about them than we know.
    pub(super) fn forgotten(&self) -> Vec<Range> {
        if self.unknown.is_empty() {
            return Vec::new();
        }
        let held = self.unconfirmed();
        let held_of = |unknown: Range| {
            let first = held.partition_point(|range| range.end <= unknown.start);
            held[first..]
                .iter()
                .map_while(move |range| range.intersection(unknown))
        };
        merge_ranges(self.unknown.clone())
            .into_iter()
            .flat_map(held_of)
            .collect()
    }

    /// We had no ring until now, and may have owned something, and given it away.
    pub(super) fn remember_nothing(&mut self) {
        self.heard = Some(BTreeSet::new());
    }

    /// Whether what others say is ours may be ours since before our disk was lost.
    pub(super) const fn remembers_nothing(&self) -> bool {
        self.heard.is_some()
    }

    /// Whether a peer may still say that something is ours which it gave us before our disk was lost.
    pub(super) fn may_surprise(&self, peer: PeerName) -> bool {
        let heard = self.heard.as_ref();
        heard.is_some_and(|heard| !heard.contains(&peer))
    }

    /// Notes that a peer told us its ring; returns whether that is worth anything.
    pub(super) fn hear(&mut self, teller: PeerName, mut everybody: BTreeSet<PeerName>) -> bool {
        let Some(heard) = &mut self.heard else {
            return false;
        };
        let is_new = heard.insert(teller);
        everybody.retain(|peer| !heard.contains(peer));
        if everybody.is_empty() {
            self.heard = None;
        }
        is_new
    }

    /// Replaces what one peer disputes; returns whether that is new.
    pub(super) fn tell(&mut self, teller: PeerName, contests: Vec<Contest>) -> bool {
        self.refused.remove(&teller);
        if contests.is_empty() {
            return self.contests.remove(&teller).is_some();
        }
        let ranges = merge_ranges(contests.iter().map(|contest| contest.range).collect());
        let lost = contests.iter().filter(|contest| contest.is_lost);
        let lost = merge_ranges(lost.map(|contest| contest.range).collect());
        let mut shown = contests;
        shown.truncate(SHOWN_MAX);
        let told = self.contests.entry(teller).or_default();
        let is_new = told.ranges != ranges;
        *told = Told {
            shown,
            ranges,
            lost,
            rounds: if is_new { 0 } else { told.rounds },
        };
        is_new
    }

    /// Notes that a peer's ring is none of ours; returns whether that is new.
    pub(super) fn refuse(&mut self, teller: PeerName, error: RingError) -> bool {
        self.refused.get(&teller) != Some(&error) && {
            self.refused.insert(teller, error);
            true
        }
    }

    /// Notes that a peer has no ring: it will take ours.
    pub(super) fn has_no_ring(&mut self, teller: PeerName) {
        let refused = self.refused.get(&teller);
        if matches!(refused, Some(RingError::DifferentSeeds { .. })) {
            self.refused.remove(&teller);
        }
    }

    /// Notes that a peer manages the range we do.
    pub(super) fn same_range(&mut self, teller: PeerName) {
        let refused = self.refused.get(&teller);
        if matches!(refused, Some(RingError::DifferentRange { .. })) {
            self.refused.remove(&teller);
        }
    }

    /// Forgets what peers said that are gone; returns whether less is disputed.
    pub(super) fn forget_others(&mut self, known: &BTreeSet<PeerName>) -> bool {
        let before = self.contests.len();
        self.contests.retain(|teller, _| known.contains(teller));
        self.refused.retain(|teller, _| known.contains(teller));
        self.possible_rivals.retain(|peer| known.contains(peer));
        before != self.contests.len()
    }

    /// Forgets contests of who has not come into reach for half a minute: a ring may come before the mesh knows its teller, and
    /// after that has gone. Returns whether there were any.
    pub(super) fn forget_unreached(&mut self, known: &BTreeSet<PeerName>) -> bool {
        let before = self.contests.len();
        self.contests
            .retain(|teller, told| known.contains(teller) || told.rounds <= ASKED_MAX);
        before != self.contests.len()
    }

    /// Opens the fence where the former owner owns nothing any more and has been out of reach for long;
    /// returns whether there was any. Not at once: links flap, and after our start nobody is in reach yet.
    pub(super) fn open_abandoned(
        &mut self,
        known: &BTreeSet<PeerName>,
        owners: &BTreeSet<PeerName>,
        now: Instant,
    ) -> bool {
        let formers = self.fence.iter().map(|(_, former)| *former);
        let is_gone = |former: &PeerName| !known.contains(former) && !owners.contains(former);
        let gone: BTreeSet<PeerName> = formers.filter(is_gone).collect();
        self.absent.retain(|former, _| gone.contains(former));
        for former in gone {
            self.absent.entry(former).or_insert(now);
        }
        let (before, absent) = (self.fence.len(), &self.absent);
        let is_kept = |former: &PeerName| absent.get(former).is_none_or(|at| now < *at + ABANDONED);
        self.fence.retain(|(_, former)| is_kept(former));
        let is_less = self.fence.len() < before;
        if is_less {
            tracing::debug!("who owns nothing and is gone is not awaited any more");
        }
        is_less
    }

    /// Ranges that are ours no more need no fence; returns whether there were any. If they are again, we did not take them.
    pub(super) fn lose(&mut self, lost: Range) -> bool {
        let taken = self.taken.iter().flat_map(|range| without(*range, lost));
        self.taken = taken.collect();
        self.open_where(|range, _| range.overlaps(lost).then_some(lost))
    }

    /// Nobody awaits the word of a peer that was removed.
    pub(super) fn removed(&mut self, peer: PeerName) {
        let before = self.fence.len();
        self.fence.retain(|(_, former)| *former != peer);
        if self.fence.len() < before {
            tracing::debug!(%peer, "who is removed is not awaited any more");
        }
    }

    /// Opens the fence where its former owner says as well that the range is ours, and knows since when; returns
    /// whether there was any. Whoever goes on not to know that refuses our ring, as a Weave Net peer may, and nobody
    /// tells it of gifts either.
    pub(super) fn consent(&mut self, former: PeerName, ours: &Ring, theirs: &Ring) -> bool {
        let [all, known] = ours.agreed_by(theirs);
        let is_patient = self
            .behind
            .get(&former)
            .is_none_or(|rounds| *rounds <= ASKED_MAX);
        let mut any = false;
        for range in if is_patient { &known } else { &all } {
            any |= self.open_where(|fenced, owner| {
                (owner == former && fenced.overlaps(*range)).then_some(*range)
            });
        }
        if any {
            tracing::trace!(%former, "who was awaited agrees");
        }
        if any && !is_patient {
            tracing::debug!("who never takes our ring is not awaited any more");
        }
        if all.iter().any(|range| self.awaits(former, *range)) {
            self.behind.entry(former).or_default();
        } else {
            self.behind.remove(&former);
        }
        any
    }

    /// These ranges are not used until a peer agrees, which it is asked for anew.
    pub(super) fn await_word(&mut self, witness: PeerName, ranges: &[Range]) {
        let held = ranges.iter().map(|range| (*range, witness));
        self.fence.extend(held);
        self.asked.remove(&witness);
    }

    /// Who is awaited and comes into reach was silent because it was away. One that only flaps is not waited for without end.
    pub(super) fn be_patient_with(&mut self, newcomers: &[PeerName]) {
        for newcomer in newcomers {
            let Some(rounds) = self.asked.get_mut(newcomer) else {
                continue;
            };
            let returns = self.returns.entry(*newcomer).or_default();
            if *returns < RETURNS_MAX {
                tracing::debug!("who is awaited is back, and has its time again");
                (*returns, *rounds) = (*returns + 1, 0);
            }
        }
    }

    /// Who comes into reach while ranges of unknown history are held may have been given some of them, as well as who was there
    /// before. Owners are waited for wherever they are.
    pub(super) fn await_newcomers(&mut self, newcomers: &[PeerName], ring: &Ring) {
        if self.unknown.is_empty() {
            return;
        }
        let (unknown, owners) = (merge_ranges(self.unknown.clone()), ring.owners());
        let mut held = self.unconfirmed();
        held.retain(|range| overlaps_any(&unknown, *range));
        for &newcomer in newcomers.iter().filter(|peer| !owners.contains(peer)) {
            let awaited = self.fence.iter().filter(|(_, former)| *former == newcomer);
            let awaited = merge_ranges(awaited.map(|(range, _)| *range).collect());
            let mut unasked = held.clone();
            unasked.retain(|range| !overlaps_any(&awaited, *range));
            if !unasked.is_empty() {
                tracing::debug!("who comes into reach is awaited too");
                self.await_word(newcomer, &unasked);
            }
        }
    }

    /// A tick has passed. Patience is counted in these alone, however often somebody is asked.
    pub(super) fn next_round(&mut self) {
        let told = self.contests.values_mut().map(|told| &mut told.rounds);
        let awaited = self.asked.values_mut().chain(self.behind.values_mut());
        for rounds in told.chain(awaited) {
            *rounds = rounds.saturating_add(1);
        }
    }

    /// Those whose word is awaited are about to be asked. Nobody awaits the word of who
    /// owns nothing and never answers: it has no part in allocation. Returns whether less is fenced.
    pub(super) fn ask_again(&mut self, owners: &BTreeSet<PeerName>) -> bool {
        let before = self.fence.len();
        let formers: BTreeSet<PeerName> = self.fence.iter().map(|(_, former)| *former).collect();
        self.asked.retain(|peer, _| formers.contains(peer));
        for former in formers {
            self.asked.entry(former).or_insert(1);
        }
        self.behind.retain(|peer, _| self.asked.contains_key(peer));
        self.returns.retain(|peer, _| self.asked.contains_key(peer));
        let asked = &self.asked;
        self.fence
            .retain(|(_, former)| asked[former] <= ASKED_MAX || owners.contains(former));
        let is_less = self.fence.len() < before;
        if is_less {
            tracing::debug!("who owns nothing and is silent is not awaited any more");
        }
        is_less
    }

    /// Those whose word is awaited about something we took over and who may not know of it: they are
    /// asked for the first time, or told a ring without it.
    pub(super) fn witnesses(&self) -> BTreeSet<PeerName> {
        let is_taken = |range: Range| self.taken.iter().any(|taken| taken.overlaps(range));
        let unaware = self.fence.iter().filter(|(_, w)| self.asked[w] == 1);
        let about_taken = unaware.filter(|(range, _)| is_taken(*range));
        about_taken.map(|(_, witness)| *witness).collect()
    }

    /// Somebody's ring came.
    pub(super) fn answered(&mut self, peer: PeerName) {
        self.asked.remove(&peer);
        self.returns.remove(&peer);
    }

    /// Whether the word of a former owner is awaited about part of a range.
    pub(super) fn awaits(&self, former: PeerName, range: Range) -> bool {
        let mut fence = self.fence.iter();
        fence.any(|(fenced, owner)| *owner == former && fenced.overlaps(range))
    }

    /// Cuts what `opened` says out of the fence.
    fn open_where(&mut self, opened: impl Fn(Range, PeerName) -> Option<Range>) -> bool {
        let mut any = false;
        let mut rest = Vec::with_capacity(self.fence.len());
        for &(range, former) in &self.fence {
            let Some(hole) = opened(range, former) else {
                rest.push((range, former));
                continue;
            };
            any = true;
            rest.extend(without(range, hole).map(|part| (part, former)));
        }
        self.fence = rest;
        any
    }

    /// What is contested, by teller.
    pub(super) fn contested(&self) -> Vec<ContestStatus> {
        let told = self.contests.iter();
        told.flat_map(|(&teller, told)| {
            told.shown.iter().map(move |contest| ContestStatus {
                range: contest.range,
                ours: contest.ours,
                theirs: contest.theirs,
                teller,
            })
        })
        .collect()
    }

    /// Peers whose ring is none of ours, and why.
    pub(super) const fn refused(&self) -> &BTreeMap<PeerName, RingError> {
        &self.refused
    }
}

/// What is left of a range around a hole.
fn without(range: Range, hole: Range) -> impl Iterator<Item = Range> {
    let below = Range::new(range.start, hole.start.min(range.end));
    let above = Range::new(hole.end.max(range.start), range.end);
    let left = [below, above].into_iter();
    left.filter(|part| !part.is_empty())
}
