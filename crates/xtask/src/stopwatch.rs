//! The clocks of this tool.

use std::time::{Duration, SystemTime};

pub(crate) use lab::patience::Stopwatch;

/// The time of day, by which several programs can speak of the same moment.
#[expect(
    clippy::disallowed_methods,
    reason = "this tool is a shell, not a core"
)]
pub(crate) fn since_1970() -> Duration {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.unwrap_or_default()
}
