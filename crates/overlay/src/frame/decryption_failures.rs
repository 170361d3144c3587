//! Distinguishes persistent decryption failures from the brief ones at the start or end of a connection.
//!
//! A sleeve datagram names its sender but not its connection. While two peers replace one connection by another, as when
//! they dial each other at once, each receives a few datagrams that have the key of the other connection.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Failures are reported once they have occurred in this many different seconds. Both ends agree on a connection
/// within a few round trips.
const LASTING_SECONDS: u64 = 5;
/// A streak ends after this time without a failure. It is longer than the interval of an idle tunnel's probes.
const GAP_SECONDS: u64 = 30;

/// The current series of decryption failures on one connection. Threads update it without a lock; a race only shifts
/// its count slightly.
#[derive(Default)]
pub(crate) struct FailureStreak {
    last_second: AtomicU64,
    seconds_with_failures: AtomicU64,
}

impl FailureStreak {
    /// Records a decryption failure, and returns whether failures have continued for long enough to be reported.
    pub(crate) fn record_failure(&self, now_millis: u64) -> bool {
        let second = now_millis / 1000;
        let last_second = self.last_second.swap(second, Relaxed);
        if second >= last_second + GAP_SECONDS {
            self.seconds_with_failures.store(1, Relaxed);
        } else if second > last_second {
            self.seconds_with_failures.fetch_add(1, Relaxed);
        }
        self.seconds_with_failures.load(Relaxed) >= LASTING_SECONDS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_reported(seconds: &[u64]) -> bool {
        let streak = FailureStreak::default();
        let reports = seconds
            .iter()
            .map(|second| streak.record_failure(second * 1000));
        Vec::from_iter(reports).ends_with(&[true])
    }

    #[test]
    fn failures_are_reported_only_while_they_continue() {
        assert!(is_reported(&[100, 105, 110, 120, 130]));
        assert!(!is_reported(&[100, 100, 100, 100, 120]), "two bursts");
        assert!(!is_reported(&[100, 101, 102, 103, 104, 3600]));
    }
}
