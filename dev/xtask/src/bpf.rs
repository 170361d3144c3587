//! `cargo xtask bpf`: compiles the programs that the kernel runs.
//!
//! What comes out is committed, so that a build of Weft needs no clang. The same compiler gives the same
//! bytes anywhere; a test sees to it that they are those of the source.

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use lab::Outcome;

/// Debian's package of that name has it. Another version may make other code of the same source.
const COMPILER: &str = "clang-14";
/// Source and object, in `bpf/`.
const SOURCE: &str = "fastdp.c";
const OBJECT: &str = "fastdp.o";

/// Writes the object.
pub(crate) fn run() -> ExitCode {
    let written = compile().and_then(|object| {
        let path = directory().join(OBJECT);
        std::fs::write(&path, object).map_err(|error| format!("{}: {error}", path.display()))
    });
    match written {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn directory() -> PathBuf {
    lab::cargo::workspace_root().join("bpf")
}

/// What the compiler makes of the source.
fn compile() -> Outcome<Vec<u8>> {
    let mut command = Command::new(COMPILER);
    // Little-endian machines are the ones Weft is built for.
    command.args(["-target", "bpfel", "-mcpu=v3", "-O2", "-ffreestanding"]);
    command.args(["-Wall", "-Wextra", "-Werror", "-c", SOURCE, "-o", "-"]);
    let output = command.current_dir(directory()).output();
    let output = output.map_err(|error| format!("{COMPILER}: {error} (package {COMPILER})"))?;
    if output.status.success() {
        Ok(output.stdout)
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs clang"]
    fn the_committed_programs_are_what_their_source_gives() {
        lab::require::program(COMPILER);
        let committed = std::fs::read(directory().join(OBJECT)).expect("it is committed");
        let compiled = compile().expect("it compiles");
        assert!(committed == compiled, "please run `cargo xtask bpf`");
    }
}
