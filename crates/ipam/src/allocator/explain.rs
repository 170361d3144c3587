//! Builds the status (docs/protocol/ipam.md 12), and the reason why a waiting request cannot be served.

use std::collections::BTreeMap;
use std::sync::Arc;

use wire::{PeerName, Range};

use super::Ipam;
use super::waiting::{Allocation, Claim};
use crate::Refusal;
use crate::refusal::{Dispute, NoRing, OwnerResponse, Peer, Share};
use crate::ring::RingError;
use crate::snapshot::{IpamCounts, IpamSnapshot, Shares};
use crate::status::{ElectionStatus, IpamStatus};

impl Ipam {
    /// Returns the status.
    pub fn status(&self) -> IpamStatus {
        self.snapshot().status()
    }

    /// Returns the token and the owner of each entry of the ring.
    pub fn ownership(&self) -> Vec<(u32, PeerName)> {
        self.ring
            .entries()
            .iter()
            .map(|entry| (entry.token, entry.peer))
            .collect()
    }

    /// Returns the data from which the caller can build a status. The ring and the nicknames are shared, not copied,
    /// so this is cheap even with thousands of entries.
    pub fn snapshot(&self) -> IpamSnapshot {
        let (known_nodes, quorum) = self.election.nodes_and_quorum();
        let election = ElectionStatus {
            is_elector: self.is_elector(),
            known_nodes,
            quorum,
        };
        let claims = self.queues.claims.iter().map(|waiting| &waiting.request);
        let allocations = self
            .queues
            .allocations
            .iter()
            .map(|waiting| &waiting.request);

        IpamSnapshot {
            us: self.config.name,
            universe: self.config.universe,
            default_subnet: self.config.default_subnet,
            active: self.space.active(),
            shares: self.shares(),
            nicknames: Arc::clone(&self.mesh.nicknames),
            election: self.election.is_awaiting.then_some(election),
            pending_claims: claims
                .map(|claim| (claim.ident.clone(), claim.cidr))
                .collect(),
            pending_allocates: allocations
                .map(|allocation| (allocation.ident.clone(), allocation.subnet))
                .collect(),
            contested: self.disputes.contested(),
            unconfirmed: self.disputes.unconfirmed_ranges(),
            displaced: self.displaced.status(),
            refused: self.refused(),
            refused_earlier: self.refused_earlier(),
            hoarders: self.requesters.hoarders.iter().copied().collect(),
            depleted: self.depleted_subnets(),
        }
    }

    /// Counts for metrics.
    pub fn counts(&self) -> IpamCounts {
        IpamCounts {
            active: self.space.active(),
            universe: self.config.universe.size(),
            range: self.config.universe,
            default_subnet: self.config.default_subnet,
            pending_claims: self.queues.claims.len(),
            pending_allocates: self.queues.allocations.len(),
            contested: self.disputes.contested().len(),
            unconfirmed: self.disputes.unconfirmed_ranges().len(),
            displaced: self.displaced.len(),
            shares: self.shares(),
        }
    }

    fn refused(&self) -> Vec<(Peer, String)> {
        let refused = self.disputes.refused().iter();
        let text = |error: &RingError| error.describe(|peer| self.nickname(peer).to_owned());
        refused
            .map(|(peer, error)| (self.mention(*peer), text(error)))
            .collect()
    }

    fn refused_earlier(&self) -> Vec<(Peer, String)> {
        let current = self.disputes.refused();
        let remembered = self.weave_conflicts.iter();
        remembered
            .filter(|(peer, _)| !current.contains_key(&peer.name))
            .collect()
    }

    pub(super) fn shares(&self) -> Shares {
        Shares {
            ring: self.ring.clone(),
            known: Arc::clone(&self.mesh.reachable),
        }
    }

    /// Why there is no ring.
    pub(super) fn no_ring_reason(&self) -> Refusal {
        if let Some(name_conflict) = &self.event.name_conflict {
            return NoRing::NameTaken(name_conflict.clone()).into();
        }

        let (nodes, quorum) = self.election.nodes_and_quorum();
        // If too few peers are reachable for a quorum, that is the reason, whichever range they manage.
        if self.mesh.reachable.len() >= quorum
            && let Some(refusal) = self.other_range(|_| true)
        {
            return refusal;
        }
        if !self.is_elector() {
            return NoRing::Observer.into();
        }

        let reason = NoRing::NoMajority {
            known: nodes.max(1),
            size: self.cluster_size().max(quorum),
            quorum,
        };
        reason.into()
    }

    /// Returns why an allocation cannot be served.
    pub(super) fn allocation_reason(&self, allocation: &Allocation) -> Refusal {
        if self.ring.is_empty() {
            return self.no_ring_reason();
        }

        let subnet = allocation.subnet;
        let us = self.config.name;
        let universe = self.config.universe.range();
        let inside = subnet.host_range().intersection(universe);
        let Some(wanted) = inside.or_else(|| self.stand_ins(subnet)) else {
            return Refusal::NotManaged { subnet };
        };

        let owners = self.free_by_owner(wanted);
        let has_free = owners.get(&us).is_some_and(|owner| owner.free > 0);
        if let Some(dispute) = self.disputed_in(wanted).filter(|_| has_free) {
            return dispute.into();
        }

        let others = owners
            .iter()
            .filter(|(peer, owner)| **peer != us && owner.free > 0);
        let (silent, unreachable): (Vec<_>, Vec<_>) = others
            .map(|(peer, owner)| self.share(*peer, owner.free))
            .partition(|share| self.mesh.reachable.contains(&share.peer.name));
        let is_silent = |peer| silent.iter().any(|share| share.peer.name == peer);
        if let Some(refusal) = self.other_range(is_silent) {
            return refusal;
        }
        if !silent.is_empty() {
            let peers = silent;
            return Refusal::PeersSilent { subnet, peers };
        }
        if !unreachable.is_empty() {
            let peers = unreachable;
            return Refusal::PeersUnreachable { subnet, peers };
        }

        let owned = owners.iter();
        Refusal::Exhausted {
            subnet,
            used: owners.values().map(|owner| owner.size - owner.free).sum(),
            owners: owned
                .map(|(peer, owner)| self.share(*peer, owner.size))
                .collect(),
        }
    }

    fn share(&self, peer: PeerName, addresses: u64) -> Share {
        let peer = self.mention(peer);
        Share { peer, addresses }
    }

    /// Returns, for each owner, how many addresses of `wanted` it owns and how many of those are free. For another
    /// peer's entry that is only partly inside `wanted`, the free count is a lower bound.
    pub(super) fn free_by_owner(&self, wanted: Range) -> BTreeMap<PeerName, Part> {
        let entries = self.ring.entries();
        let last = entries.last().map_or(0, |entry| entry.free);
        let us = self.config.name;
        let mut owners: BTreeMap<PeerName, Part> = BTreeMap::new();
        for (range, peer) in self.ring.segments() {
            let Some(inside) = range.intersection(wanted) else {
                continue;
            };

            let found = entries.binary_search_by_key(&range.start, |entry| entry.token);
            let reported = found.map_or(last, |index| entries[index].free);
            // The entry's free count does not say where the free addresses are. For a lower bound, assume that all of its
            // addresses outside `wanted` are free.
            let outside = range.size() - inside.size();
            let free = if peer == us {
                self.space.free_in(inside)
            } else {
                reported.saturating_sub(outside).min(inside.size())
            };

            let share = owners.entry(peer).or_default();
            share.size += u64::from(inside.size());
            share.free += u64::from(free);
        }
        owners
    }

    /// Why a claim is not served.
    pub(super) fn claim_reason(&self, claim: &Claim) -> Refusal {
        let address = self.claimed_in_ring(claim);
        let Some(owner) = self.ring.owner(address) else {
            return self.no_ring_reason();
        };
        if owner == self.config.name {
            let range = Range::single(address);
            let dispute = self.disputed_in(range);
            return dispute.unwrap_or(Dispute::Unlisted { range }).into();
        }
        let response = if self.mesh.reachable.contains(&owner) {
            OwnerResponse::Silent
        } else {
            OwnerResponse::OutOfReach
        };
        self.owned_by_other(claim, owner, response)
    }

    /// Returns a contested or unconfirmed range that overlaps `wanted`.
    fn disputed_in(&self, wanted: Range) -> Option<Dispute> {
        let contested = self.disputes.contested();
        let contest = contested.iter().find(|c| c.range.overlaps(wanted));
        if let Some(contest) = contest {
            return Some(Dispute::Contested {
                range: contest.range,
                theirs: self.mention(contest.theirs),
                reported_by: self.mention(contest.reported_by),
            });
        }
        let held = self
            .disputes
            .unconfirmed
            .iter()
            .find(|held| held.range.overlaps(wanted))?;
        Some(Dispute::Unconfirmed {
            range: held.range,
            former: self.mention(held.witness),
        })
    }
}

/// A peer's part of a range.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Part {
    pub(super) size: u64,
    pub(super) free: u64,
}
