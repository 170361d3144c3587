//! Saves and restores a sleeve tunnel's state across a handover (docs/internals/upgrade.md). Timers start afresh.

use std::time::Instant;

use wire::handover::{Reader, Writer};

use super::batches::BatchProber;
use super::{
    BLOCKED_AFTER, FRAGMENTATION_TEST_INTERVAL, HEARTBEAT_TIMEOUT, SILENCE_TIMEOUT, Sleeve, State,
};

impl Sleeve {
    /// Serialises the tunnel's state for the next process in a handover.
    pub(crate) fn save_state(&self, out: &mut Writer) {
        out.put(&self.address)
            .put(&(self.directions.out, self.directions.inward))
            .put(&(self.was_acknowledged, self.stack_frag))
            .put(&self.is_live())
            .put(&(self.ask_at.is_some(), self.is_on_hold()));
        self.pmtu.save_state(out);
        self.batches.save_state(out);
    }

    /// Restores the state from a handover. Called instead of [`Self::confirm`].
    pub(crate) fn resume(&mut self, from: &mut Reader<'_>, now: Instant) -> Option<()> {
        self.address = from.take()?;
        (self.directions.out, self.directions.inward) = from.take()?;
        (self.was_acknowledged, self.stack_frag) = from.take()?;
        self.state = if from.take()? {
            State::Live
        } else {
            State::Failed
        };
        let (was_heard, is_on_hold): (bool, bool) = from.take()?;
        if let Some(address) = self.address {
            self.pmtu = self.pmtu.for_address(address.ip());
        }
        self.pmtu.resume(from, now)?;
        self.batches = BatchProber::resume(from, now)?;

        let works = self.directions.out && self.directions.inward;
        self.directions.said = works.then_some(Ok(()));
        self.blocked_at = (!works && !is_on_hold).then(|| now + BLOCKED_AFTER);
        self.ask_at = was_heard.then(|| now + SILENCE_TIMEOUT);
        self.dead_at = (!is_on_hold).then(|| now + HEARTBEAT_TIMEOUT);
        self.heartbeat_at = Some(now);
        if self.was_acknowledged {
            // A test may have been under way.
            let wait = if self.stack_frag {
                FRAGMENTATION_TEST_INTERVAL
            } else {
                BLOCKED_AFTER
            };
            self.fragmentation_test_at = (!self.is_quiet()).then_some(now + wait);
            self.fragments_tested_at = self.stack_frag.then_some(now);
            if self.pmtu.full_probe_size().is_none() {
                self.pmtu.discover(now);
            }
        }
        Some(())
    }
}
