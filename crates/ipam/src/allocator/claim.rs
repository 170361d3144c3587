//! Claims of one specific address (docs/protocol/ipam.md 5).

use std::time::Instant;

use wire::ipam::Unicast;
use wire::{Ipv4Cidr, PeerName, Range};

use super::Ipam;
use super::ranges::Notice;
use super::waiting::Claim;
use crate::refusal::OwnerResponse;
use crate::{ANONYMOUS, Answer, IpamOutput, Outcome, Refusal, Ticket};

/// In how many ticks the owner of an address may be unreachable before a claim fails.
const FAILURES_MAX: u32 = 5;

impl Ipam {
    /// Claims the address. Returns `None` if the claim has to wait, for example for the address's owner.
    pub(super) fn try_claim(
        &mut self,
        claim: &mut Claim,
        ticket: Option<Ticket>,
        now: Instant,
    ) -> Option<Outcome> {
        let outcome = match self.stand_in(claim.cidr.address()) {
            Some(stand_in) => self.claim_outside(claim, stand_in, ticket, now),
            None => self.claim_now(claim, ticket, now),
        };
        self.despite_write_failure(outcome, ticket, claim.needs_write)
    }

    pub(super) fn claim_now(
        &mut self,
        claim: &mut Claim,
        ticket: Option<Ticket>,
        now: Instant,
    ) -> Option<Outcome> {
        if self.event.is_leaving {
            return Some(Err(Refusal::Cancelled));
        }

        let cidr = claim.cidr;
        let address = cidr.address().to_bits();
        let is_inside = self.config.universe.contains(address);
        if let Some(outcome) = self.claim_held(&claim.ident, cidr, claim.is_container) {
            return Some(outcome);
        }

        if let Some(name_conflict) = &self.event.name_conflict {
            // The address of a recovery claim is already in use here, so that claim waits instead of failing.
            let refusal = Refusal::NameTaken(name_conflict.clone());
            return (!claim.is_recovery).then_some(Err(refusal));
        }
        if let Some(refusal) = self.write_refusal()
            && (claim.needs_write || self.ring.owner(address) != Some(self.config.name))
        {
            return (!claim.is_recovery).then_some(Err(refusal));
        }

        if !is_inside {
            self.assign(ticket, &claim.ident, cidr, claim.is_container);
            tracing::debug!(%cidr, ident = %claim.ident, "address claimed that is not in our range");
            return Some(Ok(Answer::Done));
        }
        if let Some(user) = self.displaced.user(cidr.address())
            && !claim.is_recovery
            && user != claim.ident
            && claim.ident != ANONYMOUS
        {
            let holder = user.to_owned();
            return Some(Err(Refusal::OwnedHere { cidr, holder }));
        }
        if self.event.is_paused && !claim.is_recovery {
            return None;
        }

        self.establish();
        let Some(owner) = self.ring.owner(address) else {
            // A claimant that is known to use the address already gains nothing by waiting for a ring.
            let is_kept =
                !claim.is_recovery && self.displaced.user(cidr.address()) == Some(&claim.ident);
            return is_kept.then_some(Ok(Answer::Done));
        };
        if owner != self.config.name {
            return self.ask_owner(claim, owner, now);
        }

        if !self.space.claim(address) {
            // The address is ours and unused, but disputed. Wait for the dispute to end.
            return None;
        }
        if !claim.is_recovery {
            self.remembered.forget(address);
        }
        self.assign(ticket, &claim.ident, cidr, claim.is_container);
        Some(Ok(Answer::Done))
    }

    /// Returns the outcome of a claim if the address already has a holder on this host.
    pub(super) fn claim_held(
        &mut self,
        ident: &str,
        cidr: Ipv4Cidr,
        is_container: bool,
    ) -> Option<Outcome> {
        let holder = self.holdings.holder(cidr.address())?.to_owned();
        if ident == ANONYMOUS || holder == ident {
            self.holdings.mark_alive(&holder);
            self.holdings.mark_container(&holder, is_container);
            return Some(Ok(Answer::Done));
        }

        let is_inside = self.config.universe.contains(cidr.address().to_bits());
        let refusal = if !is_inside {
            if self.holdings.is_dead(&holder) {
                self.free_stand_in(&holder, cidr.address());
                self.holdings.remove(&holder, cidr.address());
                return None;
            }
            let holder = Some(holder);
            Refusal::InUse { cidr, holder }
        } else if holder == cidr.address().to_string() {
            // The holder is anonymous.
            Refusal::InUse { cidr, holder: None }
        } else {
            Refusal::OwnedHere { cidr, holder }
        };
        Some(Err(refusal))
    }

    /// Makes claims with a deadline ask again now, because the next tick may be too late for them. An unanswered
    /// request may have been lost, or have arrived before the owner had a ring.
    pub(super) fn repeat_urgent_claims(&mut self) {
        let mut claims = std::mem::take(&mut self.queues.claims);
        for waiting in &mut claims {
            let wanted = Range::single(self.claimed_in_ring(&waiting.request));
            let is_unanswered = !waiting.request.has_failed && !self.donors.is_asked(wanted);
            if waiting.deadline.is_some() && is_unanswered {
                waiting.request.asked = None;
            }
        }
        self.queues.claims = claims;
    }

    /// Asks the owner for just this address, unless it was asked already.
    fn ask_owner(&mut self, claim: &mut Claim, owner: PeerName, now: Instant) -> Option<Outcome> {
        if claim.asked == Some(owner) {
            return None;
        }

        claim.asked = Some(owner);
        claim.has_failed = false;
        if !self.mesh.reachable.contains(&owner) {
            let error = format!("unknown relay destination: {owner}");
            return self.owner_unreachable(claim, owner, &error);
        }

        let wanted = Range::single(claim.cidr.address().to_bits());
        if self.asks_for_ring(owner, wanted, now) {
            return None;
        }

        self.donors.ask(owner, wanted, wanted, now);
        if claim.is_recovery {
            let payload = Notice::InUse(wanted).encode();
            self.effect(IpamOutput::WeftUnicast { to: owner, payload });
        }
        let request = Unicast::SpaceRequest(wanted);
        self.effect(IpamOutput::Unicast {
            to: owner,
            payload: request.encode(),
        });
        None
    }

    /// Records that the owner could not be asked. The claim fails if that happens too often.
    fn owner_unreachable(
        &self,
        claim: &mut Claim,
        owner: PeerName,
        error: &str,
    ) -> Option<Outcome> {
        if std::mem::replace(&mut claim.has_failed, true) {
            return None;
        }

        claim.failures += 1;
        if claim.is_recovery || claim.failures <= FAILURES_MAX {
            return None;
        }

        let error = error.to_owned();
        Some(Err(self.owned_by_other(
            claim,
            owner,
            OwnerResponse::NotAsked { error },
        )))
    }

    pub(super) fn owned_by_other(
        &self,
        claim: &Claim,
        owner: PeerName,
        response: OwnerResponse,
    ) -> Refusal {
        Refusal::OwnedElsewhere {
            cidr: claim.cidr,
            owner: self.mention(owner),
            response,
        }
    }

    /// Handles a space request or ring update that could not be sent.
    pub(super) fn unicast_failed(&mut self, to: PeerName, error: &str, now: Instant) {
        self.owe_ring(to);
        if self.donors.unreachable(to, now) {
            self.event.should_retry = true;
        }

        for mut claim in std::mem::take(&mut self.queues.claims) {
            let outcome = if claim.request.asked == Some(to) {
                self.owner_unreachable(&mut claim.request, to, error)
            } else {
                None
            };
            match outcome {
                Some(outcome) => self.claim_ended(&claim, outcome),
                None => self.queues.claims.push(claim),
            }
        }
    }

    /// Handles a peer's denial for a range: claims of its addresses in that range fail.
    pub(super) fn denied(&mut self, from: PeerName, range: Range, now: Instant) {
        if self.donors.denied(from, range, now) {
            self.event.should_retry = true;
        }

        for claim in std::mem::take(&mut self.queues.claims) {
            let address = self.claimed_in_ring(&claim.request);
            let is_meant = range.contains(address) && self.ring.owner(address) == Some(from);
            if !is_meant {
                self.queues.claims.push(claim);
                continue;
            }

            let refusal = self.owned_by_other(&claim.request, from, OwnerResponse::Denies);
            if claim.request.is_recovery {
                self.recovery_denied(&claim.request, &refusal, now);
            } else {
                self.claim_ended(&claim, Err(refusal));
            }
        }
    }
}
