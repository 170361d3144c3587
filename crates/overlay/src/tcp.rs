//! The state machine of the TCP tunnel, the last resort where UDP is blocked (docs/protocol/extensions.md). It is a
//! second TCP connection to the router port, which carries sleeve's datagrams, so that frames never queue in front of
//! the link's own messages. It exists only while an end needs it.
//!
//! ```text
//! dialler                                       acceptor
//!            ◄────── need (link, either way) ──────►
//!            ◄────── token (link) ──────────────────  expects a connection with that token
//!  connects  ─────── token (new connection) ───────►
//!            ◄────── open (link) ───────────────────
//! ```
//!
//! The kernel ends the connection when nothing is acknowledged, so probes only measure the round trip.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use nacl::pair::Entropy;
use wire::ethernet::ETHERNET_HEADER_BYTES as ETHERNET_BYTES;
use wire::sleeve::UDP_PAYLOAD_MAX_BYTES;

use crate::liveness::{RttTimer, TunnelLiveness};
use crate::loss_probe;
use crate::protection::Protection;
use crate::sleeve::params::{SleeveParams, SleeveProbe};
use crate::sleeve::pmtu::{LIVENESS_PROBE_BYTES, overhead_bytes};
use crate::tunnel::{Direction, StreamRequest, Token, TunnelConfig, TunnelOutput};

/// The largest overlay IP packet, in bytes. With sleeve's headers it fits a record.
const MTU_BYTES: usize = 65_400;
/// The bounds of the interval between two tokens, which doubles.
const RETRY_MIN: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(16);
/// How long a connection stays after neither end needs it.
const LINGER: Duration = Duration::from_secs(10);
/// How long a lost connection may take to come back before it stops keeping the link alive.
const HOLD_AFTER: Duration = Duration::from_secs(20);

/// Control tag: whether the sender needs the tunnel; one byte.
const TAG_NEED: u8 = 0;
/// Control tag: the acceptor expects a connection with this token.
const TAG_TOKEN: u8 = 1;
/// Control tag: the acceptor has that connection.
const TAG_OPEN: u8 = 2;
/// Control tag: a probe arrived; one byte that says whether it was small.
const TAG_ANSWER: u8 = 3;
/// Control tag: a loss probe arrived; one byte with its number.
const TAG_LOSS_PROBE: u8 = 4;

/// An event that the data plane reports about a TCP tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TcpEvent {
    /// The data plane has taken over the tunnel's TCP connection.
    Opened,
    /// The connection has ended.
    Closed,
    /// A probe with a frame of this length arrived.
    Probe(usize),
}

/// The state machine of one TCP tunnel.
#[derive(Debug)]
pub struct Tcp {
    config: TunnelConfig,
    tokens: Entropy,
    /// Whether we need it, and whether the other end does.
    needs: [bool; 2],
    /// Whether our data plane has the connection, and whether the other end's has.
    has_stream: [bool; 2],
    established: bool,
    /// For the acceptor, when it sends the next token. For the dialler, the earliest time at which it follows one.
    token_at: Option<Instant>,
    retry: Duration,
    close_at: Option<Instant>,
    hold_at: Option<Instant>,
    stopwatch: RttTimer,
    outputs: VecDeque<TunnelOutput<SleeveProbe>>,
}

impl Tcp {
    /// Prepares a tunnel. The one-time tokens that identify its TCP connections derive from the secret `seed`.
    pub fn new(config: TunnelConfig, seed: &[u8; 32]) -> Self {
        Self {
            config,
            tokens: Entropy::new(seed),
            needs: [false; 2],
            has_stream: [false; 2],
            established: false,
            token_at: None,
            retry: RETRY_MIN,
            close_at: None,
            hold_at: None,
            stopwatch: RttTimer::default(),
            outputs: VecDeque::new(),
        }
    }

    /// Starts the tunnel after the mesh has accepted the connection. It is on hold until it works.
    pub fn confirm(&mut self) {
        self.outputs.push_back(TunnelOutput::OnHold);
    }

    /// Resumes after a handover, instead of [`Self::confirm`]. The previous process's TCP connection ended with it, and
    /// may be needed again.
    pub(crate) fn resume(&mut self, now: Instant) {
        self.hold_at = Some(now + HOLD_AFTER);
    }

    /// Sets whether this end needs the tunnel, which it does when another tunnel is blocked and none works.
    pub fn set_needed(&mut self, is_needed: bool, now: Instant) {
        if std::mem::replace(&mut self.needs[0], is_needed) != is_needed {
            self.say_need();
            self.follow_needs(now);
        }
    }

    /// Handles a control message from the peer's state machine.
    pub fn handle_control(&mut self, tag: u8, body: &[u8], now: Instant) {
        match (tag, body, self.config.outbound) {
            (TAG_NEED, [is_needed], _) => self.needs[1] = *is_needed != 0,
            (TAG_TOKEN, _, true) => self.handle_token(body, now),
            (TAG_OPEN, _, true) => self.has_stream[1] = true,
            (TAG_ANSWER, [0], _) => self.stopwatch.record_ack(self.probe_bytes(), now),
            (TAG_ANSWER, _, _) => drop(self.stopwatch.record_liveness_ack(now)),
            _ => {}
        }
        self.follow_stream(now);
    }

    /// Handles an event from the data plane.
    pub fn handle_event(&mut self, event: TcpEvent, now: Instant) {
        match event {
            TcpEvent::Opened if self.config.outbound => self.has_stream[0] = true,
            TcpEvent::Opened => {
                self.has_stream = [true; 2];
                self.send_control(TAG_OPEN, Vec::new());
            }
            TcpEvent::Closed => self.has_stream[0] = false,
            TcpEvent::Probe(frame_bytes) => {
                self.stopwatch.liveness.heard_at = Some(now);
                if let Some(id) = loss_probe::id(frame_bytes, 0) {
                    return self.send_control(TAG_LOSS_PROBE, vec![id]);
                }
                return self.send_control(
                    TAG_ANSWER,
                    vec![(frame_bytes == LIVENESS_PROBE_BYTES).into()],
                );
            }
        }
        // The other end forgets it in a handover.
        self.say_need();
        self.follow_stream(now);
    }

    /// Sends a probe as large as the bridge's frames, if the tunnel works.
    pub fn probe_now(&mut self, now: Instant) {
        if self.established {
            self.stopwatch.record_probe(self.probe_bytes(), now);
            self.send_probe(self.config.local.mtu_bytes.min(MTU_BYTES) + ETHERNET_BYTES);
        }
    }

    /// Sends a short probe to check that the peer is reachable, if the tunnel works. Returns whether it did.
    pub fn send_liveness_probe(&mut self, now: Instant) -> bool {
        if self.established {
            self.stopwatch.record_liveness_probe(now);
            self.send_probe(LIVENESS_PROBE_BYTES);
        }
        self.established
    }

    /// Returns the loss probe with this number, if the tunnel works. It is always small.
    pub(crate) fn loss_probe(&self, id: u8) -> Option<SleeveProbe> {
        let frame_bytes = loss_probe::frame_bytes(id, false, 0);
        self.established
            .then_some(SleeveProbe::MtuTest { frame_bytes })
    }

    /// Returns the number of the loss probe that a control message acknowledges, if it does.
    pub(crate) fn acknowledged_loss_probe(tag: u8, body: &[u8]) -> Option<u8> {
        body.first().copied().filter(|_| tag == TAG_LOSS_PROBE)
    }

    /// Switches to the connection's new keys.
    pub fn rekey(&mut self, protection: Protection) {
        self.config.protection = protection;
        self.outputs.push_back(TunnelOutput::Changed);
    }

    /// Returns when the peer was last heard, and the round-trip time.
    pub fn liveness(&self) -> TunnelLiveness {
        self.stopwatch.liveness
    }

    /// Runs the timers that have expired.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.hold_at.take_if(|at| *at <= now).is_some() {
            self.outputs.push_back(TunnelOutput::OnHold);
        }
        if self.close_at.take_if(|at| *at <= now).is_some() {
            self.close(now);
        }
        if !self.config.outbound && self.token_at.is_some_and(|at| at <= now) {
            let token: Token = *self.tokens.draw();
            self.outputs
                .push_back(TunnelOutput::Stream(StreamRequest::Expect(token)));
            self.send_control(TAG_TOKEN, token.to_vec());
            self.token_at = Some(now + self.retry);
            self.retry = (self.retry * 2).min(RETRY_MAX);
        }
    }

    /// Returns when to call [`Self::handle_timeout`], and the name of that timer.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let token_at = self.token_at.filter(|_| !self.config.outbound);
        let timers = [token_at, self.close_at, self.hold_at];
        Some((timers.into_iter().flatten().min()?, "TCP tunnel"))
    }

    /// Returns the next pending output.
    pub fn poll_output(&mut self) -> Option<TunnelOutput<SleeveProbe>> {
        self.outputs.pop_front()
    }

    /// Returns the parameters that the data plane needs for this tunnel.
    pub fn params(&self) -> SleeveParams {
        SleeveParams {
            protection: self.config.protection.clone(),
            outbound: self.config.outbound,
            remote_address: Some(self.remote()),
            local_ip: self.config.local_ip,
            mtu_bytes: MTU_BYTES,
            max_payload_bytes: UDP_PAYLOAD_MAX_BYTES,
            exceeds_kernel_mtu: false,
            fragments_arrive: false,
            allows_gso: true,
        }
    }

    fn handle_token(&mut self, body: &[u8], now: Instant) {
        let Some(token) = body
            .try_into()
            .ok()
            .filter(|_| self.token_at.is_none_or(|at| at <= now))
        else {
            return;
        };
        self.token_at = Some(now + RETRY_MIN / 2);
        // The acceptor has lost any connection that we still have.
        self.close(now);
        let request = StreamRequest::Dial(self.remote(), token);
        self.outputs.push_back(TunnelOutput::Stream(request));
    }

    fn close(&mut self, now: Instant) {
        self.has_stream = [false; 2];
        self.outputs
            .push_back(TunnelOutput::Stream(StreamRequest::Close));
        self.follow_stream(now);
    }

    /// Says whether the tunnel works, if that has changed.
    fn follow_stream(&mut self, now: Instant) {
        let works = self.has_stream == [true; 2];
        match (std::mem::replace(&mut self.established, works), works) {
            (false, true) => {
                self.hold_at = None;
                self.outputs
                    .extend([TunnelOutput::Released, TunnelOutput::Established]);
            }
            (true, false) => {
                self.hold_at = Some(now + HOLD_AFTER);
                self.outputs
                    .push_back(TunnelOutput::Blocked(Direction::Both));
            }
            (false, false) | (true, true) => {}
        }
        self.follow_needs(now);
    }

    /// The acceptor decides when there is a connection.
    fn follow_needs(&mut self, now: Instant) {
        if self.config.outbound {
            return;
        }
        let is_needed = self.needs.contains(&true);
        if self.established || !is_needed {
            (self.token_at, self.retry) = (None, RETRY_MIN);
        } else {
            // A connection that is cut as soon as it stands is not made again in a tight loop.
            let pause = if self.hold_at.is_some() {
                RETRY_MIN / 10
            } else {
                Duration::ZERO
            };
            self.token_at.get_or_insert(now + pause);
        }
        let is_idle = self.established && !is_needed;
        self.close_at = is_idle.then(|| self.close_at.unwrap_or(now + LINGER));
    }

    fn remote(&self) -> SocketAddr {
        wire::canonical(self.config.remote_address)
    }

    fn probe_bytes(&self) -> usize {
        let is_sealed = self.config.protection.cipher().is_some();
        self.config.local.mtu_bytes.min(MTU_BYTES) + overhead_bytes(self.remote().ip(), is_sealed)
    }

    fn say_need(&mut self) {
        self.send_control(TAG_NEED, vec![self.needs[0].into()]);
    }

    fn send_probe(&mut self, frame_bytes: usize) {
        self.outputs
            .push_back(TunnelOutput::Probe(SleeveProbe::MtuTest { frame_bytes }));
    }

    fn send_control(&mut self, tag: u8, body: Vec<u8>) {
        self.outputs.push_back(TunnelOutput::Control { tag, body });
    }
}
