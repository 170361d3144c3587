//! The state machine of one connection's fast datapath tunnel, in which eBPF programs forward frames in VXLAN
//! (docs/internals/datapath.md). It sends heartbeats to find out whether full-size frames get through.
//!
//! Format and timers: docs/protocol/fastdp.md 2. An encrypted connection has this tunnel only with IPsec (4): each end
//! announces its SPI and nonce, and heartbeats start after that.
//!
//! ```text
//!               heartbeats arrive in both directions
//!  new ── confirm ──► blocked ───────────────────────────────► established
//!                        ▲                                          │
//!                        └── a Weft peer leaves three heartbeats unanswered
//!      60 s without a heartbeat, in either: on hold; a heartbeat releases it
//! ```
//!
//! Between Weft peers, an idle tunnel's heartbeats are small, apart from one every five minutes.
//!
//! A Weft peer acknowledges every heartbeat, a Weave Net peer only the first. For a Weave Net peer, the path selector
//! therefore detects a lost path through the connection's other tunnels ([`Fastdp::lacks_acks`]).

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nacl::pair::PairSecret;
use nacl::{EspKey, SessionKey};
use tracing::info;
use wire::canonical;
use wire::ethernet::ETHERNET_HEADER_BYTES as ETHERNET_BYTES;
use wire::fastdp::{Announcement, esp_overhead_bytes, overhead_bytes};
use wire::handover::{Reader, Writer};

use crate::capabilities::Capability;
use crate::liveness::{RttTimer, TunnelLiveness};
use crate::loss_probe::PROBE_IDS;
use crate::protection::{Cipher, Protection};
use crate::starvation::{LATE_THRESHOLD, RECOVERY_TIME};
use crate::ticks::FULL_PROBE_INTERVAL;
use crate::tunnel::{Direction, Signal, TunnelConfig, TunnelOutput, Unusable};

/// The delay after the first heartbeat, which may arrive before the peer has registered the connection.
pub const FIRST_HEARTBEAT: Duration = Duration::from_millis(10);
/// The limit of the heartbeat interval, which doubles until the peer acknowledges a heartbeat.
pub const FAST_HEARTBEAT: Duration = Duration::from_millis(500);
/// The heartbeat interval while the tunnel is down, which bounds the time to notice its recovery.
const RETRY_HEARTBEAT: Duration = Duration::from_secs(5);
/// The heartbeat interval while the tunnel works.
pub const SLOW_HEARTBEAT: Duration = Duration::from_secs(10);
/// The delay after an acknowledged heartbeat while the tunnel carries traffic.
pub const BUSY_HEARTBEAT: Duration = Duration::from_millis(500);
/// How long to wait for a Weft peer's acknowledgement before sending another heartbeat.
const ANSWER_WAIT: Duration = Duration::from_millis(800);
/// The number of unacknowledged heartbeats after which the tunnel is blocked.
const UNANSWERED_MAX: u32 = 3;
/// After this long without a heartbeat the tunnel is put on hold: it carries no traffic until one arrives.
pub const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(60);

/// The size of a small heartbeat as an overlay IP packet, in bytes. It fits the wrapper and is not mistaken for a
/// farewell.
const SMALL_HEARTBEAT_BYTES: usize = 64;

/// Control tag: a heartbeat was heard.
const TAG_HEARD: u8 = 0;
/// Control tag: the sender's IPsec SPI and nonce.
const TAG_SECURITY_ASSOCIATION: u8 = 1;
/// Control tag: a loss probe arrived; one byte with its number.
const TAG_LOSS_PROBE: u8 = 2;

/// Returns the UDP port of the fast datapath for this router port.
pub const fn port(router_port: u16) -> u16 {
    router_port.wrapping_add(1)
}

/// The SPIs and nonces of a tunnel's two IPsec security associations. Their keys also derive from the session key and
/// the peer names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EspParams {
    /// The parameters of the inbound association.
    pub ours: Announcement,
    /// The parameters of the outbound association.
    pub theirs: Announcement,
}

/// The parameters that the data plane needs to reach one neighbour over the fast datapath.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FastdpParams {
    /// Whether the tunnel is unencrypted or uses IPsec.
    pub protection: Protection,
    /// The IPsec parameters, once both ends have announced them. Invariant: an encrypted tunnel carries nothing until
    /// this is set, and it never changes afterwards.
    pub esp: Option<EspParams>,
    /// The destination of VXLAN packets. All peers use the same port.
    pub remote_address: SocketAddr,
    /// The local address that the neighbour knows us by, of the same address family.
    pub local_ip: Option<IpAddr>,
    /// The largest overlay IP packet in bytes, which is the bridge's MTU.
    pub mtu_bytes: usize,
    /// Whether packets have UDP checksums. True for a Weft peer, whose kernel needs them for GRO.
    pub has_checksums: bool,
}

impl FastdpParams {
    /// Returns the encapsulation overhead: the size of the underlay IP packet minus that of the overlay one.
    pub const fn overhead_bytes(&self) -> usize {
        let sealing = match self.protection {
            Protection::Clear => 0,
            Protection::Sealed(..) | Protection::Renewed(..) => esp_overhead_bytes(self.mtu_bytes),
        };
        overhead_bytes(self.remote_address.is_ipv6()) + sealing
    }
}

/// A heartbeat to send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FastdpProbe {
    /// The connection UID, which both ends agreed in the handshake. A loss probe adds its number and one, so that
    /// older peers ignore it.
    pub connection_uid: u64,
    /// Whether this is a loss probe.
    pub is_loss_probe: bool,
    /// The heartbeat's size as an overlay IP packet, in bytes: the MTU, or less on an idle tunnel.
    pub mtu_bytes: usize,
}

impl FastdpProbe {
    /// Returns the length of the heartbeat's Ethernet frame in bytes.
    pub const fn frame_bytes(self) -> usize {
        self.mtu_bytes + ETHERNET_BYTES
    }
}

/// An event that the data plane reports about a fast datapath tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FastdpEvent {
    /// A heartbeat arrived from the peer.
    Heard {
        /// The heartbeat's source address.
        from: SocketAddr,
        /// The connection UID in the heartbeat.
        connection_uid: u64,
    },
    /// The tunnel is carrying traffic.
    Busy,
    /// The BPF maps could not be written in full. No heartbeat is sent or received until they are complete.
    Suspended,
    /// The kernel rejected the tunnel's configuration.
    Broken,
}

impl FastdpEvent {
    /// Converts a signal to an event, or returns `None` if it does not apply to the fast datapath.
    pub const fn from_signal(signal: Signal, from: SocketAddr) -> Option<Self> {
        match signal {
            Signal::Heartbeat { connection_uid } => Some(Self::Heard {
                from,
                connection_uid,
            }),
            Signal::Exhausted => Some(Self::Broken),
            Signal::Busy => Some(Self::Busy),
            Signal::BatchNeeded
            | Signal::FragmentationTest
            | Signal::MtuTest { .. }
            | Signal::TooBig { .. } => None,
        }
    }
}

/// The state machine of one fast datapath tunnel.
#[derive(Debug)]
pub struct Fastdp {
    config: TunnelConfig,
    remote: IpAddr,
    /// The IPsec announcements of this end (on an encrypted connection) and of the peer.
    ours: Option<Announcement>,
    theirs: Option<Announcement>,
    /// When the next heartbeat is due; `None` before the first and after the end.
    heartbeat_at: Option<Instant>,
    /// The current heartbeat interval while it is still doubling.
    heartbeat_wait: Duration,
    hold_at: Option<Instant>,
    /// Whether a heartbeat ever arrived, and whether the peer ever acknowledged one of ours.
    heard: bool,
    was_acknowledged: bool,
    established: bool,
    /// Whether frames were sent since the last answer.
    is_busy: bool,
    /// Heartbeats since the last answer.
    unanswered: u32,
    /// Until when heartbeats may be small, because a full-size one was answered and no frames were sent since.
    small_until: Option<Instant>,
    stopwatch: RttTimer,
    outputs: VecDeque<TunnelOutput<FastdpProbe>>,
}

impl Fastdp {
    /// Prepares a tunnel; nothing is sent before [`Self::confirm`].
    pub fn new(mut config: TunnelConfig) -> Result<Self, Unusable> {
        if let Protection::Renewed(ring, _) = &config.protection {
            // The IPsec key lives as long as the link, so it must not reveal the keys of sleeve's traffic.
            let key = PairSecret::first(&ring.encrypt_key.key).key("esp");
            config.protection = Protection::Sealed(Arc::new(key), Cipher::AesGcm);
        }
        if config.punched_port.is_some() {
            return Err(Unusable::Punched);
        }
        let remote = canonical(config.remote_address);
        let ours = match (config.protection.key(), config.ipsec_as) {
            (None, _) => None,
            (Some(_), None) => return Err(Unusable::Encrypted),
            (Some(key), Some(us)) => {
                let (nonce, spi) = EspKey::nonce_and_spi(key, us.to_bytes());
                Some(Announcement { nonce, spi })
            }
        };
        if remote.is_ipv6() && !config.capabilities.contains(Capability::Fastdp) {
            return Err(Unusable::NotIpv4(remote.ip()));
        }
        if config.outbound && remote.port() != config.local.port {
            return Err(Unusable::OtherPort(remote.port()));
        }
        Ok(Self {
            remote: remote.ip(),
            ours,
            theirs: None,
            heartbeat_at: None,
            heartbeat_wait: FIRST_HEARTBEAT,
            hold_at: None,
            heard: false,
            was_acknowledged: false,
            established: false,
            is_busy: false,
            unanswered: 0,
            small_until: None,
            stopwatch: RttTimer::default(),
            outputs: VecDeque::new(),
            config,
        })
    }

    /// Starts heartbeats, or the IPsec exchange. Called after the mesh has accepted the connection.
    pub fn confirm(&mut self, now: Instant) {
        self.hold_at = Some(now + HEARTBEAT_TIMEOUT);
        match self.ours {
            None => self.send_heartbeat(now),
            Some(ours) => self.outputs.push_back(TunnelOutput::Control {
                tag: TAG_SECURITY_ASSOCIATION,
                body: ours.encode(),
            }),
        }
    }

    /// Serialises the tunnel's state and IPsec parameters for the next process in a handover.
    pub(crate) fn save_state(&self, out: &mut Writer) {
        let key = self.config.protection.key();
        let encoded =
            |of: Option<Announcement>| of.as_ref().map(Announcement::encode).unwrap_or_default();
        out.bytes(key.map_or(&[], |key| key.expose_bytes()))
            .bytes(&encoded(self.ours))
            .bytes(&encoded(self.theirs))
            .put(&self.remote)
            .put(&(self.heard, self.was_acknowledged))
            .put(&self.established)
            .put(&(self.heartbeat_at.is_some(), self.hold_at.is_some()));
    }

    /// Restores the state from a handover. Called instead of [`Self::confirm`].
    pub(crate) fn resume(&mut self, from: &mut Reader<'_>, now: Instant) -> Option<()> {
        // The IPsec key derives from the link's first key.
        if let Protection::Sealed(key, _) = &mut self.config.protection {
            *key = Arc::new(SessionKey::from_bytes(*from.key()?));
        } else {
            from.bytes().filter(|key| key.is_empty())?;
        }
        self.ours = Announcement::parse(from.bytes()?);
        self.theirs = Announcement::parse(from.bytes()?);
        self.remote = from.take()?;
        (self.heard, self.was_acknowledged) = from.take()?;
        self.established = from.take()?;
        let (is_beating, is_released): (bool, bool) = from.take()?;
        self.heartbeat_at = is_beating.then_some(now);
        self.hold_at = is_released.then(|| now + HEARTBEAT_TIMEOUT);
        Some(())
    }

    /// Handles a control message from the peer's state machine.
    pub fn handle_control(&mut self, tag: u8, body: &[u8], now: Instant) {
        let peer = &self.config.remote_label;
        match tag {
            TAG_HEARD if self.heartbeat_at.is_some() => self.handle_answer(now),
            TAG_HEARD | TAG_LOSS_PROBE => {}
            TAG_SECURITY_ASSOCIATION => self.handle_announcement(body, now),
            _ => info!(peer, tag, "ignoring unknown control message tag"),
        }
    }

    /// Handles an event from the data plane.
    pub fn handle_event(&mut self, event: FastdpEvent, now: Instant) {
        if self.heartbeat_at.is_none() {
            return;
        }
        match event {
            FastdpEvent::Heard {
                from,
                connection_uid,
            } if connection_uid == self.config.uid => self.handle_heartbeat(from, now),
            FastdpEvent::Heard { connection_uid, .. } => self.answer_loss_probe(connection_uid),
            FastdpEvent::Busy => self.handle_busy(now),
            FastdpEvent::Suspended => {
                self.unanswered = UNANSWERED_MAX;
                self.heartbeat_at = self.heartbeat_at.min(Some(now + RETRY_HEARTBEAT));
                self.say_lost();
            }
            FastdpEvent::Broken => {
                self.heartbeat_at = None;
                self.hold_at = None;
                let why = "the kernel rejected the tunnel's configuration".to_owned();
                self.outputs.push_back(TunnelOutput::Failed(why));
            }
        }
    }

    /// Records that frames are being sent to the peer, which shortens the heartbeat interval.
    pub fn handle_busy(&mut self, now: Instant) {
        self.is_busy = !self.lacks_acks();
        self.small_until = None;
        if self.established && self.is_busy && self.unanswered == 0 {
            let soon = now + BUSY_HEARTBEAT;
            self.heartbeat_at = self.heartbeat_at.map(|at| at.min(soon));
        }
    }

    /// Sends a heartbeat to check that the peer is reachable, unless one is awaiting its acknowledgement. It is a short
    /// one while the tunnel is idle. Returns whether it was sent.
    pub fn send_liveness_probe(&mut self, now: Instant) -> bool {
        let is_wanted = self.awaits_nothing() && self.small_until.is_some();
        if is_wanted {
            self.send_heartbeat(now);
        }
        is_wanted
    }

    /// Sends a full-size heartbeat because the path may be lost, unless one is already in flight.
    pub fn recheck_path(&mut self, now: Instant) {
        self.small_until = None;
        if self.awaits_nothing() {
            self.send_heartbeat(now);
        }
    }

    /// Makes the next [`Self::handle_timeout`] send a heartbeat instead of giving up. Called after CPU starvation.
    pub fn postpone_failure(&mut self, now: Instant) {
        if self.hold_at.is_some_and(|at| now > at + LATE_THRESHOLD) {
            self.hold_at = Some(now + RECOVERY_TIME);
        }
        if self.established {
            self.unanswered = self.unanswered.min(UNANSWERED_MAX - 1);
        }
    }

    /// Sends an extra heartbeat now, to check on demand whether the tunnel works.
    pub fn probe_now(&mut self, now: Instant) {
        if self.heartbeat_at.is_some() {
            self.probe(now);
        }
    }

    /// Returns the loss probe with this number, unless the peer is Weave Net.
    pub(crate) fn loss_probe(&self, id: u8, is_large: bool) -> Option<FastdpProbe> {
        let mtu_bytes = self.config.local.mtu_bytes;
        (!self.lacks_acks()).then(|| FastdpProbe {
            connection_uid: self.config.uid.wrapping_add(u64::from(id) + 1),
            is_loss_probe: true,
            mtu_bytes: if is_large {
                mtu_bytes
            } else {
                SMALL_HEARTBEAT_BYTES
            },
        })
    }

    /// Returns the number of the loss probe that a control message acknowledges, if it does.
    pub(crate) fn acknowledged_loss_probe(tag: u8, body: &[u8]) -> Option<u8> {
        body.first().copied().filter(|_| tag == TAG_LOSS_PROBE)
    }

    fn answer_loss_probe(&mut self, connection_uid: u64) {
        let id = u8::try_from(connection_uid.wrapping_sub(self.config.uid).wrapping_sub(1));
        if let Some(id) = id.ok().filter(|id| *id < PROBE_IDS && !self.lacks_acks()) {
            let (tag, body) = (TAG_LOSS_PROBE, vec![id]);
            self.outputs.push_back(TunnelOutput::Control { tag, body });
        }
    }

    /// Returns when the peer was last heard, and the round-trip time.
    pub fn liveness(&self) -> TunnelLiveness {
        self.stopwatch.liveness
    }

    /// Returns the size in bytes of the underlay IP packet that carries a full-size frame.
    pub fn packet_bytes(&self) -> usize {
        let params = self.params();
        params.mtu_bytes + params.overhead_bytes()
    }

    /// Returns whether the peer acknowledges only the first heartbeat, as Weave Net does, so that losses go unnoticed.
    pub fn lacks_acks(&self) -> bool {
        !self.config.capabilities.contains(Capability::Fastdp)
    }

    /// Runs the timers that have expired.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.hold_at.is_some_and(|at| at <= now) {
            self.hold_at = None;
            self.outputs.push_back(TunnelOutput::OnHold);
        }
        if self.heartbeat_at.is_some_and(|at| at <= now) {
            if !self.lacks_acks() && self.unanswered >= UNANSWERED_MAX {
                self.say_lost();
            }
            self.send_heartbeat(now);
        }
    }

    /// Returns when to call [`Self::handle_timeout`], and the name of that timer.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let heartbeat = self.heartbeat_at.map(|at| (at, "fastdp heartbeat"));
        let hold = self.hold_at.map(|at| (at, "fastdp heartbeat timeout"));
        heartbeat.into_iter().chain(hold).min()
    }

    /// Returns the next pending output.
    pub fn poll_output(&mut self) -> Option<TunnelOutput<FastdpProbe>> {
        self.outputs.pop_front()
    }

    /// Returns the parameters that the data plane needs for this tunnel.
    pub fn params(&self) -> FastdpParams {
        let local_ip = self.config.local_ip.map(|ip| ip.to_canonical());
        let key = self.config.protection.key().cloned();
        let both = self.ours.zip(self.theirs);
        FastdpParams {
            protection: key.map_or(Protection::Clear, |key| {
                Protection::Sealed(key, Cipher::AesGcm)
            }),
            esp: both.map(|(ours, theirs)| EspParams { ours, theirs }),
            remote_address: SocketAddr::new(self.remote, port(self.config.local.port)),
            local_ip: local_ip.filter(|ip| ip.is_ipv4() == self.remote.is_ipv4()),
            mtu_bytes: self.config.local.mtu_bytes,
            has_checksums: !self.lacks_acks(),
        }
    }

    /// Returns whether it works and awaits no answer.
    fn awaits_nothing(&self) -> bool {
        self.established && self.unanswered == 0 && self.heartbeat_at.is_some()
    }

    fn handle_answer(&mut self, now: Instant) {
        let quiet = self.config.idle_ticks.filter(|_| !self.lacks_acks());
        // Answers come in order, and do not say which heartbeat they are for.
        if !self.stopwatch.record_liveness_ack(now) {
            self.stopwatch.record_ack(self.packet_bytes(), now);
            let idle = quiet.filter(|_| !self.is_busy);
            self.small_until = idle.map(|ticks| ticks.last_within(now, FULL_PROBE_INTERVAL));
        }
        self.was_acknowledged = true;
        self.unanswered = 0;
        self.heartbeat_at = Some(match (std::mem::take(&mut self.is_busy), quiet) {
            (true, _) => now + BUSY_HEARTBEAT,
            (false, Some(ticks)) => ticks.last_within(now, SLOW_HEARTBEAT),
            (false, None) => now + SLOW_HEARTBEAT,
        });
        self.say_established();
    }

    /// Accepts only the first announcement: another would restart the kernel's sequence numbers, perhaps with the same
    /// key.
    fn handle_announcement(&mut self, body: &[u8], now: Instant) {
        let is_awaited = self.ours.is_some() && self.theirs.is_none();
        let Some(theirs) = Announcement::parse(body).filter(|_| is_awaited) else {
            let peer = &self.config.remote_label;
            return info!(peer, bytes = body.len(), "ignoring IPsec control message");
        };
        self.theirs = Some(theirs);
        self.outputs.push_back(TunnelOutput::Changed);
        self.send_heartbeat(now);
    }

    fn handle_heartbeat(&mut self, from: SocketAddr, now: Instant) {
        let from = canonical(from).ip();
        if self.remote != from {
            // Security associations are between two addresses.
            if self.ours.is_some() {
                return;
            }
            let peer = &self.config.remote_label;
            info!(peer, was = %self.remote, is = %from, "Peer IP address changed");
            self.remote = from;
            self.outputs.push_back(TunnelOutput::Changed);
        }
        self.stopwatch.liveness.heard_at = Some(now);
        if !self.heard || !self.lacks_acks() {
            self.heard = true;
            let body = Vec::new();
            self.outputs.push_back(TunnelOutput::Control {
                tag: TAG_HEARD,
                body,
            });
        }
        self.say_established();
        if self.hold_at.replace(now + HEARTBEAT_TIMEOUT).is_none() {
            self.outputs.push_back(TunnelOutput::Released);
        }
        if self.lacks_acks() {
            self.outputs.push_back(TunnelOutput::Heard);
        }
    }

    /// Reports the tunnel as established once frames get through in both directions.
    fn say_established(&mut self) {
        let is_answered = self.lacks_acks() || self.unanswered < UNANSWERED_MAX;
        let works = self.heard && self.was_acknowledged && is_answered;
        if works && !self.established {
            self.established = true;
            self.outputs.push_back(TunnelOutput::Established);
        }
    }

    /// Reports the tunnel as blocked if it was established.
    fn say_lost(&mut self) {
        if std::mem::take(&mut self.established) {
            let lost = TunnelOutput::Blocked(Direction::Outward);
            self.outputs.push_back(lost);
        }
    }

    fn send_heartbeat(&mut self, now: Instant) {
        let wait = if !self.was_acknowledged && self.hold_at.is_some() {
            let wait = self.heartbeat_wait;
            self.heartbeat_wait = (2 * wait).min(FAST_HEARTBEAT);
            wait
        } else if !self.established {
            RETRY_HEARTBEAT
        } else if self.lacks_acks() {
            SLOW_HEARTBEAT
        } else {
            ANSWER_WAIT
        };
        // A tunnel is established, and stays so after a loss, only by a full-size heartbeat.
        let is_small = self.awaits_nothing() && self.small_until.is_some_and(|until| now < until);
        self.unanswered = self.unanswered.saturating_add(1);
        self.heartbeat_at = Some(now + wait);
        if is_small {
            self.stopwatch.record_liveness_probe(now);
            self.send_probe(SMALL_HEARTBEAT_BYTES);
        } else {
            self.stopwatch.forget_liveness_probe();
            self.probe(now);
        }
    }

    fn probe(&mut self, now: Instant) {
        if !self.lacks_acks() {
            self.stopwatch.record_probe(self.packet_bytes(), now);
        }
        self.send_probe(self.config.local.mtu_bytes);
    }

    fn send_probe(&mut self, mtu_bytes: usize) {
        self.outputs.push_back(TunnelOutput::Probe(FastdpProbe {
            connection_uid: self.config.uid,
            is_loss_probe: false,
            mtu_bytes,
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::capabilities::Capabilities;
    use crate::tunnel::LocalConfig;

    const UID: u64 = 7;

    #[expect(clippy::disallowed_methods, reason = "base of virtual time")]
    fn base() -> Instant {
        Instant::now()
    }

    fn config(remote: &str, is_weft: bool) -> TunnelConfig {
        let capability = is_weft.then_some(Capability::Fastdp);
        TunnelConfig {
            remote_label: "bravo".to_owned(),
            remote_address: remote.parse().expect("an address"),
            local_ip: None,
            outbound: true,
            uid: UID,
            protection: Protection::Clear,
            ipsec_as: None,
            paths: None,
            punched_port: None,
            tcp_seed: None,
            idle_ticks: None,
            local: LocalConfig {
                port: 6783,
                mtu_bytes: 1376,
            },
            capabilities: Capabilities::from_iter(capability),
        }
    }

    /// Two ends in virtual time, the far one in a few words: it hears, answers, and sends heartbeats.
    struct Talk {
        near: Fastdp,
        is_weft: bool,
        hears: bool,
        is_busy: bool,
        now: Instant,
        heartbeats: usize,
        said: Vec<TunnelOutput<FastdpProbe>>,
    }

    impl Talk {
        fn new(is_weft: bool) -> Self {
            let mut near = Fastdp::new(config("192.0.2.2:6783", is_weft)).expect("it is usable");
            let now = base();
            near.confirm(now);
            Self {
                near,
                is_weft,
                hears: true,
                is_busy: false,
                now,
                heartbeats: 0,
                said: Vec::new(),
            }
        }

        fn run_for(&mut self, duration: Duration) {
            let end = self.now + duration;
            loop {
                while let Some(output) = self.near.poll_output() {
                    if matches!(output, TunnelOutput::Probe(_)) {
                        self.take_heartbeat();
                    } else if !matches!(output, TunnelOutput::Control { .. } | TunnelOutput::Heard)
                    {
                        self.said.push(output);
                    }
                }
                let Some((at, _)) = self.near.poll_timeout().filter(|(at, _)| *at <= end) else {
                    break;
                };
                self.now = self.now.max(at);
                self.near.handle_timeout(self.now);
            }
            self.now = end;
        }

        fn take_heartbeat(&mut self) {
            self.heartbeats += 1;
            let heard = FastdpEvent::Heard {
                from: "192.0.2.2:50000".parse().expect("an address"),
                connection_uid: UID,
            };
            self.near.handle_event(heard, self.now);
            if self.is_busy {
                self.near.handle_event(FastdpEvent::Busy, self.now);
            }
            if self.hears && (self.is_weft || self.heartbeats == 1) {
                self.near.handle_control(TAG_HEARD, &[], self.now);
            }
        }
    }

    #[test]
    fn a_path_to_a_weft_that_is_lost_is_noticed_within_three_seconds_of_use() {
        let mut talk = Talk::new(true);
        talk.is_busy = true;
        talk.run_for(Duration::from_secs(20));
        assert_eq!(talk.said, [TunnelOutput::Established]);
        talk.hears = false;
        talk.run_for(Duration::from_secs(3));
        let lost = TunnelOutput::Blocked(Direction::Outward);
        assert_eq!(talk.said[1..], [lost]);
        talk.hears = true;
        talk.run_for(Duration::from_secs(5));
        assert_eq!(talk.said[2..], [TunnelOutput::Established]);
    }

    #[test]
    fn a_suspended_tunnel_is_lost_at_once_and_back_with_its_heartbeats() {
        for is_weft in [true, false] {
            let mut talk = Talk::new(is_weft);
            talk.run_for(Duration::from_secs(21));
            talk.near.handle_event(FastdpEvent::Suspended, talk.now);
            talk.run_for(Duration::ZERO);
            assert_eq!(talk.said[1..], [TunnelOutput::Blocked(Direction::Outward)]);
            talk.run_for(RETRY_HEARTBEAT);
            assert_eq!(talk.said[2..], [TunnelOutput::Established]);
        }
    }

    #[test]
    fn an_idle_path_costs_a_heartbeat_every_ten_seconds() {
        for is_weft in [true, false] {
            let mut talk = Talk::new(is_weft);
            talk.run_for(Duration::from_secs(600));
            assert!((60..65).contains(&talk.heartbeats), "{}", talk.heartbeats);
            assert_eq!(talk.said, [TunnelOutput::Established]);
        }
    }

    #[test]
    fn an_original_that_answers_once_is_believed() {
        let mut talk = Talk::new(false);
        talk.is_busy = true;
        talk.run_for(Duration::from_secs(600));
        assert_eq!(talk.said, [TunnelOutput::Established]);
        assert!(talk.near.lacks_acks());
    }

    #[test]
    fn a_sealed_tunnel_waits_for_one_announcement_and_keeps_to_it_and_to_its_address() {
        let mut config = config("192.0.2.2:6783", false);
        let key = SessionKey::from_bytes([7; 32]);
        config.protection = Protection::Sealed(key.into(), Cipher::Secretbox);
        config.ipsec_as = Some(wire::PeerName::from_bytes([1; 6]));
        let (mut near, now) = (Fastdp::new(config).expect("it is usable"), base());
        near.confirm(now);
        let Some(TunnelOutput::Control { tag: 1, body }) = near.poll_output() else {
            panic!("no announcement");
        };
        let ours = Announcement::parse(&body).expect("well formed");
        near.handle_control(1, &[1; 63], now);
        near.handle_control(1, &[0; 64], now);
        near.handle_control(TAG_HEARD, &[], now);
        assert_eq!((near.poll_output(), near.params().esp), (None, None));

        let theirs = Announcement {
            nonce: [9; 32],
            spi: 999,
        };
        near.handle_control(1, &theirs.encode(), now);
        assert_eq!(near.poll_output(), Some(TunnelOutput::Changed));
        assert!(matches!(near.poll_output(), Some(TunnelOutput::Probe(_))));
        let params = near.params();
        assert_eq!(params.esp, Some(EspParams { ours, theirs }));
        assert_eq!(near.packet_bytes(), 1460);

        near.handle_control(1, &body, now);
        let from = "192.0.2.66:1".parse().expect("an address");
        near.handle_event(
            FastdpEvent::Heard {
                from,
                connection_uid: UID,
            },
            now,
        );
        assert_eq!((near.poll_output(), near.params()), (None, params));
    }

    #[test]
    fn only_wefts_are_reached_over_ipv6_and_nobody_encrypted_or_by_another_port() {
        let unusable = |config| Fastdp::new(config).expect_err("it is not usable");
        let far = "[fd00::2]:6783";
        assert!(Fastdp::new(config(far, true)).is_ok());
        assert!(matches!(unusable(config(far, false)), Unusable::NotIpv4(_)));
        let other = unusable(config("192.0.2.2:7000", true));
        assert_eq!(other, Unusable::OtherPort(7000));
        let mut sealed = config("192.0.2.2:6783", true);
        let key = SessionKey::from_bytes([7; 32]);
        sealed.protection = Protection::Sealed(key.into(), Cipher::AesGcm);
        assert_eq!(unusable(sealed), Unusable::Encrypted);
    }
}
