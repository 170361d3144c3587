//! The encryption tripwire: builds marked frames, and checks the packets that leave the host for them
//! (docs/security.md, "Verifying encryption"). It does no I/O: `diagnostics::verification` sends and captures.
//!
//! The absence of the mark proves nothing unless the frames were actually captured. So each frame has a random length,
//! and [`Evidence`] grows when a packet of matching length goes to the neighbour. Rounds alternate between a flood and
//! unicast to a machine behind each neighbour, because forwarders treat the two differently.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use api::verification::Verdict;
use wire::ethernet::{Ipv4View, Ipv6View, MacAddr, UdpView, protocol};

/// The "local experimental" EtherType (IEEE Std 802, 9.2.3). Receivers drop such frames.
pub(crate) const ETHERTYPE: u16 = 0x88b5;
/// The shortest packet that carries a marked frame alone, bytes. Acknowledgements are shorter.
pub(crate) const PACKET_MIN_BYTES: u16 = 240;
/// The longest packet that carries a marked frame alone, in bytes.
pub(crate) const PACKET_MAX_BYTES: u16 = frame_bytes(LENGTHS - 1) + OVERHEAD_MAX_BYTES;

/// How many lengths a frame may have. The longest fits a path of 576 bytes.
const LENGTHS: u8 = 16;
/// The most bytes that any tunnel adds to a frame, including the IP header.
const OVERHEAD_MAX_BYTES: u16 = 160;
/// The false positive bound: other traffic of any kind passes for marked frames at most once in this many runs.
const ODDS: f32 = 100_000.0;
/// The most addresses recorded as having received the mark. Any receiver of the mark can send it anywhere.
const LEAKS_MAX: usize = 4096;
/// The wildcard port, for packets to a neighbour's address but not its sleeve port, such as VXLAN and ESP.
const ANY_PORT: u16 = 0;
/// The two series of rounds, as indexes into a neighbour's evidence.
const FLOOD: usize = 0;
const UNICAST: usize = 1;

/// A peer to which frames are sent directly.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Neighbour {
    /// The remote address of its link, to which the kernel also sends.
    pub(crate) address: IpAddr,
    /// The destination of its sleeve tunnel, once that is known.
    pub(crate) sleeve: Option<SocketAddr>,
    /// A MAC address that is reached through it, if one is known.
    pub(crate) machine: Option<MacAddr>,
    /// False for an on-demand connection, which carries only unicast frames.
    pub(crate) gets_floods: bool,
}

/// One verification. Send [`Self::next_frames`] and pass it the outgoing packets for a moment. Repeat until there are
/// no more frames or time is up.
#[derive(Debug)]
pub(crate) struct Tripwire {
    /// The random bytes that fill each marked frame.
    mark: [u8; 16],
    us: MacAddr,
    /// Each neighbour with its evidence for floods and for unicast.
    neighbours: Vec<(Neighbour, [Evidence; 2])>,
    /// The series of the last frames (`FLOOD` or `UNICAST`), and the index of their length.
    last: Option<(usize, u8)>,
    /// The lengths of the packets sent to each destination of a neighbour since the last frames.
    lengths: BTreeMap<SocketAddr, BTreeSet<u16>>,
    /// The addresses to which the mark was sent in clear, each with the outgoing interface.
    leaks: BTreeMap<IpAddr, u32>,
}

/// The statistical evidence that packets carry the marked frames. It is a sequential test, phrased
/// as one bet for each possible tunnel overhead. Each bet starts at 1.
///
/// Each round stakes half of a bet on a packet with the length of the frame just sent, at the odds
/// that chance gives among the lengths seen. Unrelated traffic is independent of that random
/// length, so it gains nothing on average. By chance alone, a bet therefore reaches `n` at most
/// once in `n` runs (Ville's inequality).
#[derive(Debug, Clone)]
enum Evidence {
    Open(Vec<f32>),
    Enough,
}

impl Tripwire {
    /// Creates a tripwire whose frames come from the MAC address `us` and are filled with the secret `mark`.
    pub(crate) fn new(mark: [u8; 16], us: MacAddr, neighbours: &[Neighbour]) -> Self {
        let mut lengths = BTreeMap::new();
        for destination in neighbours.iter().flat_map(Neighbour::destinations) {
            lengths.insert(destination, BTreeSet::new());
        }

        let open = || Evidence::Open(vec![1.0; usize::from(OVERHEAD_MAX_BYTES) + 1]);
        let needed = |is_sent| if is_sent { open() } else { Evidence::Enough };
        let with_evidence = |neighbour: &Neighbour| {
            (
                *neighbour,
                [neighbour.gets_floods, neighbour.machine.is_some()].map(needed),
            )
        };
        Self {
            mark,
            us,
            neighbours: neighbours.iter().map(with_evidence).collect(),
            last: None,
            lengths,
            leaks: BTreeMap::new(),
        }
    }

    /// Scores the last round, and builds the next frames from a random byte: at most one for each neighbour, since two
    /// would share a packet. Returns `None` once every neighbour has a verdict.
    pub(crate) fn next_frames(&mut self, draw: u8) -> Option<Vec<Vec<u8>>> {
        let mut series = FLOOD;
        let length = draw % LENGTHS;
        if let Some((last, drawn)) = self.last {
            for (neighbour, evidence) in &mut self.neighbours {
                let seen = neighbour
                    .destinations()
                    .filter_map(|to| self.lengths.get(&to));
                evidence[last].weigh(drawn, &seen.collect::<Vec<_>>());
            }
            self.lengths.values_mut().for_each(BTreeSet::clear);
            let other = if last == FLOOD { UNICAST } else { FLOOD };
            series = [other, last]
                .into_iter()
                .find(|series| self.lacking(*series).next().is_some())?;
        }

        self.last = Some((series, length));
        if series == FLOOD {
            return Some(vec![self.frame(MacAddr::BROADCAST, length)]);
        }
        let machines = self
            .lacking(series)
            .filter_map(|neighbour| neighbour.machine);
        Some(machines.map(|to| self.frame(to, length)).collect())
    }

    /// Handles an IP packet that has left through the interface with this index.
    pub(crate) fn handle_packet(&mut self, packet: &[u8], interface: u32) {
        let Some(to) = destination(packet) else {
            return;
        };
        let destination = [to, SocketAddr::new(to.ip(), ANY_PORT)]
            .into_iter()
            .find(|destination| self.lengths.contains_key(destination));
        let lengths = destination.and_then(|destination| self.lengths.get_mut(&destination));

        if contains_mark(packet, &self.mark) {
            if lengths.is_some() || self.leaks.len() < LEAKS_MAX {
                self.leaks.insert(to.ip(), interface);
            }
        } else if let (Some(lengths), Ok(bytes)) = (lengths, packet.len().try_into()) {
            lengths.insert(bytes);
        }
    }

    /// Returns whether these bytes contain the mark.
    pub(crate) fn is_marked(&self, bytes: &[u8]) -> bool {
        contains_mark(bytes, &self.mark)
    }

    /// Returns the current verdict on each neighbour, in their order.
    pub(crate) fn verdicts(&self) -> impl Iterator<Item = Verdict> {
        self.neighbours
            .iter()
            .map(|(neighbour, evidence)| match evidence {
                _ if self.has_leaked(neighbour) => Verdict::Clear,
                _ if !neighbour.gets_floods && neighbour.machine.is_none() => Verdict::Unseen,
                [Evidence::Enough, Evidence::Enough] => Verdict::Sealed,
                _ => Verdict::Unseen,
            })
    }

    /// Returns the addresses to which the mark was sent in clear, each with the outgoing interface.
    pub(crate) const fn leaks(&self) -> &BTreeMap<IpAddr, u32> {
        &self.leaks
    }

    fn has_leaked(&self, neighbour: &Neighbour) -> bool {
        neighbour
            .destinations()
            .any(|to| self.leaks.contains_key(&to.ip()))
    }

    /// Returns the neighbours that need more evidence in a series (`FLOOD` or `UNICAST`).
    fn lacking(&self, series: usize) -> impl Iterator<Item = &Neighbour> {
        self.neighbours
            .iter()
            .filter_map(move |(neighbour, evidence)| {
                let is_open = matches!(evidence[series], Evidence::Open(_));
                (is_open && !self.has_leaked(neighbour)).then_some(neighbour)
            })
    }

    fn frame(&self, to: MacAddr, length: u8) -> Vec<u8> {
        let head = [&to.0[..], &self.us.0, &ETHERTYPE.to_be_bytes()].concat();
        let bytes = head.into_iter().chain(self.mark.into_iter().cycle());
        bytes.take(frame_bytes(length).into()).collect()
    }
}

impl Neighbour {
    fn destinations(&self) -> impl Iterator<Item = SocketAddr> {
        let by_kernel = SocketAddr::new(self.address, ANY_PORT);
        self.sleeve.into_iter().chain([by_kernel])
    }
}

impl Evidence {
    /// Updates the bets after a frame of length index `drawn` was sent and packets of the `seen` lengths left.
    fn weigh(&mut self, drawn: u8, seen: &[&BTreeSet<u16>]) {
        let Self::Open(bets) = self else { return };
        // For each overhead, a bit for each frame length that matches a packet.
        let mut fits = vec![0_u16; bets.len()];
        for bytes in seen.iter().copied().flatten() {
            for length in 0..LENGTHS {
                let overhead = bytes.checked_sub(frame_bytes(length));
                if let Some(fit) = overhead.and_then(|overhead| fits.get_mut(usize::from(overhead)))
                {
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

/// Returns the size of a frame. Sizes are multiples of 16 apart, so that padding adds the same to each.
const fn frame_bytes(length: u8) -> u16 {
    PACKET_MIN_BYTES + 16 * length as u16
}

/// Returns the destination of an IP packet, with the port if it is UDP.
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

fn contains_mark(bytes: &[u8], mark: &[u8; 16]) -> bool {
    bytes.windows(mark.len()).any(|part| part == mark)
}

#[cfg(test)]
mod tests;
