//! Compiles `program/` into a static binary without the standard library, which alone would be more than
//! 1 MB. It runs in containers, so it needs nothing of them: no loader, no C library, no file.

use std::path::PathBuf;
use std::process::Command;

/// Larger than the program may become, bytes: every daemon carries it.
const BYTES_MAX: usize = 1 << 20;

/// Those of the workspace's lints that apply to the program.
const LINTS: [&str; 4] = [
    "todo",
    "unimplemented",
    "too_many_lines",
    "undocumented_unsafe_blocks",
];

/// The flags by which a build says where the standard library and the C library are.
const LIBRARY_FLAGS: [&str; 3] = ["--sysroot=", "-Clink-arg=--sysroot=", "-Clink-arg=-B"];

fn main() {
    for path in ["build.rs", "program", "src"] {
        println!("cargo::rerun-if-changed={path}");
    }
    let variable = |name: &str| std::env::var_os(name);
    let needed = |name: &str| variable(name).unwrap_or_else(|| panic!("cargo sets {name}"));
    let program = PathBuf::from(needed("OUT_DIR")).join("w");
    // Under `cargo clippy` the wrapper is Clippy, which would not see this program otherwise.
    let wrapper = variable("RUSTC_WORKSPACE_WRAPPER").filter(|wrapper| !wrapper.is_empty());
    let mut words = wrapper.into_iter().chain([needed("RUSTC")]);
    let mut compiler = Command::new(words.next().expect("there is a compiler"));
    compiler
        .args(words)
        .args(LINTS.map(|lint| format!("-Wclippy::{lint}")))
        .args(["--edition=2024", "--crate-name=w", "--crate-type=bin"])
        .args(["-Copt-level=s", "-Cpanic=abort", "-Cstrip=symbols"])
        .args(["-Ctarget-feature=+crt-static", "-Crelocation-model=static"])
        // The compiler turns to shared libraries behind its own, and there the C library would be taken from.
        .args(["-Cdefault-linker-libraries=yes", "-Clink-arg=-Wl,-Bstatic"])
        .arg("--target")
        .arg(needed("TARGET"))
        .args(["program/main.rs", "-o"])
        .arg(&program);
    if let Some(linker) = variable("RUSTC_LINKER") {
        compiler.arg(format!("-Clinker={}", linker.display()));
    }
    let flags = std::env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    let names_libraries = |flag: &&str| LIBRARY_FLAGS.iter().any(|prefix| flag.starts_with(prefix));
    compiler.args(flags.split('\x1f').filter(names_libraries));
    let status = compiler
        .status()
        .expect("the compiler that cargo uses runs");
    assert!(
        status.success(),
        "the wait program does not build; unless the errors above say otherwise, it needs the static C library (package libc6-dev, or glibc-static)"
    );
    let bytes = std::fs::read(&program).expect("it was just written");
    assert!(bytes.len() < BYTES_MAX, "the wait program is too large");
    let deflated = miniz_oxide::deflate::compress_to_vec(&bytes, 6);
    std::fs::write(program.with_extension("deflated"), deflated).expect("it is cargo's directory");
}
