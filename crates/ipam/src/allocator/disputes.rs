//! Ranges that this peer owns but *holds back*: it neither allocates nor donates from them
//! (docs/internals/ipam.md#ranges-that-are-held).
//!
//! A range is *contested* while another peer's ring assigns it to someone else although addresses in it are in use
//! here, or to a rival that took it over too. We keep our own entry meanwhile. The contest ends when that peer's ring
//! changes, or when the peer is gone.
//!
//! A range is *unconfirmed* if it became ours in a way that another peer may not know of, such as a takeover. That
//! peer, a *witness*, may still use it. The range is confirmed when every witness has sent a ring that assigns it to
//! us. A witness that owns nothing is awaited for only half a minute.
//!
//! Timeouts are counted in *rounds*, the allocator's ticks of 5 s.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use wire::{PeerName, Range};

use crate::address::{merge_ranges, overlaps_any, within};
use crate::ring::{Contest, Ring, RingError};
use crate::status::ContestStatus;

/// The limit on contests that are shown for one peer. All of them are enforced.
const SHOWN_MAX: usize = 256;
/// In how many rounds, 5 s apart, a witness of a takeover is asked for its ring.
pub(super) const ASKED_MAX: u32 = 6;

/// How often that count restarts for a witness that becomes reachable again.
const RETURNS_MAX: u32 = 3;

/// How long a witness that owns nothing must be unreachable before we stop expecting it to object.
const ABANDONED: Duration = Duration::from_secs(30);

/// A range that we may not use until a witness sends a ring that assigns it to us.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Unconfirmed {
    pub(super) range: Range,
    /// The peer that must confirm the range, often its former owner.
    pub(super) witness: PeerName,
}

/// The ranges that one peer's ring contests.
#[derive(Debug, Clone, Default)]
struct PeerContests {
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
    contests: BTreeMap<PeerName, PeerContests>,
    /// The unconfirmed ranges. A range appears once for each of its witnesses.
    pub(super) unconfirmed: Vec<Unconfirmed>,
    /// Since when each witness that owns nothing has been unreachable.
    absent: BTreeMap<PeerName, Instant>,
    /// The ranges that we took over since we started, or that were assigned to us after our disk was lost. Another peer
    /// may have a better claim, and then we yield.
    pub(super) taken: Vec<Range>,
    /// The ranges of *unknown history*: other peers say that they are ours, but we have lost our state, and may have
    /// donated parts of them before that.
    pub(super) unknown: Vec<Range>,
    /// The peers that have sent us a ring since we started without state. `None` once all have: from then on, a range
    /// that a ring newly assigns to us is a fresh donation.
    rings_received: Option<BTreeSet<PeerName>>,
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
        let contested = self.contests.values().flat_map(|contests| &contests.ranges);
        let unconfirmed = self.unconfirmed.iter().map(|held| &held.range);
        merge_ranges(contested.chain(unconfirmed).copied().collect())
    }

    /// Returns the ranges that any peer other than `except` contests.
    pub(super) fn contested_by_others(&self, except: PeerName) -> impl Iterator<Item = Range> {
        let others = self
            .contests
            .iter()
            .filter(move |(sender, _)| **sender != except);
        others.flat_map(|(_, contests)| contests.ranges.iter().copied())
    }

    /// Returns all unconfirmed ranges, merged.
    pub(super) fn unconfirmed_ranges(&self) -> Vec<Range> {
        merge_ranges(self.unconfirmed.iter().map(|held| held.range).collect())
    }

    /// Returns the peers that have yet to confirm a range.
    fn witnesses(&self) -> BTreeSet<PeerName> {
        self.unconfirmed.iter().map(|held| held.witness).collect()
    }

    /// Whether any range is unconfirmed or contested.
    pub(super) fn are_open(&self) -> bool {
        !self.unconfirmed.is_empty() || !self.contests.is_empty()
    }

    /// Returns the peers to ask in this round, because their ring may end a dispute. A peer that contests a range may
    /// keep doing so, and is asked with exponential backoff.
    pub(super) fn disputants(&self) -> BTreeSet<PeerName> {
        let mut disputants = self.witnesses();
        disputants.extend(&self.possible_rivals);
        for (sender, contests) in &self.contests {
            if contests.rounds.is_power_of_two() {
                disputants.insert(*sender);
            }
        }
        disputants
    }

    /// Removes and returns the ranges of unknown history that all witnesses have confirmed.
    pub(super) fn take_confirmed_unknown(&mut self) -> Vec<Range> {
        if self.unknown.is_empty() {
            return Vec::new();
        }
        let unconfirmed = self.unconfirmed_ranges();
        let is_confirmed = |range: &mut Range| !overlaps_any(&unconfirmed, *range);
        self.unknown.extract_if(.., is_confirmed).collect()
    }

    /// Returns the ranges in which our versions must not rise: contested ranges that all other peers assign to another
    /// owner, and [ranges that we may have donated](Self::forgotten).
    pub(super) fn frozen(&self) -> Vec<Range> {
        let lost = self.contests.values().flat_map(|contests| &contests.lost);
        merge_ranges(lost.copied().chain(self.forgotten()).collect())
    }

    /// Returns the ranges of unknown history that are still held back, ascending. Some peer may have newer entries for
    /// them.
    pub(super) fn forgotten(&self) -> Vec<Range> {
        if self.unknown.is_empty() {
            return Vec::new();
        }

        let held = self.unconfirmed_ranges();

        merge_ranges(self.unknown.clone())
            .into_iter()
            .flat_map(|unknown| within(&held, unknown))
            .collect()
    }

    /// Records that we had no ring until now, and so may have owned and donated ranges without remembering it.
    pub(super) fn record_lost_state(&mut self) {
        self.rings_received = Some(BTreeSet::new());
    }

    /// Whether we started without state and still wait for some peer's ring. Until then, a range that a ring assigns to
    /// us may be an old one of which we have donated parts.
    pub(super) const fn has_lost_state(&self) -> bool {
        self.rings_received.is_some()
    }

    /// Whether we still wait for this peer's first ring, which may show a donation from before we lost our state.
    pub(super) fn may_report_old_donation(&self, peer: PeerName) -> bool {
        self.rings_received
            .as_ref()
            .is_some_and(|senders| !senders.contains(&peer))
    }

    /// Records that a peer has sent its ring, and returns whether we were still waiting for it.
    pub(super) fn record_ring_from(
        &mut self,
        sender: PeerName,
        mut awaited: BTreeSet<PeerName>,
    ) -> bool {
        let Some(rings_received) = &mut self.rings_received else {
            return false;
        };
        let is_new = rings_received.insert(sender);
        awaited.retain(|peer| !rings_received.contains(peer));
        if awaited.is_empty() {
            self.rings_received = None;
        }
        is_new
    }

    /// Replaces the contests of one peer, and returns whether its contested ranges changed.
    pub(super) fn set_contests(&mut self, sender: PeerName, contests: Vec<Contest>) -> bool {
        self.refused.remove(&sender);
        if contests.is_empty() {
            return self.contests.remove(&sender).is_some();
        }

        let ranges = merge_ranges(contests.iter().map(|contest| contest.range).collect());
        let lost = contests.iter().filter(|contest| contest.is_lost);
        let lost = merge_ranges(lost.map(|contest| contest.range).collect());
        let mut shown = contests;
        shown.truncate(SHOWN_MAX);

        let recorded = self.contests.entry(sender).or_default();
        let is_new = recorded.ranges != ranges;
        *recorded = PeerContests {
            shown,
            ranges,
            lost,
            rounds: if is_new { 0 } else { recorded.rounds },
        };
        is_new
    }

    /// Records that a peer's ring is incompatible with ours, and returns whether that is new.
    pub(super) fn refuse(&mut self, sender: PeerName, error: RingError) -> bool {
        let is_new = self.refused.get(&sender) != Some(&error);
        if is_new {
            self.refused.insert(sender, error);
        }
        is_new
    }

    /// Records that a peer has no ring. It will adopt ours, so an earlier conflict of seeds is over.
    pub(super) fn has_no_ring(&mut self, sender: PeerName) {
        let refused = self.refused.get(&sender);
        if matches!(refused, Some(RingError::DifferentSeeds { .. })) {
            self.refused.remove(&sender);
        }
    }

    /// Records that a peer has the same allocation range as we do, which ends an earlier conflict of ranges.
    pub(super) fn same_range(&mut self, sender: PeerName) {
        let refused = self.refused.get(&sender);
        if matches!(refused, Some(RingError::DifferentRange { .. })) {
            self.refused.remove(&sender);
        }
    }

    /// Forgets the contests, rejected rings and possible rivalry of unreachable peers, and returns whether any contest
    /// ended. Unconfirmed ranges stay.
    pub(super) fn forget_others(&mut self, reachable: &BTreeSet<PeerName>) -> bool {
        let before = self.contests.len();
        self.contests.retain(|sender, _| reachable.contains(sender));
        self.refused.retain(|sender, _| reachable.contains(sender));
        self.possible_rivals.retain(|peer| reachable.contains(peer));
        before != self.contests.len()
    }

    /// Forgets the contests of peers that have not become reachable within half a minute, and returns whether there
    /// were any. A ring may arrive before the mesh knows its sender, or after the sender has gone.
    pub(super) fn forget_unreached(&mut self, reachable: &BTreeSet<PeerName>) -> bool {
        let before = self.contests.len();
        self.contests
            .retain(|sender, contests| reachable.contains(sender) || contests.rounds <= ASKED_MAX);
        before != self.contests.len()
    }

    /// Stops waiting for witnesses that own nothing and have been unreachable for [`ABANDONED`], and
    /// returns whether there were any. The delay is needed because links flap, and because no peer is reachable right
    /// after we start.
    pub(super) fn expire_unreachable_witnesses(
        &mut self,
        reachable: &BTreeSet<PeerName>,
        owners: &BTreeSet<PeerName>,
        now: Instant,
    ) -> bool {
        let mut gone = self.witnesses();
        gone.retain(|witness| !reachable.contains(witness) && !owners.contains(witness));
        self.absent.retain(|witness, _| gone.contains(witness));
        for witness in gone {
            self.absent.entry(witness).or_insert(now);
        }

        let before = self.unconfirmed.len();
        self.unconfirmed.retain(|held| {
            let absent_since = self.absent.get(&held.witness);
            absent_since.is_none_or(|since| now < *since + ABANDONED)
        });

        let has_shrunk = self.unconfirmed.len() < before;
        if has_shrunk {
            tracing::debug!("no longer waiting for an unreachable witness that owns nothing");
        }
        has_shrunk
    }

    /// Forgets a range that we no longer own, and returns whether any of it was unconfirmed. If it returns to us later,
    /// it does not count as taken over.
    pub(super) fn lose(&mut self, lost: Range) -> bool {
        let taken = self.taken.iter().flat_map(|range| without(*range, lost));
        self.taken = taken.collect();
        self.remove_unconfirmed(lost, |_| true)
    }

    /// Stops waiting for confirmation from a peer that was removed.
    pub(super) fn stop_awaiting(&mut self, peer: PeerName) {
        let before = self.unconfirmed.len();
        self.unconfirmed.retain(|held| held.witness != peer);
        if self.unconfirmed.len() < before {
            tracing::debug!(%peer, "no longer waiting for a witness that was removed");
        }
    }

    /// Confirms the ranges that a witness's ring assigns to us, and returns whether there were any.
    pub(super) fn confirm(&mut self, witness: PeerName, ours: &Ring, theirs: &Ring) -> bool {
        // The witness must normally know the range's current generation too. But one that has not learned it in half a
        // minute is rejecting our ring, as a Weave Net peer may. It then hears of no donations either, so any
        // generation will do.
        let agreed = ours.agreed_by(theirs);
        let rounds_behind = self.behind.get(&witness);
        let rejects_our_ring = rounds_behind.is_some_and(|rounds| *rounds > ASKED_MAX);
        let confirmed = if rejects_our_ring {
            &agreed.in_any_generation
        } else {
            &agreed.in_current_generation
        };

        let mut has_confirmed = false;
        for range in confirmed {
            has_confirmed |= self.remove_unconfirmed(*range, |peer| peer == witness);
        }

        if has_confirmed {
            tracing::trace!(former = %witness, "a witness has confirmed our ranges");
        }
        if has_confirmed && rejects_our_ring {
            tracing::debug!(
                "no longer waiting for a witness that agrees to the owner but never merges our ring"
            );
        }

        let is_behind = agreed
            .in_any_generation
            .iter()
            .any(|range| self.awaits(witness, *range));
        if is_behind {
            self.behind.entry(witness).or_default();
        } else {
            self.behind.remove(&witness);
        }
        has_confirmed
    }

    /// Holds these ranges back until the witness confirms them, and restarts asking it.
    pub(super) fn await_confirmation(&mut self, witness: PeerName, ranges: &[Range]) {
        let held = ranges.iter().map(|&range| Unconfirmed { range, witness });
        self.unconfirmed.extend(held);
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
                tracing::debug!("a witness has reconnected; restarting its timeout");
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
        let mut held = self.unconfirmed_ranges();
        held.retain(|range| overlaps_any(&unknown, *range));

        for &newcomer in newcomers.iter().filter(|peer| !owners.contains(peer)) {
            let awaited = self
                .unconfirmed
                .iter()
                .filter(|held| held.witness == newcomer);
            let awaited = merge_ranges(awaited.map(|held| held.range).collect());
            let mut unasked = held.clone();
            unasked.retain(|range| !overlaps_any(&awaited, *range));
            if !unasked.is_empty() {
                tracing::debug!("a newly reachable peer must also confirm our held ranges");
                self.await_confirmation(newcomer, &unasked);
            }
        }
    }

    /// Counts a tick. Timeouts are counted only in ticks, however often a peer is asked.
    pub(super) fn next_round(&mut self) {
        let contests = self
            .contests
            .values_mut()
            .map(|contests| &mut contests.rounds);
        let awaited = self.asked.values_mut().chain(self.behind.values_mut());
        for rounds in contests.chain(awaited) {
            *rounds = rounds.saturating_add(1);
        }
    }

    /// Starts counting rounds for new witnesses, and stops waiting for those that own nothing and have not answered for
    /// half a minute: they take no part in allocation. Returns whether there were any of those.
    pub(super) fn expire_silent_witnesses(&mut self, owners: &BTreeSet<PeerName>) -> bool {
        let before = self.unconfirmed.len();
        let witnesses = self.witnesses();
        self.asked.retain(|peer, _| witnesses.contains(peer));
        for witness in witnesses {
            self.asked.entry(witness).or_insert(1);
        }
        self.behind.retain(|peer, _| self.asked.contains_key(peer));
        self.returns.retain(|peer, _| self.asked.contains_key(peer));

        let asked = &self.asked;
        self.unconfirmed
            .retain(|held| asked[&held.witness] <= ASKED_MAX || owners.contains(&held.witness));

        let has_shrunk = self.unconfirmed.len() < before;
        if has_shrunk {
            tracing::debug!("no longer waiting for a silent witness that owns nothing");
        }
        has_shrunk
    }

    /// Returns the peers that must confirm a takeover of ours and may not know of it: they are being asked for the
    /// first time, or have sent a ring without it.
    pub(super) fn uninformed_witnesses(&self) -> BTreeSet<PeerName> {
        let is_taken = |range: Range| self.taken.iter().any(|taken| taken.overlaps(range));
        let unaware = self
            .unconfirmed
            .iter()
            .filter(|held| self.asked[&held.witness] == 1);
        let about_taken = unaware.filter(|held| is_taken(held.range));
        about_taken.map(|held| held.witness).collect()
    }

    /// Records that a peer's ring has arrived.
    pub(super) fn answered(&mut self, peer: PeerName) {
        self.asked.remove(&peer);
        self.returns.remove(&peer);
    }

    /// Returns whether a peer has yet to confirm part of a range.
    pub(super) fn awaits(&self, witness: PeerName, range: Range) -> bool {
        self.unconfirmed
            .iter()
            .any(|held| held.witness == witness && held.range.overlaps(range))
    }

    /// Cuts `hole` out of the unconfirmed ranges whose witness `matches`. Returns whether anything was removed.
    fn remove_unconfirmed(&mut self, hole: Range, matches: impl Fn(PeerName) -> bool) -> bool {
        let mut has_removed = false;
        let mut rest = Vec::with_capacity(self.unconfirmed.len());
        for &held in &self.unconfirmed {
            if matches(held.witness) && held.range.overlaps(hole) {
                has_removed = true;
                rest.extend(without(held.range, hole).map(|range| Unconfirmed { range, ..held }));
            } else {
                rest.push(held);
            }
        }
        self.unconfirmed = rest;
        has_removed
    }

    /// Lists the contested ranges, each with the peer whose ring contests it.
    pub(super) fn contested(&self) -> Vec<ContestStatus> {
        self.contests
            .iter()
            .flat_map(|(&sender, contests)| {
                contests.shown.iter().map(move |contest| ContestStatus {
                    range: contest.range,
                    ours: contest.ours,
                    theirs: contest.theirs,
                    reported_by: sender,
                })
            })
            .collect()
    }

    /// The peers whose ring is incompatible with ours, each with the reason.
    pub(super) const fn refused(&self) -> &BTreeMap<PeerName, RingError> {
        &self.refused
    }
}

/// Returns the parts of a range below and above a hole.
fn without(range: Range, hole: Range) -> impl Iterator<Item = Range> {
    let below = Range::new(range.start, hole.start.min(range.end));
    let above = Range::new(hole.end.max(range.start), range.end);
    let left = [below, above].into_iter();
    left.filter(|part| !part.is_empty())
}
