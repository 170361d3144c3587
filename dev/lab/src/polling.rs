//! Polling: waits for conditions in tests. This is the only module of the lab that reads the clock.

use std::fmt;
use std::time::{Duration, Instant, SystemTime};

/// The default timeout. It exceeds every daemon timeout (60 s for a silent peer), so that a busy machine does not
/// fail tests.
pub const LONG: Duration = Duration::from_secs(100);

/// The interval at which [`holds_for`] polls.
const STEP: Duration = Duration::from_millis(100);
/// The limits of the pause between two polls of a wait. Most polls start processes, so a long wait polls rarely.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Measures the time since its creation.
#[derive(Debug, Clone, Copy)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    /// Starts a stopwatch.
    #[expect(
        clippy::disallowed_methods,
        reason = "tests and trials wait for real daemons"
    )]
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Returns the time since the start.
    pub fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}

impl fmt::Display for Stopwatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} s", self.elapsed().as_secs_f64())
    }
}

/// Returns the time since the Unix epoch, which is comparable across processes.
#[expect(
    clippy::disallowed_methods,
    reason = "benchmarks compare timestamps of real processes"
)]
pub fn since_1970() -> Duration {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.unwrap_or_default()
}

/// Polls `condition` until it returns a value, for at most `limit`. `Err` is a message that includes its last error.
pub fn try_for<T>(
    what: &str,
    limit: Duration,
    mut condition: impl FnMut() -> Result<T, String>,
) -> Result<T, String> {
    let watch = Stopwatch::start();
    loop {
        match condition() {
            Ok(value) => return Ok(value),
            Err(last_error) if watch.elapsed() > limit => {
                return Err(format!("waited {watch} in vain for {what}: {last_error}"));
            }
            // A result is noticed at most a fifth later than it came about.
            Err(_) => std::thread::sleep((watch.elapsed() / 5).clamp(PAUSE_MIN, PAUSE_MAX)),
        }
    }
}

/// Like [`try_for`] with a limit of [`LONG`], but fails the test on timeout.
pub fn wait_for<T>(what: &str, condition: impl FnMut() -> Result<T, String>) -> T {
    try_for(what, LONG, condition).unwrap_or_else(|error| panic!("{error}"))
}

/// Polls until `condition` is true.
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || {
        if condition() {
            Ok(())
        } else {
            Err(String::new())
        }
    });
}

/// Asserts that `condition` stays true for `time`.
pub fn holds_for(time: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let watch = Stopwatch::start();
    while watch.elapsed() < time {
        assert!(condition(), "{what} stopped being true");
        std::thread::sleep(STEP);
    }
}

/// Runs `work` while another thread calls `load` in a loop. The loop ends when `work` returns or panics.
pub fn during<T>(load: impl Fn() + Send, work: impl FnOnce() -> T) -> T {
    let (working, ended) = std::sync::mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            while ended.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
                load();
            }
        });

        // Dropping the sender, also in a panic, ends the loop.
        let _working = working;
        work()
    })
}

/// Calls a function for each item on a thread of its own, and returns the results in order.
pub fn in_parallel<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    let work = &work;
    std::thread::scope(|scope| {
        let start = |item| scope.spawn(move || work(item));
        let threads = Vec::from_iter(items.into_iter().map(start));
        let results = threads.into_iter().map(std::thread::ScopedJoinHandle::join);
        results.map(|result| result.expect("no panic")).collect()
    })
}
