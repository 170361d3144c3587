//! A forwarding snapshot made ready for the threads: each hop in its place, with its tunnel.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use wire::{LinkId, PeerName};

use crate::frame::counters::{DropReason, LinkCounters};
use crate::frame::fib::{Fib, NextHop};
use crate::frame::framing::Framing;
use crate::frame::send_mode::Limits;

/// Where the datagrams of one tunnel go, and what fits there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UdpPath {
    /// Whose tunnel.
    pub link: LinkId,
    /// The far end.
    pub to: SocketAddr,
    /// The address of ours it knows us by. If we have it no more, or it is of the other family, any will do.
    pub from: Option<IpAddr>,
    /// Largest UDP payload of a DF datagram, bytes.
    pub max_payload_bytes: usize,
    /// Whether the path was seen to carry more than the kernel believes.
    pub exceeds_kernel_mtu: bool,
    /// Whether batches were seen to get through.
    pub takes_batches: bool,
}

/// A neighbour with a tunnel.
pub struct Hop<F: Framing> {
    /// Its connection.
    pub link: LinkId,
    /// Its name.
    pub remote: PeerName,
    /// What its datagrams share.
    pub tunnel: Arc<F::Tunnel>,
    /// What fits it.
    pub limits: Limits,
    /// Where its datagrams go, once known.
    pub path: Option<UdpPath>,
    /// Whether it is the one that carries traffic; probes are sent regardless.
    pub is_chosen: bool,
    /// Whether frames take this hop.
    pub activity: ActivityFlags,
    /// How many did, for as long as the connection lives.
    pub counters: Arc<LinkCounters>,
    /// The neighbour's next tunnel, if the threads have more to it. It takes the frames that this one cannot name.
    pub other: Option<Box<Self>>,
}

impl<F: Framing> Hop<F> {
    /// This one and the neighbour's others.
    pub fn all(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |hop| hop.other.as_deref())
    }
}

/// Whether frames take a hop, for whoever tests its path: told once after each test, so that it costs
/// the threads next to nothing and the control half one event per test.
#[derive(Debug, Default)]
pub struct ActivityFlags {
    frames: AtomicBool,
    batches: AtomicBool,
}

impl ActivityFlags {
    /// Notes a frame; whether it is the first since the last test.
    #[inline]
    pub fn note(&self) -> bool {
        is_first(&self.frames)
    }

    /// Notes a batch of datagrams; whether it is the first since the last test.
    #[inline]
    pub fn note_batch(&self) -> bool {
        is_first(&self.batches)
    }

    /// The path is tested now.
    pub fn reset(&self) {
        self.frames.store(false, Relaxed);
        self.batches.store(false, Relaxed);
    }
}

/// Sets a flag, and returns whether it was clear. Threads that find it set do not write to its cache line.
#[inline]
fn is_first(flag: &AtomicBool) -> bool {
    !flag.load(Relaxed) && !flag.swap(true, Relaxed)
}

/// What the threads forward by until the next one comes.
pub struct CompiledTable<F: Framing> {
    /// What datagrams look like.
    pub framing: F,
    fib: Arc<Fib>,
    /// By place; `None` for hops without a tunnel.
    hops: Box<[Option<Hop<F>>]>,
    links: HashMap<LinkId, NextHop>,
}

impl<F: Framing> CompiledTable<F> {
    /// Puts hops in their places. One that is no hop of these ways is left out.
    pub fn new(framing: F, fib: Arc<Fib>, hops: impl IntoIterator<Item = Hop<F>>) -> Self {
        let mut places: Box<[Option<Hop<F>>]> = (0..fib.hop_count()).map(|_| None).collect();
        let mut links = HashMap::new();
        for hop in hops {
            if let Some(next) = fib.hop(hop.remote) {
                links.insert(hop.link, next);
                places[next.index()] = Some(hop);
            }
        }
        Self {
            framing,
            fib,
            hops: places,
            links,
        }
    }

    /// Our own name.
    pub fn us(&self) -> PeerName {
        self.fib.us()
    }

    /// Who leads where.
    pub fn fib(&self) -> &Fib {
        &self.fib
    }

    /// All neighbours with a tunnel.
    pub fn hops(&self) -> impl Iterator<Item = &Hop<F>> {
        self.hops.iter().flatten()
    }

    /// The way to a next hop, if it may carry a frame now.
    pub fn active_hop(&self, next: NextHop) -> Result<(&Hop<F>, UdpPath), DropReason> {
        let (hop, path) = self.tunnel(next)?;
        if hop.is_chosen {
            Ok((hop, path.ok_or(DropReason::AwaitingContact)?))
        } else {
            Err(DropReason::NoTunnel)
        }
    }

    /// The same, whether or not it carries traffic.
    pub fn any_hop(&self, next: NextHop) -> Result<(&Hop<F>, UdpPath), DropReason> {
        let (hop, path) = self.tunnel(next)?;
        Ok((hop, path.ok_or(DropReason::AwaitingContact)?))
    }

    fn tunnel(&self, next: NextHop) -> Result<(&Hop<F>, Option<UdpPath>), DropReason> {
        let hop = self.hops[next.index()].as_ref();
        hop.map(|hop| (hop, hop.path)).ok_or(DropReason::NoTunnel)
    }

    /// The neighbour of this name, whether or not it carries traffic.
    pub fn neighbour(&self, name: PeerName) -> Option<&Hop<F>> {
        self.hops[self.fib.hop(name)?.index()].as_ref()
    }

    /// The neighbour of a link, whether or not it carries traffic.
    pub fn link(&self, link: LinkId) -> Option<&Hop<F>> {
        let next = self.links.get(&link)?;
        self.hops[next.index()].as_ref()
    }
}
