//! Notes when a core stands still: what comes before everything else there sleeps for a moment, again and again, and
//! wakes late.

use std::fmt::Write as _;
use std::time::Duration;

use crate::polling::{self, Stopwatch};

const NAP: Duration = Duration::from_micros(200);
/// Waking takes that long at most on a core that is there.
const WAKING: Duration = Duration::from_micros(200);

/// Looks on for a while. Returns the times, one to a line: beginning and length, in microseconds since 1970.
pub(super) fn run(time: Duration) -> String {
    let mut stalls = String::new();
    let clock = Stopwatch::start();
    while clock.elapsed() < time {
        let (from, nap) = (polling::since_1970(), Stopwatch::start());
        std::thread::sleep(NAP);
        let length = nap.elapsed();
        if length > NAP + WAKING {
            let _ = writeln!(stalls, "{} {}", from.as_micros(), length.as_micros());
        }
    }
    stalls
}
