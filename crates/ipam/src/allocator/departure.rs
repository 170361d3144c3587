//! Handles dead containers, this peer's departure, and the removal of other peers (docs/protocol/ipam.md 6 and 7).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use tracing::{info, warn};
use wire::{PeerName, Range};

use super::Ipam;
use crate::address::merge_ranges;
use crate::refusal::Candidate;
use crate::{Answer, IpamOutput, Outcome, Refusal, TakeOver};

/// The limit on pending confirmations, each a pair of a range and an absent peer, after one takeover. It also limits
/// the total that received rings can cause by returning ranges to us.
pub(super) const HELD_MAX: usize = 1 << 16;

impl Ipam {
    /// Handles a container's death: its addresses are kept for the grace period, and its requests are cancelled.
    pub(super) fn container_died(&mut self, ident: &str, now: Instant) {
        self.displaced.remove_ident(ident);
        if self.holdings.mark_dead(ident, now) || self.holdings.cidrs(ident).is_empty() {
            self.cancel_ident(ident);
        }
    }

    /// Releases the addresses of containers that have been dead too long.
    pub(super) fn release_dead_containers(&mut self, now: Instant) {
        for ident in self.holdings.long_dead(now) {
            info!(ident, "releasing addresses of a dead container");
            self.release(&ident);
        }
    }

    /// Hands our usable ranges to another peer and stops serving. The recipient uses them at once, so ranges that are
    /// held back stay ours until we are removed.
    pub(super) fn leave(&mut self) -> Answer {
        self.event.is_leaving = true;
        self.cancel_all();

        if self.event.name_conflict.is_some() {
            // The ranges under our peer name may be in use on the other machine.
            info!("leaving without handing over addresses: another machine has our peer name");
            return Answer::Done;
        }
        let Some(successor) = self.successor() else {
            return Answer::Done;
        };

        let universe = self.config.universe.range();
        for (ident, cidr) in self.holdings.held_in(universe) {
            self.holdings.remove(&ident, cidr.address());
        }
        self.space.clear();

        let given = self.ring.leave_to(successor, &self.disputes.blocked());
        for range in self.ring.owned_ranges(self.config.name) {
            warn!(%range, "range not handed over, because another peer may own it: run rmpeer on a remaining peer");
            self.space.own(range);
        }
        if given.is_empty() {
            return Answer::Done;
        }

        info!(heir = %successor, ranges = given.len(), "handing ranges over");
        for range in given {
            self.disputes.lose(range);
        }

        self.ring_changed();
        self.effect(IpamOutput::Broadcast);
        if self.mesh.reachable.contains(&successor) {
            self.send_ring(successor);
        }
        Answer::Done
    }

    /// Chooses the recipient of our ranges. In order of preference: a reachable owner, any reachable peer, any owner,
    /// any peer. A peer with an incompatible ring is never chosen.
    fn successor(&self) -> Option<PeerName> {
        let us = self.config.name;
        let is_reachable = |peer: &PeerName| self.mesh.reachable.contains(peer);
        let owners = || {
            let entries = self.ring.entries().iter();
            entries.map(|entry| entry.peer).filter(|peer| *peer != us)
        };
        let named = || {
            let names = self.mesh.nicknames.keys().copied();
            names.filter(|peer| *peer != us && !self.disputes.refused().contains_key(peer))
        };

        owners()
            .find(is_reachable)
            .or_else(|| named().find(is_reachable))
            .or_else(|| owners().next())
            .or_else(|| named().next())
    }

    /// Takes the ranges of a peer that is gone for good.
    pub(super) fn take_over(&mut self, wanted: &TakeOver) -> Outcome {
        if let Some(name_conflict) = &self.event.name_conflict {
            return Err(Refusal::NameTaken(name_conflict.clone()));
        }
        if self.event.is_leaving {
            return Err(Refusal::Cancelled);
        }

        let removed = self.resolve(&wanted.peer)?;
        if removed == self.config.name {
            return Err(Refusal::IsUs(self.mention(removed)));
        }
        if self.mesh.reachable.contains(&removed) && !wanted.is_forced {
            return Err(Refusal::PeerInReach(self.mention(removed)));
        }

        let taken = self.ring.transfer(removed, self.config.name);
        Ok(Answer::TakenOver(self.take_ranges(removed, taken)))
    }

    /// Adopts ranges of another peer that our ring now assigns to us, and returns the number of addresses.
    pub(super) fn take_ranges(&mut self, removed: PeerName, taken: Vec<Range>) -> u64 {
        self.occupants.retain(|_, user| *user != removed);
        self.objections.forget(removed);
        let taken = merge_ranges(taken);
        if taken.is_empty() {
            return 0;
        }

        tracing::debug!(%removed, ranges = taken.len(), "taking over the ranges of a removed peer");
        self.disputes.stop_awaiting(removed);
        let mut count = 0;
        for &range in &taken {
            count += u64::from(range.size());
            self.space.own(range);
            self.disputes.taken.push(range);
        }

        // These are blocked below, together with the ranges that wait for witnesses.
        self.hold_unsettled();
        self.ring_changed();
        self.effect(IpamOutput::Broadcast);

        let reachable = Arc::clone(&self.mesh.reachable);
        if reachable.len() > 1 {
            tracing::debug!(
                "holding the ranges of a removed peer until all reachable peers confirm the takeover"
            );
        }
        self.hold_until_confirmed(&taken, &reachable, removed);
        count
    }

    /// Holds back the `taken` ranges until each witness sends a ring that assigns them to us. The former owner may have
    /// donated parts of them to a witness without our knowledge. The peer `except` is not awaited.
    pub(super) fn hold_until_confirmed(
        &mut self,
        taken: &[Range],
        witnesses: &BTreeSet<PeerName>,
        except: PeerName,
    ) {
        // A peer with an incompatible ring cannot have received any of them.
        let incompatible: BTreeSet<PeerName> = self.disputes.refused().keys().copied().collect();
        let is_witness = |peer: &&PeerName| **peer != self.config.name && **peer != except;
        let witnesses = witnesses.difference(&incompatible).filter(is_witness);

        // Reachable peers come first, because a ring can name any number of others.
        let (reachable, mut unreachable): (Vec<PeerName>, Vec<PeerName>) =
            witnesses.partition(|witness| self.mesh.reachable.contains(witness));
        let owners = self.ring.owners();
        unreachable.sort_by_key(|witness| !owners.contains(witness));

        let limit = (HELD_MAX / taken.len().max(1)).max(reachable.len());
        for witness in reachable.into_iter().chain(unreachable).take(limit) {
            self.disputes.await_confirmation(witness, taken);
        }

        self.ask_about_disputes();
        self.after_blocking_changed();
    }

    /// Finds a reachable peer or an owner by its name, or by a nickname that is unique.
    fn resolve(&self, typed: &str) -> Result<PeerName, Refusal> {
        let mut peers = self.ring.owners();
        peers.extend(self.mesh.reachable.iter());
        if let Ok(name) = typed.parse()
            && peers.contains(&name)
        {
            return Ok(name);
        }

        peers.retain(|peer| self.nickname(*peer) == typed);
        let typed = typed.to_owned();
        match peers.len() {
            0 => Err(Refusal::UnknownPeer { typed }),
            1 => Ok(peers.pop_first().expect("there is one")),
            _ => Err(Refusal::AmbiguousPeer {
                typed,
                candidates: peers.into_iter().map(|peer| self.candidate(peer)).collect(),
            }),
        }
    }

    fn candidate(&self, peer: PeerName) -> Candidate {
        let owned = self.ring.owned_ranges(peer);
        Candidate {
            peer,
            addresses: owned.iter().map(|range| u64::from(range.size())).sum(),
            is_in_reach: self.mesh.reachable.contains(&peer),
        }
    }
}
