//! The way of a captured frame from the bridge into datagrams (docs/protocol/sleeve.md 8 and 9).

use std::sync::{PoisonError, RwLock};

use wire::PeerName;
use wire::ethernet::{EthernetView, MacAddr};

use crate::frame::counters::{Counters, DropReason};
use crate::frame::egress::{Egress, Injection, Outgoing, Outlet, inject_whole};
use crate::frame::framing::Framing;
use crate::frame::mss;
use crate::frame::plan::{Hop, Plan, UdpPath};
use crate::frame::segment::{BadSuperFrame, SuperFrame, VnetHeader, complete_checksum};
use crate::frame::ways::{Captured, Envelope, NextHop, decide_captured};
use crate::mac::{Learned, MacTable, is_announcement};

/// What the kernel's programs left to us of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Left {
    /// To send it.
    One(Envelope),
    /// To send copies to the neighbours that sleeve carries.
    Some {
        /// Where it entered the overlay.
        origin: PeerName,
    },
    /// To send all copies.
    All {
        /// Where it entered the overlay.
        origin: PeerName,
    },
}

/// State of the thread that reads the TAP.
pub struct CapturePath<F: Framing> {
    egress: Egress<F>,
    /// The last unicast decision of this batch: source, destination, peer, next hop.
    recent: Option<(MacAddr, MacAddr, PeerName, NextHop)>,
    /// The last destination that was reported in this batch.
    reported: Option<PeerName>,
}

impl<F: Framing> Default for CapturePath<F> {
    fn default() -> Self {
        Self::new()
    }
}

impl<F: Framing> CapturePath<F> {
    /// With all buffers allocated.
    pub fn new() -> Self {
        Self {
            egress: Egress::new(),
            recent: None,
            reported: None,
        }
    }

    /// Takes one frame as the TAP gave it; datagrams leave at the latest with `flush`. All frames
    /// of a batch see the same plan and time.
    #[expect(clippy::too_many_arguments, reason = "the thread's state, spelled out")]
    pub fn handle_frame(
        &mut self,
        plan: &Plan<F>,
        macs: &RwLock<MacTable>,
        now_millis: u64,
        header: &VnetHeader,
        frame: &mut [u8],
        counters: &Counters,
        outlet: &mut impl Outlet<F>,
    ) {
        let Some(ethernet) = EthernetView::new(frame) else {
            return counters.count(DropReason::MalformedFrame);
        };
        let (source, destination) = (ethernet.source(), ethernet.destination());
        let Ok(cut) = complete(header, frame) else {
            return counters.count(DropReason::MalformedFrame);
        };
        let verdict = match self.recent {
            Some((from, to, peer, next_hop)) if (from, to) == (source, destination) => {
                Captured::Unicast {
                    destination: peer,
                    next_hop,
                }
            }
            _ => decide_and_learn(plan, macs, now_millis, frame),
        };
        if cut.is_none() && mss::is_syn(frame) {
            clamp(plan, verdict, frame);
        }
        let outgoing = Outgoing {
            frame,
            cut: cut.as_ref(),
            is_copy: matches!(verdict, Captured::Broadcast(_)),
        };
        match verdict {
            Captured::Drop(reason) => counters.count(reason),
            Captured::Unicast {
                destination: peer,
                next_hop,
            } => {
                self.recent = Some((source, destination, peer, next_hop));
                let envelope = Envelope {
                    origin: plan.us(),
                    destination: peer,
                };
                let way = plan.way(next_hop);
                self.send(plan, envelope, way, outgoing, counters, outlet);
            }
            Captured::Broadcast(hops) => {
                for &hop in hops {
                    let envelope = Envelope {
                        origin: plan.us(),
                        destination: hop.peer,
                    };
                    let way = plan.way(hop);
                    self.send(plan, envelope, way, outgoing, counters, outlet);
                }
            }
        }
    }

    /// Takes a frame that the kernel's programs leave to us, as the TAP gave it.
    pub fn handle_left(
        &mut self,
        plan: &Plan<F>,
        left: Left,
        header: &VnetHeader,
        frame: &mut [u8],
        counters: &Counters,
        outlet: &mut impl Outlet<F>,
    ) {
        let Ok(cut) = complete(header, frame) else {
            return counters.count(DropReason::MalformedFrame);
        };
        let ways = plan.ways();
        let one;
        let (origin, hops, is_copy) = match left {
            Left::One(envelope) => {
                let Some(next) = ways.next(envelope.destination) else {
                    return counters.count(DropReason::NoRoute);
                };
                one = [next];
                (envelope.origin, &one[..], false)
            }
            Left::Some { origin } | Left::All { origin } => (origin, ways.copies(origin), true),
        };
        for &hop in hops {
            let way = match left {
                Left::Some { .. } => match plan.way(hop) {
                    // The kernel's.
                    Err(DropReason::NoTunnel) => continue,
                    way => way,
                },
                Left::One(_) | Left::All { .. } => plan.any_way(hop),
            };
            if let Ok((hop, _)) = way
                && cut.is_none()
                && mss::is_syn(frame)
            {
                mss::clamp(frame, hop.limits.mtu_bytes);
            }
            let outgoing = Outgoing {
                frame,
                cut: cut.as_ref(),
                is_copy,
            };
            let destination = match left {
                Left::One(envelope) => envelope.destination,
                Left::Some { .. } | Left::All { .. } => hop.peer,
            };
            let envelope = Envelope {
                origin,
                destination,
            };
            self.send(plan, envelope, way, outgoing, counters, outlet);
        }
    }

    /// Ends a batch: everything leaves.
    pub fn flush(&mut self, counters: &Counters, outlet: &mut impl Outlet<F>) {
        self.recent = None;
        self.reported = None;
        self.egress.flush(counters, outlet);
    }

    fn send(
        &mut self,
        plan: &Plan<F>,
        envelope: Envelope,
        way: Result<(&Hop<F>, UdpPath), DropReason>,
        outgoing: Outgoing<'_>,
        counters: &Counters,
        outlet: &mut impl Outlet<F>,
    ) {
        let way = match way {
            Ok(way) => way,
            Err(reason) => return counters.count(reason),
        };
        let is_ip = matches!(
            outgoing.frame.get(12..14),
            Some([0x08, 0x00] | [0x86, 0xdd])
        );
        if is_ip
            && !outgoing.is_copy
            && envelope.origin == plan.us()
            && self.reported != Some(envelope.destination)
        {
            self.reported = Some(envelope.destination);
            outlet.sent_to(envelope.destination);
        }
        let framing = &plan.framing;
        let answer = self
            .egress
            .send(framing, way, envelope, outgoing, counters, outlet);
        if let Some(mut answer) = answer {
            tracing::debug!(mtu = way.0.limits.mtu_bytes, peer = %envelope.destination, "telling the sender what fits");
            let back = answer.address(plan.us(), envelope);
            inject_whole(Injection::only_to(back), answer.frame(), outlet);
        }
    }
}

/// How a frame is to be cut, if it is; otherwise its checksum is completed.
fn complete(header: &VnetHeader, frame: &mut [u8]) -> Result<Option<SuperFrame>, BadSuperFrame> {
    let cut = SuperFrame::parse(header, frame)?;
    if cut.is_none() {
        complete_checksum(header, frame)?;
    }
    Ok(cut)
}

/// Lowers the segment size a SYN offers to what each tunnel it takes carries.
fn clamp<F: Framing>(plan: &Plan<F>, verdict: Captured<'_>, frame: &mut [u8]) {
    let mut by = |hop: NextHop| {
        if let Ok((hop, _)) = plan.way(hop) {
            mss::clamp(frame, hop.limits.mtu_bytes);
        }
    };
    match verdict {
        Captured::Drop(_) => {}
        Captured::Unicast { next_hop, .. } => by(next_hop),
        Captured::Broadcast(hops) => hops.iter().copied().for_each(by),
    }
}

fn decide_and_learn<'p, F: Framing>(
    plan: &'p Plan<F>,
    macs: &RwLock<MacTable>,
    now_millis: u64,
    frame: &[u8],
) -> Captured<'p> {
    let Some(ethernet) = EthernetView::new(frame) else {
        return Captured::Drop(DropReason::MalformedFrame);
    };
    let (source, destination) = (ethernet.source(), ethernet.destination());
    let us = plan.us();
    let (verdict, is_current, is_claim_due) = {
        let macs = macs.read().unwrap_or_else(PoisonError::into_inner);
        let verdict = decide_captured(plan.ways(), &macs, source, destination);
        let is_elsewhere = verdict == Captured::Drop(DropReason::Injected);
        let is_claim_due =
            is_elsewhere && macs.is_claim_due(source, is_announcement(frame), now_millis);
        (
            verdict,
            macs.is_current(source, us, now_millis),
            is_claim_due,
        )
    };
    if verdict == Captured::Drop(DropReason::Injected) {
        tracing::debug!(%source, %destination, "captured frame is associated with another peer");
        if is_claim_due {
            let mut macs = macs.write().unwrap_or_else(PoisonError::into_inner);
            if let Some(from) = macs.claim(source, us, is_announcement(frame), now_millis) {
                tracing::info!(mac = %source, was_at = %from, "a MAC address moved here");
                return decide_captured(plan.ways(), &macs, source, destination);
            }
        }
    } else if !is_current {
        let mut macs = macs.write().unwrap_or_else(PoisonError::into_inner);
        if macs.learn(source, us, now_millis) == Learned::New {
            tracing::debug!(mac = %source, "discovered local MAC");
        }
    }
    verdict
}
