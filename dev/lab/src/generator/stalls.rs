//! Detects stalls of a core: a process with the highest priority there sleeps briefly in a loop, and notes when it wakes
//! late.

use std::fmt::Write as _;
use std::time::Duration;

use crate::polling::{self, Stopwatch};

const NAP: Duration = Duration::from_micros(200);
/// The longest wake-up latency of a core that is not stalled.
const WAKE_LATENCY_MAX: Duration = Duration::from_micros(200);

/// Watches for `time`. Returns one line for each stall: its start since the Unix epoch and its length, in microseconds.
pub(super) fn run(time: Duration) -> String {
    let mut stalls = String::new();
    let clock = Stopwatch::start();
    while clock.elapsed() < time {
        let start = polling::since_1970();
        let nap = Stopwatch::start();
        std::thread::sleep(NAP);
        let length = nap.elapsed();
        if length > NAP + WAKE_LATENCY_MAX {
            let _ = writeln!(stalls, "{} {}", start.as_micros(), length.as_micros());
        }
    }
    stalls
}
