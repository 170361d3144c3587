//! Virtual time: the instant it counts from, and how people get to see it.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// Gets a line per remarkable event with its virtual time.
pub type Trace = fn(Duration, &str);

thread_local! {
    static VIRTUAL_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Virtual time of the history this thread is running, for log lines.
pub fn virtual_time() -> Duration {
    VIRTUAL_TIME.get()
}

/// Has log lines of this thread show a virtual time.
pub(crate) fn set_virtual_time(now: Duration) {
    VIRTUAL_TIME.set(now);
}

/// An instant to be virtual time zero.
#[expect(
    clippy::disallowed_methods,
    reason = "base of virtual time; its value has no effect"
)]
pub(crate) fn base() -> Instant {
    Instant::now()
}
