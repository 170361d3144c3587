//! `cargo xtask dist`: the binary as it is shipped, stripped, and its symbols in a file beside it.
//!
//! Debuggers and `perf` find the symbols by the binary's `.gnu_debuglink` while both are in one directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use crate::options::{Options, exit_code};
use crate::static_build::Profile;
use lab::Outcome;
use lab::cargo::build_weft;
use lab::program::output as run;

/// Writes `target/dist/weft` and `target/dist/weft.debug`, and prints their sizes.
pub(crate) fn run_dist(arguments: &[&str]) -> ExitCode {
    exit_code("dist", dist(arguments).map(|()| true))
}

fn dist(arguments: &[&str]) -> Outcome<()> {
    let mut given = None;
    let mut options = Options::of(arguments);
    while let Some(name) = options.next_name() {
        match name {
            "--weft" => given = Some(PathBuf::from(options.value()?)),
            _ => return options.unknown(),
        }
    }
    let weft = given.map_or_else(|| build_weft(Profile::Dist.name()), Ok)?;
    let files = split(&weft, &lab::cargo::workspace_root().join("target/dist"))?;
    for file in &files {
        println!("{:>11} bytes  {}", size(file)?, file.display());
    }
    Ok(())
}

/// Writes the stripped binary and its symbols, and returns them in this order.
fn split(weft: &Path, directory: &Path) -> Outcome<[PathBuf; 2]> {
    fs::create_dir_all(directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    let [binary, symbols] = ["weft", "weft.debug"].map(|name| directory.join(name));
    run(Command::new("objcopy")
        .args(["--only-keep-debug", "--compress-debug-sections"])
        .args([weft, &symbols]))?;
    run(Command::new("objcopy")
        .args(["--strip-all", "--add-gnu-debuglink"])
        .args([&symbols, weft, &binary]))?;
    Ok([binary, symbols])
}

fn size(file: &Path) -> Outcome<u64> {
    let metadata = fs::metadata(file).map_err(|error| format!("{}: {error}", file.display()))?;
    Ok(metadata.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stripped_program_runs_and_names_the_file_that_has_its_symbols() {
        let directory = std::env::temp_dir().join(format!("weft-dist-{}", std::process::id()));
        let [binary, symbols] = split(&std::env::current_exe().unwrap(), &directory).unwrap();
        let read = |option, file| run(Command::new("readelf").args(["-W", option]).arg(file));
        let listed = run(Command::new(&binary).arg("--list"));
        let (of_binary, of_symbols) = (read("-S", &binary), read("-S", &symbols));
        let link = read("--string-dump=.gnu_debuglink", &binary);
        fs::remove_dir_all(&directory).unwrap();
        assert!(listed.is_ok(), "{listed:?}");
        assert!(!of_binary.unwrap().contains(".symtab"));
        assert!(of_symbols.unwrap().contains(".symtab"));
        assert!(link.unwrap().contains("weft.debug"));
    }
}
