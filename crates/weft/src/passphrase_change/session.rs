//! A running agent. One session lasts for the whole change, so the host that the operator confirms is the one that gets the passphrase.

use std::io::{Read, Write};
use std::process::{Child, ChildStderr, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use anyhow::{Context, anyhow};
use daemon::base::clock;
use serde::de::DeserializeOwned;
use wire::quote::printable;
use zeroize::Zeroizing;

use super::lines::Lines;
use super::protocol::{AGENT_VERB, GREETING, Request};

/// The timeout of a login, which may ask for a password, and of a request, which may wait 70 s for a reload.
const TIMEOUT: Duration = Duration::from_secs(120);
/// How long a command is given to exit, and how often that is checked.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
const EXIT_POLL: Duration = Duration::from_millis(2);
/// How much of a command's standard error is kept.
const ERROR_BYTES_MAX: u64 = 16 << 10;

pub(super) struct Session {
    child: Child,
    /// `None` once it is closed, which ends the agent.
    input: Option<ChildStdin>,
    output: Lines,
    /// Delivers the standard error when the command has closed it.
    errors: Receiver<String>,
}

impl Session {
    /// Appends the agent's verb to a command that runs Weft, runs it, and waits for the greeting.
    pub(super) fn open(mut command: Command) -> anyhow::Result<Self> {
        command
            .arg(AGENT_VERB)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let program = command.get_program().to_string_lossy().into_owned();
        let mut child = command
            .spawn()
            .with_context(|| format!("running {program}"))?;
        let pipes = child.stdout.take().zip(child.stderr.take());
        let (output, errors) = pipes.context("the command has no output")?;
        let mut session = Self {
            input: child.stdin.take(),
            child,
            output: Lines::new(output.into()),
            errors: collect(errors)?,
        };
        let deadline = clock::now() + TIMEOUT;
        while let Some(line) = session.output.read(Some(deadline))? {
            if line.trim_ascii_end().ends_with(GREETING.as_bytes()) {
                return Ok(session);
            }
        }
        Err(session.why_ended())
    }

    pub(super) fn send(&mut self, request: &Request) -> anyhow::Result<()> {
        let mut line = Zeroizing::new(Vec::with_capacity(4096));
        serde_json::to_writer(&mut *line, request)?;
        line.push(b'\n');
        let input = self.input.as_mut().context("the session has ended")?;
        input.write_all(&line).map_err(|_| self.why_ended())
    }

    pub(super) fn receive<A: DeserializeOwned>(&mut self) -> anyhow::Result<A> {
        let line = self.output.read(Some(clock::now() + TIMEOUT))?;
        let line = line.ok_or_else(|| self.why_ended())?;
        let response: Result<A, String> =
            serde_json::from_slice(&line).map_err(|_| anyhow!("its response is not valid"))?;
        response.map_err(|error| anyhow!(printable(&error)))
    }

    pub(super) fn ask<A: DeserializeOwned>(&mut self, request: &Request) -> anyhow::Result<A> {
        self.send(request).and_then(|()| self.receive())
    }

    fn why_ended(&self) -> anyhow::Error {
        let errors = self.errors.recv_timeout(EXIT_TIMEOUT).unwrap_or_default();
        match errors.lines().map(str::trim).rfind(|it| !it.is_empty()) {
            Some(_) if errors.contains(AGENT_VERB) => {
                anyhow!("its Weft is too old for this command: upgrade it")
            }
            Some(line) => anyhow!(printable(line)),
            None => anyhow!("the connection was closed"),
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.input = None;
        let deadline = clock::now() + EXIT_TIMEOUT;
        while matches!(self.child.try_wait(), Ok(None)) && clock::now() < deadline {
            std::thread::sleep(EXIT_POLL);
        }
        // It has usually exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Reads a pipe to its end, so that its writer never blocks, and delivers the start of it.
fn collect(mut pipe: ChildStderr) -> std::io::Result<Receiver<String>> {
    let (sender, receiver) = channel();
    std::thread::Builder::new().spawn(move || {
        let mut start = Vec::new();
        // What could not be read is only missing from an error message.
        let _ = pipe.by_ref().take(ERROR_BYTES_MAX).read_to_end(&mut start);
        let _ = std::io::copy(&mut pipe, &mut std::io::sink());
        let _ = sender.send(String::from_utf8_lossy(&start).into_owned());
    })?;
    Ok(receiver)
}
