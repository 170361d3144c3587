//! Detects that the daemon does not get enough CPU time. A probe that goes unanswered then says nothing about the path,
//! because the probe or its answer may still be waiting in the daemon's own queues.

use std::time::{Duration, Instant};

/// A timer that is handled this late shows that the daemon was kept from running.
pub const LATE_THRESHOLD: Duration = Duration::from_millis(250);
/// How long timers must be punctual again before a path may be declared blocked.
pub const RECOVERY_TIME: Duration = Duration::from_millis(2500);

/// Detects CPU starvation of the daemon by remembering when a timer was last handled late.
#[derive(Debug, Default)]
pub(crate) struct Starvation {
    late_at: Option<Instant>,
}

impl Starvation {
    /// Records that the daemon runs at `now`, while its earliest timer is `due`.
    pub(crate) fn observe(&mut self, due: Option<Instant>, now: Instant) {
        if due.is_some_and(|due| now > due + LATE_THRESHOLD) {
            self.late_at = Some(now);
        }
    }

    /// Returns whether the daemon is starved, or was until a moment ago.
    pub(crate) fn is_recent(&self, now: Instant) -> bool {
        self.late_at.is_some_and(|at| now < at + RECOVERY_TIME)
    }
}
