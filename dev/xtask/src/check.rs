//! `cargo xtask check`: formatting, tidy and Clippy, the quickest first.

use std::process::{Command, ExitCode};

use lab::cargo::{cargo, without_package_variables};
use lab::polling::Stopwatch;

/// Runs all checks, also after one has failed, and names those that failed.
pub(crate) fn run() -> ExitCode {
    let checks = [
        ("formatting", is_formatted as fn() -> bool),
        ("tidy", || crate::tidy::run() == ExitCode::SUCCESS),
        ("clippy", has_no_lints),
    ];

    let mut failed = Vec::new();
    for (name, check) in checks {
        println!("== {name}");
        let watch = Stopwatch::start();
        if !check() {
            failed.push(name);
        }
        println!("{name} took {watch}");
    }

    if failed.is_empty() {
        println!("all checks passed");
        return ExitCode::SUCCESS;
    }
    println!("FAILED: {}", failed.join(", "));
    ExitCode::FAILURE
}

fn is_formatted() -> bool {
    // No crate has this file as a module, so Cargo does not find it.
    let mut program = without_package_variables("rustfmt");
    program.args(["--check", "--edition=2024", "crates/wait/program/main.rs"]);
    succeeds(cargo(&["fmt", "--all", "--check"])) & succeeds(program)
}

fn has_no_lints() -> bool {
    let mut clippy = cargo(&["clippy", "--quiet", "--workspace", "--all-targets"]);
    clippy.args(["--keep-going", "--", "-D", "warnings"]);
    succeeds(clippy)
}

fn succeeds(mut command: Command) -> bool {
    let status = command.status();
    let status = status.inspect_err(|error| println!("{}: {error}", lab::program::words(&command)));
    status.is_ok_and(|status| status.success())
}
