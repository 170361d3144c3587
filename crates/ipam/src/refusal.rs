//! Why a request is not served.
//!
//! A refusal states the condition only. The interface that shows it to the user adds the advice. Where Weave Net has
//! a message for a condition, `Display` prints that message.

use std::fmt;
use std::net::Ipv4Addr;

use wire::{DuplicatePeer, Ipv4Cidr, PeerName, Range};

use crate::address::Subnet;
use crate::ring::Prefix;

/// Most peers named in a text.
const PEERS_NAMED_MAX: usize = 8;

/// Why a request is not served.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Its caller, its container or this peer is going away.
    #[error("cancelled")]
    Cancelled,
    /// Address allocation is off on this peer. The caller produces this refusal, as there is no allocator.
    #[error("address allocation is not enabled")]
    Disabled,
    /// Another live machine has our name.
    #[error("{0}")]
    NameTaken(DuplicatePeer),
    /// The request needs a write, and the state cannot be written for this reason.
    #[error("{0}")]
    NotSaved(String),
    /// The subnet has nothing in common with what is managed.
    #[error("range {subnet} out of bounds: {universe}")]
    OutOfRange {
        /// What was asked for.
        subnet: Subnet,
        /// Everything that is managed.
        universe: Subnet,
    },
    /// The address is in use on this host: either it is outside the allocation range, or an anonymous caller has it.
    #[error("address {cidr} already in use{}", by(holder.as_deref()))]
    InUse {
        /// The address.
        cidr: Ipv4Cidr,
        /// Who; `None` is somebody without a name.
        holder: Option<String>,
    },
    /// Somebody else here holds the address.
    #[error("address {cidr} is already owned by {holder}")]
    OwnedHere {
        /// The address.
        cidr: Ipv4Cidr,
        /// Who.
        holder: String,
    },
    /// The address is another peer's.
    #[error("address {cidr} is owned by other peer {owner}{response}")]
    OwnedElsewhere {
        /// The address.
        cidr: Ipv4Cidr,
        /// Whose it is.
        owner: Peer,
        /// What the owner says to our asking for it.
        response: OwnerResponse,
    },
    /// Nothing to give back.
    #[error("Delete: no addresses for {ident}")]
    NothingHeld {
        /// The identifier whose addresses were to be released.
        ident: String,
    },
    /// The address to give back is not held by its supposed holder.
    #[error("Free: address {address} not found for {ident}")]
    NotHeld {
        /// Who was said to hold it.
        ident: String,
        /// The address.
        address: Ipv4Addr,
    },
    /// Nobody in reach, and no owner of a range, is called so.
    #[error("unknown peer {typed}")]
    UnknownPeer {
        /// What was typed.
        typed: String,
    },
    /// Several peers have this nickname.
    #[error("several peers are called {typed}: {}", list(candidates))]
    AmbiguousPeer {
        /// What was typed.
        typed: String,
        /// Who.
        candidates: Vec<Candidate>,
    },
    /// The peer whose ranges are to be taken over is in reach.
    #[error("peer {0} is reachable and may be using its addresses")]
    PeerInReach(Peer),
    /// Our own ranges are to be taken over.
    #[error("peer {0} is this host")]
    IsUs(Peer),
    /// Nobody has divided the range yet.
    #[error(transparent)]
    NoRing(#[from] NoRing),
    /// A peer that is needed for the election, or could donate space, has a different allocation range.
    #[error("IP allocation ranges differ: {peer} has {}, this peer has {}",
        Prefix(*received), Prefix(*ours))]
    OtherRange {
        /// Who.
        peer: Peer,
        /// The range that the peer reported; not validated.
        received: Range,
        /// Everything that we manage.
        ours: Range,
    },
    /// No address of the subnet that could be given out is managed.
    #[error("no address of {subnet} is in the allocation range")]
    NotManaged {
        /// What was asked for.
        subnet: Subnet,
    },
    /// Whose the range is has to be settled first.
    #[error(transparent)]
    Disputed(#[from] Dispute),
    /// Others were asked for space and have not answered.
    #[error(
        "no answer yet from peers with free addresses in {subnet}: {}",
        list(peers)
    )]
    PeersSilent {
        /// What was asked for.
        subnet: Subnet,
        /// Who, and how many addresses are free there.
        peers: Vec<Share>,
    },
    /// Those who have free addresses are out of reach.
    #[error(
        "free addresses in {subnet} are owned by peers which cannot be reached: {}",
        list(peers)
    )]
    PeersUnreachable {
        /// What was asked for.
        subnet: Subnet,
        /// Who, and how many addresses are free there.
        peers: Vec<Share>,
    },
    /// Nobody has a free address.
    #[error("space exhausted in {subnet}: {used} used, owners {}", list(owners))]
    Exhausted {
        /// What was asked for.
        subnet: Subnet,
        /// Addresses in use.
        used: u64,
        /// Whose they are, and how many.
        owners: Vec<Share>,
    },
    /// No more requests can wait.
    #[error("{limit} address requests are already waiting")]
    TooManyWaiting {
        /// How many wait.
        limit: usize,
    },
}

/// Why there is no ring.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoRing {
    /// Another live machine has our name, so we do not vote.
    #[error("{0}")]
    NameTaken(DuplicatePeer),
    /// This peer is an observer, and has not received a ring yet.
    #[error("no ring yet: this peer is an observer and waits for others to divide the range")]
    Observer,
    /// Too few vote.
    #[error("no majority: {known} of {size} peers known, {quorum} must agree")]
    NoMajority {
        /// Peers heard of, us included.
        known: usize,
        /// Peers the cluster begins with.
        size: usize,
        /// Votes needed.
        quorum: usize,
    },
}

/// Why nobody may use a range that is ours.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Dispute {
    /// Another ring says that it is not ours.
    #[error(
        "range contested: {range} belongs to this peer, but {reported_by} reports that it belongs to {theirs}"
    )]
    Contested {
        /// The range.
        range: Range,
        /// Its owner by the other ring.
        theirs: Peer,
        /// Whose ring that is.
        reported_by: Peer,
    },
    /// It was given to us or restored, and another peer may know better.
    #[error(
        "range contested: {range} was transferred to this peer or restored from a backup, but {former} has not confirmed it yet"
    )]
    Unconfirmed {
        /// The range.
        range: Range,
        /// Its former owner.
        former: Peer,
    },
    /// The range is contested, but there are too many contests to keep the details of this one.
    #[error("range contested: {range}")]
    Unlisted {
        /// The range.
        range: Range,
    },
}

/// How the peer that owns an address has responded to a request for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OwnerResponse {
    /// The owner refuses to donate the address.
    Denies,
    /// Sending the request to the owner failed repeatedly.
    NotAsked {
        /// Why.
        error: String,
    },
    /// The owner has not answered yet.
    Silent,
    /// It is out of reach.
    OutOfReach,
}

/// A peer as people know it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Its name.
    pub name: PeerName,
    /// Its nickname, empty if never heard.
    pub nickname: String,
}

/// A peer, and how many addresses of a range it has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Share {
    /// Who.
    pub peer: Peer,
    /// How many.
    pub addresses: u64,
}

/// A peer that may be meant by a nickname.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// Its name.
    pub peer: PeerName,
    /// How many addresses it owns.
    pub addresses: u64,
    /// Whether the mesh reaches it.
    pub is_in_reach: bool,
}

impl Refusal {
    /// The condition in one word that never changes, for programs.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Cancelled => "cancelled",
            Self::Disabled => "disabled",
            Self::NameTaken(_) | Self::NoRing(NoRing::NameTaken(_)) => "name-taken",
            Self::NotSaved(_) => "state-not-writable",
            Self::OutOfRange { .. } => "out-of-range",
            Self::InUse { .. } => "in-use",
            Self::OwnedHere { .. } => "owned-here",
            Self::OwnedElsewhere { .. } => "owned-elsewhere",
            Self::NothingHeld { .. } => "nothing-held",
            Self::NotHeld { .. } => "not-held",
            Self::UnknownPeer { .. } => "unknown-peer",
            Self::AmbiguousPeer { .. } => "ambiguous-peer",
            Self::PeerInReach(_) => "peer-in-reach",
            Self::IsUs(_) => "is-us",
            Self::NoRing(_) => "no-ring",
            Self::OtherRange { .. } => "other-range",
            Self::NotManaged { .. } => "not-managed",
            Self::Disputed(_) => "disputed",
            Self::PeersSilent { .. } => "peers-silent",
            Self::PeersUnreachable { .. } => "peers-unreachable",
            Self::Exhausted { .. } => "exhausted",
            Self::TooManyWaiting { .. } => "too-many-waiting",
        }
    }

    /// Returns whether the same request may succeed later, because it failed only for not waiting long enough.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::NoRing(_)
            | Self::OtherRange { .. }
            | Self::NotManaged { .. }
            | Self::Disputed(_)
            | Self::PeersSilent { .. }
            | Self::PeersUnreachable { .. }
            | Self::Exhausted { .. }
            | Self::TooManyWaiting { .. } => true,
            Self::OwnedElsewhere { response, .. } => {
                matches!(response, OwnerResponse::Silent | OwnerResponse::OutOfReach)
            }
            Self::Cancelled
            | Self::Disabled
            | Self::NameTaken(_)
            | Self::NotSaved(_)
            | Self::OutOfRange { .. }
            | Self::InUse { .. }
            | Self::OwnedHere { .. }
            | Self::NothingHeld { .. }
            | Self::NotHeld { .. }
            | Self::UnknownPeer { .. }
            | Self::AmbiguousPeer { .. }
            | Self::PeerInReach(_)
            | Self::IsUs(_) => false,
        }
    }
}

/// Begins with a blank or is empty: what follows the owner's name.
impl fmt::Display for OwnerResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Denies => Ok(()),
            Self::NotAsked { error } => write!(f, " - {error}"),
            Self::Silent => f.write_str(" which has not answered yet"),
            Self::OutOfReach => f.write_str(" which cannot be reached"),
        }
    }
}

/// `name (nickname)`, or the name alone, as sentences have it.
impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.nickname.as_str() {
            "" => self.name.fmt(f),
            nickname => write!(f, "{} ({nickname})", self.name),
        }
    }
}

/// `name(nickname) count`, as lists have it.
impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Peer { name, nickname } = &self.peer;
        write!(f, "{name}({nickname}) {}", self.addresses)
    }
}

/// `name (64 addresses, out of reach)`.
impl fmt::Display for Candidate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reach = if self.is_in_reach {
            "reachable"
        } else {
            "unreachable"
        };
        write!(f, "{} ({} addresses, {reach})", self.peer, self.addresses)
    }
}

fn by(holder: Option<&str>) -> String {
    holder.map_or_default(|holder| format!(" by {holder}"))
}

/// A list, cut short if it is long.
fn list(peers: &[impl fmt::Display]) -> String {
    let named = peers.iter().take(PEERS_NAMED_MAX).map(ToString::to_string);
    let text = named.collect::<Vec<_>>().join(", ");
    match peers.len().saturating_sub(PEERS_NAMED_MAX) {
        0 => text,
        more => format!("{text} and {more} more"),
    }
}

#[cfg(test)]
mod tests;
