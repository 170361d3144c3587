//! The original router as a peer, for the interop tests: on a host of the lab, asked over
//! its own HTTP interface, and its log read for complaints.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::process::Child;
use std::rc::Rc;

use rustix::process::Signal;

use crate::control::request;
use crate::host::Host;
use crate::namespace::{Namespace, signal, text};
use crate::polling::{wait_for, wait_until};
use crate::program::in_front_of;
use crate::require;
use crate::weaver::{self, Launch, Setting, VARIABLE};

/// Programs it runs, and those that put it and its containers in their place.
const NEEDED: [&str; 4] = ["iptables", "ethtool", "unshare", "nice"];

/// Words that make a line of its log a complaint.
const COMPLAINTS: [&str; 14] = [
    "ERRO",
    "WARN",
    "FATA",
    "error",
    "Error",
    "Failed",
    "failed",
    "gnoring",
    "Unable",
    "Cannot",
    "unknown",
    "panic",
    "goroutine",
    "collision",
];

/// Complaints that originals cause among themselves, by a part of the line.
const HARMLESS: [&str; 1] = [
    // It looks for the ipset program at every start, and does without.
    "disabling comment support",
];

/// What originals say about each other while peers come and go: frames can be faster than the news
/// that makes a route.
const HARMLESS_UNSETTLED: [&str; 4] = [
    // Of two links made at once, one is ended.
    "connection shutting down due to error: EOF",
    "Received packet for unknown destination",
    "Unable to find connection to relay peer",
    "awaiting contact",
];

/// An original router on a host of the lab.
pub struct WeavePeer {
    host: Rc<Host>,
    binary: PathBuf,
    number: usize,
    password: Option<String>,
    process: RefCell<Option<Child>>,
    /// Lines of its log when the network was last seen to be whole.
    settled_lines: Cell<usize>,
}

/// The path of Weave Net's router; `None`, and the test is skipped, if it was not given.
pub fn find_weaver() -> Option<PathBuf> {
    let path = require::given(VARIABLE)?;
    require::programs(&NEEDED);
    Some(path)
}

impl WeavePeer {
    /// A router that does not run yet. `number` becomes its peer name.
    pub fn new(host: Rc<Host>, binary: PathBuf, number: usize, password: Option<String>) -> Self {
        let process = RefCell::new(None);
        Self {
            host,
            binary,
            number,
            password,
            process,
            settled_lines: Cell::new(0),
        }
    }

    /// Where it runs.
    pub fn host(&self) -> &Rc<Host> {
        &self.host
    }

    /// Starts it and waits until it answers.
    pub fn launch(&self, arguments: &[&str]) {
        let launch = Launch {
            program: &self.binary,
            netns: self.host.namespace.name(),
            directory: &self.host.path("original"),
            name: &peer_name(self.number),
            nickname: self.host.name(),
            password: self.password.as_deref(),
            setting: Setting::Alone,
            arguments,
        };
        let process = launch.spawn_by(|command| in_front_of("nice", &[], &command));
        *self.process.borrow_mut() = Some(process.expect("the original starts"));
        wait_for(
            &format!("the original on {} to answer", self.host.name()),
            || {
                assert!(self.is_running(), "the original ended:\n{}", self.log());
                self.get("/status").map(drop)
            },
        );
    }

    /// Ends it the polite way.
    pub fn stop(&self) {
        let mut process = self.process.borrow_mut();
        let child = process.as_mut().expect("it runs");
        for pid in self.host.namespace.pids() {
            let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            if command.starts_with(self.binary.as_os_str().as_encoded_bytes()) {
                signal(pid, Signal::TERM);
            }
        }
        wait_until("the original to end", || {
            !matches!(child.try_wait(), Ok(None))
        });
        *process = None;
    }

    /// Whether it was started and has not ended.
    pub fn is_running(&self) -> bool {
        let mut process = self.process.borrow_mut();
        process
            .as_mut()
            .is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// A page of its HTTP interface.
    fn get(&self, path: &str) -> Result<String, String> {
        let said = self.host.namespace.within(|| request("GET", path))?;
        match said.status {
            200 => Ok(said.body),
            _ => Err(format!("{said:?}")),
        }
    }

    /// `status <what>` as its command line would show it.
    pub fn status(&self, what: &str) -> String {
        self.get(&format!("/status/{what}"))
            .unwrap_or_else(|error| error)
    }

    /// A container on its bridge, plugged by hand.
    pub fn plug(&self, namespace: &Namespace, address: &str) {
        let host = self.host.namespace.name();
        weaver::plug(host, namespace.name(), address).expect("a container can be plugged");
    }

    /// Everything it has said, in all its runs.
    pub fn log(&self) -> String {
        std::fs::read(self.log_path())
            .map(|bytes| text(&bytes))
            .unwrap_or_default()
    }

    /// All peers know all others: from now on, what only happens while they come and go is not
    /// harmless.
    pub(crate) fn settled(&self) {
        self.settled_lines.set(self.log().lines().count());
    }

    /// Lines of its log that another original would not have caused. `expected` are parts of lines
    /// the test itself provokes.
    pub fn complaints(&self, expected: &[&str]) -> Vec<String> {
        let is_harmless = |number: usize, line: &str| {
            let is_unsettled = number < self.settled_lines.get();
            let unsettled = HARMLESS_UNSETTLED.iter().filter(|_| is_unsettled);
            let mut parts = HARMLESS.iter().chain(unsettled).chain(expected);
            parts.any(|part| line.contains(part))
        };
        self.log()
            .lines()
            .enumerate()
            .filter(|(_, line)| COMPLAINTS.iter().any(|word| line.contains(word)))
            .filter(|(number, line)| !is_harmless(*number, line))
            .map(|(_, line)| line.to_owned())
            .collect()
    }

    /// A file the lab shows when a test fails.
    fn log_path(&self) -> PathBuf {
        self.host.path("original").join(weaver::LOG)
    }
}

impl Drop for WeavePeer {
    fn drop(&mut self) {
        if let Some(child) = self.process.borrow_mut().as_mut() {
            // Both fail only when it has ended by itself.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// The peer name of the `number`th peer of a mix.
pub fn peer_name(number: usize) -> String {
    format!("00:00:00:00:00:{number:02x}")
}
