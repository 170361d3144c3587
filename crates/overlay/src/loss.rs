//! Measures the packet loss of a link's tunnels, and decides which of them to avoid (docs/internals/datapath.md).
//!
//! Replies say which probes have arrived, so the loss is that of one direction: from this host to the peer.
//!
//! ```text
//!                  probes are lost or queued                  after 15 s
//!  routine probes ───────────────────────────► investigation ────────────► a verdict for each tunnel
//!        ▲                                        │    ▲                       │
//!        └────────── 5 s without a finding ───────┘    └── rest, unless all ───┘
//!                                                          tunnels are clean
//! ```

mod load;
mod meter;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::kind::Kind;
use load::Load;
use meter::LossMeter;
pub(crate) use meter::Sample;
pub use meter::{LossSummary, PathQuality};

/// The interval between probes of each tunnel during an investigation.
const INVESTIGATION_INTERVAL: Duration = Duration::from_millis(100);
/// An investigation has this many periods of this length. A verdict needs loss in all, so a short outage gets none.
const PERIODS: u8 = 3;
const PERIOD: Duration = Duration::from_secs(5);
/// While an investigation sends large probes, one round in this many uses small probes, for comparison.
const REFERENCE_ROUNDS: u32 = 3;
/// A link is unstable if all its tunnels have failed together this many times within [`UNSTABLE_TIME`].
pub const UNSTABLE_FAILURES: usize = 3;
/// How long a failure of all tunnels of a link is remembered.
pub const UNSTABLE_TIME: Duration = Duration::from_mins(2);
/// The pause after an investigation, on a busy and on an idle link.
const BUSY_REST: Duration = Duration::from_secs(10);
const IDLE_REST: Duration = Duration::from_secs(40);
/// The probes of a measurement on demand, and the interval between them.
const BURST_PROBES: u8 = 32;
const BURST_INTERVAL: Duration = Duration::from_millis(4);
/// How long the other tunnels have to prove clean before a relay is considered.
const RELAY_AFTER: Duration = Duration::from_secs(20);

/// The loss of a link, for the status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkLoss {
    /// The loss of the tunnel in use, if any probe has been acknowledged in the last minute.
    pub active: Option<LossSummary>,
    /// The preferred tunnel and its loss, while that loss is a reason to avoid it.
    pub avoided: Option<(Kind, LossSummary)>,
    /// The first tunnel that has been lossy in the last minute. Heavy loss also makes a tunnel fail for moments.
    pub lossy: Option<(Kind, LossSummary)>,
    /// Whether the avoided tunnel stays in use because no other tunnel is clean.
    pub needs_relay: bool,
    /// Whether a measurement on demand is in progress.
    pub is_measuring: bool,
    /// Until when the link counts as unstable, because its tunnels keep failing and recovering.
    pub unstable_until: Option<Instant>,
}

/// A probe to send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LossProbe {
    /// The index of the tunnel.
    pub(crate) tunnel: usize,
    /// Whether it is a small probe among large ones.
    pub(crate) is_reference: bool,
    /// Whether it is as large as bulk traffic's packets. A queue that counts bytes lets small probes pass.
    pub(crate) is_large: bool,
}

/// A phase of frequent probing of all tunnels, which ends with a verdict on the loss of each.
#[derive(Debug)]
struct Investigation {
    period_ends_at: Instant,
    periods_done: u8,
}

/// Counts the probes of one link, and schedules those of its investigations. Tunnels are identified by their index.
#[derive(Debug)]
pub(crate) struct LossWatch {
    meters: Vec<LossMeter>,
    /// The sleeve tunnel, if its results stand in for a fast datapath that gets no replies.
    substitute: Option<usize>,
    load: Load,
    /// When the next round of probes is due.
    probe_at: Option<Instant>,
    /// The number of probes that remain in a measurement on demand.
    burst_left: u8,
    rounds: u32,
    /// The most recent times at which no tunnel worked any more.
    failures: VecDeque<Instant>,
    investigation: Option<Investigation>,
    /// When the next investigation begins, if there is a reason for one.
    investigate_at: Option<Instant>,
    /// The earliest time for the next investigation.
    rest_until: Option<Instant>,
    /// The time of the last call to `handle_timeout`.
    now: Option<Instant>,
}

impl LossWatch {
    pub(crate) fn new(kinds: &[Kind], fastdp_lacks_acks: bool) -> Self {
        Self {
            meters: kinds.iter().map(|kind| LossMeter::new(*kind)).collect(),
            substitute: kinds
                .iter()
                .position(|kind| *kind == Kind::Sleeve && fastdp_lacks_acks),
            load: Load::default(),
            probe_at: None,
            burst_left: 0,
            rounds: 0,
            failures: VecDeque::new(),
            investigation: None,
            investigate_at: None,
            rest_until: None,
            now: None,
        }
    }

    /// Records that a tunnel works, for the first time or again.
    pub(crate) fn handle_established(&mut self, tunnel: usize, now: Instant) {
        let is_candidate = !self.meters[tunnel].has_verdict();
        if is_candidate && self.meters.iter().any(LossMeter::is_avoided) {
            self.investigate_at = Some(now);
        }
        self.schedule_probe(now);
    }

    /// Records that a tunnel has stopped working. An outage is not loss.
    pub(crate) fn handle_outage(&mut self, tunnel: usize) {
        self.meters[tunnel].forget_investigation();
    }

    /// Records that no tunnel works any more.
    pub(crate) fn handle_failure(&mut self, now: Instant) {
        if self.failures.len() == UNSTABLE_FAILURES {
            self.failures.pop_front();
        }
        self.failures.push_back(now);
    }

    /// Returns whether there is a finding that a new link to the same peer should inherit.
    pub(crate) fn has_finding(&self) -> bool {
        !self.is_settled() || !self.failures.is_empty()
    }

    /// Continues with the findings of the previous link to the same peer, if that had the same tunnels.
    pub(crate) fn inherit(&mut self, previous: Self, now: Instant) {
        let kinds = |watch: &Self| Vec::from_iter(watch.meters.iter().map(LossMeter::kind));
        if kinds(self) == kinds(&previous) {
            self.meters = previous.meters;
            self.failures = previous.failures;
            if !self.is_settled() {
                self.schedule_investigation(now);
            }
        }
    }

    /// Returns whether the link sends so much that large probes add little to its load.
    pub(crate) fn is_bulk(&self, now: Instant) -> bool {
        self.load.is_bulk(now)
    }

    /// Records how many bytes of frames the link has sent so far.
    pub(crate) fn handle_sent_bytes(&mut self, bytes: u64, now: Instant) {
        self.load.record(bytes, now);
    }

    /// Records whether a probe arrived or was lost.
    pub(crate) fn handle_sample(&mut self, tunnel: usize, sample: Sample, now: Instant) {
        if self.meters[tunnel].record(sample, now) {
            self.schedule_investigation(now);
        }
    }

    /// Records that a probe that was counted as lost has arrived.
    pub(crate) fn undo_loss(&mut self, tunnel: usize, is_reference: bool) {
        self.meters[tunnel].undo_loss(is_reference);
    }

    /// Records the round-trip time of a probe.
    pub(crate) fn handle_rtt(&mut self, tunnel: usize, rtt: Duration, now: Instant) {
        if self.meters[tunnel].record_rtt(rtt, self.load.is_steady(now), now) {
            self.schedule_investigation(now);
        }
    }

    /// Keeps an investigation from beginning before this time.
    pub(crate) fn postpone_investigation(&mut self, until: Instant) {
        self.investigate_at = self.investigate_at.map(|at| at.max(until));
    }

    /// Schedules an investigation, unless one is running.
    fn schedule_investigation(&mut self, now: Instant) {
        if self.investigation.is_none() {
            let at = self.rest_until.map_or(now, |at| at.max(now));
            self.investigate_at.get_or_insert(at);
        }
    }

    /// Starts a quick measurement of the tunnel in use.
    pub(crate) fn measure_now(&mut self, now: Instant) {
        if self.burst_left == 0 {
            self.burst_left = BURST_PROBES;
            self.schedule_probe(now);
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let investigation = self.investigation.as_ref();
        let next =
            investigation.map_or(self.investigate_at, |running| Some(running.period_ends_at));
        self.probe_at.into_iter().chain(next).min()
    }

    /// Runs the timers, and returns the probes to send. `usable` lists the tunnels that can be probed.
    pub(crate) fn handle_timeout(
        &mut self,
        active: Option<usize>,
        usable: &[usize],
        is_sending: bool,
        now: Instant,
    ) -> Vec<LossProbe> {
        self.now = Some(now);
        self.meters.iter_mut().for_each(|meter| meter.expire(now));
        self.advance_investigation(is_sending, now);

        if self.probe_at.take_if(|at| *at <= now).is_none() {
            return Vec::new();
        }

        self.burst_left = self.burst_left.saturating_sub(1);
        if usable.is_empty() {
            self.burst_left = 0;
            return Vec::new();
        }
        self.schedule_probe(now);

        let routine = [active, active.map(|tunnel| self.measured_tunnel(tunnel))];
        let is_due =
            |tunnel: &&usize| self.investigation.is_some() || routine.contains(&Some(**tunnel));
        let tunnels = Vec::from_iter(usable.iter().filter(is_due).copied());
        let is_large = self.load.is_bulk(now);
        self.rounds = self.rounds.wrapping_add(1);
        // A *reference* round sends small probes instead of large ones, so that the loss of both can be compared.
        let is_reference = is_large
            && self.investigation.is_some()
            && self.rounds.is_multiple_of(REFERENCE_ROUNDS);

        let probe = |tunnel: usize| {
            // The probes of the TCP tunnel are always small.
            let is_reference = is_reference && self.meters[tunnel].kind() != Kind::Tcp;
            LossProbe {
                tunnel,
                is_reference,
                is_large: is_large && !is_reference,
            }
        };
        tunnels.into_iter().map(probe).collect()
    }

    /// Returns whether a tunnel keeps losing so much that a clean one should replace it.
    pub(crate) fn is_avoided(&self, tunnel: usize) -> bool {
        // A fast datapath whose probes get no replies is judged by sleeve's measurements.
        self.meters[self.measured_tunnel(tunnel)].is_avoided()
    }

    /// Returns whether a tunnel may replace an avoided one. One that is in use already stays unless it is lossy too.
    pub(crate) fn may_replace(&self, tunnel: usize, is_active: bool) -> bool {
        let meter = &self.meters[self.measured_tunnel(tunnel)];
        let is_good = match meter.quality() {
            PathQuality::Clean => meter.has_verdict(),
            // It loses or queues packets only because this host sends as much as the path can carry.
            PathQuality::Full => is_active,
            PathQuality::Lossy => false,
        };
        is_good && !meter.is_avoided()
    }

    /// Describes the link. `preferred` is the tunnel that would be in use if none lost packets.
    pub(crate) fn status(&self, preferred: usize, active: usize) -> LinkLoss {
        let meter_for = |tunnel| &self.meters[self.measured_tunnel(tunnel)];
        let since = meter_for(preferred).avoided_since();
        let summary = meter_for(preferred).summary().filter(|_| since.is_some());
        let has_waited =
            since.is_some_and(|since| self.now.is_some_and(|now| now >= since + RELAY_AFTER));
        let mut summaries = self
            .meters
            .iter()
            .filter_map(|meter| Some((meter.kind(), meter.summary()?)));

        LinkLoss {
            lossy: summaries.find(|(_, summary)| summary.quality == PathQuality::Lossy),
            active: meter_for(active)
                .summary()
                .or_else(|| self.meters[active].summary()),
            avoided: summary.map(|summary| (self.meters[preferred].kind(), summary)),
            needs_relay: preferred == active && has_waited,
            is_measuring: self.burst_left > 0,
            unstable_until: (self.failures.len() == UNSTABLE_FAILURES)
                .then(|| self.failures[0] + UNSTABLE_TIME),
        }
    }

    /// Returns the tunnel whose measurements apply to this one.
    fn measured_tunnel(&self, tunnel: usize) -> usize {
        let is_fastdp = self.meters[tunnel].kind() == Kind::Fastdp;
        self.substitute.filter(|_| is_fastdp).unwrap_or(tunnel)
    }

    fn schedule_probe(&mut self, now: Instant) {
        let interval = if self.burst_left > 0 {
            BURST_INTERVAL
        } else if self.investigation.is_some() {
            INVESTIGATION_INTERVAL
        } else {
            return;
        };
        let at = now + interval;
        self.probe_at = Some(self.probe_at.map_or(at, |planned| planned.min(at)));
    }

    /// Starts an investigation that is due, or ends the current period of the running one.
    fn advance_investigation(&mut self, is_sending: bool, now: Instant) {
        let Some(investigation) = &mut self.investigation else {
            if self.investigate_at.take_if(|at| *at <= now).is_some() {
                self.meters.iter_mut().for_each(LossMeter::begin_periods);
                self.investigation = Some(Investigation {
                    period_ends_at: now + PERIOD,
                    periods_done: 0,
                });
                self.probe_at = Some(now);
            }
            return;
        };

        if now < investigation.period_ends_at {
            return;
        }

        investigation.period_ends_at = now + PERIOD;
        investigation.periods_done += 1;
        let is_complete = investigation.periods_done == PERIODS;
        let mut has_finding = false;
        for meter in &mut self.meters {
            has_finding |= meter.end_period(&self.load, now);
        }

        if is_complete {
            self.meters.iter_mut().for_each(|meter| meter.judge(now));
        } else if has_finding || !self.is_settled() {
            return;
        }

        let rest = if is_sending || !is_complete {
            BUSY_REST
        } else {
            IDLE_REST
        };
        self.investigation = None;
        self.rest_until = Some(now + rest);
        if !self.is_settled() {
            self.schedule_investigation(now);
        }
    }

    /// Returns whether all tunnels are clean, and none is avoided or undecided.
    fn is_settled(&self) -> bool {
        let is_fine = |meter: &LossMeter| {
            meter.quality() == PathQuality::Clean && !meter.is_avoided() && !meter.is_undecided()
        };
        self.meters.iter().all(is_fine)
    }
}
