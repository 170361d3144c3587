//! Prometheus' checker of metrics, unpacked below `target`: to install its package would add a user and a service.

use std::fs;
use std::process::Command;

use lab::Outcome;
use lab::cargo::workspace_root;
use lab::program::output as run;
use lab::program::{find, search_path};

/// Where in the package it is.
const PROGRAM: &str = "./usr/bin/promtool";

/// Fetches it unless it is there, and says so if that cannot be done.
pub(crate) fn ensure() {
    let root = workspace_root().join("target/promtool");
    if root.join(PROGRAM).is_file() || find("promtool").is_some() {
        return;
    }
    println!("fetching promtool into {}", root.display());
    if let Err(error) = fetch(&root) {
        println!(
            "MISSING promtool: the test that needs it will be skipped: {}",
            error.trim()
        );
    }
}

fn fetch(root: &std::path::Path) -> Outcome<()> {
    let part = root.with_extension("part");
    let _ = fs::remove_dir_all(&part);
    fs::create_dir_all(&part).map_err(|error| error.to_string())?;
    let program = |name| {
        let mut command = Command::new(name);
        command.current_dir(&part).env("PATH", search_path());
        command
    };
    let download = |package| {
        run(program("apt-get").args(["-o", "APT::Sandbox::User=root", "-qq", "download", package]))
    };
    // Newer releases have a package for it alone.
    let either = || download("promtool").or_else(|_| download("prometheus"));
    either().or_else(|_| {
        // The lists may be missing or old. One source that fails does not spoil the others.
        let _ = run(program("apt-get").args(["-qq", "update"]));
        either()
    })?;
    let mut files = fs::read_dir(&part)
        .map_err(|error| error.to_string())?
        .flatten();
    let package = files.next().ok_or("nothing was downloaded")?.path();
    run(program("dpkg-deb").arg("-x").arg(package).arg("root"))?;
    let target = root.join(PROGRAM);
    let moved = fs::create_dir_all(root.join("usr/bin"))
        .and_then(|()| fs::rename(part.join("root").join(PROGRAM), target));
    let _ = fs::remove_dir_all(&part);
    moved.map_err(|error| error.to_string())
}
