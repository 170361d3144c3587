//! Snapshots of the allocator, from which the status and metrics are built. They share the large parts with it.
//!
//! Taking a snapshot is cheap. The reader does the work of going through the ring's entries.

mod shortage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use wire::{Ipv4Cidr, PeerName, Range};

use crate::address::{Subnet, merge_ranges};
use crate::refusal::Peer;
use crate::ring::Ring;
use crate::stand_in;
use crate::status::{
    ContestStatus, DisplacedStatus, ElectionStatus, EntryStatus, IpamStatus, OwnerStatus, Phase,
};

/// The state of an allocator at one moment.
#[derive(Debug, Clone)]
pub struct IpamSnapshot {
    pub(crate) us: PeerName,
    pub(crate) universe: Subnet,
    pub(crate) default_subnet: Subnet,
    pub(crate) active: u64,
    pub(crate) shares: Shares,
    pub(crate) nicknames: Arc<BTreeMap<PeerName, String>>,
    /// While the election waits for others.
    pub(crate) election: Option<ElectionStatus>,
    pub(crate) pending_claims: Vec<(String, Ipv4Cidr)>,
    pub(crate) pending_allocates: Vec<(String, Subnet)>,
    pub(crate) contested: Vec<ContestStatus>,
    pub(crate) unconfirmed: Vec<Range>,
    pub(crate) displaced: Vec<DisplacedStatus>,
    pub(crate) refused: Vec<(Peer, String)>,
    pub(crate) refused_earlier: Vec<(Peer, String)>,
    pub(crate) hoarders: Vec<PeerName>,
    /// The subnets to check for a shortage, with the time of the last refusal.
    pub(crate) depleted: BTreeMap<Subnet, Option<Instant>>,
}

/// Counts for metrics. Taking them looks at no entry of the ring.
#[derive(Debug, Clone)]
pub struct IpamCounts {
    /// Addresses in use here, inside the universe.
    pub active: u64,
    /// Addresses that are managed.
    pub universe: u64,
    /// The range that is managed.
    pub range: Subnet,
    /// Where addresses are allocated by default.
    pub default_subnet: Subnet,
    /// Claims that wait.
    pub pending_claims: usize,
    /// Allocations that wait.
    pub pending_allocates: usize,
    /// Ranges nobody here may use because two peers say they own them.
    pub contested: usize,
    /// Ranges that we own but do not use until other peers confirm that, or are gone.
    pub unconfirmed: usize,
    /// Addresses of running containers whose range was taken over.
    pub displaced: usize,
    /// The ring and the reachable peers, from which the reader computes the remaining counts.
    pub shares: Shares,
}

/// Who owns what, and who of them can be reached.
#[derive(Debug, Clone)]
pub struct Shares {
    pub(crate) ring: Ring,
    /// The reachable peers, including us.
    pub(crate) known: Arc<BTreeSet<PeerName>>,
}

/// The share of the allocation range that unreachable peers own.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Unreachable {
    /// The number of unreachable owners.
    pub peers: usize,
    /// How many addresses they own.
    pub addresses: u64,
}

impl Shares {
    /// Entries of the ring; one that wraps counts twice.
    pub fn entries(&self) -> usize {
        self.ring.segments().count()
    }

    /// Returns the peers that the mesh reaches, with this one.
    pub fn reachable(&self) -> &BTreeSet<PeerName> {
        &self.known
    }

    /// Returns the peers that own a part of the range.
    pub fn owners(&self) -> BTreeSet<PeerName> {
        self.ring.entries().iter().map(|entry| entry.peer).collect()
    }

    /// Returns the pieces of a subnet, each with the peer that owns it, or that owns its stand-ins.
    pub fn pieces_of(&self, subnet: Subnet) -> impl Iterator<Item = (Range, PeerName)> {
        let universe = self.ring.universe();
        let is_outside = stand_in::is_possible(subnet, universe);
        let in_ring = match is_outside {
            true => stand_in::of_all(subnet.range(), universe),
            false => [subnet.range(), Range::new(0, 0)],
        };

        let pieces = in_ring.into_iter().flat_map(|wanted| {
            let segments = self.ring.segments();
            segments.filter_map(move |(range, peer)| Some((range.intersection(wanted)?, peer)))
        });
        pieces.filter_map(move |(piece, peer)| {
            let start = match is_outside {
                true => stand_in::address_in(subnet, piece.start, universe)?,
                false => piece.start,
            };
            Some((Range::new(start, start + piece.size()), peer))
        })
    }

    /// Returns the ranges that a peer owns, merged.
    pub fn ranges_of(&self, peer: PeerName) -> Vec<Range> {
        merge_ranges(self.ring.owned_ranges(peer))
    }

    /// Returns whether a subnet holds the start of a larger entry with addresses in use. Those are allocated from its start.
    pub fn is_probably_in_use(&self, subnet: Subnet) -> bool {
        let entries = self.ring.entries();
        self.ring.segments().any(|(range, _)| {
            let found = entries.binary_search_by_key(&range.start, |entry| entry.token);
            let used = found.map_or(0, |index| range.size().saturating_sub(entries[index].free));
            let start = Range::new(range.start, range.start + used);
            used > 0 && start.overlaps(subnet.range()) && !subnet.range().encloses(range)
        })
    }

    /// Counts the unreachable owners and their addresses.
    pub fn unreachable(&self) -> Unreachable {
        let owned = self.owned().into_iter();
        let lost = owned.filter(|(peer, _)| !self.known.contains(peer));
        lost.fold(Unreachable::default(), |sum, (_, addresses)| Unreachable {
            peers: sum.peers + 1,
            addresses: sum.addresses + addresses,
        })
    }

    fn owned(&self) -> BTreeMap<PeerName, u64> {
        let mut owned: BTreeMap<PeerName, u64> = BTreeMap::new();
        for (range, peer) in self.ring.segments() {
            *owned.entry(peer).or_default() += u64::from(range.size());
        }
        owned
    }

    fn has_reachable_owner(&self) -> bool {
        let mut entries = self.ring.entries().iter();
        entries.any(|entry| self.known.contains(&entry.peer))
    }
}

impl IpamSnapshot {
    /// The status as of this snapshot.
    pub fn status(&self) -> IpamStatus {
        let has_ring = !self.shares.ring.is_empty();
        let owners = self.owners();
        let is_hoarder = |owner: &&OwnerStatus| {
            self.hoarders.contains(&owner.peer) && owner.addresses >= self.universe.size() / 2
        };
        IpamStatus {
            hoarders: owners.iter().filter(is_hoarder).cloned().collect(),
            phase: self.phase(),
            universe: self.universe,
            default_subnet: self.default_subnet,
            active: self.active,
            entries: has_ring.then(|| self.entries()),
            owners,
            election: self.election.filter(|_| !has_ring),
            pending_claims: self.pending_claims.clone(),
            pending_allocates: self.pending_allocates.clone(),
            contested: self.contested.clone(),
            unconfirmed: self.unconfirmed.clone(),
            displaced: self.displaced.clone(),
            refused: self.refused.clone(),
            refused_earlier: self.refused_earlier.clone(),
            shortages: self
                .depleted
                .iter()
                .filter_map(|(subnet, at)| self.shares.shortage(self.us, *subnet, *at))
                .collect(),
        }
    }

    fn phase(&self) -> Phase {
        if !self.shares.ring.is_empty() {
            return if !self.shares.has_reachable_owner() {
                Phase::OwnersUnreachable
            } else if !self.pending_allocates.is_empty() {
                Phase::AwaitingSpace
            } else {
                Phase::Ready
            };
        }
        match self.election {
            None => Phase::Idle,
            Some(election) if !election.is_elector => Phase::Priming,
            Some(election) => Phase::AwaitingConsensus {
                quorum: election.quorum,
                known: election.known_nodes,
            },
        }
    }

    fn entries(&self) -> Vec<EntryStatus> {
        let entries = self.shares.ring.entries();
        let last = entries.last().map_or(0, |entry| entry.version);
        let version = |start: u32| {
            let found = entries.binary_search_by_key(&start, |entry| entry.token);
            found.map_or(last, |index| entries[index].version)
        };
        let segments = self.shares.ring.segments();
        segments
            .map(|(range, peer)| EntryStatus {
                token: range.start,
                size: range.size(),
                peer,
                nickname: self.nickname(peer),
                is_known: self.shares.known.contains(&peer),
                version: version(range.start),
            })
            .collect()
    }

    fn owners(&self) -> Vec<OwnerStatus> {
        let mut owners: Vec<OwnerStatus> = self
            .shares
            .owned()
            .into_iter()
            .map(|(peer, addresses)| OwnerStatus {
                peer,
                nickname: self.nickname(peer),
                addresses,
                is_known: self.shares.known.contains(&peer),
            })
            .collect();
        owners.sort_by_key(|owner| (owner.peer != self.us, owner.peer));
        owners
    }

    fn nickname(&self, peer: PeerName) -> String {
        self.nicknames.get(&peer).cloned().unwrap_or_default()
    }
}
