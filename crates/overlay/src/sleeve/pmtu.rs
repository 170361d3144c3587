//! Path MTU discovery for one tunnel. It starts from the kernel's ICMP-based path MTU (RFC 1191, RFC 8201) and verifies
//! it with acknowledged probes, in the manner of packetization layer PMTUD (RFC 4821, RFC 8899): it detects black
//! holes, searches below them, confirms the result periodically and probes for growth. States and timers are Weft's
//! own, several sizes are probed at once, and acknowledgements use the TCP link. The module is pure; `sleeve` sends the
//! probes.
//!
//! Probe frames, acknowledgements and timers: docs/protocol/sleeve.md 5 and 6. Every peer acknowledges a probe of any
//! size and keeps no state about it, so repeated and parallel probes are compatible with Weave Net.
//!
//! ```text
//!            kernel's report            top answered
//!  unknown ───────────────► claim ──────────────────────► settled ◄──────────┐
//!                             │ not, but a smaller one       │ every 5 s      │ top answered, or
//!                             ▼                              ▼                │ nothing at all
//!       ┌─ good + 1 < bad   refine ◄────────────────────── confirm ───────────┤
//!       └───────────────────► │        only a smaller one    │ top answered,  │ nothing
//!                             ▼                              ▼ every 30 s on  │ larger
//!                          settled ◄── something larger ── grow ──────────────┘
//! ```
//!
//! Between Weft peers, an idle path is confirmed every five minutes in place of every 5 s.
//!
//! A *round* probes several sizes together, in 8 attempts within 2.55 s. An unanswered size then counts as too big if a
//! smaller one was answered. If none was, the path is down, which says nothing about its MTU. From the sixth attempt
//! on, a claim or confirmation also probes smaller sizes, so that a working size is known as soon as the round ends.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use wire::ethernet::ETHERNET_HEADER_BYTES as ETHERNET_BYTES;
use wire::handover::{Reader, Writer};
use wire::sleeve::{
    FRAGMENTATION_TEST_BYTES, HEARTBEAT_BYTES, PMTU_DISCOVERY_BYTES, UDP_PAYLOAD_MAX_BYTES,
    UNDERLAY_IPV4_BYTES, UNDERLAY_IPV6_BYTES,
};

use crate::ticks::{FULL_PROBE_INTERVAL, Ticks};

/// MTU of the overlay before anything is known, in bytes.
pub const INITIAL_MTU_BYTES: usize = 65535;
/// The delay from the last acknowledgement to the next confirmation of a verified MTU.
pub const CONFIRM_INTERVAL: Duration = Duration::from_secs(5);
/// The confirmation interval while the tunnel carries traffic.
pub const BUSY_CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before the next round of MTU probes, after a round in which none was acknowledged.
pub const SILENT_PAUSE: Duration = Duration::from_secs(1);
/// The duration of a round of MTU probes, with all retransmissions, if they are not acknowledged.
pub const ROUND_TIME: Duration = Duration::from_millis(2550);
/// The longest time for which large packets are lost after the path MTU shrinks without an ICMP error (a black hole):
/// three rounds of probes, or the confirmation interval and one round.
pub const BLACK_HOLE_MAX: Duration = Duration::from_millis(7650);
/// The delay from the last MTU change to a probe for a larger one, which follows the next confirmation.
pub const GROWTH_INTERVAL: Duration = Duration::from_secs(30);
/// The upper limit of the interval between probes for a larger MTU, which doubles after each failure.
pub const GROWTH_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Underlay MTUs that are common, bytes of IP packet, ascending.
const COMMON_BYTES: [usize; 15] = [
    576, 1006, 1280, 1400, 1420, 1440, 1450, 1460, 1480, 1492, 1500, 4352, 9000, 9216, 65535,
];
/// What any IPv4 path is taken to carry (RFC 791: every host accepts it), bytes of IP packet.
const FLOOR_IPV4_BYTES: usize = 576;
/// What any IPv6 path carries (RFC 8200), bytes of IP packet.
const FLOOR_IPV6_BYTES: usize = 1280;
/// Smallest MTU ever taken from a report: what each IPv4 link must carry. Keeps test frames longer
/// than heartbeats whatever a report says.
const REPORT_FLOOR_BYTES: usize = 68;
/// Smallest growth that is looked for between common sizes, in bytes.
const GROWTH_STEP_BYTES: usize = 16;
/// Sends of one test before its size counts as too big.
const ATTEMPTS_MAX: u32 = 8;
/// From this attempt on a round asks for smaller sizes too.
const LADDER_ATTEMPT: u32 = 6;
/// Attempts in which larger sizes are looked for; a lost one is asked for again in the next round.
const GROWTH_ATTEMPTS: [u32; 3] = [1, 5, 7];
/// Wait after the first send of a test; doubles with each.
const FIRST_WAIT: Duration = Duration::from_millis(10);
/// Sizes tested together while refining.
const REFINE_SIZES: usize = 7;
/// The frame length of a liveness probe, which is small enough for any path.
pub(crate) const LIVENESS_PROBE_BYTES: usize = HEARTBEAT_BYTES + 1;

const _: () = assert!(REPORT_FLOOR_BYTES + ETHERNET_BYTES > LIVENESS_PROBE_BYTES);

/// Returns the size in bytes of the underlay IP and UDP headers towards this address.
pub fn underlay_header_bytes(remote: IpAddr) -> usize {
    if is_ipv6(remote) {
        UNDERLAY_IPV6_BYTES
    } else {
        UNDERLAY_IPV4_BYTES
    }
}

/// Returns sleeve's encapsulation overhead: the size of the underlay IP packet minus that of the overlay one.
pub fn overhead_bytes(remote: IpAddr, encrypted: bool) -> usize {
    wire::sleeve::overhead_bytes(encrypted, is_ipv6(remote))
}

fn is_ipv6(remote: IpAddr) -> bool {
    remote.to_canonical().is_ipv6()
}

/// An action or notification from [`PathMtu`], to be handled in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PmtuOutput {
    /// The MTU changed. Publish it before sending later probes.
    Changed,
    /// Send a probe of this length with DF set.
    Test {
        /// The length of the Ethernet frame in bytes.
        frame_bytes: usize,
    },
    /// A search has ended with an MTU that differs from the previous one.
    Verified,
    /// No probe of a whole round was acknowledged, whatever its size, so the path is down.
    Silent,
}

/// What a round is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// Verifies the MTU that the kernel reported, which is used meanwhile.
    Claim,
    /// Verifies that the path still carries the current MTU.
    Confirm,
    /// Searches between a size that works and one that does not.
    Refine,
    /// Probes for a larger MTU.
    Grow,
}

/// Sizes under test.
#[derive(Debug)]
struct Round {
    purpose: Purpose,
    /// The largest of a claim or confirmation.
    top: usize,
    /// Sizes above the largest answered one that wait for an answer, ascending.
    open: Vec<usize>,
    /// The largest answered.
    best: Option<usize>,
    attempts: u32,
    deadline: Instant,
}

/// The path MTU discovery of one tunnel. All sizes are overlay MTUs unless named otherwise.
///
/// Invariant: the MTU in use is the one that the kernel reported while that is being verified. Otherwise it is a size
/// that the peer acknowledged, or the minimum if it acknowledged none.
#[derive(Debug)]
pub struct PathMtu {
    underlay_header: usize,
    overhead: usize,
    floor: usize,
    mtu: usize,
    max_payload: usize,
    /// The kernel's last report.
    reported: Option<usize>,
    good: usize,
    bad: usize,
    announced: Option<usize>,
    round: Option<Round>,
    /// When the MTU in use, or more, was last answered.
    heard_at: Option<Instant>,
    confirm_at: Option<Instant>,
    /// The ticks of confirmations while there is no traffic, if they are rare then.
    quiet: Option<Ticks>,
    /// Whether traffic was seen to depend on the path since the last round began.
    is_busy: bool,
    /// Whether the MTU in use is what was answered last.
    is_settled: bool,
    grow_at: Option<Instant>,
    growth_interval: Duration,
    outputs: VecDeque<PmtuOutput>,
}

impl PathMtu {
    /// Creates the state for an unprobed sleeve path to `remote`.
    pub fn new(remote: IpAddr, encrypted: bool) -> Self {
        Self::with_overhead(remote, overhead_bytes(remote, encrypted))
    }

    /// Like [`Self::new`], for an encapsulation with this overhead in bytes.
    pub fn with_overhead(remote: IpAddr, overhead: usize) -> Self {
        let floor = if is_ipv6(remote) {
            FLOOR_IPV6_BYTES
        } else {
            FLOOR_IPV4_BYTES
        };
        Self {
            underlay_header: underlay_header_bytes(remote),
            overhead,
            floor: floor - overhead,
            mtu: INITIAL_MTU_BYTES,
            max_payload: UDP_PAYLOAD_MAX_BYTES,
            reported: None,
            good: INITIAL_MTU_BYTES,
            bad: INITIAL_MTU_BYTES + 1,
            announced: None,
            round: None,
            heard_at: None,
            confirm_at: None,
            quiet: None,
            is_busy: false,
            is_settled: false,
            grow_at: None,
            growth_interval: GROWTH_INTERVAL,
            outputs: VecDeque::new(),
        }
    }

    /// Returns fresh state for the same encapsulation towards another address.
    pub fn for_address(&self, remote: IpAddr) -> Self {
        let overhead = self.overhead - self.underlay_header + underlay_header_bytes(remote);
        Self::with_overhead(remote, overhead).with_idle_ticks(self.quiet)
    }

    /// Sets the timer ticks that idle tunnels share. With them, an idle path's MTU is confirmed only every five
    /// minutes.
    #[must_use]
    pub fn with_idle_ticks(self, quiet: Option<Ticks>) -> Self {
        Self { quiet, ..self }
    }

    /// Serialises the current MTU and the kernel's last report for a handover.
    pub(super) fn save_state(&self, out: &mut Writer) {
        out.put(&(self.mtu, self.reported)).put(&self.is_settled);
    }

    /// Restores the MTU from a handover, and schedules its confirmation.
    pub(super) fn resume(&mut self, from: &mut Reader<'_>, now: Instant) -> Option<()> {
        let mtu;
        ((mtu, self.reported), self.is_settled) = from.take()?;
        if (REPORT_FLOOR_BYTES..INITIAL_MTU_BYTES).contains(&mtu) {
            self.set_limits(mtu);
            self.outputs.clear();
            (self.good, self.announced) = (testable(mtu), Some(mtu));
            (self.confirm_at, self.grow_at) = (Some(now), Some(now + GROWTH_INTERVAL));
        }
        Some(())
    }

    /// Returns the overlay MTU to forward with, in bytes.
    pub fn mtu_bytes(&self) -> usize {
        self.mtu
    }

    /// Returns the largest UDP payload of a DF datagram in bytes.
    pub fn max_payload_bytes(&self) -> usize {
        self.max_payload
    }

    /// Returns whether probes showed a larger MTU than the kernel has cached. The kernel remembers an old
    /// "fragmentation needed" for ten minutes.
    pub fn exceeds_kernel_mtu(&self) -> bool {
        self.reported.is_some_and(|reported| self.mtu > reported)
    }

    /// Returns whether fragments that the kernel sizes by its cached path MTU get through. They do not if probes showed
    /// a smaller MTU.
    pub fn kernel_may_fragment(&self) -> bool {
        self.reported.is_none_or(|reported| self.mtu >= reported)
    }

    /// Returns whether the current MTU is verified and no round is running.
    pub fn is_settled(&self) -> bool {
        self.is_settled && self.round.is_none()
    }

    /// Returns whether the current MTU is verified, even if it is being confirmed or a larger one is being probed.
    pub fn is_known(&self) -> bool {
        let is_routine = |round: &Round| matches!(round.purpose, Purpose::Confirm | Purpose::Grow);
        self.is_settled && self.round.as_ref().is_none_or(is_routine)
    }

    /// Returns the overlay packet size of a probe for the current MTU, or `None` while the MTU is unknown.
    pub fn full_probe_size(&self) -> Option<usize> {
        (self.mtu < INITIAL_MTU_BYTES).then(|| testable(self.mtu))
    }

    /// Returns whether the running round verifies exactly this size, rather than searching for another.
    pub fn is_confirming(&self, size: usize) -> bool {
        self.round.as_ref().is_some_and(|round| {
            round.top == size && matches!(round.purpose, Purpose::Claim | Purpose::Confirm)
        })
    }

    /// Returns the size in bytes of the underlay IP packet that carries an overlay packet of this size.
    pub fn packet_bytes(&self, size: usize) -> usize {
        size + self.overhead
    }

    /// Returns when to call [`Self::handle_timeout`].
    pub fn poll_timeout(&self) -> Option<Instant> {
        match &self.round {
            Some(round) => Some(round.deadline),
            None => self.confirm_at,
        }
    }

    /// Returns the next pending output.
    pub fn poll_output(&mut self) -> Option<PmtuOutput> {
        self.outputs.pop_front()
    }

    /// Starts discovery on a working tunnel. An oversized probe makes the kernel report its path MTU.
    pub fn discover(&mut self, now: Instant) {
        if self.reported.is_none() && self.round.is_none() {
            let top = PMTU_DISCOVERY_BYTES - ETHERNET_BYTES;
            self.good = top;
            self.start(Purpose::Claim, vec![top], now);
        } else {
            self.send_discovery();
        }
    }

    /// Confirms the current MTU at once, because the path may have changed.
    pub fn recheck_path(&mut self, now: Instant) {
        if self.round.is_none() && self.confirm_at.is_some() {
            self.confirm(now);
        }
    }

    /// Records that the tunnel carries traffic, which brings the next confirmation forward.
    pub fn handle_busy(&mut self, now: Instant) {
        self.is_busy = true;
        if self.round.is_none() && self.confirm_at.is_some() {
            self.schedule_confirmation(now);
        }
    }

    /// Handles a DF datagram that the kernel refused. `path_mtu_bytes` is the kernel's path MTU, including the IP
    /// header. A report above the current MTU does not raise it: growth is probed independently of the kernel.
    pub fn handle_too_big(&mut self, path_mtu_bytes: usize, now: Instant) {
        let reported = path_mtu_bytes
            .saturating_sub(self.overhead)
            .clamp(REPORT_FLOOR_BYTES, INITIAL_MTU_BYTES);
        let exceeded = self.exceeds_kernel_mtu();
        let could_fragment = self.kernel_may_fragment();
        self.reported = Some(reported);
        if reported >= self.mtu {
            if exceeded || could_fragment != self.kernel_may_fragment() {
                self.outputs.push_back(PmtuOutput::Changed);
            }
        } else if exceeded {
            self.recheck_path(now);
        } else {
            self.claim(reported, now);
        }
    }

    /// Handles the peer's acknowledgement of a probe frame of `mtu_bytes` + 14.
    pub fn handle_ack(&mut self, mtu_bytes: usize, now: Instant) {
        let Some(round) = &mut self.round else { return };
        if !round.open.contains(&mtu_bytes) {
            return;
        }
        round.open.retain(|size| *size > mtu_bytes);
        round.best = Some(mtu_bytes);
        self.heard_at = Some(now);
        let is_over = round.open.is_empty();
        if matches!(round.purpose, Purpose::Refine | Purpose::Grow) {
            self.good = mtu_bytes;
            self.set_limits(mtu_bytes);
        }
        if is_over {
            self.conclude(now);
        }
    }

    /// Gives a round of MTU probes that is about to end one more attempt.
    pub fn postpone_failure(&mut self) {
        if let Some(round) = &mut self.round {
            round.attempts = round.attempts.min(ATTEMPTS_MAX - 1);
        }
    }

    /// Retransmits or ends the current round of MTU probes if its timer has expired, or starts a round that is due.
    pub fn handle_timeout(&mut self, now: Instant) {
        match &self.round {
            Some(round) if round.deadline > now => {}
            Some(round) if round.attempts < ATTEMPTS_MAX => self.attempt(now),
            Some(_) => self.conclude(now),
            None if self.confirm_at.is_some_and(|at| at <= now) => self.confirm(now),
            None => {}
        }
    }

    /// Takes what the kernel says for true and tests it.
    fn claim(&mut self, reported: usize, now: Instant) {
        self.growth_interval = GROWTH_INTERVAL;
        self.grow_at = Some(now + GROWTH_INTERVAL);
        self.set_limits(reported);
        self.good = testable(reported);
        self.start(Purpose::Claim, vec![self.good], now);
    }

    fn confirm(&mut self, now: Instant) {
        if self.exceeds_kernel_mtu() {
            // Its answer may be that the kernel has forgotten.
            self.send_discovery();
        }
        self.start(Purpose::Confirm, vec![self.good], now);
    }

    fn grow(&mut self, now: Instant) {
        let good = self.good;
        let common = self.common().filter(|size| *size > good);
        let mut sizes: Vec<usize> = common.collect();
        if sizes
            .first()
            .is_some_and(|size| *size > good + GROWTH_STEP_BYTES)
        {
            sizes.insert(0, testable(good + GROWTH_STEP_BYTES));
        }
        self.grow_at = None;
        if let Some(last) = sizes.last() {
            self.bad = last + 1;
            self.start(Purpose::Grow, sizes, now);
        }
    }

    fn refine(&mut self, now: Instant) {
        let (good, gap) = (self.good, self.bad.saturating_sub(self.good));
        let step = gap.div_ceil(REFINE_SIZES + 1).max(1);
        let sizes = (1..).map(|i| good + i * step);
        let sizes = sizes.take_while(|size| *size < self.bad).map(testable);
        let mut sizes: Vec<usize> = sizes.filter(|size| *size > good).collect();
        sizes.dedup();
        if sizes.is_empty() {
            self.settle(now);
        } else {
            // To notice if not even that passes any more.
            sizes.insert(0, good);
            self.start(Purpose::Refine, sizes, now);
        }
    }

    /// `sizes` are ascending and not empty.
    fn start(&mut self, purpose: Purpose, sizes: Vec<usize>, now: Instant) {
        self.round = Some(Round {
            purpose,
            top: sizes.last().copied().expect("a round tests something"),
            open: sizes,
            best: None,
            attempts: 0,
            deadline: now,
        });
        self.attempt(now);
    }

    fn attempt(&mut self, now: Instant) {
        let Some(mut round) = self.round.take() else {
            return;
        };
        round.deadline = now + FIRST_WAIT * (1 << round.attempts.min(ATTEMPTS_MAX - 1));
        round.attempts += 1;
        let is_searching = matches!(round.purpose, Purpose::Claim | Purpose::Confirm);
        if is_searching && round.attempts == LADDER_ATTEMPT {
            round.open = self.ladder(round.top);
        }
        if round.attempts >= LADDER_ATTEMPT {
            self.outputs.push_back(PmtuOutput::Test {
                frame_bytes: LIVENESS_PROBE_BYTES,
            });
        }
        if round.purpose != Purpose::Grow || GROWTH_ATTEMPTS.contains(&round.attempts) {
            let test = |size: &usize| PmtuOutput::Test {
                frame_bytes: size + ETHERNET_BYTES,
            };
            self.outputs.extend(round.open.iter().map(test));
        }
        self.round = Some(round);
    }

    /// All of a round was answered, or its time is over.
    fn conclude(&mut self, now: Instant) {
        let Some(round) = self.round.take() else {
            return;
        };
        let refused = round.open.first().copied();
        if round.best.is_none() {
            self.outputs.push_back(PmtuOutput::Silent);
        }
        match (round.purpose, round.best, refused) {
            (Purpose::Claim | Purpose::Confirm, Some(_), None) => {
                self.good = round.top;
                self.settle(now);
                if self.grow_at.is_some_and(|at| at <= now) {
                    self.grow(now);
                }
            }
            (Purpose::Claim | Purpose::Confirm, Some(best), Some(refused)) => {
                self.growth_interval = GROWTH_INTERVAL;
                self.grow_at = Some(now + GROWTH_INTERVAL);
                self.good = best;
                self.bad = refused;
                self.set_limits(best);
                self.refine(now);
            }
            (Purpose::Claim, None, _) if self.reported.is_some() => {
                self.good = self.floor.min(round.top);
                self.set_limits(self.good);
                self.grow_at = Some(now);
                self.settle_unheard(now);
            }
            (Purpose::Claim | Purpose::Confirm, None, _) => self.settle_unheard(now),
            (Purpose::Grow, None, _) => {
                self.growth_interval = (self.growth_interval * 2).min(GROWTH_INTERVAL_MAX);
                self.settle(now);
            }
            (Purpose::Refine, None, _) => self.confirm(now),
            (Purpose::Grow | Purpose::Refine, Some(best), refused) => {
                self.growth_interval = GROWTH_INTERVAL;
                self.good = best;
                self.bad = refused.unwrap_or(self.bad);
                self.refine(now);
            }
        }
    }

    /// Nothing was answered: the path is down, which says nothing about its MTU.
    fn settle_unheard(&mut self, now: Instant) {
        self.is_settled = false;
        self.grow_at = self.grow_at.or(Some(now + self.growth_interval));
        self.confirm_at = Some(now + SILENT_PAUSE);
    }

    fn settle(&mut self, now: Instant) {
        self.is_settled = true;
        self.schedule_confirmation(now);
        self.grow_at = self.grow_at.or(Some(now + self.growth_interval));
        if self.announced != Some(self.mtu) {
            self.announced = Some(self.mtu);
            self.outputs.push_back(PmtuOutput::Verified);
        }
    }

    fn schedule_confirmation(&mut self, now: Instant) {
        let heard_at = self.heard_at.unwrap_or(now);
        let at = match (std::mem::take(&mut self.is_busy), self.quiet) {
            (true, _) => heard_at + BUSY_CONFIRM_INTERVAL,
            (false, None) => heard_at + CONFIRM_INTERVAL,
            (false, Some(ticks)) => ticks.last_within(heard_at, FULL_PROBE_INTERVAL),
        };
        self.confirm_at = Some(now.max(at));
    }

    /// Sizes to ask for when `top` is in doubt, itself included, ascending. The lowest tells a narrow
    /// path from one that is down, also where IPv6 meets a link that is narrower than it may be.
    fn ladder(&self, top: usize) -> Vec<usize> {
        let reported = self.reported.map(testable).into_iter();
        let below = self.common().chain(reported);
        let below = below.filter(|size| *size < top);
        let mut sizes: Vec<usize> = below.chain([top]).collect();
        sizes.sort_unstable();
        sizes.dedup();
        sizes
    }

    /// Common underlay MTUs as overlay MTUs, ascending.
    fn common(&self) -> impl Iterator<Item = usize> + use<> {
        let overhead = self.overhead;
        COMMON_BYTES.into_iter().map(move |bytes| bytes - overhead)
    }

    fn send_discovery(&mut self) {
        self.outputs.push_back(PmtuOutput::Test {
            frame_bytes: PMTU_DISCOVERY_BYTES,
        });
    }

    fn set_limits(&mut self, mtu: usize) {
        if self.mtu == mtu {
            return;
        }
        self.mtu = mtu;
        self.max_payload = (mtu + self.overhead - self.underlay_header).min(UDP_PAYLOAD_MAX_BYTES);
        self.outputs.push_back(PmtuOutput::Changed);
    }
}

/// Returns the size, or the one below if its test frame would look like a fragmentation test.
fn testable(size: usize) -> usize {
    if size + ETHERNET_BYTES == FRAGMENTATION_TEST_BYTES {
        size - 1
    } else {
        size
    }
}

#[cfg(test)]
mod tests;
