//! The way of datagrams to the bridge, or on to the next neighbour (docs/protocol/sleeve.md 9).

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{PoisonError, RwLock};

use wire::PeerName;
use wire::ethernet::{ETHERNET_HEADER_BYTES as ETHERNET_BYTES, EthernetView, MacAddr};

use crate::frame::counters::{Counters, DropReason};
use crate::frame::egress::{Answer, Egress, Injection, Outgoing, Outlet, inject_whole};
use crate::frame::fragment::Fragmenter;
use crate::frame::framing::Framing;
use crate::frame::merge::{BRIDGED_BYTES_MAX, Merger};
use crate::frame::mss;
use crate::frame::opening::{Opened, Opening};
use crate::frame::path::IpClass;
use crate::frame::plan::{Hop, Plan};
use crate::frame::ways::{Class, Envelope, NextHop, Received, decide_received};
use crate::mac::{Learned, MacTable, Sighting, is_announcement};

/// What a batch of datagrams is judged by.
pub struct Scene<'a, F: Framing> {
    /// Where frames go.
    pub plan: &'a Plan<F>,
    /// Who is where. Without, the kernel's programs know, and take frames with who they are from and for.
    pub macs: Option<&'a RwLock<MacTable>>,
    /// Coarse monotonic time, milliseconds.
    pub now_millis: u64,
    /// What the thread counts.
    pub counters: &'a Counters,
}

impl<F: Framing> Clone for Scene<'_, F> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<F: Framing> Copy for Scene<'_, F> {}

/// Addresses of the last frame of this batch that was for our bridge alone.
#[derive(PartialEq, Eq)]
struct Recent {
    via: PeerName,
    injection: Injection,
    addresses: [u8; 12],
}

/// The last frame of this batch that went on to a neighbour.
struct Relayed {
    via: PeerName,
    envelope: Envelope,
    next_hop: NextHop,
}

/// State of the thread that reads the UDP sockets.
pub struct ReceivePath<F: Framing> {
    egress: Egress<F>,
    merger: Merger,
    /// What the eBPF programs are told about the frames that it has.
    merging: Injection,
    recent: Option<Recent>,
    relayed: Option<Relayed>,
    /// Largest IP packet the bridge takes, bytes.
    bridge_mtu_bytes: usize,
    /// Room for a piece of a frame that is larger.
    piece: Vec<u8>,
}

impl<F: Framing> ReceivePath<F> {
    /// With all buffers allocated. `merge_udp`: the TAP takes UDP super-frames.
    pub fn new(merge_udp: bool) -> Self {
        Self {
            egress: Egress::new(),
            merger: Merger::new(merge_udp, BRIDGED_BYTES_MAX),
            merging: Injection::only_to(Envelope::default()),
            recent: None,
            relayed: None,
            bridge_mtu_bytes: usize::MAX,
            piece: Vec::new(),
        }
    }

    /// For a bridge of this MTU: what is larger it would drop without a word.
    #[must_use]
    pub fn with_bridge_mtu(mut self, mtu_bytes: usize) -> Self {
        self.bridge_mtu_bytes = mtu_bytes;
        self
    }

    /// Takes what one receive call gave: datagrams of `datagram_bytes` each (the last may be
    /// shorter) at `range` of the arena, which must stay untouched until `flush`.
    pub fn handle_datagrams<'p>(
        &mut self,
        scene: Scene<'p, F>,
        opening: &mut impl Opening<'p, F>,
        arena: &mut [u8],
        range: Range<usize>,
        datagram_bytes: usize,
        outlet: &mut impl Outlet<F>,
    ) {
        let mut start = range.start;
        while start < range.end {
            let end = range.end.min(start + datagram_bytes.max(1));
            self.handle_datagram(scene, opening, arena, start..end, outlet);
            start = end;
        }
    }

    /// Ends a batch: everything leaves.
    pub fn flush(&mut self, scene: Scene<'_, F>, arena: &mut [u8], outlet: &mut impl Outlet<F>) {
        self.recent = None;
        self.relayed = None;
        self.flush_merger(arena, outlet);
        self.egress.flush(scene.counters, outlet);
    }

    fn flush_merger(&mut self, arena: &mut [u8], outlet: &mut impl Outlet<F>) {
        let injection = self.merging;
        self.merger
            .flush(arena, &mut |header: &_, arena: &_, parts: &_| {
                outlet.inject(injection, header, arena, parts);
            });
    }

    fn handle_datagram<'p>(
        &mut self,
        scene: Scene<'p, F>,
        opening: &mut impl Opening<'p, F>,
        arena: &mut [u8],
        range: Range<usize>,
        outlet: &mut impl Outlet<F>,
    ) {
        let counters = scene.counters;
        let (hop, body) = match opening.open(&mut arena[range.clone()]) {
            Opened::Frames(hop, body) => (hop, range.start + body.start..range.start + body.end),
            Opened::Nothing => return,
            Opened::StrayHeartbeat => return counters.stray_heartbeat(),
            Opened::Nobodys(reason) => return counters.count(reason),
            Opened::Replayed(hop) => return hop.tally.count(DropReason::Replayed, counters),
            Opened::Forged(hop, error) => {
                hop.tally.count(DropReason::Undecryptable, counters);
                if hop.tally.undecryptable.is_lasting(scene.now_millis) {
                    outlet.complain(hop.remote, &error);
                }
                return;
            }
        };
        let from = opening.source();
        let via = Via { hop, from };
        let mut start = body.start;
        while let Some(next) = opening.first_frame(&arena[start..body.end]) {
            let part = match next {
                Ok(part) => part,
                Err(error) => {
                    hop.tally.count(DropReason::MalformedDatagram, counters);
                    return outlet.complain(hop.remote, &error);
                }
            };
            let frame = start + part.frame.start..start + part.frame.end;
            start += part.next;
            // What comes back takes this tunnel, as a rule.
            mss::clamp(&mut arena[frame.clone()], via.hop.limits.mtu_bytes);
            self.handle_frame(scene, via, part.envelope, arena, frame, outlet);
        }
    }

    fn handle_frame(
        &mut self,
        scene: Scene<'_, F>,
        via: Via<'_, F>,
        envelope: Envelope,
        arena: &mut [u8],
        range: Range<usize>,
        outlet: &mut impl Outlet<F>,
    ) {
        let Scene { plan, counters, .. } = scene;
        if let Some(injection) = self.recent(via, envelope, &arena[range.clone()]) {
            via.hop.tally.received(range.len(), scene.now_millis);
            return self.deliver(scene, injection, arena, range, outlet);
        }
        let frame = &arena[range.clone()];
        let verdict = if let Some(next_hop) = self.relayed_to(via, envelope, frame) {
            Received::Relay { next_hop }
        } else {
            let class = F::classify(frame);
            let macs = scene.macs.map(RwLock::read);
            let macs = macs.map(|macs| macs.unwrap_or_else(PoisonError::into_inner));
            let (macs, via) = (macs.as_deref(), via.hop.remote);
            decide_received(
                plan.ways(),
                macs,
                via,
                envelope,
                frame,
                class,
                scene.now_millis,
            )
        };
        if matches!(verdict, Received::Relay { .. } | Received::Deliver { .. }) {
            via.hop.tally.received(frame.len(), scene.now_millis);
        }
        match verdict {
            Received::Drop(reason) => via.hop.tally.count(reason, counters),
            Received::Special(special) => outlet.special(via.hop, via.from, special),
            Received::Relay { next_hop } => {
                if mss::is_syn(frame)
                    && let Ok((hop, _)) = plan.way(next_hop)
                {
                    mss::clamp(&mut arena[range.clone()], hop.limits.mtu_bytes);
                }
                let frame = &arena[range];
                self.relayed = Some(Relayed {
                    via: via.hop.remote,
                    envelope,
                    next_hop,
                });
                let outgoing = Outgoing {
                    frame,
                    cut: None,
                    is_copy: false,
                };
                self.relay(scene, next_hop, envelope, outgoing, outlet);
            }
            Received::Deliver { pass_on, may_flood } => {
                let injection = Injection {
                    envelope,
                    may_flood,
                };
                self.hand_in(scene, via, injection, pass_on, arena, range, outlet);
            }
        }
    }

    /// Takes a frame for our bridge, and passes copies on.
    #[expect(clippy::too_many_arguments, reason = "the thread's state, spelled out")]
    fn hand_in(
        &mut self,
        scene: Scene<'_, F>,
        via: Via<'_, F>,
        injection: Injection,
        pass_on: &[NextHop],
        arena: &mut [u8],
        range: Range<usize>,
        outlet: &mut impl Outlet<F>,
    ) {
        let (frame, origin) = (&arena[range.clone()], injection.envelope.origin);
        learn(scene, origin, frame, outlet);
        let remote = via.hop.remote;
        for &hop in pass_on.iter().filter(|hop| hop.peer != remote) {
            let envelope = Envelope {
                origin,
                destination: hop.peer,
            };
            let outgoing = Outgoing {
                frame,
                cut: None,
                is_copy: true,
            };
            self.relay(scene, hop, envelope, outgoing, outlet);
        }
        if pass_on.is_empty()
            && let Some(addresses) = frame.first_chunk()
        {
            self.recent = Some(Recent {
                via: via.hop.remote,
                injection,
                addresses: *addresses,
            });
        }
        self.deliver(scene, injection, arena, range, outlet);
    }

    /// How the last frame for the bridge alone was delivered, if this one has its addresses and tells nothing new of them.
    fn recent(&self, via: Via<'_, F>, envelope: Envelope, frame: &[u8]) -> Option<Injection> {
        let (recent, header) = (self.recent.as_ref()?, frame.first_chunk::<14>()?);
        let is_same = recent.via == via.hop.remote
            && recent.injection.envelope == envelope
            && recent.addresses == header[..12]
            && !is_announcement(frame);
        is_same.then_some(recent.injection)
    }

    /// Where the last frame went on to, if this one is of the same kind.
    fn relayed_to(&self, via: Via<'_, F>, envelope: Envelope, frame: &[u8]) -> Option<NextHop> {
        let last = self.relayed.as_ref()?;
        let is_same = last.via == via.hop.remote
            && last.envelope == envelope
            && frame.len() >= ETHERNET_BYTES
            && matches!(F::classify(frame), Class::Traffic);
        is_same.then_some(last.next_hop)
    }

    fn deliver(
        &mut self,
        scene: Scene<'_, F>,
        injection: Injection,
        arena: &mut [u8],
        range: Range<usize>,
        outlet: &mut impl Outlet<F>,
    ) {
        if self.settle_too_big(scene, injection, &arena[range.clone()], outlet) {
            return;
        }
        if self.merging != injection {
            if scene.macs.is_none() {
                self.flush_merger(arena, outlet);
            }
            self.merging = injection;
        }
        self.merger
            .push(arena, range, &mut |header: &_, arena: &_, parts: &_| {
                outlet.inject(injection, header, arena, parts);
            });
    }

    /// Answers or cuts a frame for the kernel that is larger than our bridge takes, and so the fast datapath: its sender
    /// is on a host with a larger bridge. Returns whether that was all there is to do.
    fn settle_too_big(
        &mut self,
        scene: Scene<'_, F>,
        injection: Injection,
        frame: &[u8],
        outlet: &mut impl Outlet<F>,
    ) -> bool {
        if frame.len() <= self.bridge_mtu_bytes.saturating_add(ETHERNET_BYTES) {
            return false;
        }
        match IpClass::of(frame) {
            IpClass::DontFragment | IpClass::Ipv6 => {
                self.refuse(scene, injection.envelope, frame, outlet)
            }
            IpClass::MayFragment => self.inject_pieces(scene, injection, frame, outlet),
            IpClass::NonIp => return false,
        }
        true
    }

    /// The sender of one with DF is told so.
    fn refuse(
        &mut self,
        scene: Scene<'_, F>,
        envelope: Envelope,
        frame: &[u8],
        outlet: &mut impl Outlet<F>,
    ) {
        scene.counters.count(DropReason::TooBig);
        if let Some(answer) = Answer::too_big(frame, self.bridge_mtu_bytes) {
            self.answer(scene, envelope, answer, outlet);
        }
    }

    /// One without DF is cut as a router would.
    fn inject_pieces(
        &mut self,
        scene: Scene<'_, F>,
        injection: Injection,
        frame: &[u8],
        outlet: &mut impl Outlet<F>,
    ) {
        let Some(mut cut) = Fragmenter::new(frame, self.bridge_mtu_bytes) else {
            return scene.counters.count(DropReason::MalformedFrame);
        };
        while let Some(len) = cut.next_bytes() {
            self.piece.resize(len, 0);
            cut.write_next(frame, &mut self.piece);
            inject_whole(injection, &self.piece, outlet);
        }
    }

    fn relay(
        &mut self,
        scene: Scene<'_, F>,
        next_hop: NextHop,
        envelope: Envelope,
        outgoing: Outgoing<'_>,
        outlet: &mut impl Outlet<F>,
    ) {
        let Scene { plan, counters, .. } = scene;
        let way = match plan.way(next_hop) {
            Ok(way) => way,
            Err(DropReason::NoTunnel) if scene.macs.is_none() => {
                let injection = Injection::only_to(envelope);
                if !self.settle_too_big(scene, injection, outgoing.frame, outlet) {
                    inject_whole(injection, outgoing.frame, outlet);
                }
                return;
            }
            Err(reason) => return counters.count(reason),
        };
        let framing = &plan.framing;
        let answer = self
            .egress
            .send(framing, way, envelope, outgoing, counters, outlet);
        if let Some(answer) = answer {
            self.answer(scene, envelope, answer, outlet);
        }
    }

    /// Sends an ICMP error to the origin of the offending frame, which is never us.
    fn answer(
        &mut self,
        scene: Scene<'_, F>,
        offending: Envelope,
        mut answer: Answer,
        outlet: &mut impl Outlet<F>,
    ) {
        let Scene { plan, counters, .. } = scene;
        let back = answer.address(plan.us(), offending);
        let frame = answer.frame();
        let Some(next) = plan.ways().next(back.destination) else {
            return counters.count(DropReason::NoRoute);
        };
        match plan.way(next) {
            Ok(way) => {
                let outgoing = Outgoing {
                    frame,
                    cut: None,
                    is_copy: false,
                };
                let framing = &plan.framing;
                self.egress
                    .send(framing, way, back, outgoing, counters, outlet);
            }
            Err(DropReason::NoTunnel) if scene.macs.is_none() => {
                inject_whole(Injection::only_to(back), frame, outlet)
            }
            Err(reason) => counters.count(reason),
        }
    }
}

/// Where a datagram came from.
struct Via<'a, F: Framing> {
    hop: &'a Hop<F>,
    from: SocketAddr,
}

impl<F: Framing> Clone for Via<'_, F> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<F: Framing> Copy for Via<'_, F> {}

fn learn<F: Framing>(
    scene: Scene<'_, F>,
    origin: PeerName,
    frame: &[u8],
    outlet: &mut impl Outlet<F>,
) {
    let Some(mac) = EthernetView::new(frame).map(EthernetView::source) else {
        return;
    };
    let Some(macs) = scene.macs else {
        return;
    };
    let is_current = {
        let macs = macs.read().unwrap_or_else(PoisonError::into_inner);
        // By the time of its last announcement a machine is told from one that moved.
        let is_fresh = !is_announcement(frame) || macs.is_fresh(mac, scene.now_millis);
        is_fresh && macs.is_current(mac, origin, scene.now_millis)
    };
    if is_current {
        return;
    }
    let learned = {
        let mut macs = macs.write().unwrap_or_else(PoisonError::into_inner);
        macs.renew(mac, origin, is_announcement(frame), scene.now_millis)
    };
    log_learned(mac, origin, learned);
    if learned != Learned::Known {
        outlet.learned(Sighting { mac, peer: origin });
    }
}

fn log_learned(mac: MacAddr, peer: PeerName, learned: Learned) {
    match learned {
        Learned::Known => {}
        Learned::New => tracing::debug!(%mac, %peer, "discovered remote MAC"),
        Learned::Moved { from } => {
            tracing::debug!(%mac, %peer, was_at = %from, "discovered remote MAC");
        }
    }
}
