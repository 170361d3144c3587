//! Cuts in a range whose owner has not heard of them: nobody uses them until it has.
//!
//! Who takes a range over, or begins it anew, may not know that its former owner had given a part away. A ring in which both
//! are merged shows that part like any other, although two take it for theirs. So whoever merges the two notes the cut as
//! *unsettled*, and every ring that a Weft tells has these notes behind it. What is ours in one is fenced for that owner.
//!
//! Versions cannot end a note: a later one may be of somebody else than that owner. It is marked as *heard* when the owner has the
//! cut in its own ring, and stays, so that no old word brings the fence back. It goes when the owner owns nothing any more.

use std::cell::LazyCell;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use tracing::debug;
use wire::ipam::{CUTS_MAX, Cut, Entry};
use wire::{PeerName, Range};

use super::Ipam;
use super::departure::HELD_MAX;
use crate::IpamOutput;
use crate::address::{merge_ranges, within};
use crate::ring::Merged;

/// Most owners that are told of unheard cuts for one ring heard; others hear by periodic gossip.
const UNAWARE_MAX: usize = 4;

impl Ipam {
    /// Takes the cuts that were `told` with a ring and those that its merge found, before our ring is told to anybody. Adds the owners
    /// that we have to tell to the `unaware`: of what we found first, or hold back. Returns whether more is fenced.
    pub(super) fn hear_cuts(
        &mut self,
        teller: PeerName,
        theirs: &wire::ipam::Ring,
        told: &[Cut],
        merged: &Merged,
        unaware: &mut BTreeSet<PeerName>,
    ) -> bool {
        let news = self.note_cuts(&[told, &merged.unheard].concat(), teller, &theirs.entries);
        let found = news.iter().take(CUTS_MAX).filter(|cut| !told.contains(cut));
        unaware.extend(found.map(|cut| cut.owner));
        let is_other = merged.changed || !news.is_empty();
        let awaited = if is_other {
            self.hold_unsettled()
        } else {
            BTreeSet::new()
        };
        self.cuts.truncate(CUTS_MAX);
        unaware.extend(&awaited);
        !awaited.is_empty()
    }

    /// Notes cuts beside those we know, a teller's `entries` being merged. Returns those that are news and unheard.
    fn note_cuts(&mut self, told: &[Cut], teller: PeerName, entries: &[Entry]) -> Vec<Cut> {
        let (ring, cuts) = (&self.ring, &mut self.cuts);
        let known = cuts.iter().map(|cut| (cut.token, cut.owner));
        let mut places: BTreeMap<(u32, PeerName), usize> = known.zip(0..).collect();
        let owners = LazyCell::new(|| ring.owners());
        let mut news = BTreeSet::new();
        for cut in told {
            let key = (cut.token, cut.owner);
            if let Some(&place) = places.get(&key) {
                let joined = join(cuts[place], *cut);
                if std::mem::replace(&mut cuts[place], joined) != joined {
                    news.insert(key);
                }
            // Of what is in no ring its owner could never hear.
            } else if shows(ring.entries(), cut) && owners.contains(&cut.owner) {
                places.insert(key, cuts.len());
                cuts.push(*cut);
                news.insert(key);
            }
        }
        // Before and after, so that what is heard only now is the last to be left out: others have yet to learn that.
        cuts.sort_by_key(|cut| cut.is_heard);
        for cut in cuts.iter_mut() {
            cut.is_heard |= cut.owner == ring.us() || cut.owner == teller && shows(entries, cut);
        }
        cuts.sort_by_key(|cut| cut.is_heard);
        let is_news = |cut: &&Cut| !cut.is_heard && news.contains(&(cut.token, cut.owner));
        cuts.iter().filter(is_news).copied().collect()
    }

    /// Fences what is ours of unheard cuts, after these or the ring have changed; returns for which owners that is news.
    pub(super) fn hold_unsettled(&mut self) -> BTreeSet<PeerName> {
        let mut awaited = BTreeSet::new();
        if self.cuts.is_empty() {
            return awaited;
        }
        let owners = self.ring.owners();
        self.cuts.retain(|cut| owners.contains(&cut.owner));
        let mut unheard: BTreeMap<PeerName, Vec<Range>> = BTreeMap::new();
        // Whose ring is none of ours has no part in it.
        let strangers = self.disputes.refused();
        let is_awaited = |cut: &&Cut| !cut.is_heard && !strangers.contains_key(&cut.owner);
        for cut in self.cuts.iter().filter(is_awaited) {
            let ranges = unheard.entry(cut.owner).or_default();
            ranges.extend(ranges_of(cut, self.ring.universe()));
        }
        let ours = self.ring.owned_ranges(self.config.name);
        let fence = &mut self.disputes.fence;
        let mut fenced: BTreeMap<PeerName, Vec<Range>> = BTreeMap::new();
        for (range, former) in fence.iter().filter(|it| unheard.contains_key(&it.1)) {
            fenced.entry(*former).or_default().push(*range);
        }
        for (owner, ranges) in unheard {
            let held = merge_ranges(fenced.remove(&owner).unwrap_or_default());
            let open = merge_ranges(ranges).into_iter();
            let open = open.flat_map(|range| within(&ours, range));
            let open = open.filter(|range| within(&held, *range).next() != Some(*range));
            for range in open.take(HELD_MAX.saturating_sub(fence.len())) {
                debug!(%range, %owner, "a cut waits for the owner that never heard of it");
                fence.push((range, owner));
                awaited.insert(owner);
            }
        }
        awaited
    }

    /// Neither a cut nor our verdict on one waits for periodic gossip: who has it may not have heard of the other.
    pub(super) fn hasten_settling(&mut self, unaware: BTreeSet<PeerName>, has_overruled: bool) {
        for owner in unaware.into_iter().take(UNAWARE_MAX) {
            debug!(%owner, "an owner is told of a cut that it never heard of");
            if self.mesh.known.contains(&owner) {
                self.send_ring(owner);
            } else {
                self.owe_ring(owner);
            }
        }
        if has_overruled {
            self.effect(IpamOutput::Broadcast);
        }
    }
}

/// What two notes about one cut and one owner say together. That owner's later generation knows nothing of an earlier one.
fn join(one: Cut, other: Cut) -> Cut {
    match one.generation.cmp(&other.generation) {
        Ordering::Less => other,
        Ordering::Greater => one,
        Ordering::Equal => Cut {
            size: one.size.max(other.size),
            is_heard: one.is_heard || other.is_heard,
            ..one
        },
    }
}

/// Whether a ring has an entry that begins where a cut does.
fn shows(entries: &[Entry], cut: &Cut) -> bool {
    let found = entries.binary_search_by_key(&cut.token, |entry| entry.token);
    found.is_ok()
}

/// The addresses of a cut: up to the end of the universe, and from its start on.
fn ranges_of(cut: &Cut, universe: Range) -> impl Iterator<Item = Range> {
    let upper = cut.size.min(universe.end.saturating_sub(cut.token));
    let lower = Range::new(
        universe.start,
        universe.start.saturating_add(cut.size - upper),
    );
    let ranges = [lower, Range::new(cut.token, cut.token + upper)].into_iter();
    ranges.filter(|range| !range.is_empty())
}
