//! Scans the targets for attempts to start now, and computes when the next scan is due. It limits the number of
//! concurrent attempts, and staggers those to the addresses of one peer as Happy Eyeballs (RFC 8305) does.
//!
//! A *target* is an address that the scheduler may dial, with its retry state.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::attempt::{DialAttempt, ExpectedPeer};
use super::target::{DialTarget, State};
use super::{DialScheduler, URGENT_MAX};
use crate::peers::PeerTable;

/// The shortest interval between timer-driven scans of all targets. Otherwise thousands of gossiped addresses that
/// refuse at once would keep the daemon busy.
pub(super) const SCAN_INTERVAL: Duration = Duration::from_millis(20);

/// How long an attempt at one address of a peer has to be answered, and then to become a connection, before another
/// address of it is tried as well.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(500);

impl DialScheduler {
    /// Rescans all targets, and returns the attempts to start now. The caller must report how each one ends.
    pub(crate) fn take_due_attempts(
        &mut self,
        peers: &PeerTable,
        now: Instant,
    ) -> Vec<DialAttempt> {
        self.scanned_at = Some(now);
        let direct = self.direct_addresses();
        let valid = self.valid_targets(&direct, peers);
        for address in &valid {
            self.targets
                .entry(*address)
                .or_insert_with(|| DialTarget::new(now))
                .is_direct = direct.contains(address);
        }
        self.drop_invalid(&direct, &valid, now);
        let (mut under_way, attempts_max) = (self.attempts(), self.attempts_max);
        let mut turns = self.turns();
        let due = self.targets.iter_mut();
        let due = due.filter(|(_, target)| target.wanted_at().is_some_and(|at| at <= now));
        let mut due: Vec<(&SocketAddr, &mut DialTarget)> = due.collect();
        // Untried targets go first, then the least recently tried, so that a live one is found among any number of dead
        // ones.
        due.sort_by_key(|(_, target)| (!target.is_urgent, target.tried_at));
        let mut attempts = Vec::new();
        for (address, target) in due {
            if under_way >= room(attempts_max, target) || !turns.take(*address, now) {
                continue;
            }
            under_way += 1;
            target.state = State::Attempting;
            target.tried_at = Some(now);
            target.is_urgent = false;
            let recalled = self.former.remove(address).unwrap_or(ExpectedPeer::Known);
            attempts.push(DialAttempt {
                address: *address,
                expected: if target.is_direct {
                    ExpectedPeer::Any
                } else {
                    recalled
                },
            });
        }
        attempts
    }

    /// Returns when [`Self::take_due_attempts`] next has work, if nothing else changes.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        let (under_way, turns) = (self.attempts(), self.turns());
        let all = self.targets.iter();
        let fitting = all.filter(|(_, target)| under_way < room(self.attempts_max, target));
        let due = fitting.filter_map(|(address, target)| {
            let wanted_at = target.wanted_at()?;
            Some(
                turns
                    .next_at(*address)
                    .map_or(wanted_at, |at| at.max(wanted_at)),
            )
        });
        let due = due.min()?;
        let soonest = self.scanned_at.map_or(due, |at| at + SCAN_INTERVAL);
        Some(due.max(soonest))
    }

    /// Returns when each waiting target is due, for those that cannot be dialled because too many attempts are in
    /// progress.
    pub(crate) fn blocked_due_times(&self) -> impl Iterator<Item = Instant> {
        let under_way = self.attempts();
        let is_full = under_way >= room_of_discovered(self.attempts_max);
        let all = self.targets.values().filter(move |_| is_full);
        let crowd = all.filter(move |target| under_way >= room(self.attempts_max, target));
        crowd.filter_map(DialTarget::wanted_at)
    }

    fn attempts(&self) -> usize {
        self.targets
            .values()
            .filter(|target| target.state == State::Attempting)
            .count()
    }

    /// Peers with several addresses, and since when one of them is being tried.
    fn turns(&self) -> AddressStagger {
        let mut turns = AddressStagger::default();
        for all in self.direct.values().filter(|all| all.len() > 1) {
            let all = all.iter().map(|one| self.complete(*one));
            let targets = all.clone().filter_map(|one| self.targets.get(&one));
            let trying = targets.filter(|target| target.state == State::Attempting);
            let since = trying.filter_map(|target| target.tried_at).max();
            turns.peers.extend(all.map(|one| (one, turns.since.len())));
            turns.since.push(since);
        }
        turns
    }
}

/// Staggers the attempts to the addresses of one peer, as Happy Eyeballs does. If two succeeded at once, one of the two
/// connections would have to be closed.
#[derive(Default)]
struct AddressStagger {
    /// Each address with the place of its peer in `since`.
    peers: BTreeMap<SocketAddr, usize>,
    since: Vec<Option<Instant>>,
}

impl AddressStagger {
    /// Returns when an address may be tried for the sake of the others.
    fn next_at(&self, address: SocketAddr) -> Option<Instant> {
        let since = self.since[*self.peers.get(&address)?];
        since.map(|since| since + NEXT_ADDRESS_AFTER)
    }

    /// Takes the turn; whether it may.
    fn take(&mut self, address: SocketAddr, now: Instant) -> bool {
        let may = self.next_at(address).is_none_or(|at| at <= now);
        if let Some(peer) = self.peers.get(&address).filter(|_| may) {
            self.since[*peer] = Some(now);
        }
        may
    }
}

/// Returns the limit on concurrent attempts for addresses learned from gossip.
const fn room_of_discovered(attempts_max: usize) -> usize {
    attempts_max - attempts_max / 8
}

/// Returns the limit on concurrent attempts that applies to a target. Some are reserved for direct peers, because
/// gossip can supply new addresses without end.
const fn room(attempts_max: usize, target: &DialTarget) -> usize {
    let attempts_max = if target.is_direct {
        attempts_max
    } else {
        room_of_discovered(attempts_max)
    };
    let urgent_max = if attempts_max / 4 < URGENT_MAX {
        attempts_max / 4
    } else {
        URGENT_MAX
    };
    attempts_max + if target.is_urgent { urgent_max } else { 0 }
}
