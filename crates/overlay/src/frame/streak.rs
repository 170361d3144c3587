//! Tells decryption failures that last from those of a connection's start or end.
//!
//! A sleeve datagram names its sender but not its connection. While two peers replace one connection by another, as when
//! they dial each other at once, each receives a few datagrams that have the key of the other connection.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// How long failures must continue before they are reported. Both ends agree on a connection within a few round trips.
const LASTING_MILLIS: u64 = 5_000;
/// A streak ends after this time without a failure. It is longer than the interval of an idle tunnel's heartbeats.
const GAP_MILLIS: u64 = 30_000;

/// The current series of decryption failures on one connection. Threads update it without a lock; a race only shifts
/// its start time slightly.
#[derive(Default)]
pub(crate) struct FailureStreak {
    began_millis: AtomicU64,
    ends_millis: AtomicU64,
}

impl FailureStreak {
    /// Records a decryption failure, and returns whether failures have continued for long enough to be reported.
    pub(crate) fn record_failure(&self, now_millis: u64) -> bool {
        if self.ends_millis.load(Relaxed) <= now_millis {
            self.began_millis.store(now_millis, Relaxed);
        }
        self.ends_millis.store(now_millis + GAP_MILLIS, Relaxed);
        now_millis >= self.began_millis.load(Relaxed) + LASTING_MILLIS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_reported_only_while_they_continue() {
        let streak = FailureStreak::default();
        let seconds = [100, 101, 110, 120, 3600, 3601, 3605];
        let reported = seconds.map(|second| streak.record_failure(second * 1000));
        assert_eq!(reported, [false, false, true, true, false, false, true]);
    }
}
