//! Debian's newest packages, made to run on a system with an older C library.

use std::env::consts::ARCH;
use std::fs;
use std::path::{Path, PathBuf};

use crate::Outcome;
use crate::apt::{self, Apt};
use crate::program::{command, output};

/// `experimental` has only a few packages, and takes the others from `sid`.
pub(super) const SUITES: [&str; 2] = ["experimental", "sid"];

/// Unpacks the newest version of each package that these suites have, and returns each as `NAME=VERSION`.
///
/// It fails unless all the programs, which are paths below `root`, can be loaded afterwards.
pub(super) fn fetch(
    root: &Path,
    source: &str,
    suites: &[&str],
    packages: &[&str],
    programs: &[&str],
) -> Outcome<Vec<String>> {
    let _ = fs::remove_dir_all(root);
    let sources = Vec::from_iter(suites.iter().map(|suite| (source, *suite)));
    let apt = Apt::new(&root.with_extension("apt"), None, &sources)?;

    let versions = packages.iter().map(|name| newest_version(&apt, name));
    let versions = versions.collect::<Outcome<Vec<_>>>()?;
    let files = apt.download(&Vec::from_iter(versions.iter().map(String::as_str)))?;
    for file in &files {
        apt::unpack(file, root)?;
    }

    let mut too_new = Vec::from_iter(programs.iter().map(|program| root.join(program)));
    too_new.retain(|program| start(program).is_err());
    if !too_new.is_empty() {
        unpack_libraries(&apt, &files, root)?;
    }
    for program in &too_new {
        use_own_libraries(root, program)?;
        start(program)?;
    }
    Ok(versions)
}

fn newest_version(apt: &Apt, name: &str) -> Outcome<String> {
    // Each line is `NAME | VERSION | SOURCE`, and the newest comes first.
    let table = apt.run("apt-cache", &["madison", name])?;
    let version = table.split('|').nth(1);
    let version = version.ok_or_else(|| format!("Debian has no package {name}"))?;
    Ok(format!("{name}={}", version.trim()))
}

/// Runs a program with the one flag that all of them know.
fn start(program: &Path) -> Outcome<String> {
    output(command(program).arg("--help"))
}

/// Unpacks the libraries that these package files depend on, and `patchelf`.
fn unpack_libraries(apt: &Apt, files: &[PathBuf], root: &Path) -> Outcome<()> {
    let mut dependencies = String::new();
    for file in files {
        dependencies += &output(command("dpkg-deb").arg("--field").arg(file).arg("Depends"))?;
    }

    let is_wanted = |name: &&str| name.starts_with("lib") || *name == "patchelf";
    let words = dependencies.split([' ', ',', '\n']);
    let direct = Vec::from_iter(words.chain(["patchelf"]).filter(is_wanted));
    let all = apt.with_dependencies(&direct)?;
    let wanted = Vec::from_iter(all.iter().map(String::as_str).filter(is_wanted));

    let downloads = apt.download(&wanted)?;
    let mut new_files = downloads.iter().filter(|file| !files.contains(file));
    new_files.try_for_each(|file| apt::unpack(file, root))
}

/// Writes the loader and the libraries below `root` into a program.
///
/// A script that starts the loader would not do: Podman runs `/proc/self/exe` to clean up after a container.
fn use_own_libraries(root: &Path, program: &Path) -> Outcome<()> {
    let libraries = root.join(format!("usr/lib/{ARCH}-linux-gnu"));
    let entries = fs::read_dir(&libraries).map_err(|error| error.to_string())?;
    let loader = entries
        .flatten()
        .find(|entry| entry.file_name().to_string_lossy().starts_with("ld-linux"));
    let loader = loader.ok_or("Debian's C library has no loader")?.path();

    let patch = |flags: &[&str], value: &Path| {
        let mut patchelf = command(&loader);
        patchelf.arg("--library-path").arg(&libraries);
        patchelf.arg(root.join("usr/bin/patchelf"));
        output(patchelf.args(flags).arg(value).arg(program)).map(drop)
    };

    // Unlike a RUNPATH, an RPATH also holds for the libraries' own libraries.
    patch(&["--force-rpath", "--set-rpath"], &libraries)?;
    // If patchelf does this first or in the same run, Podman crashes at its start.
    patch(&["--set-interpreter"], &loader)
}
