//! Waiting for facts. The only place of the lab that reads the clock.

use std::fmt;
use std::time::{Duration, Instant, SystemTime};

/// Longer than anything a daemon promises (it gives a silent peer 60 s), so that a busy machine fails
/// no test.
pub const LONG: Duration = Duration::from_secs(100);

/// Pause between two looks.
const STEP: Duration = Duration::from_millis(100);

/// Time since its making.
#[derive(Debug, Clone, Copy)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    /// Begins to count.
    #[expect(
        clippy::disallowed_methods,
        reason = "tests and trials wait for real daemons"
    )]
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// The time since.
    pub fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}

impl fmt::Display for Stopwatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} s", self.elapsed().as_secs_f64())
    }
}

/// The time of day, which several processes can compare.
#[expect(
    clippy::disallowed_methods,
    reason = "benchmarks compare timestamps of real processes"
)]
pub fn since_1970() -> Duration {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.unwrap_or_default()
}

/// Looks until `fact` gives a value, for `limit` at most. `Err` holds what it saw last, for the message.
pub fn try_for<T>(
    what: &str,
    limit: Duration,
    mut fact: impl FnMut() -> Result<T, String>,
) -> Result<T, String> {
    let watch = Stopwatch::start();
    loop {
        match fact() {
            Ok(value) => return Ok(value),
            Err(seen) if watch.elapsed() > limit => {
                return Err(format!("waited {watch} in vain for {what}: {seen}"));
            }
            Err(_) => std::thread::sleep(STEP),
        }
    }
}

/// As [`try_for`], for [`LONG`]; then it fails the test.
pub fn wait_for<T>(what: &str, fact: impl FnMut() -> Result<T, String>) -> T {
    try_for(what, LONG, fact).unwrap_or_else(|error| panic!("{error}"))
}

/// Looks until `fact` holds.
pub fn wait_until(what: &str, mut fact: impl FnMut() -> bool) {
    wait_for(what, || if fact() { Ok(()) } else { Err(String::new()) });
}

/// Looks for `time` that `fact` goes on holding.
pub fn holds_for(time: Duration, what: &str, mut fact: impl FnMut() -> bool) {
    let watch = Stopwatch::start();
    while watch.elapsed() < time {
        assert!(fact(), "{what} stopped being true");
        std::thread::sleep(STEP);
    }
}

/// Does `work` while another thread does `load` again and again; that ends with it, also after a panic.
pub fn during<T>(load: impl Fn() + Send, work: impl FnOnce() -> T) -> T {
    let (working, ended) = std::sync::mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            while ended.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
                load();
            }
        });
        let _working = working;
        work()
    })
}
