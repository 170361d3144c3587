//! The clocks of an interface: the only place in it that reads them.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use wireguard::output::Now;

/// Time since the machine started. It goes on while the machine is suspended: keys get old then, too.
pub fn uptime() -> Duration {
    read(ClockId::Boottime)
}

/// That, and the time since 1970.
pub fn now() -> Now {
    Now {
        uptime: uptime(),
        unix: read(ClockId::Realtime),
    }
}

fn read(clock: ClockId) -> Duration {
    // A clock before 1970 is one at 1970.
    clock_gettime(clock).try_into().unwrap_or_default()
}
