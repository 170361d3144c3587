//! How entries heal that somebody forged (docs/protocol/mesh.md 8.3 knows no such thing).
//!
//! The rule of the protocol is that the greater version of an entry wins. Whoever claims version
//! 2^64-1 for another peer would pin that entry for ever. Four rules of ours undo this without any
//! other peer noticing:
//!
//! - A version nobody reaches by counting changes loses against any that can be reached.
//! - What a neighbour says about itself wins over what others say about it, once it has said so for
//!   longer than honest news can overtake each other.
//! - What one neighbour goes on saying for long, without a pause, although we hold a greater version
//!   wins: who is honest and behind takes ours when we answer. Against a version too great for its peer
//!   to go past, everybody's words count together. The entry that lost is not taken again
//!   for a while, so that those who still hold it cannot bring it back before they have let go of it too;
//!   so long neighbours that compare no digests are told in every round what won: at most what complete
//!   state is, however many entries were forged.
//! - Of *twins*, entries of one version that say different things, the one wins that the next hop
//!   towards their peer holds. So the truth spreads from the peer outwards, hop by hop.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher};
use std::time::{Duration, Instant};

use wire::PeerName;

use super::entry::Peer;

/// Versions from here on cannot be reached by counting: a million changes per second for eight years.
pub(crate) const PLAUSIBLE_VERSIONS: u64 = 1 << 48;
/// We go past forged versions of our own entry by far only below this, so that there is room above.
pub(crate) const BUMP_VERSION_LIMIT: u64 = 1 << 47;
/// A lead somebody may have forged that we go past even so.
const SMALL_LEAD: u64 = 1 << 20;
/// How long a neighbour has to contradict what we hold about it.
const OWNER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long anybody else has to.
const NEIGHBOUR_TIMEOUT: Duration = Duration::from_secs(90);
/// After what silence hearsay counts as taken back: it lasts over one missed round of gossip, not two.
const NEIGHBOUR_EXPIRY: Duration = Duration::from_secs(75);
/// How long an entry that lost is refused: longer than all others need to let go of it.
const REFUSED_FOR: Duration = Duration::from_secs(900);

/// What decides between two entries of one peer; the greater wins.
pub(crate) fn precedence(version: u64, uid: u64) -> (u8, u64, u64) {
    let rank = match version {
        // Placeholders, and entries made from an introduction.
        0 => 0,
        PLAUSIBLE_VERSIONS.. => 1,
        _ => 2,
    };
    (rank, version, uid)
}

/// Whether our entry may go past a version somebody forged.
pub(crate) fn can_bump_past(own: u64, forged: u64) -> bool {
    let is_near = forged <= own.saturating_add(SMALL_LEAD);
    forged < BUMP_VERSION_LIMIT || is_near && forged < PLAUSIBLE_VERSIONS - SMALL_LEAD
}

/// Who tells us about the topology.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GossipSource {
    /// The neighbour.
    pub(crate) name: PeerName,
    /// Its incarnation, as it introduced itself.
    pub(crate) uid: u64,
}

/// Whose word contradicts an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConflictSource {
    /// The peer's own.
    Owner,
    /// That of one other neighbour.
    Neighbour,
    /// Those of all others, against a version of [`BUMP_VERSION_LIMIT`] or more: only a lie leads there.
    AllNeighbours,
}

/// Entries that are contradicted, and those that lost. At most a few per entry of the table.
#[derive(Debug, Default)]
pub(crate) struct EntryConflicts {
    contradictions: BTreeMap<(PeerName, ConflictSource), Contradiction>,
    refused: BTreeMap<PeerName, Refused>,
    /// By peer, as of the last round of gossip.
    next_hops: BTreeMap<PeerName, PeerName>,
}

/// One neighbour says less of an entry than we hold, again and again.
#[derive(Debug, Clone, Copy)]
struct Contradiction {
    by: PeerName,
    since: Instant,
    last: Instant,
}

#[derive(Debug)]
struct Refused {
    digest: u64,
    /// From here on nothing is believed: no peer gets there by itself.
    ceiling: Option<(u8, u64, u64)>,
    until: Instant,
}

impl EntryConflicts {
    /// Notes by which neighbour each peer is reached.
    pub(crate) fn set_next_hops(&mut self, next_hops: BTreeMap<PeerName, PeerName>) {
        self.next_hops = next_hops;
    }

    /// Whether a neighbour was the next hop towards another peer.
    pub(crate) fn is_next_hop(&self, source: GossipSource, name: PeerName) -> bool {
        source.name != name && self.next_hops.get(&name) == Some(&source.name)
    }

    /// A neighbour says less than we hold. Whether that has been said for so long that it wins. Of
    /// hearsay only who began is counted, until it falls silent.
    pub(crate) fn contradict(
        &mut self,
        name: PeerName,
        by: PeerName,
        conflict_source: ConflictSource,
        now: Instant,
    ) -> bool {
        let patience = match conflict_source {
            ConflictSource::Owner => OWNER_TIMEOUT,
            ConflictSource::Neighbour | ConflictSource::AllNeighbours => NEIGHBOUR_TIMEOUT,
        };
        let (since, last) = (now, now);
        let begun = Contradiction { by, since, last };
        let running = self
            .contradictions
            .entry((name, conflict_source))
            .or_insert(begun);
        if conflict_source == ConflictSource::Neighbour {
            if now.saturating_duration_since(running.last) > NEIGHBOUR_EXPIRY {
                *running = begun;
            }
            if running.by != by {
                return false;
            }
            running.last = now;
        }
        now.saturating_duration_since(running.since) >= patience
    }

    /// An entry was replaced, so nothing contradicts it yet.
    pub(crate) fn clear_contradictions(&mut self, name: PeerName) {
        for conflict_source in [
            ConflictSource::Owner,
            ConflictSource::Neighbour,
            ConflictSource::AllNeighbours,
        ] {
            self.contradictions.remove(&(name, conflict_source));
        }
    }

    /// An entry lost against a contradiction of a smaller version.
    pub(crate) fn refuse(&mut self, name: PeerName, entry: &Peer, winner: u64, now: Instant) {
        let (digest, until) = (digest(entry), now + REFUSED_FOR);
        let is_out_of_reach = entry.version >= BUMP_VERSION_LIMIT
            && entry.version > winner.saturating_add(SMALL_LEAD);
        let reach = BUMP_VERSION_LIMIT.max(winner.saturating_add(SMALL_LEAD));
        let found = is_out_of_reach.then(|| precedence(reach, 0));
        let earlier = self
            .refused
            .get(&name)
            .filter(|earlier| now < earlier.until);
        // Several forgeries may be under way: all that is out of reach is refused.
        let ceilings = [found, earlier.and_then(|earlier| earlier.ceiling)];
        let ceiling = ceilings.into_iter().flatten().min();
        let refused = Refused {
            digest,
            ceiling,
            until,
        };
        self.refused.insert(name, refused);
    }

    /// Whether an entry is one that lost lately.
    pub(crate) fn refuses(&self, name: PeerName, entry: &Peer, now: Instant) -> bool {
        let refused = self
            .refused
            .get(&name)
            .filter(|refused| now < refused.until);
        refused.is_some_and(|refused| {
            let is_above = |ceiling| precedence(entry.version, entry.uid) >= ceiling;
            refused.ceiling.is_some_and(is_above) || refused.digest == digest(entry)
        })
    }

    /// The peers of which an entry lost lately. Others may hold it still.
    pub(crate) fn overruled(&self, now: Instant) -> BTreeSet<PeerName> {
        let lately = self.refused.iter().filter(|(_, it)| now < it.until);
        lately.map(|(name, _)| *name).collect()
    }

    /// A peer is gone.
    pub(crate) fn forget(&mut self, name: PeerName) {
        self.clear_contradictions(name);
        self.refused.remove(&name);
    }

    /// How much is remembered.
    pub(crate) fn len(&self) -> usize {
        self.contradictions.len() + self.refused.len()
    }
}

fn digest(entry: &Peer) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write_u64(entry.version);
    hasher.write_u64(entry.uid);
    for (remote, adjacency) in &entry.adjacencies {
        hasher.write_u64(remote.to_u64());
        hasher.write_u8(u8::from(adjacency.established));
    }
    hasher.finish()
}
