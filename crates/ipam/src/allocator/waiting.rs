//! Requests that wait (docs/protocol/ipam.md 5): primes, claims and allocations.

use std::time::Instant;

use wire::{Ipv4Cidr, PeerName};

use crate::address::Subnet;
use crate::{Order, PATIENCE, Ticket, WaitPolicy};

/// Most requests that wait at a time, of all kinds together.
pub const WAITING_MAX: usize = 16 * 1024;

/// A request that could not be served yet.
#[derive(Debug, Clone)]
pub(super) struct Waiting<T> {
    /// The ticket to answer. `None` if it was answered already and the request is only retried in the background.
    pub(super) ticket: Option<Ticket>,
    /// When to give up and say why.
    pub(super) deadline: Option<Instant>,
    /// The request itself.
    pub(super) request: T,
}

impl<T> Waiting<T> {
    pub(super) fn new(ticket: Ticket, wait: WaitPolicy, request: T, now: Instant) -> Self {
        let deadline = match wait {
            WaitPolicy::Short | WaitPolicy::ShortEvenUnsaved => Some(now + PATIENCE),
            WaitPolicy::Forever => None,
        };
        Self {
            ticket: Some(ticket),
            deadline,
            request,
        }
    }
}

/// Waits for a ring.
#[derive(Debug, Clone, Copy)]
pub(super) struct Prime;

/// Waits for any address.
#[derive(Debug, Clone)]
pub(super) struct Allocation {
    pub(super) ident: String,
    pub(super) subnet: Subnet,
    pub(super) order: Order,
    pub(super) is_container: bool,
    /// Whether the answer depends on a successful write.
    pub(super) needs_write: bool,
    /// Until when the request waits for a donation, although this peer has addresses that it keeps for others.
    pub(super) donation_deadline: Option<Instant>,
}

/// Waits for one address.
#[derive(Debug, Clone)]
pub(super) struct Claim {
    pub(super) ident: String,
    pub(super) cidr: Ipv4Cidr,
    pub(super) is_container: bool,
    pub(super) no_error_on_unknown: bool,
    /// Whether the answer depends on a successful write.
    pub(super) needs_write: bool,
    /// Whether the address is in use here already.
    pub(super) is_recovery: bool,
    /// The owner that was asked in this round.
    pub(super) asked: Option<PeerName>,
    /// Whether sending the request to the owner has failed in this round.
    pub(super) has_failed: bool,
    /// In how many rounds the owner could not be asked.
    pub(super) failures: u32,
}

/// The waiting requests, in order of arrival.
#[derive(Debug, Clone, Default)]
pub(super) struct Queues {
    pub(super) primes: Vec<Waiting<Prime>>,
    pub(super) claims: Vec<Waiting<Claim>>,
    pub(super) allocations: Vec<Waiting<Allocation>>,
}

impl Queues {
    /// Returns the number of waiting requests. Our own recovery claims do not count against the limit.
    pub(super) fn len(&self) -> usize {
        let claims = self
            .claims
            .iter()
            .filter(|claim| !claim.request.is_recovery);
        self.primes.len() + claims.count() + self.allocations.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.primes.is_empty() && self.claims.is_empty() && self.allocations.is_empty()
    }

    /// The first moment at which a request is given up.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let primes = self.primes.iter().filter_map(|waiting| waiting.deadline);
        let claims = self.claims.iter().filter_map(|waiting| waiting.deadline);
        let allocations = self
            .allocations
            .iter()
            .filter_map(|waiting| waiting.deadline);
        primes.chain(claims).chain(allocations).min()
    }
}
