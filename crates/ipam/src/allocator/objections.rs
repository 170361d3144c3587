//! Objections: a former owner's ring says that it still owns a range that we hold back. It gets the range back, because
//! it never agreed, none of the range was used here, and it may have addresses in use there.
//!
//! We *hold back* a range that became ours in a way that other peers may not know of, such as `rmpeer`: we neither
//! allocate nor donate from it. A peer *confirms* the change by sending a ring that assigns the range to us.
//!
//! The objector may know no better than we do what other peers use there: it may have run `rmpeer` too, or have donated
//! a part since. If it has yielded meanwhile, it would use our donation at once. So the objection waits until all other
//! awaited peers have confirmed, or until the objector insists. An objector that owns a range is awaited for that long.
//! Any other is not, so its objection *stands*: it gets the range as soon as that is no longer held back.

use std::collections::BTreeMap;

use tracing::{debug, warn};
use wire::ipam::USED_MAX;
use wire::{PeerName, Range};

use super::Ipam;
use super::disputes::{ASKED_MAX, Unconfirmed};
use crate::IpamOutput;
use crate::address::{merge_ranges, overlaps_any, within};
use crate::ring::Ring;

/// Most ranges of one objection that wait.
const RANGES_MAX: usize = USED_MAX;

/// An objection that waits for other peers to confirm.
#[derive(Debug, Clone, Default)]
struct Objection {
    /// Ascending.
    ranges: Vec<Range>,
    /// Whether the objector owned nothing in our ring. It then gets the ranges as soon as they are no longer held
    /// back.
    stands: bool,
    /// Whether the objector may be a Weave Net peer, because its entries for these ranges are of generation 0: their
    /// versions are below 65,536, and only Weft skips that far ahead. Such a peer closes a link on which it receives
    /// our ring, so its objection arrives only seldom.
    may_be_weave_net: bool,
    /// The consecutive rounds in which it was made and answered with our ring. If `may_be_weave_net`, all rounds since the
    /// first.
    rounds: u32,
    /// Whether the objection was received since the last tick.
    was_received_this_round: bool,
}

/// The ranges that a peer objects to, and those that cannot be returned to it yet.
struct Objected {
    /// The unused ranges that the objector claims and has not confirmed. Each address that is reserved for another peer
    /// is a range of its own.
    ranges: Vec<Range>,
    /// The ranges that other peers have yet to confirm, contest or use, merged.
    held_for_others: Vec<Range>,
}

/// The waiting objections, by objector. Each objector was awaited when it objected. An objection is dropped when none
/// of its ranges is held back.
#[derive(Debug, Clone, Default)]
pub(super) struct Objections(BTreeMap<PeerName, Objection>);

impl Objections {
    /// Counts a tick. Unless an objection `may_be_weave_net`, a silent round resets its count.
    pub(super) fn next_round(&mut self) {
        for objection in self.0.values_mut() {
            let was_made = std::mem::take(&mut objection.was_received_this_round);
            let counts = was_made || objection.may_be_weave_net;
            objection.rounds = if counts {
                objection.rounds.saturating_add(1)
            } else {
                0
            };
        }
    }

    /// Drops a peer's objection, because it was withdrawn or granted, or the peer was removed.
    pub(super) fn forget(&mut self, peer: PeerName) {
        self.0.remove(&peer);
    }
}

impl Ipam {
    /// Handles the held-back ranges that a former owner's own ring assigns to that peer.
    pub(super) fn handle_objection(&mut self, theirs: &Ring) {
        let former = theirs.us();
        let Objected {
            ranges,
            held_for_others,
        } = self.objected_ranges(former, &theirs.owned_ranges(former));
        let must_wait = |range: &Range| overlaps_any(&held_for_others, *range);
        let (waiting, mut due): (Vec<Range>, Vec<Range>) = ranges.into_iter().partition(must_wait);

        if waiting.is_empty() {
            self.objections.forget(former);
        } else if self.insists(theirs, &waiting) {
            debug!(%former, "returning a range without waiting for other witnesses, because its former owner keeps objecting");
            self.objections.forget(former);
            due.extend(waiting);
        } else {
            self.log_why_objection_waits(theirs, &waiting);
        }
        self.give_back(former, due);
    }

    fn log_why_objection_waits(&self, theirs: &Ring, ranges: &[Range]) {
        let former = theirs.us();
        debug!(%former, "not returning a range before the other witnesses have answered");
        let contested = merge_ranges(self.disputes.contested_by_others(former).collect());
        if ranges.iter().any(|range| overlaps_any(&contested, *range)) {
            debug!(%former, "not returning a range that a third peer contests");
        }
        if ranges
            .iter()
            .any(|range| theirs.generation(range.start) == 0)
        {
            debug!(%former, "not returning a range that its former owner may have donated since");
        }
    }

    /// Records a waiting objection, and returns whether it has been made for half a minute. If so, the objector is
    /// rejecting our ring, as a Weave Net peer may, and uses those ranges anyway.
    fn insists(&mut self, theirs: &Ring, ranges: &[Range]) -> bool {
        let former = theirs.us();
        let is_first_generation = ranges
            .iter()
            .all(|range| theirs.generation(range.start) == 0);
        let mut ranges = merge_ranges(ranges.to_vec());
        ranges.truncate(RANGES_MAX);

        let objection = self.objections.0.entry(former).or_default();
        if objection.ranges != ranges {
            objection.ranges = ranges;
            objection.rounds = 0;
        }
        objection.may_be_weave_net = is_first_generation;
        objection.stands = !self.ring.owners().contains(&former);

        let insists = objection.rounds > ASKED_MAX;
        // Answer with our ring, once in each round, so that the objector can learn that the range is ours.
        if !std::mem::replace(&mut objection.was_received_this_round, true) {
            self.send_ring(former);
        }
        insists
    }

    /// Returns to their objectors the ranges of standing objections that are no longer held back. This must run after
    /// peers that use an address there were served, and before any allocation or other donation.
    pub(super) fn give_to_objectors(&mut self) {
        if self.objections.0.is_empty() || self.event.name_conflict.is_some() {
            return;
        }

        let held = self.disputes.blocked();
        for (former, mut objection) in std::mem::take(&mut self.objections.0) {
            let ranges = objection.ranges.iter().filter(|_| objection.stands);
            let released = ranges.flat_map(|range| self.space.usable(*range));
            let released: Vec<Range> = released.collect();
            if !released.is_empty() {
                debug!(%former, "returning a range to a peer that objected while it was held");
            }
            self.give_back(former, released);

            let left = objection.ranges.iter();
            objection.ranges = left.flat_map(|range| within(&held, *range)).collect();
            if !objection.ranges.is_empty() {
                self.objections.0.insert(former, objection);
            }
        }
    }

    /// Finds the parts of `claimed` (ascending) that we hold back until `former` confirms them.
    fn objected_ranges(&self, former: PeerName, claimed: &[Range]) -> Objected {
        let unconfirmed = self.disputes.unconfirmed.iter();
        let (awaiting_former, awaiting_others): (Vec<Unconfirmed>, Vec<Unconfirmed>) =
            unconfirmed.partition(|held| held.witness == former);
        let objected = awaiting_former
            .into_iter()
            .flat_map(|held| within(claimed, held.range))
            .filter(|range| self.space.is_free_range(*range));
        let mut others: Vec<Range> = awaiting_others.iter().map(|held| held.range).collect();
        others.extend(self.disputes.contested_by_others(former));

        // Split each range around the addresses that a third peer uses.
        let mut parts = Vec::new();
        for mut rest in objected {
            let kept = self.occupants.range(rest.start..rest.end);
            for (&address, _) in kept.filter(|(_, user)| **user != former) {
                let single = Range::single(address);
                parts.extend([Range::new(rest.start, address), single]);
                others.push(single);
                rest.start = single.end;
            }
            parts.push(rest);
        }
        parts.retain(|part| !part.is_empty());
        Objected {
            ranges: parts,
            held_for_others: merge_ranges(others),
        }
    }

    /// Donates ranges to the peer that objected.
    fn give_back(&mut self, former: PeerName, ranges: Vec<Range>) {
        if ranges.is_empty() || self.event.is_leaving || self.event.name_conflict.is_some() {
            return;
        }

        for range in merge_ranges(ranges) {
            warn!(%range, %former, "returning a range that its owner did not donate");
            self.space.disown(range);
            self.ring.grant(range, former);
            self.disputes.lose(range);
        }

        self.ring_changed();
        self.after_blocking_changed();
        self.effect(IpamOutput::Broadcast);
        self.send_ring(former);
    }
}
