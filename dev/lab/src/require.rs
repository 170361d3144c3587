//! What a test requires of the machine, and the only reasons for which it may be skipped.
//!
//! A test that requires anything is marked `#[ignore = "needs …"]`, so that plain `cargo test` leaves it out and says so. These
//! functions fail a test without that mark.
//!
//! A test is skipped when it cannot create namespaces ([`root`]), when an outside program was not given ([`given`],
//! `Bundle::require`), or when the kernel lacks a named feature ([`kernel`]). Anything else that is missing fails the test ([`program`]).
//!
//! A skipped test prints one line and returns, and `cargo xtask test` looks for that line. Other test runners would count
//! the test as passed, so under them it fails instead.

use std::io::Write;
use std::path::PathBuf;

use crate::cargo;
use crate::privileges::{self, Obstacle};

/// The beginning of the line that a skipped test prints. The reason follows.
pub const SKIPPED: &str = "skipped: ";

/// The environment variable by which a test runner says that it counts skipped tests.
pub const RUNNER_COUNTS_SKIPS: &str = "WEFT_TEST_COUNTS_SKIPS";

const NOT_GIVEN: &str = "outside program not given: ";
const KERNEL_LACKS: &str = "the kernel lacks ";

/// Whether this process is root and may create namespaces. If not, the test is skipped.
#[must_use]
pub fn root() -> bool {
    assert_marked("root");
    let obstacle = privileges::obstacle();
    if let Some(obstacle) = obstacle {
        skip(&obstacle.to_string());
    }
    obstacle.is_none()
}

/// Returns the path of an outside program that is described as `wanted`. Without a path, the test is skipped.
pub(crate) fn found(wanted: &str, path: Option<PathBuf>) -> Option<PathBuf> {
    assert_marked(wanted);
    if path.is_none() {
        skip(&not_given(wanted));
    }
    path
}

/// The outside program that an environment variable names. If the variable is not set, the test is skipped.
///
/// # Panics
///
/// If the variable is set and names no file.
#[must_use]
pub fn given(variable: &str) -> Option<PathBuf> {
    let value = found(variable, std::env::var_os(variable).map(PathBuf::from))?;
    // Absolute, because the program may be started in another directory.
    let path = std::path::absolute(&value).ok();
    let path = path.filter(|path| path.is_file());
    let path = path.or_else(|| crate::program::find(value.to_str()?));
    assert!(path.is_some(), "{variable} names no program: {value:?}");
    path
}

/// The outside data that an environment variable names. If the variable is not set, the test is skipped.
///
/// # Panics
///
/// If the variable is set and names no readable text.
#[must_use]
pub fn data(variable: &str) -> Option<String> {
    let path = given(variable)?;
    Some(std::fs::read_to_string(path).expect("the file has text"))
}

/// Returns `is_present`. If the kernel lacks the feature, the test is skipped.
#[must_use]
pub fn kernel(feature: &str, is_present: bool) -> bool {
    if !is_present {
        skip(&format!("{KERNEL_LACKS}{feature}"));
    }
    is_present
}

/// Whether the kernel can attach eBPF programs by TCX. If not, the test is skipped.
#[must_use]
pub fn tcx() -> bool {
    kernel_version("TCX", [6, 6])
}

/// Whether the kernel is at least the one that brought a feature. If not, the test is skipped.
///
/// Going by the version keeps a failure to use the feature from being taken for its absence.
#[must_use]
pub fn kernel_version(feature: &str, [major, minor]: [u32; 2]) -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").expect("procfs is mounted");
    let version = release
        .split('.')
        .map_while(|part| part.parse::<u32>().ok());
    let feature = format!("{feature} (Linux {major}.{minor})");
    kernel(&feature, version.ge([major, minor]))
}

/// Where a program is that `cargo xtask test` installs or unpacks.
///
/// # Panics
///
/// If the program is missing.
pub fn program(name: &str) -> PathBuf {
    assert_marked(name);
    cargo::find_tool(name).unwrap_or_else(|| {
        panic!("the program {name} is missing; install it, or run `cargo xtask test` as root")
    })
}

/// As [`program`], for several.
pub fn programs(names: &[&str]) {
    for name in names {
        program(name);
    }
}

/// The reason for a skip because an outside program was not given.
pub fn not_given(program: &str) -> String {
    format!("{NOT_GIVEN}{program}")
}

/// Whether a test may be skipped for this reason.
pub fn is_allowed(reason: &str) -> bool {
    let names_one = |start| {
        reason
            .strip_prefix(start)
            .is_some_and(|name| !name.is_empty())
    };
    let is_obstacle = Obstacle::ALL
        .iter()
        .any(|known| known.to_string() == reason);
    is_obstacle || names_one(NOT_GIVEN) || names_one(KERNEL_LACKS)
}

/// Fails the test unless ignored tests were asked for. Only then can a test with the mark be running.
fn assert_marked(need: &str) {
    let mut arguments = std::env::args_os();
    assert!(
        arguments.any(|argument| argument == "--ignored" || argument == "--include-ignored"),
        "this test needs {need}; mark it `#[ignore = \"needs …\"]` (docs/internals/testing.md)"
    );
}

fn skip(reason: &str) {
    assert!(
        std::env::var_os(RUNNER_COUNTS_SKIPS).is_some(),
        "this test cannot run here: {reason}; `cargo xtask test` would count it as skipped"
    );
    say(&format!("\n{SKIPPED}{reason}\n"));
}

/// Writes to standard error, even when the test program captures output.
pub fn say(text: &str) {
    // If standard error is closed, there is nowhere to report the error.
    let _ = std::io::stderr().write_all(text.as_bytes());
}
