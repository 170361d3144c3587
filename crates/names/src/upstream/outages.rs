//! Decides when an upstream resolver is dead, and notices its return even if no client asks.
//!
//! A resolver is suspected when a client's query goes unanswered. It is dead when the probes that follow go unanswered too, and
//! any response ends both states. One that no client has needed is never dead, as on a host without access to other networks.

use std::time::{Duration, Instant};

/// The interval between the probes of a suspected resolver.
const SUSPECT_INTERVAL: Duration = Duration::from_secs(2);
/// The interval between the probes of a dead resolver.
const DEAD_INTERVAL: Duration = Duration::from_secs(5);
/// How many probes a resolver must miss to be dead.
const MISSED_PROBES: u32 = 2;

/// The silence of a resolver since a client's query.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outage {
    probes_sent: u32,
    pub(super) probe_at: Instant,
}

impl Outage {
    pub(super) fn begin(now: Instant) -> Self {
        Self {
            probes_sent: 0,
            probe_at: now + SUSPECT_INTERVAL,
        }
    }

    /// Returns whether the resolver is dead. The last probe may still be answered, so it does not count as missed.
    pub(super) const fn is_confirmed(self) -> bool {
        self.probes_sent > MISSED_PROBES
    }

    pub(super) fn note_probe(&mut self, now: Instant) {
        self.probes_sent = self.probes_sent.saturating_add(1);
        let interval = if self.is_confirmed() {
            DEAD_INTERVAL
        } else {
            SUSPECT_INTERVAL
        };
        self.probe_at = now + interval;
    }
}
