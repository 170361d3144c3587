//! Serves requests, and queues those that have to wait (docs/protocol/ipam.md 5).

use std::net::Ipv4Addr;
use std::time::Instant;

use tracing::info;

use super::Ipam;
use super::holdings::holder_name;
use super::waiting::{Allocation, Claim, Prime, WAITING_MAX, Waiting};
use crate::address::Subnet;
use crate::{
    Answer, Delete, Free, Holding, IpamOutput, Lookup, Outcome, Refusal, Request, Ticket,
    WaitPolicy,
};

/// The limit on retry rounds within one event. A retry may create the ring, which calls for another round.
const ROUNDS_MAX: usize = 4;

impl Ipam {
    pub(super) fn serve(&mut self, ticket: Ticket, request: Request, now: Instant) {
        match request {
            // These answers stay valid if the write of this event fails.
            Request::Keep(_)
            | Request::Lookup(_)
            | Request::List
            | Request::Free(_)
            | Request::Delete(_)
            | Request::Recall(_)
            | Request::Remember(_) => {
                self.event.unpolled.independent.insert(ticket);
            }
            Request::Leave | Request::TakeOver(_) | Request::Seed => {
                if let Some(refusal) = self.write_refusal() {
                    return self.answer(Some(ticket), Err(refusal));
                }
            }
            Request::Prime(_) | Request::Allocate(_) | Request::Claim(_) => {}
        }

        let outcome = match request {
            Request::Prime(wait) => return self.prime(ticket, wait, now),
            Request::Allocate(wanted) => {
                let allocation = Allocation {
                    ident: wanted.ident,
                    subnet: wanted.subnet.unwrap_or(self.config.default_subnet),
                    order: wanted.order,
                    donation_deadline: None,
                    needs_write: wanted.wait != WaitPolicy::ShortEvenUnsaved,
                    is_container: wanted.is_container,
                };
                let waiting = Waiting::new(ticket, wanted.wait, allocation, now);
                return self.begin_allocation(waiting, now);
            }
            Request::Claim(wanted) => {
                let claim = Claim {
                    ident: wanted.ident,
                    cidr: wanted.cidr,
                    is_container: wanted.is_container,
                    no_error_on_unknown: wanted.no_error_on_unknown,
                    needs_write: wanted.wait != WaitPolicy::ShortEvenUnsaved,
                    is_recovery: false,
                    asked: None,
                    has_failed: false,
                    failures: 0,
                };
                return self.begin_claim(Waiting::new(ticket, wanted.wait, claim, now), now);
            }
            Request::Keep(kept) => self.keep(&kept, now),
            Request::Lookup(Lookup { ident, subnet }) => Ok(self.look_up(&ident, subnet)),
            Request::List => Ok(Answer::List(self.list())),
            Request::Free(Free { ident, address }) => self.free(&ident, address),
            Request::Delete(Delete { ident }) => self.delete(ident),
            Request::Leave => Ok(self.leave()),
            Request::TakeOver(wanted) => self.take_over(&wanted),
            Request::Seed => self.seed(),
            Request::Recall(recall) => Ok(self.recall(&recall)),
            Request::Remember(request) => Ok(self.remember(request, now)),
        };
        self.answer(Some(ticket), outcome);
    }

    fn look_up(&self, ident: &str, subnet: Option<Subnet>) -> Answer {
        let range = subnet.unwrap_or(self.config.default_subnet).host_range();
        let held = self.holdings.cidrs(ident).iter().copied();
        let held = held.chain(self.displaced.kept(ident));
        let inside = held.filter(|cidr| {
            range.contains(cidr.address().to_bits()) && !self.is_stand_in(ident, *cidr)
        });
        Answer::Addresses(inside.collect())
    }

    /// Lists every holder with its addresses, including addresses in other peers' ranges.
    fn list(&self) -> Vec<Holding> {
        let mut all = self.holdings.list();
        for entry in self.displaced.iter() {
            match all.binary_search_by(|held| held.ident.cmp(&entry.ident)) {
                Ok(index) => {
                    all[index].cidrs.push(entry.cidr);
                    all[index].is_container |= entry.is_container;
                }
                Err(index) => all.insert(
                    index,
                    Holding {
                        ident: entry.ident.clone(),
                        is_container: entry.is_container,
                        cidrs: vec![entry.cidr],
                    },
                ),
            }
        }
        for Holding { ident, cidrs, .. } in &mut all {
            cidrs.retain(|cidr| !self.is_stand_in(ident, *cidr));
        }
        all
    }

    fn delete(&mut self, ident: String) -> Outcome {
        if self.release(&ident) {
            Ok(Answer::Done)
        } else {
            Err(Refusal::NothingHeld { ident })
        }
    }

    fn prime(&mut self, ticket: Ticket, wait: WaitPolicy, now: Instant) {
        if self.event.is_leaving {
            return self.answer(Some(ticket), Err(Refusal::Cancelled));
        }

        self.establish();
        if !self.ring.is_empty() {
            return self.answer(Some(ticket), Ok(Answer::Done));
        }

        if self.has_room(ticket) {
            let waiting = Waiting::new(ticket, wait, Prime, now);
            self.queues.primes.push(waiting);
        }
    }

    fn begin_allocation(&mut self, mut waiting: Waiting<Allocation>, now: Instant) {
        if let Some(outcome) = self.try_allocate(&mut waiting.request, waiting.ticket, now) {
            return self.answer(waiting.ticket, outcome);
        }
        if waiting.ticket.is_some_and(|ticket| self.has_room(ticket)) {
            self.queues.allocations.push(waiting);
        }
    }

    fn begin_claim(&mut self, mut waiting: Waiting<Claim>, now: Instant) {
        let universe = self.config.universe;
        let is_inside = universe.contains(waiting.request.cidr.address().to_bits());
        if self.ring.is_empty() && is_inside && !self.event.is_leaving {
            self.log_info(format_args!(
                "Claim {} for {}: is in the range {universe}, but the allocator is not \
                 initialized yet; will try later.",
                waiting.request.cidr, waiting.request.ident
            ));
        }

        if let Some(outcome) = self.try_claim(&mut waiting.request, waiting.ticket, now) {
            return self.answer(waiting.ticket, outcome);
        }

        if !waiting.ticket.is_some_and(|ticket| self.has_room(ticket)) {
            return;
        }
        if waiting.request.no_error_on_unknown && self.ring.is_empty() {
            self.answer(waiting.ticket.take(), Ok(Answer::Done));
            waiting.deadline = None;
        }
        self.queues.claims.push(waiting);
    }

    /// Returns whether one more request may wait, and refuses the request if not.
    fn has_room(&mut self, ticket: Ticket) -> bool {
        let has_room = self.queues.len() < WAITING_MAX;
        if !has_room {
            let limit = WAITING_MAX;
            self.answer(Some(ticket), Err(Refusal::TooManyWaiting { limit }));
        }
        has_room
    }

    /// Releases one address.
    fn free(&mut self, ident: &str, address: Ipv4Addr) -> Outcome {
        let ident = &holder_name(ident, address);
        let was_displaced = self.displaced.remove(ident, address);
        let was_waiting =
            self.forget_claims(|claim| claim.ident == *ident && claim.cidr.address() == address);
        if self.holdings.remove(ident, address).is_some() {
            self.space_free(address);
            self.free_stand_in(ident, address);
        } else if !was_displaced && !was_waiting {
            let ident = ident.to_owned();
            return Err(Refusal::NotHeld { ident, address });
        }
        Ok(Answer::Done)
    }

    /// Releases all addresses of an identifier, and returns whether it had any.
    pub(super) fn release(&mut self, ident: &str) -> bool {
        let was_displaced = self.displaced.remove_ident(ident);
        let was_waiting = self.forget_claims(|claim| claim.ident == ident);
        let cidrs = self.holdings.remove_all(ident);
        for cidr in &cidrs {
            self.space_free(cidr.address());
        }
        was_displaced || was_waiting || !cidrs.is_empty()
    }

    /// Drops matching claims that were answered before they could be decided, and returns whether there were any.
    fn forget_claims(&mut self, matches: impl Fn(&Claim) -> bool) -> bool {
        let before = self.queues.claims.len();
        let claims = &mut self.queues.claims;
        claims.retain(|waiting| waiting.ticket.is_some() || !matches(&waiting.request));
        self.queues.claims.len() < before
    }

    /// Returns an address that no longer has a holder to the free space.
    pub(super) fn space_free(&mut self, address: Ipv4Addr) {
        let address = address.to_bits();
        if self.config.universe.contains(address) {
            let was_used = self.space.free(address);
            assert!(was_used, "what is held is in use");
            self.recently_released.note_release(address);
            self.remembered.note_release(address);

            // No peer asks for space that it believes to be full, and the next periodic gossip may be 30 s away.
            if self.ring.is_reported_full(address)
                && self.event.effects.last() != Some(&IpamOutput::Broadcast)
            {
                self.effect(IpamOutput::Broadcast);
            }

            self.event.is_space_dirty = true;
            self.event.should_retry = true;
        }
    }

    /// Retries the waiting primes, claims and allocations, if anything has changed for them.
    pub(super) fn retry(&mut self, now: Instant) {
        for _ in 0..ROUNDS_MAX {
            if !std::mem::take(&mut self.event.should_retry) {
                return;
            }
            self.retry_once(now);
        }
    }

    /// Assigns addresses that have become ours, or are no longer held back, to those with a prior right: the local
    /// user, then a remote user, then a peer that objected. This must run before any allocation or donation, even
    /// within the same event.
    pub(super) fn serve_prior_rights(&mut self) {
        self.recover_owned();
        self.donate_to_remote_users();
        self.give_to_objectors();
    }

    fn retry_once(&mut self, now: Instant) {
        self.serve_prior_rights();
        self.donate_claimed(now);

        if !self.queues.primes.is_empty() {
            self.establish();
            let is_over = !self.ring.is_empty() || self.event.is_leaving;
            let primes = std::mem::take(&mut self.queues.primes);
            for prime in primes {
                if !is_over {
                    self.queues.primes.push(prime);
                } else if self.event.is_leaving {
                    self.answer(prime.ticket, Err(Refusal::Cancelled));
                } else {
                    self.answer(prime.ticket, Ok(Answer::Done));
                }
            }
        }

        for mut claim in std::mem::take(&mut self.queues.claims) {
            match self.try_claim(&mut claim.request, claim.ticket, now) {
                Some(outcome) => self.claim_ended(&claim, outcome),
                None => self.queues.claims.push(claim),
            }
        }

        for mut allocation in std::mem::take(&mut self.queues.allocations) {
            match self.try_allocate(&mut allocation.request, allocation.ticket, now) {
                Some(outcome) => self.answer(allocation.ticket, outcome),
                None => self.queues.allocations.push(allocation),
            }
        }
    }

    /// Answers a claim that waited; one that was answered before is only logged.
    pub(super) fn claim_ended(&mut self, claim: &Waiting<Claim>, outcome: Outcome) {
        if claim.ticket.is_none()
            && let Err(refusal) = &outcome
            && *refusal != Refusal::Cancelled
        {
            let ident = &claim.request.ident;
            let cidr = claim.request.cidr;
            self.log_warning(format_args!("Claim {cidr} for {ident}: {refusal}"));
        }
        self.answer(claim.ticket, outcome);
    }

    /// Refuses the requests whose deadline has passed, each with the reason.
    pub(super) fn refuse_expired_requests(&mut self, now: Instant) {
        let is_late = |deadline: Option<Instant>| deadline.is_some_and(|at| now >= at);

        let primes = std::mem::take(&mut self.queues.primes);
        for prime in primes {
            if is_late(prime.deadline) {
                let reason = self.no_ring_reason();
                self.answer(prime.ticket, Err(reason));
            } else {
                self.queues.primes.push(prime);
            }
        }

        for claim in std::mem::take(&mut self.queues.claims) {
            if is_late(claim.deadline) {
                let reason = self.claim_reason(&claim.request);
                self.answer(claim.ticket, Err(reason));
            } else {
                self.queues.claims.push(claim);
            }
        }

        for mut allocation in std::mem::take(&mut self.queues.allocations) {
            if is_late(allocation.request.donation_deadline)
                && let Some(outcome) =
                    self.try_allocate(&mut allocation.request, allocation.ticket, now)
            {
                self.answer(allocation.ticket, outcome);
            } else if is_late(allocation.deadline) {
                let reason = self.allocation_reason(&allocation.request);
                self.note_refusal(&reason, now);
                self.answer(allocation.ticket, Err(reason));
            } else {
                self.queues.allocations.push(allocation);
            }
        }
    }

    /// Cancels the request with this ticket, if it waits.
    pub(super) fn cancel_ticket(&mut self, ticket: Ticket) {
        self.cancel_where(|_, waiting_ticket| waiting_ticket == Some(ticket));
    }

    /// Cancels the waiting requests of an identifier.
    pub(super) fn cancel_ident(&mut self, ident: &str) {
        self.cancel_where(|waiting_ident, _| waiting_ident == Some(ident));
    }

    /// Cancels everything that waits.
    pub(super) fn cancel_all(&mut self) {
        self.cancel_where(|_, _| true);
    }

    /// Cancels the waiting requests whose identifier and ticket match `matches`.
    fn cancel_where(&mut self, matches: impl Fn(Option<&str>, Option<Ticket>) -> bool) {
        let mut cancelled = Vec::new();
        self.queues.primes.retain(|waiting| {
            let matches = matches(None, waiting.ticket);
            if matches {
                cancelled.extend(waiting.ticket);
            }
            !matches
        });

        self.queues.claims.retain(|waiting| {
            let matches = matches(Some(&waiting.request.ident), waiting.ticket);
            if matches {
                info!("Claim request for {} cancelled", waiting.request.ident);
                cancelled.extend(waiting.ticket);
            }
            !matches
        });

        self.queues.allocations.retain(|waiting| {
            let matches = matches(Some(&waiting.request.ident), waiting.ticket);
            if matches {
                info!("Allocate request for {} cancelled", waiting.request.ident);
                cancelled.extend(waiting.ticket);
            }
            !matches
        });

        for ticket in cancelled {
            self.answer(Some(ticket), Err(Refusal::Cancelled));
        }
    }
}
