//! Request timeout: waits for the daemon's response, with liveness checks so that a hung daemon is detected.
//!
//! ```text
//!   0 s   send the request
//!   1 s   liveness check on a second connection
//!   5 s   time out, unless the daemon is alive and the command is one that waits
//!   6 s   liveness check, and report what the daemon is waiting for; repeated every 5 s
//! ```

use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use api::v1::Pulse;
use daemon::base::clock;

/// How long the daemon may take to respond.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before the first liveness check, chosen so that its result is known when the timeout expires.
const FIRST_PULSE: Duration = Duration::from_secs(1);

/// The error for a request that timed out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Silence {
    /// Whether the daemon answered on the second connection.
    pub(crate) lives: bool,
}

enum Heard<T> {
    Answer(T),
    Pulse(Option<Pulse>),
}

/// Waits for the result of `request`. `pulse` is the liveness check. If `tell` is given, the wait continues while the
/// daemon is alive, and `tell` gets the check results after the timeout. Abandoned threads end with the process.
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
    // The receiver is gone if the work took too long.
    std::thread::spawn(move || drop(sender.send(work())));
}
