//! Cuts that the owner of the surrounding range has not heard of. No peer uses them until it has.
//!
//! A peer that takes over or renews a range may not know that the former owner had donated a part of it. A merged ring
//! shows that part like any other, although two peers believe they own it. So the peer that merges the two rings
//! records the cut as *unsettled*, and Weft peers send these records with every ring. Our part of such a cut is fenced
//! until that owner confirms it.
//!
//! Versions cannot end a record, because a later version may come from a peer other than that owner. The record is
//! marked as *heard* when the owner has the cut in its own ring, and is kept so that old gossip cannot bring the fence
//! back. It is removed when the owner no longer owns anything.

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
    /// Records the cuts that were `told` with a ring and those that its merge found. Call it before our ring is sent to
    /// any peer. Adds to `unaware` the owners that we must notify, of cuts that we found first or that we hold back.
    /// Returns whether the fence grew.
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

        let has_changed = merged.changed || !news.is_empty();
        let awaited = if has_changed {
            self.hold_unsettled()
        } else {
            BTreeSet::new()
        };

        self.cuts.truncate(CUTS_MAX);
        unaware.extend(&awaited);
        !awaited.is_empty()
    }

    /// Adds cuts to those we know, after the sender's `entries` were merged. Returns the ones that are new and unheard.
    fn note_cuts(&mut self, told: &[Cut], teller: PeerName, entries: &[Entry]) -> Vec<Cut> {
        let ring = &self.ring;
        let cuts = &mut self.cuts;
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
            // An owner could never hear of a cut that is in no ring.
            } else if shows(ring.entries(), cut) && owners.contains(&cut.owner) {
                places.insert(key, cuts.len());
                cuts.push(*cut);
                news.insert(key);
            }
        }

        // Sort before and after marking, so that newly heard cuts are the last to be dropped: other peers have yet to
        // learn that they were heard.
        cuts.sort_by_key(|cut| cut.is_heard);
        for cut in cuts.iter_mut() {
            cut.is_heard |= cut.owner == ring.us() || cut.owner == teller && shows(entries, cut);
        }
        cuts.sort_by_key(|cut| cut.is_heard);

        let is_news = |cut: &&Cut| !cut.is_heard && news.contains(&(cut.token, cut.owner));
        cuts.iter().filter(is_news).copied().collect()
    }

    /// Fences our parts of unheard cuts, after the cuts or the ring have changed. Returns the owners that are newly
    /// awaited.
    pub(super) fn hold_unsettled(&mut self) -> BTreeSet<PeerName> {
        let mut awaited = BTreeSet::new();
        if self.cuts.is_empty() {
            return awaited;
        }

        let owners = self.ring.owners();
        self.cuts.retain(|cut| owners.contains(&cut.owner));

        let mut unheard: BTreeMap<PeerName, Vec<Range>> = BTreeMap::new();
        // A peer with an incompatible ring takes no part in ours.
        let strangers = self.disputes.refused();
        let is_awaited = |cut: &&Cut| !cut.is_heard && !strangers.contains_key(&cut.owner);
        for cut in self.cuts.iter().filter(is_awaited) {
            let ranges = unheard.entry(cut.owner).or_default();
            ranges.extend(ranges_of(cut, self.ring.universe()));
        }

        let ours = self.ring.owned_ranges(self.config.name);
        let fence = &mut self.disputes.fence;
        let mut fenced: BTreeMap<PeerName, Vec<Range>> = BTreeMap::new();
        for (range, former) in fence
            .iter()
            .filter(|(_, former)| unheard.contains_key(former))
        {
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

    /// Sends unheard cuts, and our decision to overrule one, without waiting for periodic gossip. The two peers that
    /// own such a cut may not know of each other.
    pub(super) fn announce_unheard_cuts(
        &mut self,
        unaware: BTreeSet<PeerName>,
        has_overruled: bool,
    ) {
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

/// Combines two records of the same cut and owner. A later generation of that owner knows nothing of an earlier one.
fn join(first: Cut, second: Cut) -> Cut {
    match first.generation.cmp(&second.generation) {
        Ordering::Less => second,
        Ordering::Greater => first,
        Ordering::Equal => Cut {
            size: first.size.max(second.size),
            is_heard: first.is_heard || second.is_heard,
            ..first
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
