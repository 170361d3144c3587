//! One run of a test program: its output is passed on and read, and it is ended when it takes too long.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use super::reading::{Count, Line, Reading};
use lab::patience::Stopwatch;

/// Pause between two looks at a program that says nothing.
const STEP: Duration = Duration::from_millis(20);
/// How long the pipes of a program that has ended are read: a daemon that a broken test left behind may hold them.
const GRACE: Duration = Duration::from_secs(3);

/// What came of it.
pub(super) struct Run {
    pub(super) name: String,
    pub(super) time: Duration,
    pub(super) reading: Reading,
    /// What went wrong with the program as a whole, which counts as one failure.
    pub(super) mishap: Option<String>,
}

impl Run {
    /// Runs a program that has these tests, for `limit` at most. `say` gets the lines that are for people.
    pub(super) fn of(
        name: &str,
        mut command: Command,
        tests: BTreeSet<String>,
        limit: Duration,
        mut say: impl FnMut(&str),
    ) -> Self {
        say(&format!("\n== {name}"));
        let watch = Stopwatch::start();
        let mut reading = Reading::of(tests);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mishap = match command.spawn() {
            Ok(child) => follow(child, &mut reading, limit, &mut say),
            Err(error) => Some(format!("does not start: {error}")),
        };
        if let Some(mishap) = &mishap {
            say(&format!("{name}: {mishap}"));
        }
        let run = Self {
            name: name.to_owned(),
            time: watch.elapsed(),
            reading,
            mishap,
        };
        say(&format!("-- {name}: {} in {watch}", run.count()));
        run
    }

    pub(super) fn count(&self) -> Count {
        let mut count = self.reading.count();
        count.failed += usize::from(self.mishap.is_some());
        count
    }
}

/// The tests that a program has; `None` if it does not tell.
pub(super) fn list(mut command: Command) -> Option<BTreeSet<String>> {
    let listed = lab::program::output(command.args(["--list", "--format=terse"])).ok()?;
    let tests = listed
        .lines()
        .filter_map(|line| line.strip_suffix(": test"));
    Some(tests.map(str::to_owned).collect())
}

/// Reads until the end. Returns what went wrong, unless it is only that tests failed.
fn follow(
    mut child: Child,
    reading: &mut Reading,
    limit: Duration,
    mut say: impl FnMut(&str),
) -> Option<String> {
    let (sender, lines) = mpsc::channel();
    pass_on(child.stdout.take(), Line::Out, sender.clone());
    pass_on(child.stderr.take(), Line::Err, sender);
    // Whether more may come.
    let mut read = || match lines.recv_timeout(STEP) {
        Ok(line) => {
            reading.read(&line).inspect(|text| say(text));
            true
        }
        Err(error) => error == RecvTimeoutError::Timeout,
    };
    let watch = Stopwatch::start();
    let status = loop {
        match child.try_wait() {
            Ok(Some(status)) => break Some(status),
            Ok(None) if watch.elapsed() < limit => {}
            Ok(None) | Err(_) => {
                // Both fail only when it has ended by itself.
                let _ = child.kill();
                let _ = child.wait();
                break None;
            }
        }
        if !read() {
            thread::sleep(STEP);
        }
    };
    let grace = Stopwatch::start();
    while read() && grace.elapsed() < GRACE {}
    let Some(status) = status else {
        return Some(format!("was ended after {} s, too long", limit.as_secs()));
    };
    let is_explained = if status.success() {
        reading.has_result()
    } else {
        reading.count().failed > 0 && status.code().is_some()
    };
    (!is_explained).then(|| format!("ended without a verdict ({status})"))
}

fn pass_on(pipe: Option<impl Read + Send + 'static>, kind: fn(String) -> Line, to: Sender<Line>) {
    let lines = BufReader::new(pipe.expect("started with pipes")).split(b'\n');
    let mut lines = lines.map_while(Result::ok);
    thread::spawn(move || lines.try_for_each(|line| to.send(kind(lab::program::text(&line)))));
}
