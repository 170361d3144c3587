//! What all paths of a host share: the lateness of its timers, and one rate limit for trials (the probes that test
//! MTU, batches and lanes).
//!
//! On a host without enough CPU time, a probe or its reply may still be waiting in the daemon's own queues.

use std::time::{Duration, Instant};

/// A timer that is handled this late shows that the daemon was kept from running.
pub const LATE_THRESHOLD: Duration = Duration::from_millis(250);
/// How long a late timer is remembered.
pub const LATENESS_MEMORY: Duration = Duration::from_millis(2500);
/// The most that lateness adds to a timeout.
const LATENESS_MAX: Duration = Duration::from_secs(5);
/// The rate of all trials together, and how far they may run ahead of it.
const TRIAL_BYTES_PER_SEC: u32 = 100_000;
const TRIAL_BURST: Duration = Duration::from_secs(1);

/// The state of the host that the estimators of all its paths take into account.
#[derive(Debug, Default)]
pub struct HostLoad {
    /// When the worst recent lateness was seen, and how much it was.
    worst: Option<(Instant, Duration)>,
    /// When a timer was last handled more than [`LATE_THRESHOLD`] late.
    late_at: Option<Instant>,
    /// The state of the rate limiter: when the bytes of all trials so far will have drained at the allowed rate.
    trials_paid_at: Option<Instant>,
}

impl HostLoad {
    /// Records that the daemon runs at `now`, while its earliest timer is `due`.
    pub(crate) fn observe(&mut self, due: Option<Instant>, now: Instant) {
        let lateness = due.map_or(Duration::ZERO, |due| now.saturating_duration_since(due));
        if lateness > self.lateness(now) {
            self.worst = Some((now, lateness.min(LATENESS_MAX)));
        }
        if lateness > LATE_THRESHOLD {
            self.late_at = Some(now);
        }
    }

    /// Returns the worst recent lateness of this host's timers.
    pub(crate) fn lateness(&self, now: Instant) -> Duration {
        let recent = self.worst.filter(|(at, _)| now < *at + LATENESS_MEMORY);
        recent.map_or(Duration::ZERO, |(_, lateness)| lateness)
    }

    /// Returns whether the daemon is short of CPU time, or was until a moment ago.
    pub(crate) fn is_busy(&self, now: Instant) -> bool {
        self.late_at.is_some_and(|at| now < at + LATENESS_MEMORY)
    }

    /// Charges one round of a trial to the rate limit, or returns when to try again. A busy host gets one round a
    /// second.
    pub(crate) fn admit_trial(&mut self, bytes: usize, now: Instant) -> Result<(), Instant> {
        let is_busy = self.is_busy(now);
        if bytes == 0 && !is_busy {
            return Ok(());
        }
        let paid_at = self.trials_paid_at.map_or(now, |at| at.max(now));
        if paid_at >= now + TRIAL_BURST {
            return Err(paid_at);
        }

        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let charged_bytes = if is_busy {
            bytes.max(TRIAL_BYTES_PER_SEC)
        } else {
            bytes
        };
        let cost = Duration::from_secs(1) * charged_bytes / TRIAL_BYTES_PER_SEC;
        self.trials_paid_at = Some(paid_at + cost);
        Ok(())
    }
}
