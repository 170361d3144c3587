//! Reduces the probing of idle tunnels between Weft peers. Instead of periodic large probes they send small ones, and
//! probe batches and fragments only when traffic needs them.

use std::time::{Duration, Instant};

use super::params::SleeveProbe;
use super::{FRAGMENTATION_TEST_INTERVAL, Sleeve, pmtu};

/// The delay from a first frame to a repeated fragmentation test, which suspends the use of fragments for a round trip.
const FRAGMENTATION_TEST_DELAY: Duration = Duration::from_secs(1);

/// The delay until an unanswered one is repeated on an idle link. It doubles, because each test has 60 kB.
const FRAGMENTATION_RETRY: Duration = Duration::from_mins(1);

impl Sleeve {
    /// Sends a short probe to check that the peer is reachable, unless another probe is under way or due before
    /// `next_tick`. Returns whether it did.
    pub fn send_liveness_probe(&mut self, next_tick: Instant, now: Instant) -> bool {
        let is_idle = self.pmtu.poll_timeout().is_some_and(|at| at >= next_tick);
        let is_wanted = is_idle && self.is_live() && !self.is_on_hold();
        if is_wanted {
            self.stopwatch.record_liveness_probe(now);
            let frame_bytes = pmtu::LIVENESS_PROBE_BYTES;
            self.send_probe(SleeveProbe::MtuTest { frame_bytes });
        }
        is_wanted
    }

    /// Starts a round of MTU probes because the path may be lost.
    pub fn recheck_path(&mut self, now: Instant) {
        if self.is_live() && !self.is_on_hold() {
            self.stopwatch.forget_liveness_probe();
            self.pmtu.recheck_path(now);
            self.drain_pmtu(now);
        }
    }

    pub(super) const fn is_quiet(&self) -> bool {
        self.config.idle_ticks.is_some()
    }

    /// Records that the data plane has datagrams that it could send as a batch.
    pub(super) fn handle_batch_needed(&mut self, now: Instant) {
        if self.is_live() && self.is_quiet() {
            self.needs_batches = true;
            self.batches.handle_busy(now);
            self.drain_pmtu(now);
        }
    }

    /// Returns whether the timer of the batch test runs.
    pub(super) const fn tests_batches(&self) -> bool {
        !self.is_quiet() || self.needs_batches || self.batches.is_probing()
    }

    /// Returns whether the first batch test can start now.
    pub(super) fn is_ready_for_batch_test(&self) -> bool {
        if self.is_quiet() {
            self.needs_batches && self.pmtu.is_known()
        } else {
            self.pmtu.is_settled()
        }
    }

    /// Tests fragments once the path is known to need them.
    pub(super) fn test_fragments_if_needed(&mut self, now: Instant) {
        if self.is_quiet() && self.fragments_tested_at.is_none() && self.is_narrow() {
            self.send_fragmentation_test(now);
        }
    }

    /// Schedules a retry of the fragmentation test just sent, which may be lost by chance.
    pub(super) fn expect_fragments(&mut self, now: Instant) {
        if self.is_quiet() {
            self.fragmentation_test_at =
                Some(now + FRAGMENTATION_RETRY * (1 << self.unanswered_fragment_tests.min(10)));
            self.unanswered_fragment_tests = self.unanswered_fragment_tests.saturating_add(1);
        }
    }

    pub(super) const fn note_fragments_arrived(&mut self) {
        if self.is_quiet() {
            (self.fragmentation_test_at, self.unanswered_fragment_tests) = (None, 0);
        }
    }

    /// Schedules a new fragmentation test while there is traffic, so that a result in use does not become stale.
    pub(super) fn schedule_fragmentation_test(&mut self, now: Instant) {
        if let Some(tested_at) = self.fragments_tested_at
            && (self.stack_frag || self.is_narrow())
        {
            let at = (tested_at + FRAGMENTATION_TEST_INTERVAL).max(now + FRAGMENTATION_TEST_DELAY);
            self.fragmentation_test_at =
                Some(self.fragmentation_test_at.map_or(at, |due| due.min(at)));
        }
    }

    /// Returns whether the bridge takes larger packets than the tunnel.
    fn is_narrow(&self) -> bool {
        self.pmtu.is_known() && self.pmtu.mtu_bytes() < self.config.local.mtu_bytes
    }
}
