//! Sending copies of frames to neighbours: path choice, ICMP answers, fragmentation, batching
//! (docs/protocol/sleeve.md 8). Each thread has its own.

use std::fmt;
use std::net::SocketAddr;
use std::ops::Range;

use wire::sleeve::UDP_PAYLOAD_MAX_BYTES;
use wire::{LinkId, PeerName};

use crate::frame::compiled::{Hop, UdpPath};
use crate::frame::counters::{Counters, DropReason};
use crate::frame::fib::Envelope;
use crate::frame::fragment::Fragmenter;
use crate::frame::framing::Framing;
use crate::frame::gso::{FrameTooBig, GsoBatch};
use crate::frame::icmp;
use crate::frame::segment::{SuperFrame, VnetHeader};
use crate::frame::send_mode::{IpClass, SendMode, choose_send_mode};
use crate::mac::MacSighting;

/// Tunnels and paths that can batch at the same time; more make some flush early.
const BATCHES_MAX: usize = 8;
/// A train with more datagrams than this makes it worth testing whether the path carries batches.
const WORTH_BATCHING: usize = 3;

/// What the eBPF programs are told about a frame that is written to the TAP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InjectMetadata {
    /// Who it is from and for.
    pub envelope: Envelope,
    /// Whether they may pass copies on, if it is for this host and its destination address is not local.
    pub may_flood: bool,
}

impl InjectMetadata {
    /// Of a frame that goes only where its envelope says.
    pub const fn only_to(envelope: Envelope) -> Self {
        Self {
            envelope,
            may_flood: false,
        }
    }
}

/// What the pure paths need done: sockets and the TAP in a thread, vectors in a test.
pub trait PacketSink<F: Framing> {
    /// Sends datagrams, each of `datagram_bytes` but the last, which may be shorter.
    fn transmit(
        &mut self,
        tunnel: &F::Tunnel,
        path: &UdpPath,
        is_df: bool,
        bytes: &[u8],
        datagram_bytes: usize,
    );
    /// Writes one frame, made of these ranges of the arena, to the TAP.
    fn inject(
        &mut self,
        injection: InjectMetadata,
        header: &VnetHeader,
        arena: &[u8],
        parts: &[Range<usize>],
    );
    /// Tells the control half what the far end of a tunnel said, from this address.
    fn special(&mut self, hop: &Hop<F>, from: SocketAddr, special: F::Special);
    /// Tells the control half that a tunnel has no number left for a datagram, or no key.
    fn exhausted(&mut self, link: LinkId, tunnel: &F::Tunnel);
    /// Tells the control half that frames take this tunnel, once after each test of its path.
    fn busy(&mut self, link: LinkId);
    /// Tells the control half that this tunnel has a batch of datagrams to send, once after each test of its path.
    fn batch_needed(&mut self, link: LinkId, tunnel: &F::Tunnel);
    /// Tells that a container of this host sends a unicast IP frame to a peer, at least once in each batch.
    fn sent_to(&mut self, _peer: PeerName) {}
    /// Tells that an address was learned at another peer.
    fn learned(&mut self, sighting: MacSighting);
    /// Says that a neighbour sent something malformed.
    fn report_malformed(&mut self, sender: PeerName, error: &dyn fmt::Display);
}

/// Writes an ordinary frame to the TAP.
pub(crate) fn inject_whole<F: Framing>(
    injection: InjectMetadata,
    frame: &[u8],
    sink: &mut impl PacketSink<F>,
) {
    let whole = 0..frame.len();
    let parts = std::slice::from_ref(&whole);
    sink.inject(injection, &VnetHeader::default(), frame, parts);
}

/// A frame to send: as it is, or to be cut first.
#[derive(Clone, Copy)]
pub struct OutgoingFrame<'f> {
    /// The bytes.
    pub frame: &'f [u8],
    /// How to cut, if it is a super-frame.
    pub cut: Option<&'f SuperFrame>,
    /// Whether this is one of several copies of a broadcast.
    pub is_copy: bool,
}

/// What the sender of a frame must be told.
#[derive(Clone, Copy)]
pub struct IcmpError {
    bytes: [u8; icmp::ERROR_BYTES_MAX],
    len: usize,
}

impl IcmpError {
    /// Returns the answer to a frame that is too big for this MTU, if it may be answered.
    pub(crate) fn too_big(frame: &[u8], mtu_bytes: usize) -> Option<Self> {
        let mut bytes = [0; icmp::ERROR_BYTES_MAX];
        let len = icmp::too_big(frame, mtu_bytes, &mut bytes)?;
        Some(Self { bytes, len })
    }

    /// Addresses the answer to the sender of the frame with this envelope, and returns its own envelope.
    ///
    /// The origin and the destination answer as the destination. A relay answers in its own name and with its bridge's MAC
    /// address, because the destination's frames may take another path, and this one would fail the reverse path check.
    pub(crate) fn address(&mut self, us: PeerName, offending: Envelope) -> Envelope {
        let is_relay = us != offending.origin && us != offending.destination;
        if is_relay {
            self.bytes[6..12].copy_from_slice(&us.to_bytes());
            // A peer name can look like a group address, which no bridge accepts as a source.
            self.bytes[6] &= !1;
        }
        Envelope {
            origin: if is_relay { us } else { offending.destination },
            destination: offending.origin,
        }
    }

    /// The Ethernet frame to inject or send back.
    pub fn frame(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// Frames on their way out, batched per tunnel and path.
pub struct Egress<F: Framing> {
    batches: Vec<GsoBatch<F>>,
    /// Trains under way; they are the first.
    taken: usize,
    /// The train to sacrifice when all are taken.
    victim: usize,
    /// Room for one segment that must be cut again or quoted.
    scratch: Box<[u8]>,
}

impl<F: Framing> Default for Egress<F> {
    fn default() -> Self {
        Self::new()
    }
}

impl<F: Framing> Egress<F> {
    /// With all buffers allocated and idle.
    pub fn new() -> Self {
        let batches = (0..BATCHES_MAX).map(|_| GsoBatch::new()).collect();
        Self {
            batches,
            taken: 0,
            victim: 0,
            scratch: vec![0; 65_536 + 14].into_boxed_slice(),
        }
    }

    /// Sends one copy. Returns the ICMP answer owed to its sender, if any.
    pub fn send(
        &mut self,
        framing: &F,
        way: (&Hop<F>, UdpPath),
        envelope: Envelope,
        outgoing: OutgoingFrame<'_>,
        counters: &Counters,
        sink: &mut impl PacketSink<F>,
    ) -> Option<IcmpError> {
        let OutgoingFrame {
            frame,
            cut,
            is_copy,
        } = outgoing;
        let Some((hop, path)) = hop_for_envelope(framing, way, envelope) else {
            way.0.counters.count(DropReason::NoTunnel, counters);
            return None;
        };
        if hop.activity.note() {
            sink.busy(hop.link);
        }
        let frame_bytes = cut.map_or(frame.len(), SuperFrame::frame_bytes);
        let way = choose_send_mode(IpClass::of(frame), frame_bytes, hop.limits, is_copy);
        if matches!(way, SendMode::Df | SendMode::NonDf | SendMode::Fragment) {
            hop.counters
                .sent(cut.map_or(1, SuperFrame::count), frame.len());
        }
        let mut batch = SendContext {
            framing,
            hop,
            path,
            envelope,
            counters,
            sink,
        };
        match way {
            SendMode::Df => self.append_all(&mut batch, true, outgoing),
            SendMode::NonDf => self.append_all(&mut batch, false, outgoing),
            SendMode::Fragment => self.append_fragments(&mut batch, outgoing),
            SendMode::Drop(reason) => hop.counters.count(reason, counters),
            SendMode::AnswerTooBig => {
                hop.counters.count(DropReason::TooBig, counters);
                let first = match cut {
                    None => frame,
                    Some(cut) => {
                        let len = cut.write(frame, 0, &mut self.scratch);
                        &self.scratch[..len]
                    }
                };
                return IcmpError::too_big(first, hop.limits.mtu_bytes);
            }
        }
        None
    }

    /// Sends everything.
    pub fn flush(&mut self, counters: &Counters, sink: &mut impl PacketSink<F>) {
        for gso in &mut self.batches[..self.taken] {
            flush_batch(gso, counters, sink);
        }
        self.taken = 0;
    }

    fn append_all<O: PacketSink<F>>(
        &mut self,
        batch: &mut SendContext<'_, F, O>,
        is_df: bool,
        outgoing: OutgoingFrame<'_>,
    ) {
        let OutgoingFrame { frame, cut, .. } = outgoing;
        let Some(cut) = cut else {
            self.append(batch, is_df, (frame.len(), None), |out| {
                out.copy_from_slice(frame)
            });
            return;
        };
        for index in 0..cut.count() {
            let gso = self.append(
                batch,
                is_df,
                (cut.frame_bytes_of(index), Some(cut)),
                |out| {
                    cut.write(frame, index, out);
                },
            );
            // One segment, one datagram: equal sizes are what the kernel batches best.
            gso.close();
        }
    }

    fn append_fragments<O: PacketSink<F>>(
        &mut self,
        batch: &mut SendContext<'_, F, O>,
        outgoing: OutgoingFrame<'_>,
    ) {
        let OutgoingFrame { frame, cut, .. } = outgoing;
        let Some(cut) = cut else {
            return self.append_fragments_of(batch, frame);
        };
        let mut scratch = std::mem::take(&mut self.scratch);
        for index in 0..cut.count() {
            let len = cut.write(frame, index, &mut scratch);
            self.append_fragments_of(batch, &scratch[..len]);
        }
        self.scratch = scratch;
    }

    fn append_fragments_of<O: PacketSink<F>>(
        &mut self,
        batch: &mut SendContext<'_, F, O>,
        frame: &[u8],
    ) {
        let Some(mut cut) = Fragmenter::new(frame, batch.hop.limits.mtu_bytes) else {
            return batch.counters.count(DropReason::MalformedFrame);
        };
        while let Some(frame_bytes) = cut.next_bytes() {
            self.append(batch, true, (frame_bytes, None), |out| {
                cut.write_next(frame, out);
            });
        }
    }

    /// Appends to the train of the batch's tunnel and this path, making room first.
    fn append<O: PacketSink<F>>(
        &mut self,
        batch: &mut SendContext<'_, F, O>,
        is_df: bool,
        (frame_bytes, cut): (usize, Option<&SuperFrame>),
        write: impl FnOnce(&mut [u8]),
    ) -> &mut GsoBatch<F> {
        let (tunnel, mut taken) = (&batch.hop.tunnel, self.batches[..self.taken].iter());
        let index = match taken.position(|gso| gso.serves(tunnel, is_df)) {
            Some(index) => index,
            None if self.taken < BATCHES_MAX => {
                self.taken += 1;
                self.taken - 1
            }
            None => {
                self.victim = (self.victim + 1) % BATCHES_MAX;
                self.victim
            }
        };
        let gso = &mut self.batches[index];
        if !gso.serves(tunnel, is_df) || !gso.has_room(frame_bytes) {
            flush_batch(gso, batch.counters, batch.sink);
            gso.begin(batch.framing, tunnel, batch.path, is_df);
        }
        if gso.datagrams() == WORTH_BATCHING && batch.hop.activity.note_batch() {
            batch.sink.batch_needed(batch.hop.link, tunnel);
        }
        let appended = gso.append_segment(batch.envelope, (frame_bytes, cut), write);
        if let Err(FrameTooBig { limit_bytes }) = appended {
            batch
                .hop
                .counters
                .count(DropReason::TooBigDatagram, batch.counters);
            tracing::debug!(
                frame_bytes,
                limit_bytes,
                "dropping too big frame during forwarding"
            );
        }
        gso
    }
}

/// This way to a neighbour, or the other if only that can say who a frame is from and for.
#[inline]
fn hop_for_envelope<'p, F: Framing>(
    framing: &F,
    (hop, path): (&'p Hop<F>, UdpPath),
    envelope: Envelope,
) -> Option<(&'p Hop<F>, UdpPath)> {
    if framing.can_address(&hop.tunnel, envelope) {
        return Some((hop, path));
    }
    let other = hop.other.as_deref()?;
    let path = other
        .path
        .filter(|_| framing.can_address(&other.tunnel, envelope))?;
    Some((other, path))
}

/// What all appends of one `send` share.
struct SendContext<'a, F: Framing, O> {
    framing: &'a F,
    hop: &'a Hop<F>,
    path: UdpPath,
    envelope: Envelope,
    counters: &'a Counters,
    sink: &'a mut O,
}

fn flush_batch<F: Framing>(
    gso: &mut GsoBatch<F>,
    counters: &Counters,
    sink: &mut impl PacketSink<F>,
) {
    let Some((link, tunnel)) = gso.tunnel() else {
        return;
    };
    let is_sent = gso.flush(|path, is_df, bytes, datagram_bytes| {
        debug_assert!(bytes.len() <= UDP_PAYLOAD_MAX_BYTES, "one run is one call");
        sink.transmit(&tunnel, path, is_df, bytes, datagram_bytes);
    });
    if !is_sent {
        counters.count(DropReason::CounterExhausted);
        sink.exhausted(link, &tunnel);
    }
}
