//! Signs of life of a tunnel: when the far end was heard, and how long its answers take.
//!
//! Nothing is sent for this: the machines time the tests that they send anyway, which leave as
//! datagrams and are answered over the link. Frames of containers are not looked at.

use std::time::{Duration, Instant};

/// A test that was not answered for so long is taken to be lost: the next one is timed by itself.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// One test of full size and its answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoundTrip {
    /// When it left.
    pub sent_at: Instant,
    /// How long the answer took.
    pub took: Duration,
    /// The IP packet that carried it, bytes.
    pub packet_bytes: usize,
}

/// What is known of the far end's life.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TunnelLiveness {
    /// When a heartbeat or a test of the far end arrived last.
    pub heard_at: Option<Instant>,
    /// When it said last that one of ours had, of whatever size.
    pub answered_at: Option<Instant>,
    /// The newest full-size test that was timed.
    pub round_trip: Option<RoundTrip>,
    /// The newest round-trip time, of a test of any size.
    pub rtt: Option<Duration>,
}

/// Takes the pulse of one tunnel.
///
/// Answers do not say which of several equal tests they are for. So the time from the first test to the first answer
/// counts only once all were answered: had the first been lost, it would be too long.
#[derive(Debug, Default)]
pub(crate) struct RttTimer {
    pub(crate) liveness: TunnelLiveness,
    series: Option<Series>,
    /// When the small probe that awaits its answer was sent.
    small_at: Option<Instant>,
}

/// Equal tests that were sent before any was answered.
#[derive(Debug)]
struct Series {
    packet_bytes: usize,
    first_at: Instant,
    last_at: Instant,
    unanswered: u32,
    took: Option<Duration>,
}

impl RttTimer {
    /// A test leaves in an IP packet of this size.
    pub(crate) fn handle_test(&mut self, packet_bytes: usize, now: Instant) {
        let goes_on = |series: &&mut Series| {
            series.packet_bytes == packet_bytes
                && series.took.is_none()
                && now < series.last_at + PROBE_TIMEOUT
        };
        if let Some(series) = self.series.as_mut().filter(goes_on) {
            series.unanswered = series.unanswered.saturating_add(1);
            series.last_at = now;
            return;
        }
        self.series = Some(Series {
            packet_bytes,
            first_at: now,
            last_at: now,
            unanswered: 1,
            took: None,
        });
    }

    /// A small probe leaves.
    pub(crate) const fn handle_small_probe(&mut self, now: Instant) {
        self.small_at = Some(now);
    }

    /// The small probe is taken to be lost.
    pub(crate) const fn forget_small_probe(&mut self) {
        self.small_at = None;
    }

    /// An answer arrived that may be the small probe's. Returns whether one was awaited.
    pub(crate) fn handle_small_answer(&mut self, now: Instant) -> bool {
        let Some(sent_at) = self.small_at.take() else {
            return false;
        };
        self.liveness.answered_at = Some(now);
        self.liveness.rtt = Some(now.saturating_duration_since(sent_at));
        true
    }

    /// The far end says that one of this size arrived.
    pub(crate) fn handle_answer(&mut self, packet_bytes: usize, now: Instant) {
        self.liveness.answered_at = Some(now);
        let series = self.series.as_mut();
        let Some(series) = series.filter(|series| series.packet_bytes == packet_bytes) else {
            return;
        };
        let since = now.saturating_duration_since(series.first_at);
        let took = *series.took.get_or_insert(since);
        series.unanswered -= 1;
        if series.unanswered == 0 {
            self.liveness.round_trip = Some(RoundTrip {
                sent_at: series.first_at,
                took,
                packet_bytes,
            });
            self.liveness.rtt = Some(took);
            self.series = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_trip_longer_than_the_pause_between_tests_counts_from_the_first() {
        assert_eq!(timed(&[0, 10, 30], &[45, 55, 75]), Some(45));
    }

    #[test]
    fn a_lost_test_makes_no_round_trip_look_longer() {
        assert_eq!(timed(&[0, 10], &[11]), None);
        assert_eq!(timed(&[0, 1000], &[1002]), Some(2));
    }

    #[test]
    fn answers_nobody_asked_for_time_nothing() {
        assert_eq!(timed(&[], &[5]), None);
        assert_eq!(timed(&[0], &[5, 6, 7]), Some(5));
    }

    /// The round trip after tests and answers at these times, all in milliseconds.
    fn timed(tests: &[u64], answers: &[u64]) -> Option<u128> {
        #[expect(clippy::disallowed_methods, reason = "base of virtual time")]
        let base = Instant::now();
        let at = |millis: &u64| base + Duration::from_millis(*millis);
        let mut watch = RttTimer::default();
        for now in tests.iter().map(at) {
            watch.handle_test(1500, now);
            watch.handle_answer(576, now);
        }
        for now in answers.iter().map(at) {
            watch.handle_answer(1500, now);
        }
        Some(watch.liveness.round_trip?.took.as_millis())
    }
}
