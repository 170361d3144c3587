//! Runs the firewall programs and `systemctl`, with a clean environment and a timeout.

use std::io::{self, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use rustix::process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open, pidfd_send_signal};

/// Where firewall programs are, for a daemon that was started with a shorter path.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The time after which a program is killed. It may wait up to 5 s for the lock of `iptables`.
const LIMIT: Duration = Duration::from_secs(10);

/// Runs a program with `input` on its standard input, and returns its output.
///
/// It inherits only `PATH`, because our environment may hold a passphrase.
pub(crate) fn output(name: &str, arguments: &[&str], input: &str) -> io::Result<Output> {
    let mut command = Command::new(name);
    command.args(arguments);
    command.env_clear().env("PATH", path()).env("LC_ALL", "C");
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    run(command, input, LIMIT)
}

/// Returns why a program failed: the signal that killed it, or else its error output, or else its exit status.
pub(crate) fn failure_reason(output: &Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    if output.status.signal().is_some() {
        format!("killed by {}", output.status)
    } else if stderr.trim().is_empty() {
        output.status.to_string()
    } else {
        stderr.trim().to_owned()
    }
}

/// Returns the file that [`output`] would run, with symbolic links resolved.
pub(crate) fn locate(name: &str) -> Option<PathBuf> {
    std::env::split_paths(&path()).find_map(|directory| directory.join(name).canonicalize().ok())
}

fn path() -> String {
    match std::env::var("PATH") {
        Ok(own) if !own.is_empty() => format!("{own}:{PATH}"),
        _ => PATH.to_owned(),
    }
}

fn run(mut command: Command, input: &str, limit: Duration) -> io::Result<Output> {
    // Its own process group lets the timeout also kill its children, which could keep the pipes open.
    let mut child = command.stdin(Stdio::piped()).process_group(0).spawn()?;
    let group = Pid::from_child(&child);
    let process = pidfd_open(group, PidfdFlags::empty())?;

    let (exit_sender, exit_receiver) = channel::<()>();
    std::thread::scope(|scope| {
        let watchdog = scope.spawn(move || {
            let is_late = exit_receiver.recv_timeout(limit) == Err(RecvTimeoutError::Timeout);
            if is_late {
                // If the program has just ended, its id may be reused. So the group is killed only if the pidfd still works.
                let killed = pidfd_send_signal(&process, Signal::KILL);
                let _ = killed.and_then(|()| kill_process_group(group, Signal::KILL));
            }
            is_late
        });

        let written = match child.stdin.take() {
            Some(mut pipe) => pipe.write_all(input.as_bytes()),
            None => Ok(()),
        };
        let output = child.wait_with_output();
        drop(exit_sender);

        if watchdog.join().unwrap_or(false) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let output = output?;
        // If the program failed and stopped reading, its own message is more useful than the write error.
        if output.status.success() {
            written?;
        }
        Ok(output)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, limit: Duration) -> io::Result<Output> {
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdout(Stdio::piped());
        command.stderr(Stdio::piped());
        run(command, "word", limit)
    }

    #[test]
    fn a_failure_names_the_signal_that_killed_the_program() {
        for (script, expected) in [
            ("echo partial >&2; kill -SEGV $$", "SIGSEGV"),
            ("echo no such table >&2; exit 1", "no such table"),
            ("exit 3", "exit status: 3"),
        ] {
            let why = failure_reason(&shell(script, LIMIT).expect("it runs"));
            assert!(why.contains(expected), "{why}");
        }
    }

    #[test]
    fn a_program_gets_its_input_and_is_ended_when_it_takes_too_long() {
        let output = shell("cat", LIMIT).expect("it ends by itself");
        assert_eq!(output.stdout, b"word");
        for script in ["exec sleep 600", "sleep 600; true", "sleep 600 &"] {
            let error = shell(script, Duration::from_millis(50));
            let error = error.expect_err("it was ended");
            assert_eq!(error.kind(), io::ErrorKind::TimedOut, "{script}");
        }
    }
}
