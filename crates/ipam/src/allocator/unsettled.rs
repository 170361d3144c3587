//! Cuts that the owner of the surrounding range has not heard of. No peer uses them until it has.
//!
//! A *cut* is a split of a ring entry, which a donation makes (docs/internals/ipam.md#unsettled-splits). Suppose that A
//! donates a part of its range to B and dies, and C takes A's range over without having heard of the donation. A merged
//! ring shows B's part like any other, although both B and C believe that they own it. The same happens if A loses its
//! state and starts a new generation.
//!
//! So the peer that merges the two rings records the cut as *unsettled*, and Weft peers send these records with every
//! ring. Our part of such a cut is unconfirmed until the owner of the surrounding range, here C, confirms it.
//!
//! Versions cannot end a record, because a later version may come from a peer other than that owner. The record is
//! marked as *heard* when the owner has the cut in its own ring, and is kept so that old gossip cannot block the range
//! again. It is removed when the owner no longer owns anything.

use std::cell::LazyCell;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use tracing::debug;
use wire::ipam::{CUTS_MAX, Cut, Entry};
use wire::{PeerName, Range};

use super::Ipam;
use super::departure::HELD_MAX;
use super::disputes::Unconfirmed;
use crate::IpamOutput;
use crate::address::{merge_ranges, within};
use crate::ring::Merged;

/// The most owners that are notified after one received ring. The others learn of their cuts by periodic gossip.
const UNAWARE_MAX: usize = 4;

impl Ipam {
    /// Records the cuts that were `received` with a ring and those that its merge found. Call it before our ring is sent to
    /// any peer. Adds to `unaware` the owners that we must notify, of cuts that we found first or that we hold back.
    /// Returns whether any range became unconfirmed.
    pub(super) fn handle_cuts(
        &mut self,
        sender: PeerName,
        theirs: &wire::ipam::Ring,
        received: &[Cut],
        merged: &Merged,
        unaware: &mut BTreeSet<PeerName>,
    ) -> bool {
        let changed = self.note_cuts(
            &[received, &merged.unheard].concat(),
            sender,
            &theirs.entries,
        );
        let found = changed
            .iter()
            .take(CUTS_MAX)
            .filter(|cut| !received.contains(cut));
        unaware.extend(found.map(|cut| cut.owner));

        let has_changed = merged.changed || !changed.is_empty();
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
    fn note_cuts(&mut self, received: &[Cut], sender: PeerName, entries: &[Entry]) -> Vec<Cut> {
        let ring = &self.ring;
        let cuts = &mut self.cuts;
        let known = cuts.iter().map(|cut| (cut.token, cut.owner));
        let mut indices: BTreeMap<(u32, PeerName), usize> = known.zip(0..).collect();
        let owners = LazyCell::new(|| ring.owners());
        let mut changed = BTreeSet::new();

        for cut in received {
            let key = (cut.token, cut.owner);
            if let Some(&index) = indices.get(&key) {
                let joined = join(cuts[index], *cut);
                if std::mem::replace(&mut cuts[index], joined) != joined {
                    changed.insert(key);
                }
            } else if has_entry_at(ring.entries(), cut) && owners.contains(&cut.owner) {
                // A new cut is recorded only if our ring has it, because its owner could otherwise never hear of it.
                indices.insert(key, cuts.len());
                cuts.push(*cut);
                changed.insert(key);
            }
        }

        // Sort before and after marking, so that newly heard cuts are the last to be dropped: other peers have yet to
        // learn that they were heard.
        cuts.sort_by_key(|cut| cut.is_heard);
        for cut in cuts.iter_mut() {
            let is_in_owners_ring = cut.owner == sender && has_entry_at(entries, cut);
            cut.is_heard |= cut.owner == ring.us() || is_in_owners_ring;
        }
        cuts.sort_by_key(|cut| cut.is_heard);

        let is_changed = |cut: &&Cut| !cut.is_heard && changed.contains(&(cut.token, cut.owner));
        cuts.iter().filter(is_changed).copied().collect()
    }

    /// Holds back our parts of unheard cuts, after the cuts or the ring have changed. Returns the owners that are newly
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
        let incompatible = self.disputes.refused();
        let is_awaited = |cut: &&Cut| !cut.is_heard && !incompatible.contains_key(&cut.owner);
        for cut in self.cuts.iter().filter(is_awaited) {
            let ranges = unheard.entry(cut.owner).or_default();
            ranges.extend(ranges_of(cut, self.ring.universe()));
        }

        let ours = self.ring.owned_ranges(self.config.name);
        let unconfirmed = &mut self.disputes.unconfirmed;
        let mut held_by_witness: BTreeMap<PeerName, Vec<Range>> = BTreeMap::new();
        for held in unconfirmed
            .iter()
            .filter(|held| unheard.contains_key(&held.witness))
        {
            held_by_witness
                .entry(held.witness)
                .or_default()
                .push(held.range);
        }

        for (owner, ranges) in unheard {
            let held = merge_ranges(held_by_witness.remove(&owner).unwrap_or_default());
            let is_held = |range: &Range| within(&held, *range).next() == Some(*range);
            let to_hold = merge_ranges(ranges)
                .into_iter()
                .flat_map(|range| within(&ours, range))
                .filter(|range| !is_held(range));
            for range in to_hold.take(HELD_MAX.saturating_sub(unconfirmed.len())) {
                debug!(%range, %owner, "holding a split-off range until the new owner confirms the split");
                unconfirmed.push(Unconfirmed {
                    range,
                    witness: owner,
                });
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
            debug!(%owner, "telling the new owner of a range about a split that it has not seen");
            if self.mesh.reachable.contains(&owner) {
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
fn has_entry_at(entries: &[Entry], cut: &Cut) -> bool {
    let found = entries.binary_search_by_key(&cut.token, |entry| entry.token);
    found.is_ok()
}

/// Returns the addresses of a cut, as two ranges if it wraps around the end of the universe.
fn ranges_of(cut: &Cut, universe: Range) -> impl Iterator<Item = Range> {
    let upper = cut.size.min(universe.end.saturating_sub(cut.token));
    let lower = Range::new(
        universe.start,
        universe.start.saturating_add(cut.size - upper),
    );
    let ranges = [lower, Range::new(cut.token, cut.token + upper)].into_iter();
    ranges.filter(|range| !range.is_empty())
}
