//! Cuts in a range whose owner has not heard of them: nobody uses them until it has.
//!
//! Who takes a range over, or begins it anew, may not know that its former owner had given a part away. A ring in which both
//! are merged shows that part like any other, although two take it for theirs. So whoever merges the two notes the cut as
//! *unsettled*, and every ring that a Weft tells has these notes behind it. What is ours in one is fenced for that owner.
//!
//! Versions cannot end a note: a later one may be of somebody else than that owner. It is marked as *heard* when the owner has the
//! cut in its own ring, and stays, so that no old word brings the fence back. It goes when the owner owns nothing any more.

use std::cell::LazyCell;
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
        // Unheard ones first, if they are too many.
        self.cuts.sort_by_key(|cut| cut.is_heard);
        self.cuts.truncate(CUTS_MAX);
        unaware.extend(&awaited);
        !awaited.is_empty()
    }

    /// Notes cuts beside those we know, a teller's `entries` being merged. Returns those that are news and unheard.
    fn note_cuts(&mut self, told: &[Cut], teller: PeerName, entries: &[Entry]) -> Vec<Cut> {
        let key = |cut: &Cut| (cut.token, cut.owner, cut.generation);
        let known: BTreeMap<_, Cut> = self.cuts.iter().map(|cut| (key(cut), *cut)).collect();
        let mut cuts = known.clone();
        let ring = &self.ring;
        let owners = LazyCell::new(|| ring.owners());
        // Of what is in no ring its owner could never hear.
        let counts = |cut: &&Cut| {
            known.contains_key(&key(cut))
                || shows(ring.entries(), cut) && owners.contains(&cut.owner)
        };
        for cut in told.iter().filter(counts) {
            let noted = cuts.entry(key(cut)).or_insert(*cut);
            noted.size = noted.size.max(cut.size);
            noted.is_heard |= cut.is_heard || cut.owner == self.config.name;
        }
        self.cuts = cuts.into_values().collect();
        for cut in &mut self.cuts {
            cut.is_heard |= cut.owner == teller && shows(entries, cut);
        }
        let is_news = |cut: &&Cut| !cut.is_heard && known.get(&key(cut)) != Some(*cut);
        self.cuts.iter().filter(is_news).copied().collect()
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
        for cut in self.cuts.iter().filter(|cut| !cut.is_heard) {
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
