//! The control machine of one connection's tunnel by WireGuard (docs/internals/datapath.md). Handshakes and sessions are the
//! business of the host's interface, the kernel's or our engine, to which the data plane gives each lane as a peer. Here it is
//! found out whether frames get through, and how large: by sleeve's tests and answers, in other datagrams.
//!
//! ```text
//! dialler                                        acceptor
//!                     ◄── ready (link) ────────  its interface has the peer
//! first heartbeat     ─── handshake (UDP) ────►
//!                     ─── heartbeats, tests ◄─►  as sleeve from here on
//! ```
//!
//! A handshake that came before its peer would be tried again only five seconds later, hence the first message.

pub mod framing;

use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use wire::canonical;
use wire::handover::{Reader, Writer};

use crate::offer::WireguardPairing;
use crate::protection::{Preshared, Protection};
use crate::sleeve::params::{SleeveParams, SleeveProbe};
use crate::sleeve::pmtu::{PathMtu, underlay_header_bytes};
use crate::sleeve::{Sleeve, SleeveOutput};
use crate::tunnel::{TunnelConfig, Unusable};

/// What seals its datagrams, for `status`.
pub const CIPHER_NAME: &str = "chacha20-poly1305";

/// Control tag, beside those of sleeve: the acceptor's interface knows the dialler.
const TAG_READY: u8 = 0;

/// UDP port of its datagrams, by that of the router.
pub const fn port(router_port: u16) -> u16 {
    router_port.wrapping_add(2)
}

/// Bytes from an overlay IP packet to the underlay one that takes it to this address, padding aside.
pub fn overhead_bytes(remote: IpAddr) -> usize {
    underlay_header_bytes(remote) + framing::MESSAGE_BYTES + framing::INNER_BYTES
}

/// How to reach one neighbour.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WireguardParams {
    /// What is known of the path, and the connection's keys.
    pub path: SleeveParams,
    /// UID of the connection.
    pub uid: u64,
    /// Who is at its other end.
    pub pairing: WireguardPairing,
    /// Where that is by the link; WireGuard follows whoever moves.
    pub endpoint: SocketAddr,
    /// Whether the kernel's programs can send all that the bridge takes. If not the threads do, which cut, clamp and answer.
    pub uses_ebpf: bool,
    /// Whether both ends are behind NAT, so that both must send first.
    pub is_punched: bool,
    /// How often nothing got through for a minute.
    pub holds: u32,
}

impl WireguardParams {
    /// The newest pre-shared key, and whether the other end is known to have it too.
    pub fn preshared(&self) -> Option<(&Preshared, bool)> {
        let Protection::Renewed(ring, _) = &self.path.protection else {
            return None;
        };
        let is_common = u64::from(ring.sealing.id) == ring.preshared.number % 256;
        Some((&ring.preshared, is_common))
    }

    /// Whether it is for us to begin a handshake under each new one. A kernel cannot be told to.
    pub const fn begins_handshakes(&self) -> bool {
        !self.pairing.is_kernel && (self.path.outbound || self.pairing.is_peer_kernel)
    }
}

/// The control machine of one tunnel.
#[derive(Debug)]
pub struct Wireguard {
    /// Finds out what the path carries.
    pub(crate) prober: Sleeve,
    uid: u64,
    pairing: WireguardPairing,
    endpoint: SocketAddr,
    /// Largest IP packet of the bridge, bytes, if the kernel's programs reach the neighbour's VXLAN port.
    programs_mtu_bytes: Option<usize>,
    stage: Stage,
    is_punched: bool,
    holds: u32,
    /// Whether the last of them is not published yet.
    owes_change: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// We are to say that we are ready.
    Owing,
    /// The other end is.
    Waiting,
    Ready,
}

impl Wireguard {
    /// Prepares a tunnel; nothing is sent before its prober is confirmed.
    pub fn new(config: &TunnelConfig) -> Result<Self, Unusable> {
        let pairing = config.paths.and_then(|paths| paths.pairing);
        let pairing = pairing.ok_or(Unusable::Unpaired)?;
        let mut endpoint = canonical(config.remote_address);
        // Who forwards the port that we dialled to another is taken to do so with those behind it.
        let (router_port, stage) = if config.outbound {
            (endpoint.port(), Stage::Waiting)
        } else {
            (pairing.port, Stage::Owing)
        };
        // The port of a simultaneous open says nothing about the others.
        endpoint.set_port(port(config.punched.map_or(router_port, |_| pairing.port)));
        let pmtu = PathMtu::with_overhead(endpoint.ip(), overhead_bytes(endpoint.ip()));
        let has_programs = pairing.is_kernel && pairing.port == config.local.port;
        let of_path = TunnelConfig {
            remote_address: endpoint,
            punched: config.punched.map(|_| endpoint.port()),
            ..config.clone()
        };
        Ok(Self {
            prober: Sleeve::with_pmtu(of_path, pmtu, "wireguard"),
            uid: config.uid,
            pairing,
            endpoint,
            programs_mtu_bytes: has_programs.then_some(config.local.mtu_bytes),
            stage,
            is_punched: config.punched.is_some(),
            holds: 0,
            owes_change: false,
        })
    }

    /// What it has found out, for the process that goes on with it.
    pub(crate) fn hand_over(&self, out: &mut Writer) {
        self.prober.hand_over(out);
        out.put(&(self.stage == Stage::Ready));
    }

    /// In place of confirming its prober.
    pub(crate) fn resume(&mut self, from: &mut Reader<'_>, now: Instant) -> Option<()> {
        self.prober.resume(from, now)?;
        if from.take()? {
            self.stage = Stage::Ready;
        }
        Some(())
    }

    /// A control message of the other end's machine.
    pub fn handle_control(&mut self, tag: u8, body: &[u8], now: Instant) {
        if tag != TAG_READY {
            self.prober.handle_control(tag, body, now);
        } else if self.stage == Stage::Waiting {
            self.stage = Stage::Ready;
            self.prober.start_heartbeats(now);
        }
    }

    /// The next thing to do.
    pub fn poll_output(&mut self) -> Option<SleeveOutput> {
        if self.stage == Stage::Owing {
            self.stage = Stage::Ready;
            return Some(SleeveOutput::ControlLater { tag: TAG_READY });
        }
        if std::mem::take(&mut self.owes_change) {
            return Some(SleeveOutput::Changed);
        }
        // Nothing relies on fragments between the hosts, so they are not tried.
        let is_wanted = |output: &SleeveOutput| {
            !matches!(output, SleeveOutput::Probe(probe)
                if self.stage == Stage::Waiting || *probe == SleeveProbe::FragmentationTest)
        };
        let output = std::iter::from_fn(|| self.prober.poll_output()).find(is_wanted)?;
        self.owes_change = matches!(output, SleeveOutput::OnHold);
        self.holds += u32::from(self.owes_change);
        Some(output)
    }

    /// What the data plane needs to know.
    pub fn params(&self) -> WireguardParams {
        let path = self.prober.params();
        let fits = |bytes: usize| bytes <= path.mtu_bytes;
        WireguardParams {
            uses_ebpf: self.programs_mtu_bytes.is_some_and(fits),
            is_punched: self.is_punched,
            holds: self.holds,
            path,
            uid: self.uid,
            pairing: self.pairing,
            endpoint: self.endpoint,
        }
    }
}
