//! Reads the system clocks. No other module of this crate does.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use wireguard::output::Now;

/// Returns the time since boot. It includes time spent suspended, during which keys also age.
pub fn uptime() -> Duration {
    read(ClockId::Boottime)
}

/// Returns the time since boot and the Unix time.
pub fn now() -> Now {
    Now {
        uptime: uptime(),
        unix: read(ClockId::Realtime),
    }
}

fn read(clock: ClockId) -> Duration {
    // A time before 1970 counts as 1970.
    clock_gettime(clock).try_into().unwrap_or_default()
}
