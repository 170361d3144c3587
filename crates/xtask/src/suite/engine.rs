//! A newer Docker engine than that of the distribution, unpacked beside the system: nothing is installed.

use std::fs;
use std::path::Path;
use std::process::Command;

use lab::Outcome;
use lab::cargo::workspace_root;
use lab::program::output as run;
use lab::program::search_path;

/// The release of Debian it is taken from.
const SUITE: &str = "forky";
const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";
const PACKAGES: [&str; 5] = [
    "docker.io",
    "docker-cli",
    "containerd",
    "docker-compose",
    "docker-buildx",
];

/// What is missing on a system that cannot fetch it.
pub(super) const WANTED: &str = "a newer Docker Engine, unpacked in target/engine";

/// The directories of its programs, as a search path; `None` on a system without a source of Debian's packages.
///
/// The system's `runc` has to do for it, because a newer one needs a newer C library.
pub(super) fn newer() -> Outcome<Option<String>> {
    let root = workspace_root().join("target/engine");
    if !root.is_dir() {
        let Some(source) = debian_source() else {
            return Ok(None);
        };
        println!("fetching a newer Docker Engine into {}", root.display());
        let part = root.with_extension("part");
        let _ = fs::remove_dir_all(&part);
        let fetched = fetch(&source, &part);
        fetched.map_err(|error| error.trim().replace('\n', " | "))?;
        fs::rename(part.join("root"), &root).map_err(|error| error.to_string())?;
        let _ = fs::remove_dir_all(part);
    }
    let parts = ["usr/sbin", "usr/bin", "usr/libexec/docker/cli-plugins"];
    let parts = parts.map(|part| root.join(part).display().to_string());
    Ok(Some(parts.join(":")))
}

/// The address from which this system gets Debian's packages.
fn debian_source() -> Option<String> {
    let apt = |words: &[&str]| run(Command::new("apt-get").args(words));
    let find = || {
        let listed = apt(&[
            "indextargets",
            "--format",
            "$(LABEL) $(REPO_URI)",
            "Label: Debian",
        ])
        .ok()?;
        let address = listed.lines().find_map(|line| line.strip_prefix("Debian "));
        address.map(str::to_owned)
    };
    find().or_else(|| {
        // The labels are in the lists, which may be missing. One source that fails does not spoil the others.
        let _ = apt(&["-qq", "update"]);
        find()
    })
}

/// Downloads the packages and unpacks them into `root` of a directory.
fn fetch(address: &str, directory: &Path) -> Outcome<()> {
    let make = |part: &str| {
        let path = directory.join(part);
        fs::create_dir_all(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok::<_, String>(path)
    };
    let [state, cache, packages, root] = ["state", "cache", "packages", "root"].map(make);
    let (state, cache, packages, root) = (state?, cache?, packages?, root?);
    let sources = directory.join("sources.list");
    let line = format!("deb [signed-by={KEYRING}] {address} {SUITE} main\n");
    fs::write(&sources, line).map_err(|error| error.to_string())?;
    let apt = |words: &[&str]| {
        let mut command = Command::new("apt-get");
        for (name, path) in [
            ("Dir::State", &state),
            ("Dir::Cache", &cache),
            ("Dir::Etc::sourcelist", &sources),
        ] {
            command.arg("-o").arg(format!("{name}={}", path.display()));
        }
        command
            .args(["-o", "Dir::Etc::sourceparts=-"])
            .args(["-o", "Dir::State::status=/var/lib/dpkg/status"])
            .args(["-o", "APT::Sandbox::User=root"])
            .args(["-o", "Acquire::Languages=none", "-qq"])
            .args(words)
            .current_dir(&packages);
        run(&mut command)
    };
    apt(&["update"])?;
    apt(&[&["download"][..], &PACKAGES].concat())?;
    for entry in fs::read_dir(&packages).map_err(|error| error.to_string())? {
        let package = entry.map_err(|error| error.to_string())?.path();
        run(Command::new("dpkg-deb")
            .arg("-x")
            .arg(package)
            .arg(&root)
            .env("PATH", search_path()))?;
    }
    Ok(())
}
