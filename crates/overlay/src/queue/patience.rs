//! Decides whether a packet thread lets the running program go on when a frame wakes it (docs/internals/queueing.md#patience).
//!
//! A thread that preempts the sender of each frame never finds a second one. A patient one finds batches, but on a busy core it
//! delays a lone client. The thread cannot see which case it is in, so it tries patience, and keeps it while that pays.

use std::time::Duration;

/// How long each measurement takes.
const WINDOW: Duration = Duration::from_millis(10);
/// Below this rate, wake-ups cost too little to be worth saving.
const WAKES_PER_SECOND_MIN: f64 = 4000.0;
/// Patience pays if a wake-up then finds this many times the frames, and the thread keeps this share of its frames per second.
const BATCH_GAIN_MIN: f64 = 1.3;
const RATE_KEPT_MIN: f64 = 0.8;
/// The pause after a trial that did not pay. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The state of one thread.
#[derive(Debug, Default)]
pub struct Patience {
    /// When the window began, and the thread's count of frames then.
    start: (Duration, u64),
    wakes: u32,
    /// While it is patient, the last window before that.
    baseline: Option<Window>,
    next_trial: Duration,
    pause: Duration,
}

#[derive(Debug, Clone, Copy)]
struct Window {
    frames_per_second: f64,
    frames_per_wake: f64,
}

impl Patience {
    /// Counts a wake-up. `frames` reads how many the thread has handled so far. Returns the new choice, if that has changed.
    pub fn handle_wake(&mut self, now: Duration, frames: impl FnOnce() -> u64) -> Option<bool> {
        self.wakes += 1;
        let elapsed = now.saturating_sub(self.start.0);
        if elapsed < WINDOW {
            return None;
        }

        let total = frames();
        let (_, before) = std::mem::replace(&mut self.start, (now, total));
        let frames = total.saturating_sub(before) as f64;
        let wakes = f64::from(std::mem::take(&mut self.wakes));
        let window = Window {
            frames_per_second: frames / elapsed.as_secs_f64(),
            frames_per_wake: frames / wakes,
        };

        let Some(baseline) = self.baseline else {
            let is_restless = wakes / elapsed.as_secs_f64() >= WAKES_PER_SECOND_MIN;
            self.baseline = (is_restless && now >= self.next_trial).then_some(window);
            return self.baseline.map(|_| true);
        };
        if window.frames_per_wake >= BATCH_GAIN_MIN * baseline.frames_per_wake
            && window.frames_per_second >= RATE_KEPT_MIN * baseline.frames_per_second
        {
            self.pause = Duration::ZERO;
            return None;
        }

        self.baseline = None;
        self.next_trial = now + self.pause;
        self.pause = (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
        Some(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the share of ten seconds in which a thread is patient. Each choice has its microseconds between wake-ups, and its frames in each.
    fn patient_share(eager: (u64, u64), patient: (u64, u64)) -> f64 {
        let (mut patience, mut is_patient) = (Patience::default(), false);
        let (mut micros, mut patient_micros, mut frames) = (0, 0, 0);
        while micros < 10_000_000 {
            let (gap, batch) = if is_patient { patient } else { eager };
            micros += gap;
            frames += batch;
            patient_micros += u64::from(is_patient) * gap;
            let choice = patience.handle_wake(Duration::from_micros(micros), || frames);
            is_patient = choice.unwrap_or(is_patient);
        }
        patient_micros as f64 / micros as f64
    }

    #[test]
    fn a_thread_is_patient_only_where_that_makes_batches_and_costs_no_frames() {
        assert!(patient_share((60, 1), (300, 10)) > 0.99, "many clients");
        assert!(patient_share((150, 1), (150, 1)) < 0.02, "a lone client");
        assert!(
            patient_share((150, 1), (3000, 1)) < 0.02,
            "one on a busy core"
        );
        assert!(
            patient_share((60, 1), (4000, 50)) < 0.02,
            "many on a busy core"
        );
        assert!(patient_share((1000, 1), (3000, 3)) <= 0.0, "little traffic");
    }
}
