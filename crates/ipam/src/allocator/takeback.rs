//! Addresses that are in use here while their range belongs to another peer, or its owner is unknown.
//!
//! A peer that was unreachable may find that another peer now owns its ranges, through `rmpeer` or a vote to reclaim
//! them. The new owner counts our addresses as free. We give the ranges up, and ask the new owner for each address
//! that is in use here. Until it answers, the address is *displaced*. If it refuses, another container has the
//! address, and we report the conflict. Addresses that are found in use at start, after our disk was lost, are
//! handled the same way.

use std::collections::BTreeSet;
use std::time::Instant;

use tracing::{debug, error, info, warn};
use wire::{Ipv4Cidr, Range};

use super::Ipam;
use super::displaced::DisplacedAddress;
use super::holdings::holder_name;
use super::waiting::{Claim, Waiting};
use crate::ring::{Contest, Ring};
use crate::{Answer, Keep, Outcome, Refusal};

impl Ipam {
    /// Gives up the entries that a received ring shows as taken over, and returns whether there were any. The caller
    /// then merges that ring again, which now succeeds where it was contested.
    pub(super) fn yield_to(
        &mut self,
        theirs: &wire::ipam::Ring,
        contests: &[Contest],
        now: Instant,
    ) -> bool {
        let parts: BTreeSet<Range> = contests
            .iter()
            .filter(|contest| contest.is_lost)
            .filter(|contest| contest.is_taken_over || self.took_over(contest.range))
            .inspect(|contest| debug!(range = %contest.range, "giving up a range that another peer has taken over"))
            .filter_map(|contest| self.segment_containing(contest.range.start))
            .collect();
        if parts.is_empty() {
            return false;
        }

        let universe = self.config.universe.range();
        let us = self.config.name;
        let Ok(after) = Ring::restore(universe, us, theirs.entries.clone(), Vec::new()) else {
            return false;
        };

        let mut has_yielded = false;
        for range in parts {
            for (ident, cidr) in self.holdings.held_in(range) {
                let address = cidr.address().to_bits();
                let owner = after.owner(address);
                if owner == Some(us) {
                    continue;
                }

                has_yielded = true;
                let owner = owner.map(|owner| self.mention(owner).to_string());
                let owner = owner.unwrap_or_default();
                warn!(ident, %cidr, owner, "address was taken over by another peer while this peer was unreachable");

                let is_container = self.holdings.is_container(&ident);
                self.holdings.remove(&ident, cidr.address());
                self.space.free(address);
                self.event.is_space_dirty = true;
                self.displaced.add(ident, cidr, is_container);
            }
        }

        if has_yielded {
            self.recover_displaced(now);
            self.event.should_retry = true;
        }
        has_yielded
    }

    /// Whether the start of `range` is in a range that we took over. If two peers took over the same range, one must
    /// yield.
    fn took_over(&self, range: Range) -> bool {
        let taken = &self.disputes.taken;
        taken.iter().any(|taken| taken.contains(range.start))
    }

    /// Returns the segment of our ring that contains this address.
    fn segment_containing(&self, address: u32) -> Option<Range> {
        let mut parts = self.ring.segments().map(|(range, _)| range);
        parts.find(|range| range.contains(address))
    }

    /// Records an address that is already in use on this host. If we own it, it is marked as used before this event
    /// ends.
    pub(super) fn keep(&mut self, kept: &Keep, now: Instant) -> Outcome {
        let Keep {
            ident,
            cidr,
            is_container,
        } = kept;
        let cidr = *cidr;
        let is_container = *is_container;
        let ident = &holder_name(ident, cidr.address());

        if self.event.is_leaving {
            return Err(Refusal::Cancelled);
        }
        if let Some(outcome) = self.claim_held(ident, cidr, is_container) {
            return outcome;
        }
        if !self.config.universe.contains(cidr.address().to_bits()) {
            self.record(ident, cidr, is_container);
            self.keep_stand_in(ident, cidr.address(), now);
            return Ok(Answer::Done);
        }

        match self.displaced.user(cidr.address()).map(str::to_owned) {
            Some(holder) if holder != *ident => return Err(Refusal::OwnedHere { cidr, holder }),
            Some(_) => {}
            None => {
                debug!(ident, %cidr, "keeping an address that was found in use");
                self.displaced.add(ident.clone(), cidr, is_container);
            }
        }

        self.recover_displaced(now);
        self.event.should_retry = true;
        Ok(Answer::Done)
    }

    /// Queues a claim for each displaced address that is due and has none yet.
    pub(super) fn recover_displaced(&mut self, now: Instant) {
        let claims = self.queues.claims.iter().map(|waiting| &waiting.request);
        let recoveries = claims.filter(|claim| claim.is_recovery);
        let asked: BTreeSet<Ipv4Cidr> = recoveries.map(|claim| claim.cidr).collect();

        let due = self.displaced.due(now);
        let due = due.filter(|entry| !asked.contains(&entry.cidr));
        let claims: Vec<Waiting<Claim>> = due
            .map(|entry| Waiting {
                ticket: None,
                deadline: None,
                request: Claim {
                    ident: entry.ident.clone(),
                    cidr: entry.cidr,
                    is_container: entry.is_container,
                    no_error_on_unknown: false,
                    needs_write: true,
                    is_recovery: true,
                    asked: None,
                    has_failed: false,
                    failures: 0,
                },
            })
            .collect();
        self.queues.claims.extend(claims);
    }

    /// Marks displaced addresses that we own again as used, before they can be allocated.
    pub(super) fn recover_owned(&mut self) {
        let ours = self
            .displaced
            .iter()
            .filter(|entry| self.space.is_owned(entry.cidr.address().to_bits()));
        for entry in ours.cloned().collect::<Vec<DisplacedAddress>>() {
            if self.space.mark(entry.cidr.address().to_bits()) {
                let ident = &entry.ident;
                let cidr = entry.cidr;
                info!(ident, %cidr, "address in use now belongs to this peer");
                self.record(ident, cidr, entry.is_container);
            }
        }

        let displaced = &self.displaced;
        self.queues.claims.retain(|claim| {
            !claim.request.is_recovery || displaced.user(claim.request.cidr.address()).is_some()
        });
    }

    /// Records and logs an address conflict: the new owner of an address that we use has refused to donate it.
    pub(super) fn recovery_denied(&mut self, claim: &Claim, refusal: &Refusal, now: Instant) {
        let text = refusal.to_string();
        if let Some(entry) = self.displaced.clash(claim.cidr.address(), &text, now) {
            let ident = &entry.ident;
            let cidr = entry.cidr;
            error!(ident, %cidr, text, "address conflict: the peer that owns the address also uses it");
        }
    }
}
