//! Where a frame goes: decisions over routes made ready for lookups, without I/O
//! (docs/internals/forwarding.md). Data-plane threads and the simulator decide with the same functions.
//!
//! A captured frame: [`decide_captured`]. A frame out of a datagram: [`decide_received`]. Each costs
//! the same whether ten peers are known or a thousand.

use std::collections::HashMap;

use wire::PeerName;
use wire::ethernet::{EthernetView, MacAddr};

use crate::frame::counters::DropReason;
use crate::frame::reverse_path::ReversePath;
use crate::mac::MacTable;
use crate::routes::Routes;

/// A neighbour to hand a frame to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NextHop {
    /// Its name.
    pub peer: PeerName,
    index: u32,
}

impl NextHop {
    /// Its place among all hops.
    pub const fn index(self) -> usize {
        self.index as usize
    }
}

/// Routes by peer, each hop with its place.
#[derive(Debug, Default)]
pub struct Fib {
    us: PeerName,
    peers: HashMap<PeerName, FibEntry>,
    hop_count: usize,
}

/// What is known about one peer.
#[derive(Debug, Default)]
struct FibEntry {
    /// Whether the routes list it.
    is_listed: bool,
    /// Itself as a hop, if it is one.
    hop: Option<NextHop>,
    /// The hop towards it.
    next: Option<NextHop>,
    /// The hops that get a copy of its broadcasts.
    flood_hops: Box<[NextHop]>,
    /// The neighbours from which its frames are accepted.
    reverse_path: ReversePath,
}

impl Fib {
    /// Makes routes ready. `neighbours` are the peers we may have a tunnel to.
    pub fn new(
        us: PeerName,
        routes: &Routes,
        neighbours: impl IntoIterator<Item = PeerName>,
    ) -> Self {
        let mut fib = Self {
            us,
            peers: HashMap::with_capacity(routes.peers.len()),
            hop_count: 0,
        };
        for peer in neighbours {
            fib.add_hop(peer);
        }
        for &peer in &routes.peers {
            fib.peers.entry(peer).or_default().is_listed = true;
        }
        for (&peer, &hop) in &routes.unicast {
            let hop = fib.add_hop(hop);
            fib.peers.entry(peer).or_default().next = Some(hop);
        }
        for (&origin, hops) in &routes.broadcast {
            let copies = hops.iter().map(|&hop| fib.add_hop(hop)).collect();
            fib.peers.entry(origin).or_default().flood_hops = copies;
        }
        for (&origin, &parent) in &routes.parents {
            fib.peers.entry(origin).or_default().reverse_path = ReversePath::new(parent);
        }
        fib
    }

    fn add_hop(&mut self, peer: PeerName) -> NextHop {
        let way = self.peers.entry(peer).or_default();
        *way.hop.get_or_insert_with(|| {
            let index = u32::try_from(self.hop_count).expect("fewer hops than addresses");
            self.hop_count += 1;
            NextHop { peer, index }
        })
    }

    /// Our own name.
    pub const fn us(&self) -> PeerName {
        self.us
    }

    /// How many hops there are; their places are below.
    pub const fn hop_count(&self) -> usize {
        self.hop_count
    }

    /// A peer as a hop.
    pub fn hop(&self, peer: PeerName) -> Option<NextHop> {
        self.peers.get(&peer)?.hop
    }

    /// The hop towards a peer.
    pub fn next(&self, peer: PeerName) -> Option<NextHop> {
        self.peers.get(&peer)?.next
    }

    /// The hops that get a copy of what this peer floods.
    pub fn flood_hops(&self, origin: PeerName) -> &[NextHop] {
        self.peers.get(&origin).map_or(&[], |way| &way.flood_hops)
    }

    fn listed(&self, peer: PeerName) -> Option<&FibEntry> {
        self.peers.get(&peer).filter(|way| way.is_listed)
    }
}

/// Who a frame is from and for, as its header in the datagram says.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Envelope {
    /// Where it entered the overlay.
    pub origin: PeerName,
    /// Where it leaves.
    pub destination: PeerName,
}

/// What a frame out of a datagram is to its kind of tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameKind<S> {
    /// What containers say to each other.
    Traffic,
    /// What the ends of the tunnel say to each other.
    Special(S),
    /// Looks like a special frame and is none.
    Malformed,
}

/// What to do with a frame captured on our bridge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaptureVerdict<'w> {
    /// Not ours to carry.
    Drop(DropReason),
    /// One copy to this peer, over this neighbour; origin is us.
    Unicast {
        /// Destination in the frame header.
        destination: PeerName,
        /// Neighbour to hand it to.
        next_hop: NextHop,
    },
    /// One copy to each of these neighbours, each being its own copy's destination; origin is us.
    Broadcast(&'w [NextHop]),
}

/// What to do with a frame out of a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReceiveVerdict<'w, S> {
    /// Not to be passed on.
    Drop(DropReason),
    /// For the control half.
    Special(S),
    /// Hand on, keeping origin and destination.
    Relay {
        /// Neighbour to hand it to.
        next_hop: NextHop,
    },
    /// Inject into our bridge after learning its source address at the origin, and pass a copy to
    /// each of these neighbours, each being its own copy's destination.
    Deliver {
        /// Neighbours that get a copy; empty unless this is a broadcast.
        pass_on: &'w [NextHop],
        /// Whether it came from our parent in the origin's tree. Only then may the eBPF programs flood it.
        may_flood: bool,
    },
}

/// Decides about a captured frame by its addresses. The caller then learns `source` at us.
pub fn decide_captured<'w>(
    fib: &'w Fib,
    macs: &MacTable,
    source: MacAddr,
    destination: MacAddr,
) -> CaptureVerdict<'w> {
    if macs.lookup(source).is_some_and(|peer| peer != fib.us) {
        return CaptureVerdict::Drop(DropReason::Injected);
    }
    if destination == MacAddr::SPANNING_TREE {
        return CaptureVerdict::Drop(DropReason::SpanningTree);
    }
    match macs.lookup(destination) {
        Some(peer) if peer == fib.us => CaptureVerdict::Drop(DropReason::LocalDestination),
        Some(peer) => match fib.next(peer) {
            Some(next_hop) => CaptureVerdict::Unicast {
                destination: peer,
                next_hop,
            },
            None => CaptureVerdict::Drop(DropReason::NoRoute),
        },
        None => CaptureVerdict::Broadcast(fib.flood_hops(fib.us)),
    }
}

/// Decides about a frame of this class that came in a datagram of the neighbour `via`. Without `macs` the kernel's
/// programs make the copies of one that is for us.
pub fn decide_received<'w, S>(
    fib: &'w Fib,
    macs: Option<&MacTable>,
    via: PeerName,
    envelope: Envelope,
    frame: &[u8],
    class: FrameKind<S>,
    now_millis: u64,
) -> ReceiveVerdict<'w, S> {
    let Some(ethernet) = EthernetView::new(frame) else {
        return ReceiveVerdict::Drop(DropReason::MalformedFrame);
    };
    let Envelope {
        origin,
        destination,
    } = envelope;
    match class {
        FrameKind::Traffic => {}
        // Routes learn of a neighbour a moment after its tunnel wants to be established.
        FrameKind::Special(special) if origin == via && destination == fib.us => {
            return ReceiveVerdict::Special(special);
        }
        FrameKind::Special(_) | FrameKind::Malformed => {
            return ReceiveVerdict::Drop(DropReason::ForeignSpecial);
        }
    }
    let (Some(from), Some(to)) = (fib.listed(origin), fib.listed(destination)) else {
        return ReceiveVerdict::Drop(DropReason::UnknownPeer);
    };
    if origin == fib.us {
        return ReceiveVerdict::Drop(DropReason::OwnOrigin);
    }
    let is_from_parent = from.reverse_path.is_parent(via);
    if destination != fib.us {
        // The last hop cannot close a loop, unless the destination floods the frame and we then pass it on.
        let may_relay =
            is_from_parent || to.reverse_path.is_parent(destination) && from.flood_hops.is_empty();
        return match to.next {
            None => ReceiveVerdict::Drop(DropReason::NoRoute),
            Some(next_hop) if next_hop.peer == via => ReceiveVerdict::Drop(DropReason::RelayLoop),
            Some(_) if !may_relay => ReceiveVerdict::Drop(DropReason::ReversePath),
            Some(next_hop) => ReceiveVerdict::Relay { next_hop },
        };
    }
    if !is_from_parent && via != origin {
        // An origin that is our neighbour sends us its own copy.
        let is_surplus = ethernet.destination().is_group() && from.reverse_path.is_parent(origin);
        if is_surplus || !from.reverse_path.accepts_alternate(via, now_millis) {
            return ReceiveVerdict::Drop(DropReason::ReversePath);
        }
    }
    let is_local = |macs: &MacTable| macs.lookup(ethernet.destination()) == Some(fib.us);
    ReceiveVerdict::Deliver {
        pass_on: if !is_from_parent || macs.is_none_or(is_local) {
            &[]
        } else {
            &from.flood_hops
        },
        may_flood: is_from_parent,
    }
}
