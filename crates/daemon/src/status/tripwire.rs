//! Marked frames, and what the packets that leave the host say of them (docs/security.md, "Verifying encryption"). Pure:
//! `http::verification` sends and captures.
//!
//! That the mark is in no packet shows nothing while no frame was looked at. So each has a length drawn by chance, and
//! [`Evidence`] grows when a packet to match goes to the neighbour. Frames are flooded and sent to a machine behind each
//! neighbour in turn, as forwarders treat the two apart.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use api::verification::Verdict;
use wire::ethernet::{Ipv4View, Ipv6View, MacAddr, UdpView, protocol};

/// "Local experimental" (IEEE Std 802, 9.2.3): whoever gets such a frame drops it.
pub(crate) const ETHERTYPE: u16 = 0x88b5;
/// The shortest packet that carries a marked frame alone, bytes. Acknowledgements are shorter.
pub(crate) const PACKET_MIN_BYTES: u16 = 240;
/// The longest.
pub(crate) const PACKET_MAX_BYTES: u16 = frame_bytes(LENGTHS - 1) + OVERHEAD_MAX_BYTES;

/// How many lengths a frame may have. The longest fits a path of 576 bytes.
const LENGTHS: u8 = 16;
/// No tunnel makes a frame longer by more, with the IP header around it.
const OVERHEAD_MAX_BYTES: u16 = 160;
/// Other traffic passes for marked frames once in so many tries at most, whatever it is like.
const ODDS: f32 = 100_000.0;
/// Addresses that are noted as having got the mark: whoever receives it can send it anywhere.
const LEAKS_MAX: usize = 4096;
/// In place of a port: what goes to an address and to no neighbour's sleeve, so VXLAN and ESP.
const ANY_PORT: u16 = 0;

/// A peer to which frames are sent directly.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Neighbour {
    /// Where its link ends, and the kernel sends to.
    pub(crate) address: IpAddr,
    /// Where sleeve sends to, once that is known.
    pub(crate) sleeve: Option<SocketAddr>,
    /// Somebody whose frames it is handed, if anybody is known.
    pub(crate) machine: Option<MacAddr>,
}

/// One verification: send [`Self::next_frames`] and show it what leaves for a moment, until there are none or time is up.
#[derive(Debug)]
pub(crate) struct Tripwire {
    mark: [u8; 16],
    us: MacAddr,
    /// Each with what is known of floods, and of unicast.
    neighbours: Vec<(Neighbour, [Evidence; 2])>,
    /// Which of the two the last frames were, and which length they had.
    last: Option<(usize, u8)>,
    /// The lengths of the packets that went to each place of a neighbour since.
    lengths: BTreeMap<SocketAddr, BTreeSet<u16>>,
    /// Where the mark went, and by which interface.
    leaks: BTreeMap<IpAddr, u32>,
}

/// That packets carry our frames: a bet on each overhead that a tunnel may have, in multiples of its stake.
///
/// Half of it is put on the length that was drawn, at the odds that chance would give among those that were seen. Against traffic that does not depend
/// on the draw that is fair, so it comes to `n` stakes once in `n` tries at most (Ville's inequality).
#[derive(Debug, Clone)]
enum Evidence {
    Open(Vec<f32>),
    Enough,
}

impl Tripwire {
    /// For frames from this Ethernet address, filled with a mark that nobody else knows.
    pub(crate) fn new(mark: [u8; 16], us: MacAddr, neighbours: &[Neighbour]) -> Self {
        let mut lengths = BTreeMap::new();
        for place in neighbours.iter().flat_map(Neighbour::places) {
            lengths.insert(place, BTreeSet::new());
        }
        let open = || Evidence::Open(vec![1.0; usize::from(OVERHEAD_MAX_BYTES) + 1]);
        let unicast = |of: &Neighbour| of.machine.map_or(Evidence::Enough, |_| open());
        let with_evidence = |of: &Neighbour| (*of, [open(), unicast(of)]);
        Self {
            mark,
            us,
            neighbours: neighbours.iter().map(with_evidence).collect(),
            last: None,
            lengths,
            leaks: BTreeMap::new(),
        }
    }

    /// Judges what was seen of the last, and makes the next from a random byte: at most one for each neighbour, since two would
    /// share a packet. `None`: there is a verdict on all.
    pub(crate) fn next_frames(&mut self, draw: u8) -> Option<Vec<Vec<u8>>> {
        let (mut series, length) = (0, draw % LENGTHS);
        if let Some((last, drawn)) = self.last {
            for (neighbour, evidence) in &mut self.neighbours {
                let seen = neighbour.places().filter_map(|to| self.lengths.get(&to));
                evidence[last].weigh(drawn, &seen.collect::<Vec<_>>());
            }
            self.lengths.values_mut().for_each(BTreeSet::clear);
            series = [1 - last, last]
                .into_iter()
                .find(|series| self.lacking(*series).next().is_some())?;
        }
        self.last = Some((series, length));
        if series == 0 {
            return Some(vec![self.frame(MacAddr::BROADCAST, length)]);
        }
        let machines = self.lacking(series).filter_map(|of| of.machine);
        Some(machines.map(|to| self.frame(to, length)).collect())
    }

    /// An IP packet has left by the interface with this index.
    pub(crate) fn handle_packet(&mut self, packet: &[u8], interface: u32) {
        let Some(to) = destination(packet) else {
            return;
        };
        let place = [to, SocketAddr::new(to.ip(), ANY_PORT)]
            .into_iter()
            .find(|place| self.lengths.contains_key(place));
        let lengths = place.and_then(|place| self.lengths.get_mut(&place));
        if has(packet, &self.mark) {
            if lengths.is_some() || self.leaks.len() < LEAKS_MAX {
                self.leaks.insert(to.ip(), interface);
            }
        } else if let (Some(lengths), Ok(bytes)) = (lengths, packet.len().try_into()) {
            lengths.insert(bytes);
        }
    }

    /// Whether these bytes are of one of our frames.
    pub(crate) fn is_marked(&self, bytes: &[u8]) -> bool {
        has(bytes, &self.mark)
    }

    /// What is known by now of the neighbours, in their order.
    pub(crate) fn verdicts(&self) -> impl Iterator<Item = Verdict> {
        self.neighbours.iter().map(|(of, evidence)| match evidence {
            _ if self.has_leaked(of) => Verdict::Clear,
            [Evidence::Enough, Evidence::Enough] => Verdict::Sealed,
            _ => Verdict::Unseen,
        })
    }

    /// Where the mark went in clear, and by which interface.
    pub(crate) const fn leaks(&self) -> &BTreeMap<IpAddr, u32> {
        &self.leaks
    }

    fn has_leaked(&self, of: &Neighbour) -> bool {
        of.places().any(|to| self.leaks.contains_key(&to.ip()))
    }

    /// Those of whom floods (0) or unicast (1) have more to tell.
    fn lacking(&self, series: usize) -> impl Iterator<Item = &Neighbour> {
        self.neighbours.iter().filter_map(move |(of, evidence)| {
            let is_open = matches!(evidence[series], Evidence::Open(_));
            (is_open && !self.has_leaked(of)).then_some(of)
        })
    }

    fn frame(&self, to: MacAddr, length: u8) -> Vec<u8> {
        let head = [&to.0[..], &self.us.0, &ETHERTYPE.to_be_bytes()].concat();
        let bytes = head.into_iter().chain(self.mark.into_iter().cycle());
        bytes.take(frame_bytes(length).into()).collect()
    }
}

impl Neighbour {
    fn places(&self) -> impl Iterator<Item = SocketAddr> {
        let by_kernel = SocketAddr::new(self.address, ANY_PORT);
        self.sleeve.into_iter().chain([by_kernel])
    }
}

impl Evidence {
    /// A frame of the length `drawn` was sent, and packets of so many bytes were `seen`.
    fn weigh(&mut self, drawn: u8, seen: &[&BTreeSet<u16>]) {
        let Self::Open(bets) = self else { return };
        // For each overhead a bit for each length that fits a packet.
        let mut fits = vec![0_u16; bets.len()];
        for bytes in seen.iter().copied().flatten() {
            for length in 0..LENGTHS {
                let overhead = bytes.checked_sub(frame_bytes(length));
                if let Some(fit) = overhead.and_then(|at| fits.get_mut(usize::from(at))) {
                    *fit |= 1 << length;
                }
            }
        }
        for (bet, fit) in bets.iter_mut().zip(fits).filter(|(_, fit)| *fit != 0) {
            let odds = f32::from(LENGTHS) / fit.count_ones() as f32;
            let gain = if fit >> drawn & 1 == 1 { odds } else { 0.0 };
            *bet *= 0.5 + gain / 2.0;
        }
        if bets.iter().any(|bet| *bet >= ODDS * bets.len() as f32) {
            *self = Self::Enough;
        }
    }
}

/// Multiples of 16 apart, so that padding adds the same to each.
const fn frame_bytes(length: u8) -> u16 {
    PACKET_MIN_BYTES + 16 * length as u16
}

/// With the port, if it is a datagram.
fn destination(packet: &[u8]) -> Option<SocketAddr> {
    let (ip, next, payload) = if let Some(view) = Ipv4View::new(packet) {
        (view.destination().into(), view.protocol(), view.payload())
    } else {
        let view = Ipv6View::new(packet)?;
        let ip: IpAddr = view.destination().into();
        (ip, view.next_header(), view.payload())
    };
    let datagram = UdpView::new(payload).filter(|_| next == protocol::UDP);
    let port = datagram.map_or(ANY_PORT, UdpView::destination_port);
    Some(SocketAddr::new(ip, port))
}

fn has(bytes: &[u8], mark: &[u8; 16]) -> bool {
    bytes.windows(mark.len()).any(|part| part == mark)
}

#[cfg(test)]
mod tests;
