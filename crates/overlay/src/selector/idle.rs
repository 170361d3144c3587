//! Watches the path of an idle link between Weft peers. At each tick, the tunnel in use sends one small probe. If that is not
//! answered, every tunnel tests its path, so that a replacement is known by the time the first is declared blocked.

use std::time::{Duration, Instant};

use crate::machine::TunnelStateMachine;
use crate::ticks::{TICK, Ticks};

/// The bounds of the wait for an answer, which is twice the round-trip time.
const WAIT_MIN: Duration = Duration::from_millis(250);
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Schedules the small liveness probes of one idle connection.
#[derive(Debug)]
pub(super) struct IdleWatch {
    ticks: Ticks,
    probe_at: Option<Instant>,
    /// When the last probe was sent, and the deadline for its answer.
    pending: Option<(Instant, Instant)>,
}

impl IdleWatch {
    pub(super) const fn new(ticks: Ticks) -> Self {
        Self {
            ticks,
            probe_at: None,
            pending: None,
        }
    }

    pub(super) fn start(&mut self, now: Instant) {
        self.probe_at = Some(self.ticks.last_within(now, TICK));
    }

    /// Stops waiting for an answer.
    pub(super) const fn forget_probe(&mut self) {
        self.pending = None;
    }

    /// Has the tunnel in use send a probe if one is due. Returns whether its last one went unanswered.
    pub(super) fn handle_timeout(&mut self, chosen: &mut TunnelStateMachine, now: Instant) -> bool {
        let is_unanswered = self.deadline(chosen).is_some_and(|at| at <= now);
        if is_unanswered {
            self.pending = None;
        }
        if self.probe_at.is_some_and(|at| at <= now) {
            let next = self.ticks.last_within(now, TICK);
            self.probe_at = Some(next);
            let rtt = chosen.liveness().rtt.unwrap_or_default();
            let deadline = now + (rtt * 2).clamp(WAIT_MIN, WAIT_MAX);
            self.pending = chosen
                .send_liveness_probe(next, now)
                .then_some((now, deadline));
        }
        is_unanswered
    }

    pub(super) fn poll_timeout(&self, chosen: &TunnelStateMachine) -> Option<Instant> {
        self.probe_at.into_iter().chain(self.deadline(chosen)).min()
    }

    fn deadline(&self, chosen: &TunnelStateMachine) -> Option<Instant> {
        let (sent_at, deadline) = self.pending?;
        (chosen.liveness().acked_at < Some(sent_at)).then_some(deadline)
    }
}
