//! The liveness of a tunnel: when the peer was last heard, and the round-trip time.
//!
//! No extra packets are sent. The state machines time the probes that they send anyway, which leave as datagrams and
//! are acknowledged over the TCP link. Container traffic is not inspected.

use std::time::{Duration, Instant};

/// A probe that is unacknowledged for this long counts as lost, and the next one is timed separately.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// One round-trip measurement, made with a heartbeat or MTU probe as large as the tunnel's MTU.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoundTrip {
    /// When the probe was sent.
    pub sent_at: Instant,
    /// The time until its acknowledgement arrived.
    pub duration: Duration,
    /// The size in bytes of the underlay IP packet that carried the probe.
    pub packet_bytes: usize,
}

/// When a tunnel's peer was last heard, and the tunnel's round-trip time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TunnelLiveness {
    /// When the peer's last heartbeat or probe arrived.
    pub heard_at: Option<Instant>,
    /// When the peer last acknowledged one of our probes, of any size.
    pub acked_at: Option<Instant>,
    /// How many liveness probes the peer has acknowledged.
    pub liveness_acks: u64,
    /// The newest round-trip measurement with a probe as large as the tunnel's MTU.
    pub round_trip: Option<RoundTrip>,
    /// The newest round-trip time, of a probe of any size.
    pub rtt: Option<Duration>,
}

/// Measures the round-trip time of one tunnel.
///
/// An acknowledgement does not say which of several equal probes it is for. The time from the first probe to the first
/// acknowledgement therefore counts only once all are acknowledged: if the first probe was lost, it would be too long.
#[derive(Debug, Default)]
pub(crate) struct RttTimer {
    /// The measurements so far.
    pub(crate) liveness: TunnelLiveness,
    series: Option<Series>,
    /// When the liveness probe that awaits its answer was sent.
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
    /// Records that a full-size heartbeat or MTU probe was sent, in an underlay IP packet of this size.
    pub(crate) fn record_probe(&mut self, packet_bytes: usize, now: Instant) {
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

    /// Records that a liveness probe, the short probe of an idle tunnel, was sent.
    pub(crate) const fn record_liveness_probe(&mut self, now: Instant) {
        self.small_at = Some(now);
    }

    /// Treats the unacknowledged liveness probe, if any, as lost.
    pub(crate) const fn forget_liveness_probe(&mut self) {
        self.small_at = None;
    }

    /// Records an acknowledgement that may be for a liveness probe. Returns whether such a probe was awaiting one.
    pub(crate) fn record_liveness_ack(&mut self, now: Instant) -> bool {
        let Some(sent_at) = self.small_at.take() else {
            return false;
        };
        self.liveness.acked_at = Some(now);
        self.liveness.liveness_acks += 1;
        self.liveness.rtt = Some(now.saturating_duration_since(sent_at));
        true
    }

    /// Records the acknowledgement of a probe that was sent in an underlay IP packet of this size.
    pub(crate) fn record_ack(&mut self, packet_bytes: usize, now: Instant) {
        self.liveness.acked_at = Some(now);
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
                duration: took,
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
            watch.record_probe(1500, now);
            watch.record_ack(576, now);
        }
        for now in answers.iter().map(at) {
            watch.record_ack(1500, now);
        }
        Some(watch.liveness.round_trip?.duration.as_millis())
    }
}
