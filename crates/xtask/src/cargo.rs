//! Cargo, called by a program that Cargo itself has started.

use std::process::Command;

/// How the variables begin in which `cargo run` describes the package it runs.
const ABOUT_THIS_PACKAGE: [&str; 2] = ["CARGO_PKG_", "CARGO_MANIFEST_"];

/// Cargo with these arguments, in the root of the workspace, as if it was called from a shell.
///
/// Build scripts watch the variables that describe a package (that of `ring` does), so with ours left in place
/// everything above them is compiled again whenever `cargo xtask` and plain `cargo` take turns.
pub(crate) fn cargo(arguments: &[&str]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command
        .args(arguments)
        .current_dir(crate::tidy::workspace_root());
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if ABOUT_THIS_PACKAGE
            .iter()
            .any(|start| text.starts_with(start))
        {
            command.env_remove(&name);
        }
    }
    command
}
