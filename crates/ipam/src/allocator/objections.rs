//! Former owners that say that a range we hold back is theirs still. They have it back: they never agreed, nothing of it
//! was used here, and they may have addresses in use there.
//!
//! Who says so may know no better than we what others use there: it may be another taker, or have passed a part on since.
//! If it has given way meanwhile it would use our gift at once. So it waits until all others who are awaited have agreed, or until it
//! insists. An owner is awaited so long. Anybody else is not, so its objection *stands*: the range is its own the moment it is held no more.

use std::collections::BTreeMap;

use tracing::{debug, warn};
use wire::ipam::USED_MAX;
use wire::{PeerName, Range};

use super::Ipam;
use super::disputes::ASKED_MAX;
use crate::IpamOutput;
use crate::address::{merge_ranges, overlaps_any, within};
use crate::ring::Ring;

/// Most ranges of one objection that wait.
const RANGES_MAX: usize = USED_MAX;

/// One that waits for the word of others.
#[derive(Debug, Clone, Default)]
struct Objection {
    /// Ascending.
    ranges: Vec<Range>,
    /// Whether its peer owned nothing by our ring.
    stands: bool,
    /// Whether it is of the first generation, so perhaps a Weave Net peer's, which ends a link on which it is told our
    /// ring.
    may_be_seldom: bool,
    /// Rounds in a row in which it was made, and answered with our ring; for one that may be seldom, all since the first.
    rounds: u32,
    is_of_this_round: bool,
}

/// Those that wait, by who made them. Each was awaited then, and goes when none of its ranges is held.
#[derive(Debug, Clone, Default)]
pub(super) struct Objections(BTreeMap<PeerName, Objection>);

impl Objections {
    /// A tick has passed. Two words of a taker with silence between them are not insisting.
    pub(super) fn next_round(&mut self) {
        for objection in self.0.values_mut() {
            let was_made = std::mem::take(&mut objection.is_of_this_round);
            let counts = was_made || objection.may_be_seldom;
            objection.rounds = if counts {
                objection.rounds.saturating_add(1)
            } else {
                0
            };
        }
    }

    /// A peer objects no more, or was removed.
    pub(super) fn forget(&mut self, peer: PeerName) {
        self.0.remove(&peer);
    }
}

impl Ipam {
    /// Hears what a former owner's own ring says to be its own.
    pub(super) fn hear_objection(&mut self, theirs: &Ring) {
        let former = theirs.us();
        let (held, others) = self.held_for(former, &theirs.owned_ranges(former));
        let is_early = |it: &Range| overlaps_any(&others, *it);
        let (early, mut due): (Vec<Range>, Vec<Range>) = held.into_iter().partition(is_early);
        if early.is_empty() {
            self.objections.forget(former);
        } else if self.insists(theirs, &early) {
            debug!(%former, "who insists on a range does not wait for others any more");
            self.objections.forget(former);
            due.extend(early);
        } else {
            self.say_why_objection_waits(theirs, &early);
        }
        self.give_back(former, due);
    }

    fn say_why_objection_waits(&self, theirs: &Ring, ranges: &[Range]) {
        let former = theirs.us();
        debug!(%former, "a rival gets nothing that others have not agreed to");
        let contested = merge_ranges(self.disputes.contested_by_others(former).collect());
        if ranges.iter().any(|it| overlaps_any(&contested, *it)) {
            debug!(%former, "what is objected to is contested by a third");
        }
        if ranges.iter().any(|it| theirs.generation(it.start) == 0) {
            debug!(%former, "who objects may have passed it on");
        }
    }

    /// Notes an objection that waits; returns whether it has been made for half a minute. Then its peer refuses our
    /// ring, as a Weave Net peer may, and uses those ranges anyway.
    fn insists(&mut self, theirs: &Ring, ranges: &[Range]) -> bool {
        let former = theirs.us();
        let is_first = ranges.iter().all(|it| theirs.generation(it.start) == 0);
        let mut ranges = merge_ranges(ranges.to_vec());
        ranges.truncate(RANGES_MAX);
        let objection = self.objections.0.entry(former).or_default();
        if objection.ranges != ranges {
            (objection.ranges, objection.rounds) = (ranges, 0);
        }
        objection.may_be_seldom = is_first;
        objection.stands = !self.ring.owners().contains(&former);
        let insists = objection.rounds > ASKED_MAX;
        if !std::mem::replace(&mut objection.is_of_this_round, true) {
            self.send_ring(former);
        }
        insists
    }

    /// Gives back what is held no more of objections that stand. Comes before whatever gives out or away, and after those who use
    /// an address there.
    pub(super) fn give_to_objectors(&mut self) {
        if self.objections.0.is_empty() || self.event.namesake.is_some() {
            return;
        }
        let held = self.disputes.blocked();
        for (former, mut objection) in std::mem::take(&mut self.objections.0) {
            let ranges = objection.ranges.iter().filter(|_| objection.stands);
            let open = ranges.flat_map(|range| self.space.usable(*range));
            let open: Vec<Range> = open.collect();
            if !open.is_empty() {
                debug!(%former, "an objection that stood is heeded");
            }
            self.give_back(former, open);
            let left = objection.ranges.iter();
            objection.ranges = left.flat_map(|range| within(&held, *range)).collect();
            if !objection.ranges.is_empty() {
                self.objections.0.insert(former, objection);
            }
        }
    }

    /// What of some ascending ranges is unused and waits for a peer's word; and, merged, all that waits for the word of others, is
    /// contested by them or kept for them. An address that is kept is a range of its own.
    fn held_for(&self, former: PeerName, claimed: &[Range]) -> (Vec<Range>, Vec<Range>) {
        let fence = self.disputes.fence.iter();
        let (fenced, others): (Vec<_>, Vec<_>) = fence.partition(|(_, owner)| *owner == former);
        let held = fenced
            .into_iter()
            .flat_map(|(fenced, _)| within(claimed, fenced))
            .filter(|range| self.space.is_free_range(*range));
        let mut others: Vec<Range> = others.into_iter().map(|(range, _)| range).collect();
        others.extend(self.disputes.contested_by_others(former));
        let mut parts = Vec::new();
        for mut rest in held {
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
        (parts, merge_ranges(others))
    }

    fn give_back(&mut self, former: PeerName, ranges: Vec<Range>) {
        if ranges.is_empty() || self.event.is_leaving || self.event.namesake.is_some() {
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
