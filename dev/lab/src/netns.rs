//! Network namespaces by their names under `/run/netns`: made, entered, and removed with what runs in them.

use std::ffi::OsStr;
use std::process::Command;

use crate::program::{command, output, signal};

/// Creates a namespace with `lo` up.
pub fn add(name: &str) -> Result<(), String> {
    output(command("ip").args(["netns", "add", name]))?;
    ip(name, &["link", "set", "lo", "up"]).map(drop)
}

/// Runs `ip` in a namespace and returns what it printed.
pub fn ip(name: &str, arguments: &[&str]) -> Result<String, String> {
    output(command("ip").args(["-n", name]).args(arguments))
}

/// A program that will run inside, with `/sys` as seen from inside.
pub fn exec(name: &str, program: impl AsRef<OsStr>) -> Command {
    let mut exec = command("ip");
    exec.args(["netns", "exec", name]).arg(program);
    exec
}

/// A program that will run inside and shares everything else with us, the control groups too.
pub fn entered(name: &str, program: impl AsRef<OsStr>) -> Command {
    let mut entered = command("nsenter");
    entered.arg(format!("--net={}", path(name))).arg(program);
    entered
}

/// Returns the path of a namespace's file.
pub fn path(name: &str) -> String {
    format!("/run/netns/{name}")
}

/// Returns the processes in a namespace, except this one, of which a thread may have entered it.
pub fn pids(name: &str) -> Vec<u32> {
    let listed = output(command("ip").args(["netns", "pids", name])).unwrap_or_default();
    let pids = listed.split_whitespace().filter_map(|pid| pid.parse().ok());
    pids.filter(|pid| *pid != std::process::id()).collect()
}

/// Returns the names of the namespaces that begin with `prefix`.
pub fn list(prefix: &str) -> Vec<String> {
    let listed = output(command("ip").args(["netns", "list"])).unwrap_or_default();
    let names = listed.lines().filter_map(|line| line.split(' ').next());
    let names = names.filter(|name| name.starts_with(prefix));
    names.map(str::to_owned).collect()
}

/// Kills the processes in all these namespaces, then tries to remove each. Returns the first error.
pub fn remove(names: &[impl AsRef<str>]) -> Result<(), String> {
    let names = || names.iter().map(AsRef::as_ref);
    for name in names() {
        signal(&pids(name), "KILL");
    }

    let mut outcome = Ok(());
    for name in names() {
        let removed = output(command("ip").args(["netns", "del", name]));
        outcome = outcome.and_then(|()| removed.map(drop));
    }
    outcome
}
