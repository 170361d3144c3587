//! Installs the programs that the tests need.
//!
//! Most are installed as packages. Nextest, and programs whose packages would add a server or manage the network, go to
//! `target/tools`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use lab::cargo::{cargo, find_tool, tools, without_package_variables};
use lab::program::{command, output};
use lab::{Outcome, bundle, netns, setup};

/// The version that is installed if the machine has none that `.config/nextest.toml` accepts.
const NEXTEST: &str = "cargo-nextest@0.9.143";

/// Programs that are unpacked, and the packages that may have them; the first one that exists is used.
const UNPACKED: [(&[&str], &[&str]); 2] = [
    (&["promtool"], &["promtool", "prometheus"]),
    (&["ifup", "ifdown"], &["ifupdown"]),
];

/// Installs what is missing, as far as possible, and returns where nextest is.
pub(super) fn prepare() -> Outcome<PathBuf> {
    for programs in [
        setup::FOR_TEST,
        setup::DOCKER,
        setup::DOCKER_CLIENTS,
        setup::FOR_KUBERNETES,
    ] {
        let missing = setup::ensure(programs).join(" ");
        if !missing.is_empty() {
            println!("MISSING {missing}: tests that need them will fail");
        }
    }
    if setup::is_root() {
        for (programs, packages) in UNPACKED {
            if let Err(error) = ensure_unpacked(programs, packages) {
                println!("MISSING {}: {}", programs.join(" "), error.trim());
            }
        }
        for bundle in lab::kubernetes::BUNDLES.into_iter().chain([
            bundle::HELM,
            bundle::PODMAN,
            bundle::NOMAD,
            bundle::ACTIONLINT,
        ]) {
            let why = match bundle.ensure() {
                Ok(Some(_)) => continue,
                Ok(None) => "this system lacks its source of packages".to_owned(),
                Err(error) => error,
            };
            println!(
                "MISSING {}: {why}; tests that need it are skipped",
                bundle.wanted()
            );
        }
        mount_namespace_directory();
    } else {
        println!("NOT ROOT: kernel and Docker tests will be skipped");
    }
    ensure_nextest()
}

/// Nextest, to be given a verb.
pub(crate) fn nextest(program: &Path) -> Command {
    let mut nextest = without_package_variables(program);
    nextest.arg("nextest");
    nextest
}

/// Returns where nextest is, after installing it if necessary.
pub(crate) fn ensure_nextest() -> Outcome<PathBuf> {
    // Plugins of Cargo need not be on the search path.
    let beside_cargo =
        std::env::var_os("CARGO_HOME").map(|home| Path::new(&home).join("bin/cargo-nextest"));
    let mut found = find_tool("cargo-nextest").into_iter().chain(beside_cargo);
    let is_accepted =
        |path: &PathBuf| output(nextest(path).args(["show-config", "version"])).is_ok();
    if let Some(program) = found.find(is_accepted) {
        return Ok(program);
    }
    println!(
        "installing {NEXTEST} in {}, which takes some minutes",
        tools().display()
    );
    // An optimised build would take several times as long, and nextest mostly waits.
    let mut install = cargo(&[
        "install", "--quiet", "--locked", "--debug", "--force", NEXTEST,
    ]);
    install.arg("--root").arg(tools().with_file_name(""));
    install.args(["--config", "profile.dev.debug=false"]);
    match install.status() {
        Ok(status) if status.success() => Ok(tools().join("cargo-nextest")),
        _ => Err(format!(
            "`cargo install --locked {NEXTEST}` failed; please install cargo-nextest"
        )),
    }
}

fn ensure_unpacked(programs: &[&str], packages: &[&str]) -> Outcome<()> {
    if programs.iter().all(|name| find_tool(name).is_some()) {
        return Ok(());
    }
    println!(
        "unpacking {} into {}",
        programs.join(" "),
        tools().display()
    );
    let scratch = tools().with_file_name("unpacking");
    let _ = fs::remove_dir_all(&scratch);
    let made = fs::create_dir_all(&scratch).and_then(|()| fs::create_dir_all(tools()));
    made.map_err(|error| format!("{}: {error}", scratch.display()))?;
    let unpacked = unpack(programs, packages, &scratch);
    let _ = fs::remove_dir_all(&scratch);
    unpacked
}

fn unpack(programs: &[&str], packages: &[&str], scratch: &Path) -> Outcome<()> {
    let apt = |words: &[&str]| {
        let mut apt = command("apt-get");
        output(
            apt.args(["-o", "APT::Sandbox::User=root", "-qq"])
                .args(words)
                .current_dir(scratch),
        )
    };
    let download = || {
        let next = |so_far: Outcome<String>, package: &&str| {
            so_far.or_else(|_| apt(&["download", package]))
        };
        packages.iter().fold(Err(String::new()), next)
    };
    download().or_else(|_| {
        // The lists may be missing or old. One source that fails does not spoil the others.
        let _ = apt(&["update"]);
        download()
    })?;
    let mut files = fs::read_dir(scratch).into_iter().flatten().flatten();
    let package = files.next().ok_or("nothing was downloaded")?.path();
    let root = scratch.join("root");
    output(command("dpkg-deb").arg("-x").args([&package, &root]))?;
    for name in programs {
        let places = ["usr/bin", "usr/sbin", "sbin"].map(|place| root.join(place).join(name));
        let found = places.iter().find(|path| path.is_file());
        let found = found.ok_or_else(|| format!("{} has no {name}", package.display()))?;
        // Renamed at the end, so that an interrupted copy is not taken for the program.
        let copy = scratch.join(name);
        let copied = fs::copy(found, &copy).and_then(|_| fs::rename(&copy, tools().join(name)));
        copied.map_err(|error| format!("{name}: {error}"))?;
    }
    Ok(())
}

/// The first `ip netns add` after a boot makes `/run/netns` a mount point. Older versions of `ip` take no lock for
/// that, so tests that start at the same time could mount it over each other's namespaces.
fn mount_namespace_directory() {
    let name = format!("wlab{}-first", std::process::id());
    // If this fails, the tests will say why.
    let _ = netns::add(&name).and_then(|()| netns::remove(&[&name]));
}
