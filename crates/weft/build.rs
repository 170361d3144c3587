//! Gives the binary the commit that it is built from, as `BUILT_FROM_COMMIT`, for `weft version --json`.
//!
//! Only release builds ask git, so that a commit does not make Cargo compile the binary again for the tests. Other builds,
//! and sources without their git history, have no commit unless `WEFT_COMMIT` is set.

use std::path::Path;
use std::process::Command;

const VARIABLE: &str = "WEFT_COMMIT";
const REPOSITORY: &str = "../../.git";

fn main() {
    println!("cargo::rerun-if-env-changed={VARIABLE}");
    let given = std::env::var(VARIABLE).ok().filter(|text| !text.is_empty());
    let is_release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = match given {
        Some(commit) => commit,
        None if is_release => checked_out().unwrap_or_default(),
        None => String::new(),
    };
    println!("cargo::rustc-env=BUILT_FROM_COMMIT={commit}");

    // The tests start the binary tens of thousands of times, and relocating an unoptimised one causes half the page faults of a start.
    let features = std::env::var("CARGO_CFG_TARGET_FEATURE").unwrap_or_default();
    if !is_release && !features.contains("crt-static") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}

fn checked_out() -> Option<String> {
    // Otherwise git would answer for a repository that the sources were merely unpacked in.
    if !Path::new(REPOSITORY).exists() {
        return None;
    }
    let Some(commit) = git(&["rev-parse", "HEAD"]) else {
        println!(
            "cargo::warning=git cannot tell the commit, so `weft version --json` will give none"
        );
        println!("cargo::rerun-if-changed={REPOSITORY}");
        return None;
    };
    // The reflog grows whenever HEAD moves, also when the branch has no file because it is packed.
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        let file = git(&["rev-parse", "--git-path", name])?;
        // Cargo would run this script for every build if it watched a file that does not exist.
        if Path::new(&file).exists() {
            println!("cargo::rerun-if-changed={file}");
        }
    }
    Some(commit)
}

/// What git prints, if it is installed and succeeds.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
