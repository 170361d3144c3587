//! The state machine of one sleeve tunnel, Weave Net's UDP encapsulation. It handles heartbeats, establishment, the
//! peer's UDP address, the fragmentation test and path MTU discovery. It decides which heartbeats and probes ("special
//! frames") to send; the data plane builds, encrypts and sends them.
//!
//! Format and timers: docs/protocol/sleeve.md 5 to 7.
//!
//! ```text
//!               heartbeats arrive in both directions
//!  new ── confirm ──► blocked ───────────────────────────────────────────► established
//!                        ▲        a whole round of tests without an answer,     │
//!                        └─────── or nothing arrives though we asked for it ────┘
//!      60 s without a valid heartbeat, or counters used up, in either: failed, for good
//! ```
//!
//! Between Weft peers that have another path, a heartbeat timeout puts the tunnel on hold instead, because the link may
//! live on and the path may recover. The tunnel then sends only heartbeats, until one arrives.
//!
//! Weave Net considers a tunnel established once its own heartbeat is acknowledged, whatever it receives, and never
//! revokes that. Routes need both ends to agree, so one Weft peer suffices to route around a one-way path.

pub mod batches;
pub mod framing;
mod handover;
pub mod params;
pub mod pmtu;
mod quiet;

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use tracing::{debug, info, warn};
use wire::canonical;
use wire::ethernet::ETHERNET_HEADER_BYTES as ETHERNET_BYTES;

use crate::liveness::{RttTimer, TunnelLiveness};
use crate::protection::Protection;
use crate::sleeve::batches::{BatchProbe, BatchProber};
use crate::sleeve::params::{SleeveEvent, SleeveParams, SleeveProbe, SpecialKind};
use crate::sleeve::pmtu::{PathMtu, PmtuOutput};
use crate::starvation::{LATE_THRESHOLD, RECOVERY_TIME};
use crate::ticks::TICK;
use crate::tunnel::{Direction, TunnelConfig, TunnelOutput};

/// The delay after the first heartbeat, which may arrive before the peer has registered the connection.
pub const FIRST_HEARTBEAT: Duration = Duration::from_millis(10);
/// The limit of the heartbeat interval, which doubles until the peer acknowledges a heartbeat.
pub const FAST_HEARTBEAT: Duration = Duration::from_millis(500);
/// The heartbeat interval once the peer has acknowledged one.
pub const SLOW_HEARTBEAT: Duration = Duration::from_secs(10);
/// After this long without a valid heartbeat (six slow intervals), the tunnel fails or is put on hold.
pub const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(60);
/// The heartbeat interval of a tunnel on hold.
const HELD_HEARTBEAT: Duration = Duration::from_secs(5);
/// A tunnel that does not work this long after its start is reported as blocked.
pub const BLOCKED_AFTER: Duration = Duration::from_secs(3);
/// After this long without any datagram from the peer, it is asked over the link to send one.
pub const SILENCE_TIMEOUT: Duration = Duration::from_millis(10_500);
/// The number of such requests before the tunnel counts as blocked.
const ASK_ATTEMPTS: u32 = 3;
/// How long to wait after each request.
const ASK_WAIT: Duration = Duration::from_millis(800);
/// The longest time that an acknowledgement takes on any usable path.
const ANSWER_TIME: Duration = Duration::from_millis(400);
/// The interval between probes for whether IP fragments get through.
pub const FRAGMENTATION_TEST_INTERVAL: Duration = Duration::from_secs(300);

/// Control tag: a heartbeat was heard.
const TAG_ESTABLISHED: u8 = 1;
/// Control tag: a fragmentation test was received.
const TAG_FRAGMENTATION_RECEIVED: u8 = 2;
/// Control tag: a path MTU test was received; body u16 MTU.
pub(crate) const TAG_PMTU_VERIFIED: u8 = 3;

/// Why a sleeve tunnel has failed permanently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SleeveError {
    /// 60 s without a valid heartbeat.
    #[error("timed out waiting for UDP heartbeat")]
    HeartbeatTimeout,
    /// The sequence numbers of this session key are used up.
    #[error("datagram counter exhausted")]
    CounterExhausted,
}

/// An action or notification from a sleeve tunnel's state machine.
pub type SleeveOutput = TunnelOutput<SleeveProbe>;

/// Where a tunnel is in its life.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Prepared,
    Live,
    Failed,
}

/// What is known of the two directions of a path, and what was said about them.
#[derive(Debug, Default)]
struct Directions {
    /// The peer says that it hears us.
    out: bool,
    /// We hear it.
    inward: bool,
    /// Whether it was said that the tunnel works, or which direction does not.
    said: Option<Result<(), Direction>>,
}

/// One sleeve tunnel's state machine.
#[derive(Debug)]
pub struct Sleeve {
    /// The name of the kind of tunnel that is probed, for the log.
    overlay: &'static str,
    config: TunnelConfig,
    state: State,
    address: Option<SocketAddr>,
    directions: Directions,
    /// Whether the peer ever said that it hears us: heartbeats are slow from then on.
    was_acknowledged: bool,
    stack_frag: bool,
    pmtu: PathMtu,
    batches: BatchProber,
    /// Whether the data plane has had a batch to send since the last batch test.
    needs_batches: bool,
    heartbeat_at: Option<Instant>,
    /// Until the next heartbeat, while they are fast.
    heartbeat_wait: Duration,
    /// When a tunnel that was never established is said to be blocked.
    blocked_at: Option<Instant>,
    /// When the peer is asked to say something, once it was heard.
    ask_at: Option<Instant>,
    /// The number of such requests since the peer was last heard.
    asked: u32,
    /// The peer answered a test, or said that it hears us.
    answered_at: Option<Instant>,
    /// When the outbound direction counts as blocked, unless an acknowledgement arrives first.
    silent_at: Option<Instant>,
    /// `None` before it is confirmed, and while it is on hold.
    dead_at: Option<Instant>,
    fragmentation_test_at: Option<Instant>,
    fragments_tested_at: Option<Instant>,
    /// The fragmentation tests since the last one that was answered.
    unanswered_fragment_tests: u32,
    stopwatch: RttTimer,
    outputs: VecDeque<SleeveOutput>,
}

impl Sleeve {
    /// Prepares a tunnel; nothing is sent before [`Self::confirm`].
    pub fn new(config: TunnelConfig) -> Self {
        let is_encrypted = config.protection.cipher().is_some();
        let pmtu = PathMtu::new(config.remote_address.ip(), is_encrypted);
        Self::with_pmtu(config, pmtu, "sleeve")
    }

    /// Like [`Self::new`], with the given path MTU discovery. WireGuard tunnels use it to probe their paths.
    pub(crate) fn with_pmtu(config: TunnelConfig, pmtu: PathMtu, overlay: &'static str) -> Self {
        let remote = canonical(config.remote_address);
        let punched = config
            .punched_port
            .map(|port| SocketAddr::new(remote.ip(), port));
        Self {
            overlay,
            state: State::Prepared,
            address: punched.or_else(|| config.outbound.then_some(remote)),
            directions: Directions::default(),
            was_acknowledged: false,
            stack_frag: false,
            pmtu: pmtu.with_idle_ticks(config.idle_ticks),
            batches: BatchProber::default(),
            needs_batches: false,
            heartbeat_at: None,
            heartbeat_wait: FIRST_HEARTBEAT,
            blocked_at: None,
            ask_at: None,
            asked: 0,
            answered_at: None,
            silent_at: None,
            dead_at: None,
            fragmentation_test_at: None,
            fragments_tested_at: None,
            unanswered_fragment_tests: 0,
            stopwatch: RttTimer::default(),
            outputs: VecDeque::new(),
            config,
        }
    }

    /// Starts heartbeats and the heartbeat timeout. Called after the mesh has accepted the connection.
    pub fn confirm(&mut self, now: Instant) {
        if self.state != State::Prepared {
            return;
        }
        self.state = State::Live;
        self.dead_at = Some(now + HEARTBEAT_TIMEOUT);
        self.blocked_at = Some(now + BLOCKED_AFTER);
        self.start_heartbeats(now);
    }

    /// Handles an event from the data plane.
    pub fn handle_event(&mut self, event: SleeveEvent, now: Instant) {
        match event {
            SleeveEvent::Special { from, kind } => self.handle_special(from, kind, now),
            SleeveEvent::TooBig { path_mtu_bytes } => self.handle_too_big(path_mtu_bytes, now),
            SleeveEvent::Busy => self.handle_busy(now),
            SleeveEvent::BatchNeeded => self.handle_batch_needed(now),
            SleeveEvent::BatchRefused => self.handle_batch_refused(now),
            SleeveEvent::CounterExhausted => self.handle_counter_exhausted(),
        }
    }

    /// Handles an authenticated heartbeat or probe from the peer.
    pub fn handle_special(&mut self, from: SocketAddr, kind: SpecialKind, now: Instant) {
        if !self.is_live() {
            return;
        }
        match kind {
            SpecialKind::Heartbeat { connection_uid } => {
                self.handle_heartbeat(canonical(from), connection_uid, now);
            }
            SpecialKind::FragmentationTest => {
                self.hear(now);
                self.send_control(TAG_FRAGMENTATION_RECEIVED, Vec::new());
            }
            SpecialKind::MtuTest { frame_bytes } => {
                self.hear(now);
                let mtu = frame_bytes.saturating_sub(ETHERNET_BYTES);
                let mtu = u16::try_from(mtu).unwrap_or(u16::MAX);
                self.send_control(TAG_PMTU_VERIFIED, mtu.to_be_bytes().to_vec());
            }
        }
    }

    /// Handles a DF datagram that the kernel refused as too big. `path_mtu_bytes` is the kernel's path MTU.
    pub fn handle_too_big(&mut self, path_mtu_bytes: usize, now: Instant) {
        if self.is_live() {
            self.pmtu.handle_too_big(path_mtu_bytes, now);
            self.drain_pmtu(now);
        }
    }

    /// Records that the tunnel carries traffic, so that its path is probed more often.
    pub fn handle_busy(&mut self, now: Instant) {
        if !self.is_live() {
            return;
        }
        self.pmtu.handle_busy(now);
        if self.is_quiet() {
            self.schedule_fragmentation_test(now);
        } else {
            self.batches.handle_busy(now);
        }
    }

    /// Handles the report that the outgoing device does not accept GSO batches.
    pub fn handle_batch_refused(&mut self, now: Instant) {
        if self.is_live() && self.batches.handle_refused(now) {
            self.outputs.push_back(SleeveOutput::Changed);
        }
    }

    /// Fails the tunnel because the data plane has run out of sequence numbers.
    pub fn handle_counter_exhausted(&mut self) {
        if self.is_live() {
            self.fail(SleeveError::CounterExhausted);
        }
    }

    /// Handles a control message from the peer's sleeve tunnel.
    pub fn handle_control(&mut self, tag: u8, body: &[u8], now: Instant) {
        if !self.is_live() {
            return;
        }
        match tag {
            TAG_ESTABLISHED => self.handle_established(now),
            TAG_FRAGMENTATION_RECEIVED => {
                self.handle_answer(now);
                self.note_fragments_arrived();
                if !self.stack_frag {
                    self.stack_frag = true;
                    self.outputs.push_back(SleeveOutput::Changed);
                }
            }
            TAG_PMTU_VERIFIED => match body {
                [high, low, ..] => {
                    self.handle_answer(now);
                    let mtu = usize::from(u16::from_be_bytes([*high, *low]));
                    let packet_bytes = self.pmtu.packet_bytes(mtu);
                    self.stopwatch.record_ack(packet_bytes, now);
                    if mtu + ETHERNET_BYTES == pmtu::LIVENESS_PROBE_BYTES {
                        self.stopwatch.record_liveness_ack(now);
                    }
                    if self.batches.handle_ack(mtu, now) {
                        self.outputs.push_back(SleeveOutput::Changed);
                    }
                    self.pmtu.handle_ack(mtu, now);
                    self.drain_pmtu(now);
                }
                [] | [_] => info!(
                    peer = self.config.remote_label,
                    "received truncated MTUTestAck"
                ),
            },
            _ => info!(
                peer = self.config.remote_label,
                tag, "ignoring unknown control message tag"
            ),
        }
    }

    /// Sends a small and a full-size probe now, to check on demand whether the tunnel works.
    pub fn probe_now(&mut self, now: Instant) {
        if !self.is_live() {
            return;
        }
        let frame_bytes = pmtu::LIVENESS_PROBE_BYTES;
        self.send_probe(SleeveProbe::MtuTest { frame_bytes });
        if let Some(size) = self.pmtu.full_probe_size() {
            self.stopwatch
                .record_probe(self.pmtu.packet_bytes(size), now);
            let frame_bytes = size + ETHERNET_BYTES;
            self.send_probe(SleeveProbe::MtuTest { frame_bytes });
        }
    }

    /// Switches to the connection's new keys.
    pub fn rekey(&mut self, protection: Protection) {
        self.config.protection = protection;
        self.outputs.push_back(SleeveOutput::Changed);
    }

    /// Returns when the peer was last heard, and the round-trip time.
    pub fn liveness(&self) -> TunnelLiveness {
        self.stopwatch.liveness
    }

    /// Makes the next [`Self::handle_timeout`] probe again instead of giving up. Called after CPU starvation.
    pub fn postpone_failure(&mut self, now: Instant) {
        if !self.is_live() || self.is_on_hold() {
            return;
        }
        // Only if this very timer is late, so that a daemon that is always starved still drops a dead path.
        if self.dead_at.is_some_and(|at| now > at + LATE_THRESHOLD) {
            self.dead_at = Some(now + RECOVERY_TIME);
        }
        if self.blocked_at.is_some_and(|at| at <= now) {
            self.blocked_at = Some(now + ASK_WAIT);
        }
        if self.directions.inward {
            self.asked = self.asked.min(ASK_ATTEMPTS - 1);
        }
        self.stopwatch.forget_liveness_probe();
        self.pmtu.postpone_failure();
        self.batches.postpone_failure();
        if self.silent_at.is_some_and(|at| at <= now) {
            self.silent_at = Some(now + ANSWER_TIME);
            self.recheck_path(now);
        }
    }

    /// Runs the timers that have expired.
    pub fn handle_timeout(&mut self, now: Instant) {
        if !self.is_live() {
            return;
        }
        if self.dead_at.take_if(|at| *at <= now).is_some() {
            if self.config.paths.is_none() && self.config.tcp_seed.is_none() {
                return self.fail(SleeveError::HeartbeatTimeout);
            }
            self.hold();
        }
        if let Some(at) = self.heartbeat_at.filter(|at| *at <= now) {
            self.send_heartbeat();
            let interval = self.next_heartbeat_interval();
            self.heartbeat_at = Some(match self.config.idle_ticks {
                Some(ticks) if interval >= TICK => ticks.last_within(now, interval),
                Some(_) | None => next_tick(at, interval, now),
            });
        }
        if self.is_on_hold() {
            return;
        }
        if self.blocked_at.is_some_and(|at| at <= now) {
            self.blocked_at = None;
            self.say_directions();
        }
        if self.ask_at.is_some_and(|at| at <= now) {
            self.ask(now);
        }
        if self.silent_at.is_some_and(|at| at <= now) {
            self.lose_way_out();
        }
        if let Some(at) = self.fragmentation_test_at.filter(|at| *at <= now) {
            self.send_fragmentation_test(now);
            if !self.is_quiet() {
                self.fragmentation_test_at = Some(next_tick(at, FRAGMENTATION_TEST_INTERVAL, now));
            }
        }
        if self.tests_batches() {
            self.handle_batch_timeout(now);
        }
        self.pmtu.handle_timeout(now);
        self.drain_pmtu(now);
    }

    fn handle_batch_timeout(&mut self, now: Instant) {
        let (test, is_refused) = self.batches.handle_timeout(now);
        self.try_batches(test);
        if is_refused {
            warn!(
                peer = self.config.remote_label,
                "batched UDP datagrams are dropped, which reduces throughput; check whether a firewall drops large packets"
            );
            self.outputs.push_back(SleeveOutput::Changed);
        }
    }

    /// Returns when to call [`Self::handle_timeout`], and the name of that timer.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        if !self.is_live() {
            return None;
        }
        if self.is_on_hold() {
            return self.heartbeat_at.map(|at| (at, "sleeve heartbeat"));
        }
        let batches_at = self.batches.poll_timeout().filter(|_| self.tests_batches());
        let timers = [
            (self.dead_at, "sleeve heartbeat timeout"),
            (self.heartbeat_at, "sleeve heartbeat"),
            (self.blocked_at, "sleeve establishment"),
            (self.ask_at, "sleeve silence"),
            (self.silent_at, "sleeve without an answer"),
            (self.fragmentation_test_at, "sleeve fragmentation test"),
            (self.pmtu.poll_timeout(), "sleeve path MTU test"),
            (batches_at, "sleeve batch test"),
        ];
        timers
            .into_iter()
            .filter_map(|(at, what)| Some((at?, what)))
            .min()
    }

    /// Returns the next pending output.
    pub fn poll_output(&mut self) -> Option<SleeveOutput> {
        self.outputs.pop_front()
    }

    /// Returns the parameters that the data plane needs for this tunnel.
    pub fn params(&self) -> SleeveParams {
        SleeveParams {
            protection: self.config.protection.clone(),
            outbound: self.config.outbound,
            remote_address: self.address,
            local_ip: self.config.local_ip,
            mtu_bytes: self.pmtu.mtu_bytes(),
            max_payload_bytes: self.pmtu.max_payload_bytes(),
            exceeds_kernel_mtu: self.pmtu.exceeds_kernel_mtu(),
            fragments_arrive: self.stack_frag && self.pmtu.kernel_may_fragment(),
            allows_gso: self.batches.allows_gso(),
        }
    }

    /// Returns the peer's UDP address, once it is known.
    pub fn remote_address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Returns the overlay MTU in bytes.
    pub fn mtu_bytes(&self) -> usize {
        self.pmtu.mtu_bytes()
    }

    /// Returns the largest UDP payload of a DF datagram in bytes.
    pub fn max_payload_bytes(&self) -> usize {
        self.pmtu.max_payload_bytes()
    }

    /// Returns the verified underlay path MTU in bytes, once it is known.
    pub fn path_mtu_bytes(&self) -> Option<usize> {
        let ip = self.address?.ip();
        let headers = pmtu::underlay_header_bytes(ip);
        let is_known = self.was_acknowledged && self.pmtu.is_settled();
        is_known.then(|| self.pmtu.max_payload_bytes() + headers)
    }

    /// Returns whether probes showed a larger path MTU than the one that the kernel has cached.
    pub fn exceeds_kernel_mtu(&self) -> bool {
        self.pmtu.exceeds_kernel_mtu()
    }

    /// Returns whether the path delivers single datagrams but drops GSO batches.
    pub fn drops_gso_batches(&self) -> bool {
        self.batches.drops_gso_batches()
    }

    /// Returns whether IP fragmentation was seen to work end to end since the last test.
    pub fn fragments_arrive(&self) -> bool {
        self.stack_frag
    }

    fn is_live(&self) -> bool {
        self.state == State::Live
    }

    fn is_on_hold(&self) -> bool {
        self.dead_at.is_none()
    }

    /// Puts the tunnel on hold after a heartbeat timeout, because the link may have another tunnel.
    fn hold(&mut self) {
        (self.blocked_at, self.silent_at) = (None, None);
        self.directions.inward = false;
        self.say_directions();
        self.outputs.push_back(SleeveOutput::OnHold);
    }

    /// Sends a heartbeat now and restarts the fast heartbeat schedule.
    pub(crate) fn start_heartbeats(&mut self, now: Instant) {
        self.send_heartbeat();
        self.heartbeat_wait = FIRST_HEARTBEAT;
        self.heartbeat_at = Some(now + FIRST_HEARTBEAT);
    }

    fn next_heartbeat_interval(&mut self) -> Duration {
        if self.is_on_hold() {
            return HELD_HEARTBEAT;
        }
        if self.was_acknowledged {
            return SLOW_HEARTBEAT;
        }
        self.heartbeat_wait = (self.heartbeat_wait * 2).min(FAST_HEARTBEAT);
        self.heartbeat_wait
    }

    /// Records a datagram from the peer. It counts only after the first heartbeat, or the one that ends a hold.
    fn hear(&mut self, now: Instant) {
        self.stopwatch.liveness.heard_at = Some(now);
        if self.ask_at.is_none() || self.is_on_hold() {
            return;
        }
        self.asked = 0;
        self.ask_at = Some(now + SILENCE_TIMEOUT);
        if !self.directions.inward {
            self.directions.inward = true;
            self.say_directions();
        }
    }

    /// Repeats "established" after a silence. That makes the peer repeat its probes, even if it is Weave Net.
    fn ask(&mut self, now: Instant) {
        let wait = if self.asked < ASK_ATTEMPTS {
            ASK_WAIT
        } else {
            self.directions.inward = false;
            self.say_directions();
            SLOW_HEARTBEAT
        };
        self.asked += 1;
        self.ask_at = Some(now + wait);
        self.send_control(TAG_ESTABLISHED, Vec::new());
    }

    /// The peer says that something of ours arrived.
    fn handle_answer(&mut self, now: Instant) {
        self.answered_at = Some(now);
        self.silent_at = None;
        if self.was_acknowledged && !self.directions.out {
            self.directions.out = true;
            self.say_directions();
        }
    }

    /// Handles a round of probes without an answer. If another probe was answered meanwhile, probes again and counts
    /// from then.
    fn handle_silence(&mut self, now: Instant) {
        let is_recent = |at: &Instant| now.saturating_duration_since(*at) < pmtu::ROUND_TIME;
        if let Some(at) = self.answered_at.filter(is_recent) {
            self.silent_at = Some((at + pmtu::ROUND_TIME).max(now + ANSWER_TIME));
            self.pmtu.recheck_path(now);
        } else {
            self.lose_way_out();
        }
    }

    /// Marks the outbound direction as blocked.
    fn lose_way_out(&mut self) {
        self.silent_at = None;
        // Only by a heartbeat does the peer learn where we are now.
        self.send_heartbeat();
        self.batches.reset();
        if self.directions.out {
            self.directions.out = false;
            self.say_directions();
        }
    }

    /// Reports whether the tunnel works, if that has changed. A new tunnel gets `BLOCKED_AFTER` first.
    fn say_directions(&mut self) {
        let works = match (self.directions.out, self.directions.inward) {
            (true, true) => Ok(()),
            (true, false) => Err(Direction::Inward),
            (false, true) => Err(Direction::Outward),
            (false, false) if self.was_acknowledged && self.ask_at.is_some() => {
                Err(Direction::Both)
            }
            // The acceptor does not know where to send until it has received a datagram.
            (false, false) if self.config.outbound => Err(Direction::Outward),
            (false, false) => Err(Direction::Inward),
        };
        if self.directions.said == Some(works) || (works.is_err() && self.blocked_at.is_some()) {
            return;
        }
        self.directions.said = Some(works);
        self.outputs.push_back(match works {
            Ok(()) => {
                self.blocked_at = None;
                SleeveOutput::Established
            }
            Err(direction) => SleeveOutput::Blocked(direction),
        });
    }

    fn handle_heartbeat(&mut self, from: SocketAddr, connection_uid: u64, now: Instant) {
        if connection_uid != self.config.uid {
            debug!(
                peer = self.config.remote_label,
                "ignoring heartbeat of another connection"
            );
            return;
        }
        let known = self.address;
        if known != Some(from) {
            if known.is_some() {
                info!(peer = self.config.remote_label, address = %from, "peer UDP address changed");
            }
            self.move_to(from, now);
        }
        if known.is_none() {
            self.start_heartbeats(now);
        }
        if self.ask_at.is_none() {
            self.send_control(TAG_ESTABLISHED, Vec::new());
            self.ask_at = Some(now + SILENCE_TIMEOUT);
        }
        if self.dead_at.replace(now + HEARTBEAT_TIMEOUT).is_none() {
            self.outputs.push_back(SleeveOutput::Released);
            self.send_heartbeat();
        }
        self.hear(now);
    }

    /// Takes a new remote address. Another address family is another overhead, so the path MTU is
    /// found anew; any other address may be another path, so it is confirmed.
    fn move_to(&mut self, address: SocketAddr, now: Instant) {
        let reference = self
            .address
            .unwrap_or_else(|| canonical(self.config.remote_address));
        self.address = Some(address);
        self.silent_at = None;
        self.batches.reset();
        self.outputs.push_back(SleeveOutput::Changed);
        if same_family(reference.ip(), address.ip()) {
            self.pmtu.recheck_path(now);
        } else {
            self.pmtu = self.pmtu.for_address(address.ip());
            if self.was_acknowledged {
                self.pmtu.discover(now);
            }
        }
        self.drain_pmtu(now);
    }

    fn handle_established(&mut self, now: Instant) {
        if self.was_acknowledged {
            // The peer receives nothing, and asks whether and where we are still reachable.
            self.send_heartbeat();
        } else {
            self.was_acknowledged = true;
            self.heartbeat_at = Some(now + SLOW_HEARTBEAT);
            self.handle_answer(now);
        }
        if self.is_quiet() {
            // For a tunnel that stands by, this is the only sign that its datagrams are lost.
            self.pmtu.recheck_path(now);
        } else {
            let next = now + FRAGMENTATION_TEST_INTERVAL;
            self.fragmentation_test_at.get_or_insert(next);
            self.send_fragmentation_test(now);
        }
        self.pmtu.discover(now);
        self.drain_pmtu(now);
    }

    fn drain_pmtu(&mut self, now: Instant) {
        while let Some(output) = self.pmtu.poll_output() {
            match output {
                PmtuOutput::Changed => {
                    self.batches.set_mtu(self.pmtu.mtu_bytes());
                    self.outputs.push_back(SleeveOutput::Changed);
                }
                PmtuOutput::Test { frame_bytes } => {
                    let size = frame_bytes - ETHERNET_BYTES;
                    if self.pmtu.is_confirming(size) {
                        self.stopwatch
                            .record_probe(self.pmtu.packet_bytes(size), now);
                    }
                    self.send_probe(SleeveProbe::MtuTest { frame_bytes });
                }
                PmtuOutput::Silent => self.handle_silence(now),
                PmtuOutput::Verified => {
                    let mtu = self.pmtu.mtu_bytes();
                    info!(
                        peer = self.config.remote_label,
                        overlay = self.overlay,
                        mtu,
                        "effective MTU verified"
                    );
                }
            }
        }
        self.test_fragments_if_needed(now);
        if self.directions.out && self.batches.needs_first_probe() && self.is_ready_for_batch_test()
        {
            let (mtu, payload) = (self.pmtu.mtu_bytes(), self.pmtu.max_payload_bytes());
            let test = self.batches.start(mtu, payload, now);
            self.try_batches(test);
            if self.batches.allows_gso() {
                self.outputs.push_back(SleeveOutput::Changed);
            }
        }
    }

    fn try_batches(&mut self, test: Option<BatchProbe>) {
        if let Some(test) = test {
            self.needs_batches = false;
            self.send_probe(SleeveProbe::Batch(test));
        }
    }

    fn send_heartbeat(&mut self) {
        self.send_probe(SleeveProbe::Heartbeat {
            connection_uid: self.config.uid,
        });
    }

    fn send_fragmentation_test(&mut self, now: Instant) {
        self.fragments_tested_at = Some(now);
        self.expect_fragments(now);
        if self.stack_frag {
            self.stack_frag = false;
            self.outputs.push_back(SleeveOutput::Changed);
        }
        self.send_probe(SleeveProbe::FragmentationTest);
    }

    fn send_probe(&mut self, kind: SleeveProbe) {
        if self.address.is_some() {
            self.outputs.push_back(SleeveOutput::Probe(kind));
        }
    }

    fn send_control(&mut self, tag: u8, body: Vec<u8>) {
        self.outputs.push_back(SleeveOutput::Control { tag, body });
    }

    fn fail(&mut self, error: SleeveError) {
        self.state = State::Failed;
        self.outputs
            .push_back(SleeveOutput::Failed(error.to_string()));
    }
}

/// Returns the tick after `last`, keeping the phase unless time jumped over it.
fn next_tick(last: Instant, interval: Duration, now: Instant) -> Instant {
    let next = last + interval;
    if next > now { next } else { now + interval }
}

fn same_family(a: IpAddr, b: IpAddr) -> bool {
    a.is_ipv4() == b.is_ipv4()
}

#[cfg(test)]
mod tests;
