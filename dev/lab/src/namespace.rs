//! Network namespaces as values: dropping one removes it.
//!
//! Methods that return no `Result` panic on failure, which fails a test.

#[cfg(feature = "harness")]
mod harness;

use std::process::{Command, Output};
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::program::Outcome;
pub use crate::program::text;
use crate::{netns, program};
#[cfg(feature = "harness")]
pub use harness::signal;
#[cfg(feature = "harness")]
pub(crate) use harness::sweep_once;

/// A shell line that prints nftables' rules in a form that can be compared. It leaves out the ports that have just sent a
/// broadcast, which a set holds for some milliseconds.
pub const LIST_RULES: &str = r#"nft --stateless list ruleset | sed '/" \. "vethw/d'"#;

/// All our namespaces are called `wlab<pid>-<number>-<what>`.
const PREFIX: &str = "wlab";

static NEXT: AtomicUsize = AtomicUsize::new(1);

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
    /// Creates a namespace with `lo` up, or fails the test.
    pub fn new(name: &str) -> Self {
        Self::try_new(name).expect("a network namespace can be made")
    }

    /// Creates a namespace with `lo` up.
    pub(crate) fn try_new(name: &str) -> Result<Self, String> {
        netns::add(name)?;
        let name = name.to_owned();
        Ok(Self { name })
    }

    /// Gives a name to the namespace of a process, such as a container's. The process is killed when this value is dropped.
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
        self.try_ip(arguments)
            .unwrap_or_else(|error| panic!("{error}"))
    }

    /// Runs `ip` on it and returns what it printed.
    pub fn try_ip(&self, arguments: &[&str]) -> Outcome<String> {
        netns::ip(&self.name, arguments)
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
        self.try_run(program, arguments)
            .unwrap_or_else(|error| panic!("{error}"))
    }

    /// Runs a program inside and returns what it printed.
    pub fn try_run(&self, program: &str, arguments: &[&str]) -> Outcome<String> {
        program::output(self.command(program).args(arguments))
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

/// Runs a program to its end.
pub fn run(command: &mut Command) -> Output {
    command.stdin(std::process::Stdio::null());
    command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"))
}
