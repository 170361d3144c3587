//! How traffic programs are started and stopped, how long they wait, and how they report times.

use std::io::Read;
use std::process::Command;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use crate::namespace::Namespace;
use crate::program::own_program;

/// The longest time that a program waits for the other end.
pub(super) const IO_TIMEOUT: Duration = Duration::from_secs(60);

/// A command that runs one of the programs inside a namespace.
pub fn command(namespace: &Namespace, arguments: &[&str]) -> Command {
    let mut command = namespace.command(own_program());
    command.arg("traffic").args(arguments);
    command
}

/// A channel that is disconnected when the standard input is closed.
pub(super) fn end_of_input() -> Receiver<()> {
    let (open, closed) = mpsc::channel();
    std::thread::spawn(move || {
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        drop(open);
    });
    closed
}

/// Formats the median and the 99th percentile in microseconds. `times` must not be empty.
pub(super) fn percentiles(times: &mut [Duration]) -> String {
    times.sort_unstable();
    let quantile_micros =
        |share: f64| times[((times.len() - 1) as f64 * share) as usize].as_secs_f64() * 1e6;
    format!("{:.1} {:.1}", quantile_micros(0.5), quantile_micros(0.99))
}
