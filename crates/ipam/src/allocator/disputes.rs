//! Ranges that this peer may not use for now: contested ones and fenced ones.
//!
//! A range is *contested* while a received ring assigns it to another peer although addresses in it are in use here, or
//! to a rival that took it over too. We keep our own entry meanwhile. A range is *fenced* if a received ring assigned
//! it to us while our ring had it with a reachable peer that has not confirmed this, and so may still use it. Both
//! states end by themselves: with the sender's next ring, with the former owner's consent, or when these peers are gone
//! (a former owner for half a minute).

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use wire::{PeerName, Range};

use crate::address::{merge_ranges, overlaps_any};
use crate::ring::{Contest, Ring, RingError};
use crate::status::ContestStatus;

/// The limit on contests that are shown for one peer. All of them are enforced.
const SHOWN_MAX: usize = 256;
/// In how many rounds, 5 s apart, a witness of a takeover is asked for its ring.
pub(super) const ASKED_MAX: u32 = 6;

/// How often these rounds begin again for a witness that comes into reach.
const RETURNS_MAX: u32 = 3;

/// How long a former owner must be absent before we stop expecting it to object.
const ABANDONED: Duration = Duration::from_secs(30);

/// The ranges that one peer's ring contests.
#[derive(Debug, Clone, Default)]
struct Told {
    /// The first [`SHOWN_MAX`] contests, for the status.
    shown: Vec<Contest>,
    /// All contested ranges, merged.
    ranges: Vec<Range>,
    /// The contested ranges in which the peer's entry wins over ours, merged.
    lost: Vec<Range>,
    /// The number of ticks for which the contested ranges have been the same.
    rounds: u32,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Disputes {
    contests: BTreeMap<PeerName, Told>,
    /// The fenced ranges, each with the peer that must confirm it before we use it, usually the former owner.
    pub(super) fence: Vec<(Range, PeerName)>,
    /// When each former owner in `fence` became unreachable.
    absent: BTreeMap<PeerName, Instant>,
    /// The ranges that we took over since we started, or that were assigned to us after our disk was lost. Another peer
    /// may have a better claim, and then we yield.
    pub(super) taken: Vec<Range>,
    /// Fenced ranges whose history no peer that we could ask knows.
    pub(super) unknown: Vec<Range>,
    /// The peers that have sent us a ring since we started without state. `None` once all have: from then on, a range
    /// that a ring newly assigns to us is a fresh donation.
    heard: Option<BTreeSet<PeerName>>,
    /// For each peer that has not answered, the number of rounds in which it was asked to confirm.
    asked: BTreeMap<PeerName, u32>,
    /// How often each awaited peer has become reachable again.
    returns: BTreeMap<PeerName, u32>,
    /// Peers that became reachable while we held back ranges that they may have taken over too, and have sent no ring
    /// since.
    pub(super) possible_rivals: BTreeSet<PeerName>,
    /// Peers that assign a range to us but do not know its generation, with the number of rounds for which that has
    /// lasted.
    behind: BTreeMap<PeerName, u32>,
    /// The peers whose ring is incompatible with ours, each with the reason.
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
    pub(super) fn contested_by_others(&self, except: PeerName) -> impl Iterator<Item = Range> {
        let others = self
            .contests
            .iter()
            .filter(move |(teller, _)| **teller != except);
        others.flat_map(|(_, told)| told.ranges.iter().copied())
    }

    /// Returns all fenced ranges, merged.
    pub(super) fn unconfirmed(&self) -> Vec<Range> {
        merge_ranges(self.fence.iter().map(|(range, _)| *range).collect())
    }

    /// Whether another ring may end a dispute.
    pub(super) fn are_open(&self) -> bool {
        !self.fence.is_empty() || !self.contests.is_empty()
    }

    /// Returns the peers to ask in this round, because their ring may end a dispute. A peer that contests a range may
    /// keep doing so, and is asked with exponential backoff.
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

    /// Returns the ranges in which our versions must not rise: contested ranges that all other peers assign to another
    /// owner, and [ranges that we may have donated](Self::forgotten).
    pub(super) fn frozen(&self) -> Vec<Range> {
        let lost = self.contests.values().flat_map(|told| &told.lost);
        merge_ranges(lost.copied().chain(self.forgotten()).collect())
    }

    /// Returns the ranges of unknown history that are still held back, ascending. Some peer may have newer entries for
    /// them.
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

    /// Records that we had no ring until now, and so may have owned and donated ranges without remembering it.
    pub(super) fn remember_nothing(&mut self) {
        self.heard = Some(BTreeSet::new());
    }

    /// Whether what others say is ours may be ours since before our disk was lost.
    pub(super) const fn remembers_nothing(&self) -> bool {
        self.heard.is_some()
    }

    /// Whether a peer may still say that something is ours which it gave us before our disk was lost.
    pub(super) fn may_report_old_donation(&self, peer: PeerName) -> bool {
        let heard = self.heard.as_ref();
        heard.is_some_and(|heard| !heard.contains(&peer))
    }

    /// Records that a peer has sent its ring, and returns whether we were still waiting for it.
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

    /// Replaces the contests of one peer, and returns whether its contested ranges changed.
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

    /// Records that a peer's ring is incompatible with ours, and returns whether that is new.
    pub(super) fn refuse(&mut self, teller: PeerName, error: RingError) -> bool {
        let is_new = self.refused.get(&teller) != Some(&error);
        if is_new {
            self.refused.insert(teller, error);
        }
        is_new
    }

    /// Records that a peer has no ring. It will adopt ours, so an earlier conflict of seeds is over.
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

    /// Forgets the contests, rejected rings and possible rivalry of unreachable peers, and returns whether any contest
    /// ended. Fences stay.
    pub(super) fn forget_others(&mut self, known: &BTreeSet<PeerName>) -> bool {
        let before = self.contests.len();
        self.contests.retain(|teller, _| known.contains(teller));
        self.refused.retain(|teller, _| known.contains(teller));
        self.possible_rivals.retain(|peer| known.contains(peer));
        before != self.contests.len()
    }

    /// Forgets the contests of peers that have not become reachable within half a minute, and returns whether there
    /// were any. A ring may arrive before the mesh knows its sender, or after the sender has gone.
    pub(super) fn forget_unreached(&mut self, known: &BTreeSet<PeerName>) -> bool {
        let before = self.contests.len();
        self.contests
            .retain(|teller, told| known.contains(teller) || told.rounds <= ASKED_MAX);
        before != self.contests.len()
    }

    /// Removes the fenced ranges whose former owner owns nothing and has been unreachable for [`ABANDONED`], and
    /// returns whether there were any. The delay is needed because links flap, and because no peer is reachable right
    /// after we start.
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

        let before = self.fence.len();
        let absent = &self.absent;
        let is_kept = |former: &PeerName| absent.get(former).is_none_or(|at| now < *at + ABANDONED);
        self.fence.retain(|(_, former)| is_kept(former));

        let is_less = self.fence.len() < before;
        if is_less {
            tracing::debug!("who owns nothing and is gone is not awaited any more");
        }
        is_less
    }

    /// Removes a range that we no longer own from the fence, and returns whether any of it was fenced. If it returns to
    /// us later, it does not count as taken over.
    pub(super) fn lose(&mut self, lost: Range) -> bool {
        let taken = self.taken.iter().flat_map(|range| without(*range, lost));
        self.taken = taken.collect();
        self.open_where(|range, _| range.overlaps(lost).then_some(lost))
    }

    /// Stops waiting for confirmation from a peer that was removed.
    pub(super) fn removed(&mut self, peer: PeerName) {
        let before = self.fence.len();
        self.fence.retain(|(_, former)| *former != peer);
        if self.fence.len() < before {
            tracing::debug!(%peer, "who is removed is not awaited any more");
        }
    }

    /// Opens the fence where the former owner's ring assigns the range to us and knows its generation, and returns
    /// whether anything was opened. A peer that never learns the generation is rejecting our ring, as a Weave Net peer
    /// may, and then hears of no donations either.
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

    /// Fences these ranges until the witness confirms them, and restarts asking it.
    pub(super) fn await_confirmation(&mut self, witness: PeerName, ranges: &[Range]) {
        let held = ranges.iter().map(|range| (*range, witness));
        self.fence.extend(held);
        self.asked.remove(&witness);
    }

    /// Restarts the timeout of awaited peers that have become reachable, as they could not answer before. This is
    /// limited, so that a flapping peer is not awaited for ever.
    pub(super) fn restart_timeouts_of(&mut self, newcomers: &[PeerName]) {
        for newcomer in newcomers {
            let Some(rounds) = self.asked.get_mut(newcomer) else {
                continue;
            };
            let returns = self.returns.entry(*newcomer).or_default();
            if *returns < RETURNS_MAX {
                tracing::debug!("who is awaited is back, and has its time again");
                *returns += 1;
                *rounds = 0;
            }
        }
    }

    /// Also waits for newly reachable peers to confirm the held ranges of unknown history, because they too may have
    /// received parts of them. Owners are already awaited, reachable or not.
    pub(super) fn await_newcomers(&mut self, newcomers: &[PeerName], ring: &Ring) {
        if self.unknown.is_empty() {
            return;
        }

        let unknown = merge_ranges(self.unknown.clone());
        let owners = ring.owners();
        let mut held = self.unconfirmed();
        held.retain(|range| overlaps_any(&unknown, *range));

        for &newcomer in newcomers.iter().filter(|peer| !owners.contains(peer)) {
            let awaited = self.fence.iter().filter(|(_, former)| *former == newcomer);
            let awaited = merge_ranges(awaited.map(|(range, _)| *range).collect());
            let mut unasked = held.clone();
            unasked.retain(|range| !overlaps_any(&awaited, *range));
            if !unasked.is_empty() {
                tracing::debug!("who comes into reach is awaited too");
                self.await_confirmation(newcomer, &unasked);
            }
        }
    }

    /// Counts a tick. Timeouts are counted only in ticks, however often a peer is asked.
    pub(super) fn next_round(&mut self) {
        let told = self.contests.values_mut().map(|told| &mut told.rounds);
        let awaited = self.asked.values_mut().chain(self.behind.values_mut());
        for rounds in told.chain(awaited) {
            *rounds = rounds.saturating_add(1);
        }
    }

    /// Prepares to ask the awaited peers again, and returns whether the fence shrank. A peer that owns nothing and
    /// never answers takes no part in allocation, and is no longer awaited.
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

    /// Returns the peers that must confirm a takeover of ours and may not know of it: they are being asked for the
    /// first time, or have sent a ring without it.
    pub(super) fn witnesses(&self) -> BTreeSet<PeerName> {
        let is_taken = |range: Range| self.taken.iter().any(|taken| taken.overlaps(range));
        let unaware = self
            .fence
            .iter()
            .filter(|(_, witness)| self.asked[witness] == 1);
        let about_taken = unaware.filter(|(range, _)| is_taken(*range));
        about_taken.map(|(_, witness)| *witness).collect()
    }

    /// Records that a peer's ring has arrived.
    pub(super) fn answered(&mut self, peer: PeerName) {
        self.asked.remove(&peer);
        self.returns.remove(&peer);
    }

    /// Returns whether a former owner has yet to confirm part of a range.
    pub(super) fn awaits(&self, former: PeerName, range: Range) -> bool {
        let mut fence = self.fence.iter();
        fence.any(|(fenced, owner)| *owner == former && fenced.overlaps(range))
    }

    /// Removes from each fenced range the part that `opened` returns for it. Returns whether anything was removed.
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

    /// Lists the contested ranges, each with the peer whose ring contests it.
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

    /// The peers whose ring is incompatible with ours, each with the reason.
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
