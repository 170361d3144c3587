//! Waiting for an answer of the daemon, and never for one that will not come.
//!
//! ```text
//!   0 s   the request
//!   1 s   on a second connection: does it live?
//!   5 s   the end, unless it lives and the verb waits by its nature
//!   6 s   does it live? What is waited for is said; and so on, every 5 s
//! ```

use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use api::v1::Pulse;
use daemon::base::clock;

/// How long a daemon may be silent.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
/// After so long it is asked for the first time whether it lives, so that the answer is known when patience ends.
const FIRST_PULSE: Duration = Duration::from_secs(1);

/// No answer came in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Silence {
    /// Whether the daemon answered on the second connection.
    pub(crate) lives: bool,
}

enum Heard<T> {
    Answer(T),
    Pulse(Option<Pulse>),
}

/// Waits for what `request` gives. `pulse` asks whether the daemon lives. With `tell` the wait goes on while it does, and
/// `tell` hears of it. Threads that were given up on end with the process.
pub(crate) fn wait<T: Send + 'static>(
    request: impl FnOnce() -> T + Send + 'static,
    pulse: fn() -> Option<Pulse>,
    mut tell: Option<impl FnMut(Pulse)>,
) -> Result<T, Silence> {
    let (sender, heard) = channel();
    aside(&sender, || Heard::Answer(request()));
    let start = clock::now();
    let (mut pulse_due, mut end) = (start + FIRST_PULSE, Some(start + TIMEOUT));
    let mut lives = false;
    loop {
        let next = end.map_or(pulse_due, |end| end.min(pulse_due));
        match heard.recv_timeout(next.saturating_duration_since(clock::now())) {
            Ok(Heard::Answer(answer)) => return Ok(answer),
            Ok(Heard::Pulse(None)) => {}
            Ok(Heard::Pulse(Some(pulse))) => {
                lives = true;
                if let Some(tell) = &mut tell {
                    end = None;
                    if clock::now() - start > TIMEOUT {
                        tell(pulse);
                    }
                }
            }
            Err(_) if end == Some(next) => return Err(Silence { lives }),
            Err(_) => {
                aside(&sender, move || Heard::Pulse(pulse()));
                lives = false;
                pulse_due = clock::now() + TIMEOUT;
                end = end.or(Some(pulse_due));
            }
        }
    }
}

fn aside<T: Send + 'static>(sender: &Sender<T>, work: impl FnOnce() -> T + Send + 'static) {
    let sender = sender.clone();
    // Nobody listens any more if it took too long.
    std::thread::spawn(move || drop(sender.send(work())));
}
