//! What a test requires of the machine, and the only reasons for which it may be skipped.
//!
//! A test is skipped when it does not run as root ([`root`]), when an outside program was not given ([`given`], `Bundle::require`), or
//! when the kernel lacks a named feature ([`kernel`]). Anything else that is missing fails the test ([`program`]).
//!
//! A skipped test prints one line and returns. Test runners take that for a pass, so `cargo xtask test` looks for the
//! line and counts the test as skipped.

use std::io::Write;
use std::path::PathBuf;

use crate::{cargo, setup};

/// The beginning of the line that a skipped test prints. The reason follows.
pub const SKIPPED: &str = "skipped: ";

const NOT_ROOT: &str = "not root";
const NOT_GIVEN: &str = "outside program not given: ";
const KERNEL_LACKS: &str = "the kernel lacks ";

/// Whether this process is root. If not, the test is skipped.
#[must_use]
pub fn root() -> bool {
    let is_root = setup::is_root();
    if !is_root {
        skip(NOT_ROOT);
    }
    is_root
}

/// The outside program that an environment variable names. If the variable is not set, the test is skipped.
///
/// # Panics
///
/// If the variable is set and names no file.
#[must_use]
pub fn given(variable: &str) -> Option<PathBuf> {
    let Some(value) = std::env::var_os(variable) else {
        skip(&not_given(variable));
        return None;
    };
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
///
/// Judged by its version, so that a failure to use TCX is not taken for its absence.
#[must_use]
pub fn tcx() -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").expect("procfs is mounted");
    let version = release
        .split('.')
        .map_while(|part| part.parse::<u32>().ok());
    kernel("TCX (Linux 6.6)", version.ge([6, 6]))
}

/// Where a program is that `cargo xtask test` installs or unpacks.
///
/// # Panics
///
/// If the program is missing.
pub fn program(name: &str) -> PathBuf {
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
    reason == NOT_ROOT || names_one(NOT_GIVEN) || names_one(KERNEL_LACKS)
}

pub(crate) fn skip(reason: &str) {
    say(&format!("\n{SKIPPED}{reason}\n"));
}

/// Writes to standard error, even when the test program captures output.
pub fn say(text: &str) {
    // Nobody is left to tell when standard error is closed.
    let _ = std::io::stderr().write_all(text.as_bytes());
}
