//! The data plane's clock: the only place in it that reads one.

use std::time::Instant;

/// Returns the current monotonic time.
#[expect(
    clippy::disallowed_methods,
    reason = "the one place that reads the monotonic clock"
)]
/// Returns the current monotonic time.
pub(crate) fn now() -> Instant {
    Instant::now()
}
