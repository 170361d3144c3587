//! A model of the data plane: probes and test frames in datagrams that are not really built, forwarded
//! by the decisions of `overlay::forward`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use nacl::SessionKey;
use overlay::forward::{self, CaptureVerdict, Envelope, FrameKind, NextHop, ReceiveVerdict};
use overlay::frame::fib::Fib;
use overlay::kind::{Kind, ProbeRequest, TunnelEvent, TunnelParams, TunnelProbe};
use overlay::mac::{Learned, MacFlush, MacSighting, MacTable};
use overlay::path::activity::FrameCounts;
use overlay::table::{ForwardingTable, Neighbour};
use wire::ethernet::MacAddr;
use wire::{LinkId, PeerName};

/// Ethertype of test frames: local experimental.
const ETHERTYPE: [u8; 2] = [0x88, 0xb5];
/// A simulated frame has its number in the eight bytes after the Ethernet header.
const NUMBER_START: usize = 14;
const NUMBER_END: usize = NUMBER_START + 8;

/// What a datagram carries.
#[derive(Clone)]
pub enum Body {
    /// A probe from the sender to the receiver.
    Probe(TunnelProbe),
    /// An ordinary frame.
    Frame {
        /// Where it was captured.
        origin: PeerName,
        /// The peer that this copy is addressed to.
        destination: PeerName,
        /// The frame.
        bytes: Arc<[u8]>,
    },
}

/// Where a frame has been. Only the simulator's checks read it.
#[derive(Clone, Default)]
pub struct Trail {
    /// Identifies the frame, whose number a test may use twice.
    pub serial: u64,
    /// The sites that sent it or passed it on, each with its `Forwarder::routes_version` at the time.
    pub hops: Vec<(usize, u64)>,
    /// Whether the underlay duplicated it on the way.
    pub is_duplicate: bool,
}

/// A datagram under way.
#[derive(Clone)]
pub struct Datagram {
    /// The last hop.
    pub sender: PeerName,
    /// The kind of tunnel that carries it.
    pub kind: Kind,
    /// The key that it is encrypted with.
    pub key: Option<Arc<SessionKey>>,
    /// Where it goes.
    pub to: SocketAddr,
    /// Whether it must not be fragmented.
    pub df: bool,
    /// Length of the IP packet.
    pub packet_bytes: usize,
    /// The tunnel it left by, for refusals.
    pub link: LinkId,
    /// What it carries.
    pub body: Body,
    /// The hops so far, if the body is a frame.
    pub trail: Trail,
}

/// The result of receiving a datagram.
pub enum Arrival {
    /// The datagram was dropped.
    Dropped,
    /// An event for the control plane.
    Event(TunnelEvent),
    /// A frame: whether it was injected here, and the datagrams passed on.
    Frame {
        /// Number of the frame if it was injected into the local bridge.
        delivered: Option<u64>,
        /// Copies to send.
        copies: Vec<Datagram>,
    },
}

/// One router's data plane.
#[derive(Default)]
pub struct Forwarder {
    /// The newest snapshot.
    pub table: Arc<ForwardingTable>,
    /// How often its routes have changed.
    pub routes_version: u64,
    ways: Arc<Fib>,
    macs: MacTable,
    learned: Vec<MacSighting>,
    counts: BTreeMap<LinkId, FrameCounts>,
    /// The links that have sent a frame since their counters were read.
    busy: BTreeSet<LinkId>,
    /// The neighbours of replaced links, whose keys are still accepted.
    replaced: Vec<Arc<Neighbour>>,
}

impl Forwarder {
    /// Takes a new snapshot.
    pub fn program(&mut self, table: Arc<ForwardingTable>) {
        self.routes_version += u64::from(!Arc::ptr_eq(&self.table.routes, &table.routes));
        self.ways = Arc::new(forward::build_fib(&table));
        self.counts
            .retain(|link, _| table.neighbour(*link).is_some());
        self.busy.clear();
        let is_named = |link: LinkId| {
            table
                .neighbours
                .values()
                .any(|new| new.predecessor == Some(link))
        };
        self.replaced
            .extend(self.table.neighbours.values().cloned());
        self.replaced.retain(|old| is_named(old.link));
        self.table = table;
    }

    /// Counts a datagram if it holds a frame. Returns whether that is the link's first since its counters were read.
    pub fn count_sent(&mut self, datagram: &Datagram) -> bool {
        let Body::Frame { bytes, .. } = &datagram.body else {
            return false;
        };
        self.counts.entry(datagram.link).or_default().sent_bytes += bytes.len() as u64;
        self.busy.insert(datagram.link)
    }

    /// Returns the counters of a link's frames.
    pub fn read_counts(&mut self, link: LinkId) -> FrameCounts {
        self.busy.remove(&link);
        self.counts.get(&link).copied().unwrap_or_default()
    }

    /// Flushes learned MAC addresses.
    pub fn correct(&mut self, correction: &MacFlush) {
        self.macs.flush(correction);
    }

    /// Returns the MAC addresses learned since the last call.
    pub fn take_learned(&mut self) -> Vec<MacSighting> {
        std::mem::take(&mut self.learned)
    }

    /// The peer at which an address was learned.
    pub fn peer_of(&self, mac: MacAddr) -> Option<PeerName> {
        self.macs.lookup(mac)
    }

    fn learn(&mut self, mac: MacAddr, peer: PeerName) {
        if self.macs.learn(mac, peer, 0) != Learned::Known {
            self.learned.push(MacSighting { mac, peer });
        }
    }

    /// The datagram of a probe.
    ///
    /// # Errors
    ///
    /// When the tunnel was not published, or without an address: the node promised both.
    pub fn probe(&self, probe: &ProbeRequest) -> Result<Datagram, String> {
        let neighbour = self.table.neighbour(probe.link);
        let neighbour = neighbour.ok_or("a probe names a tunnel that was not published")?;
        let route = probe.route;
        let probe = probe.probe;
        let lane = neighbour.tunnels.get(probe.kind());
        let lane = lane.ok_or("a probe names a lane that was not published")?;
        let df = !probe.may_be_fragmented();
        let frame_bytes = probe.frame_bytes();
        let datagram = self.datagram(neighbour.link, lane, df, frame_bytes, Body::Probe(probe));
        let mut datagram = datagram.ok_or("a probe goes to a tunnel without address")?;
        datagram.to = route.to.unwrap_or(datagram.to);
        Ok(datagram)
    }

    /// A container behind this router sends a test frame, padded to `frame_bytes`.
    pub fn capture(
        &mut self,
        source: MacAddr,
        destination: MacAddr,
        number: u64,
        frame_bytes: usize,
    ) -> Vec<Datagram> {
        let mut bytes = Vec::with_capacity(NUMBER_END);
        bytes.extend(destination.0);
        bytes.extend(source.0);
        bytes.extend(ETHERTYPE);
        bytes.extend(number.to_be_bytes());
        bytes.resize(frame_bytes.max(bytes.len()), 0);
        let bytes: Arc<[u8]> = bytes.into();

        let us = self.table.us;
        let ways = Arc::clone(&self.ways);
        let copies = match forward::decide_captured(&ways, &self.macs, source, destination) {
            CaptureVerdict::Drop(_) => Vec::new(),
            CaptureVerdict::Unicast {
                destination,
                next_hop,
            } => self
                .copy(us, destination, next_hop.peer, &bytes)
                .into_iter()
                .collect(),
            CaptureVerdict::Broadcast(hops) => {
                let copy = |hop: &NextHop| self.copy(us, hop.peer, hop.peer, &bytes);
                hops.iter().filter_map(copy).collect()
            }
        };

        self.learn(source, us);
        copies
    }

    /// Handles a received datagram.
    pub fn receive(&mut self, datagram: Datagram, from: SocketAddr, now_millis: u64) -> Arrival {
        let table = Arc::clone(&self.table);
        let Some(neighbour) = table.neighbours.get(&datagram.sender) else {
            return Arrival::Dropped;
        };
        let Some(lane) = neighbour.tunnels.get(datagram.kind) else {
            return Arrival::Dropped;
        };

        let key = datagram.key.as_ref();
        let accepts_old_key = |old: &Arc<Neighbour>| {
            let lane = old.tunnels.get(datagram.kind);
            neighbour.predecessor == Some(old.link)
                && lane.is_some_and(|lane| lane.protection().accepts_key(key))
        };
        if !lane.protection().accepts_key(key) && !self.replaced.iter().any(accepts_old_key) {
            return Arrival::Dropped;
        }

        match datagram.body {
            Body::Probe(probe) => Arrival::Event(probe.arrival_event(from).on(neighbour.link)),
            Body::Frame {
                origin,
                destination,
                bytes,
            } => {
                self.counts
                    .entry(neighbour.link)
                    .or_default()
                    .received_frames += 1;
                let envelope = Envelope {
                    origin,
                    destination,
                };
                self.receive_frame(neighbour, envelope, &bytes, now_millis)
            }
        }
    }

    fn receive_frame(
        &mut self,
        via: &Neighbour,
        envelope: Envelope,
        bytes: &Arc<[u8]>,
        now_millis: u64,
    ) -> Arrival {
        let Envelope {
            origin,
            destination,
        } = envelope;

        let ways = Arc::clone(&self.ways);
        let traffic = FrameKind::<()>::Traffic;
        let macs = Some(&self.macs);
        let via = via.remote;
        let received =
            forward::decide_received(&ways, macs, via, envelope, bytes, traffic, now_millis);

        match received {
            ReceiveVerdict::Drop(_) | ReceiveVerdict::Special(()) => Arrival::Dropped,
            ReceiveVerdict::Relay { next_hop } => Arrival::Frame {
                delivered: None,
                copies: self
                    .copy(origin, destination, next_hop.peer, bytes)
                    .into_iter()
                    .collect(),
            },
            ReceiveVerdict::Deliver { pass_on, .. } => {
                let copy = |hop: &NextHop| self.copy(origin, hop.peer, hop.peer, bytes);
                let copies = pass_on.iter().filter_map(copy).collect();
                let source = bytes[6..12].try_into().expect("six bytes");
                self.learn(MacAddr(source), origin);
                let number = bytes[NUMBER_START..NUMBER_END]
                    .try_into()
                    .expect("eight bytes");
                Arrival::Frame {
                    delivered: Some(u64::from_be_bytes(number)),
                    copies,
                }
            }
        }
    }

    fn copy(
        &self,
        origin: PeerName,
        destination: PeerName,
        next_hop: PeerName,
        bytes: &Arc<[u8]>,
    ) -> Option<Datagram> {
        let carrier = forward::active_tunnel_to(&self.table, next_hop).ok()?;
        let bytes = Arc::clone(bytes);
        let length = bytes.len();
        self.datagram(
            carrier.neighbour.link,
            carrier.params,
            true,
            length,
            Body::Frame {
                origin,
                destination,
                bytes,
            },
        )
    }

    fn datagram(
        &self,
        link: LinkId,
        lane: &TunnelParams,
        df: bool,
        frame_bytes: usize,
        body: Body,
    ) -> Option<Datagram> {
        let to = lane.remote_address()?;
        let key = lane.protection().key();
        let overhead = lane.overhead_bytes(to.ip());
        Some(Datagram {
            sender: self.table.us,
            kind: lane.kind(),
            key: key.cloned(),
            to,
            df,
            packet_bytes: frame_bytes - forward::ETHERNET_BYTES + overhead,
            link,
            body,
            trail: Trail::default(),
        })
    }
}
