//! Cargo, called by a program that Cargo itself has started.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::stage::Outcome;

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

/// Builds the release binary and says where it is.
pub(crate) fn build_release() -> Outcome<PathBuf> {
    println!("building weft");
    build_weft("release")
}

/// Builds the binary, with cargo saying what it is at, and says where it is.
pub(crate) fn build_weft(profile: &str) -> Outcome<PathBuf> {
    // Functions that came out the same are kept once: a hundredth of the size. Only on x86-64 Rust brings a linker that can.
    let words: [&[&str]; 2] = if profile == "release" && cfg!(target_arch = "x86_64") {
        [
            &["rustc", "--bin", "weft"],
            &["--", "-Clink-arg=-Wl,--icf=all"],
        ]
    } else {
        [&["build"], &[]]
    };
    let output = cargo(words[0])
        .args(["--profile", profile, "--package", "weft"])
        // What is wrong is for people, on standard error.
        .arg("--message-format=json-render-diagnostics")
        .args(words[1])
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| format!("cargo: {error}"))?;
    if !output.status.success() {
        return Err("weft does not build".to_owned());
    }
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .filter_map(|line| line.split("\"executable\":\"").nth(1)?.split('"').next())
        .map(Path::new)
        .find(|path| path.ends_with("weft"))
        .map(Path::to_owned)
        .ok_or_else(|| "cargo built no weft".to_owned())
}
