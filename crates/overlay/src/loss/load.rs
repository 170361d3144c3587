//! The rate at which a link sends, which tells a full path from a faulty one.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The shortest interval over which a rate is measured.
const INTERVAL: Duration = Duration::from_millis(900);
/// The rates of this long describe the current load.
const WINDOW: Duration = Duration::from_secs(5);
/// A rate counts as one that the path can carry if no loss was seen within this time of it.
const LOSS_MARGIN: Duration = Duration::from_secs(10);
/// How long such a rate is remembered.
const PEAK_MEMORY: Duration = Duration::from_mins(10);
/// In bytes per second: the least load that can fill a path, 0.5 Mbit/s.
const LOAD_MIN: u64 = 62_500;
/// In bytes per second: a load that TCP cannot sustain on a path with random loss, 200 Mbit/s.
const LOAD_HEAVY: u64 = 25_000_000;

/// The recent sending rates of one link, in bytes per second.
#[derive(Debug, Default)]
pub(super) struct Load {
    reading: Option<(Instant, u64)>,
    rates: VecDeque<(Instant, u64)>,
    /// The highest rate that the path has lately carried without loss.
    peak: Option<(Instant, u64)>,
    lost_at: Option<Instant>,
}

impl Load {
    /// Records the link's counter of sent bytes.
    pub(super) fn record(&mut self, bytes: u64, now: Instant) {
        if let Some((then, before)) = self.reading {
            let elapsed = now.saturating_duration_since(then);
            if elapsed < INTERVAL {
                return;
            }
            let millis = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
            let rate = bytes.saturating_sub(before).saturating_mul(1000) / millis;
            self.rates.push_back((now, rate));
        }
        self.reading = Some((now, bytes));
        self.peak.take_if(|(at, _)| *at + PEAK_MEMORY < now);
        while let Some((at, rate)) = self.rates.pop_front_if(|(at, _)| *at + LOSS_MARGIN < now) {
            let was_clean = self.lost_at.is_none_or(|lost| lost + LOSS_MARGIN < at);
            if was_clean && self.peak.is_none_or(|(_, peak)| peak <= rate) {
                self.peak = Some((at, rate));
            }
        }
    }

    pub(super) const fn note_loss(&mut self, now: Instant) {
        self.lost_at = Some(now);
    }

    /// Returns whether the link sends so much that large probes add little.
    pub(super) fn is_bulk(&self, now: Instant) -> bool {
        self.mean(now) >= LOAD_MIN
    }

    /// Returns whether the link sends at an even rate, as TCP does through a bottleneck. With random loss it stalls.
    pub(super) fn is_steady(&self, now: Instant) -> bool {
        let (least, most) = (self.current(now).min(), self.current(now).max());
        self.is_bulk(now) && self.current(now).count() >= 3 && least >= most.map(|it| it / 3)
    }

    /// Returns whether the load explains the loss of `lost` in `sent` probes: the path still delivers nearly as much as
    /// it did without loss.
    pub(super) fn explains_loss(&self, lost: u32, sent: u32, now: Instant) -> bool {
        let mean = self.mean(now);
        let delivered = mean / u64::from(sent.max(1)) * u64::from(sent - lost);
        let peak = self.peak.map_or(0, |(_, rate)| rate);
        mean >= LOAD_HEAVY || (self.is_steady(now) && delivered >= peak / 4 * 3)
    }

    fn current(&self, now: Instant) -> impl Iterator<Item = u64> {
        let recent = self.rates.iter().filter(move |(at, _)| now < *at + WINDOW);
        recent.map(|(_, rate)| *rate)
    }

    fn mean(&self, now: Instant) -> u64 {
        let sum = self.current(now).fold(0, u64::saturating_add);
        sum / (self.current(now).count() as u64).max(1)
    }
}
