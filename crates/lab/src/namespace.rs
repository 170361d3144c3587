//! The network namespaces of tests: each is a value, and goes with it.

use std::fs::File;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::patience::wait_until;
pub use crate::program::text;
use crate::{netns, program};

/// All our namespaces are called `wlab<pid>-<number>-<what>`.
const PREFIX: &str = "wlab";

static NEXT: AtomicUsize = AtomicUsize::new(1);
static SWEEP: Once = Once::new();

/// A name for one lab, used by no other lab on this machine.
pub fn next_id() -> String {
    format!(
        "{PREFIX}{}-{}",
        std::process::id(),
        NEXT.fetch_add(1, Ordering::Relaxed)
    )
}

/// A network namespace under `/run/netns`; removed on drop, after whatever runs in it.
pub struct Namespace {
    name: String,
}

impl Namespace {
    /// Makes it, with `lo` up; fails the test if it cannot be.
    pub fn new(name: &str) -> Self {
        Self::try_new(name).expect("a network namespace can be made")
    }

    /// Makes it, with `lo` up, or says why not.
    pub(crate) fn try_new(name: &str) -> Result<Self, String> {
        netns::add(name)?;
        let name = name.to_owned();
        Ok(Self { name })
    }

    /// That of a process, such as a container's, which ends with this value too.
    pub fn of_process(pid: &str) -> Self {
        let name = format!("{}-of", next_id());
        program::output(program::command("ip").args(["netns", "attach", &name, pid]))
            .expect("the process runs");
        Self { name }
    }

    /// Its name for `ip netns`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Runs `ip` on it and returns what it printed; fails the test if `ip` fails.
    pub fn ip(&self, arguments: &[&str]) -> String {
        netns::ip(&self.name, arguments).unwrap_or_else(|error| panic!("{error}"))
    }

    /// A program that will run inside, with `/sys` as seen from inside.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        netns::exec(&self.name, program)
    }

    /// A program that will run inside the network namespace and shares everything else with us.
    pub fn entered(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        netns::entered(&self.name, program)
    }

    /// Runs a program inside and returns what it printed; fails the test if it fails.
    pub fn run(&self, program: &str, arguments: &[&str]) -> String {
        let output = program::output(self.command(program).args(arguments));
        output.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Does `work` on a thread inside; sockets it opens stay inside wherever they are used.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let file = File::open(netns::path(&self.name)).expect("the namespace exists");
        std::thread::scope(|scope| {
            let thread = scope.spawn(move || {
                move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
                    .expect("root may enter a network namespace");
                work()
            });
            match thread.join() {
                Ok(value) => value,
                Err(panic) => std::panic::resume_unwind(panic),
            }
        })
    }

    /// The MAC of an interface.
    pub fn mac(&self, interface: &str) -> String {
        let link = self.ip(&["-o", "link", "show", interface]);
        let mut words = link.split_whitespace();
        let is_found = words.any(|word| word == "link/ether");
        let mac = words.next().filter(|_| is_found);
        mac.expect("an Ethernet interface").to_owned()
    }

    /// The index of an interface.
    pub fn index(&self, interface: &str) -> u32 {
        let link = self.ip(&["-o", "link", "show", interface]);
        let index = link.split(':').next().and_then(|index| index.parse().ok());
        index.expect("ip begins with it")
    }

    /// Names of its interfaces that begin with `prefix`.
    pub fn interfaces(&self, prefix: &str) -> Vec<String> {
        self.ip(&["-o", "link", "show"])
            .lines()
            .filter_map(|line| line.split(": ").nth(1))
            .map(|name| name.split('@').next().unwrap_or(name).to_owned())
            .filter(|name| name.starts_with(prefix))
            .collect()
    }

    /// The processes that run in it.
    pub fn pids(&self) -> Vec<i32> {
        let pids = netns::pids(&self.name).into_iter();
        pids.map(u32::cast_signed).collect()
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // The test may have removed it.
        let _ = netns::remove(&[&self.name]);
    }
}

/// Sends a signal; a process that is gone already is fine. `STOP` is waited for: threads go on until one of them has heard it.
pub fn signal(pid: i32, signal: Signal) {
    if let Some(pid) = Pid::from_raw(pid) {
        // Ends in an error only if the process has ended by itself.
        let _ = kill_process(pid, signal);
    }
    if signal == Signal::STOP {
        wait_until("all threads to stop", || !is_any_thread_going(pid));
    }
}

fn is_any_thread_going(pid: i32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"));
    threads.into_iter().flatten().flatten().any(|thread| {
        let status = std::fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        let state = status
            .lines()
            .find_map(|line| line.strip_prefix("State:\t"));
        state.is_some_and(|state| state.starts_with(['R', 'S', 'D']))
    })
}

/// Whether a program is on the path, or where those for root are.
pub fn is_installed(program: &str) -> bool {
    program::find(program).is_some()
}

/// Removes what test programs that were killed have left behind, once per test program.
pub(crate) fn sweep_once() {
    SWEEP.call_once(|| {
        let mut left = netns::list(PREFIX);
        left.retain(|name| {
            let owner = name[PREFIX.len()..].split('-').next();
            owner.is_some_and(|pid| !Path::new("/proc").join(pid).exists())
        });
        // Another test program may be sweeping too.
        let _ = netns::remove(&left);
    });
}

/// Runs a program to its end.
pub fn run(command: &mut Command) -> Output {
    command.stdin(std::process::Stdio::null());
    command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"))
}
