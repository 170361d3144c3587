//! The binary as a network plugin: for CNI runtimes under the plugins' names, and for Podman under netavark's verbs.
//!
//! The `plugins` crate has the protocols. This module reads and writes, talks to the daemon and runs delegated plugins.

mod cni;
mod daemon;
mod delegate;
mod expected;
mod files;
pub(crate) mod install;
mod netavark;
mod offline;
pub(crate) mod reference;
mod stdio;
pub(crate) mod uninstall;

use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::Path;
use std::process::ExitCode;

use plugins::cni::Role;

/// Runs as a plugin, if the program's name or arguments say that it is called as one.
pub(crate) fn run(words: &[OsString]) -> Option<ExitCode> {
    let (program, words) = words.split_first()?;
    if let Some(role) = Path::new(program).file_name()?.to_str().and_then(Role::of) {
        return Some(cni::run(role));
    }
    let words = Option::<Vec<&str>>::from_iter(words.iter().map(|word| word.to_str()))?;

    // Somebody at a terminal has mistyped a command, and needs the usual error instead of a wait for JSON.
    let verb = netavark::Verb::parse(&words)
        .filter(|verb| !verb.has_input() || !std::io::stdin().is_terminal())?;
    Some(netavark::run(&verb))
}
