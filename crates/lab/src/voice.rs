//! What a test says past the capture of its output.

use std::cell::Cell;
use std::io::Write;

/// Says that the running test cannot run here, past the output capture of the test program. Once: the lines are counted.
pub fn skip(reason: &str) {
    thread_local!(static IS_SAID: Cell<bool> = const { Cell::new(false) });
    if IS_SAID.replace(true) {
        return;
    }
    let thread = std::thread::current();
    say(&format!(
        "skipped: {}: {reason}\n",
        thread.name().unwrap_or("a test")
    ));
}

/// Writes to the standard error even when the test program captures output.
pub fn say(text: &str) {
    // Nobody is left to tell when the standard error is gone.
    let _ = std::io::stderr().write_all(text.as_bytes());
}
