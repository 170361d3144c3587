//! Installs the programs that the selected tests need.
//!
//! Most are installed as packages. Newer ones than the distribution's, and those whose package would manage the network, go
//! below `target`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use lab::bundle::{self, Bundle};
use lab::cargo::{find_tool, tools};
use lab::program::{command, output};
use lab::setup::{Program, program};
use lab::{Outcome, kernels, netns, setup, vm};

use super::needs::Need;

/// Installs what is missing, as far as possible, and says what remains missing.
pub(super) fn ensure(needs: &BTreeSet<Need>) {
    let programs = Vec::from_iter(needs.iter().copied().flat_map(packaged));
    let missing = setup::ensure(&programs).join(" ");
    if !missing.is_empty() {
        println!("MISSING {missing}: tests that need them will fail");
    }

    if needs.contains(&Need::Ifupdown)
        && let Err(error) = ensure_unpacked(&["ifup", "ifdown"], "ifupdown")
    {
        println!("MISSING ifup ifdown: {}", error.trim());
    }

    // Since Debian 13 it is no longer in the package of Prometheus.
    if needs.contains(&Need::Prometheus) {
        setup::ensure(&[program("promtool", "promtool")]);
    }

    for bundle in needs.iter().copied().flat_map(bundles) {
        let reason = match bundle.ensure() {
            Ok(Some(_)) => continue,
            Ok(None) => "this system lacks its source of packages".to_owned(),
            Err(error) => error,
        };
        println!(
            "MISSING {}: {reason}; tests that need it are skipped",
            bundle.wanted()
        );
    }

    if needs.contains(&Need::EmulatedMachine) {
        for kernel in [kernels::OLDEST, kernels::CURRENT] {
            if let Err(error) = vm::ensure(kernel) {
                let version = kernel.version;
                println!("MISSING Linux {version}: {error}; tests that need it are skipped");
            }
        }
    }

    if needs.contains(&Need::Root) {
        mount_namespace_directory();
    }
}

/// Returns a line for each container runtime among these needs, with the versions that are installed for it.
pub(super) fn runtime_versions(needs: &BTreeSet<Need>) -> Vec<String> {
    let mut lines = Vec::new();
    if needs.contains(&Need::Docker)
        && let Ok(version) = output(command("dockerd").arg("--version"))
    {
        lines.push(format!("the system's Engine: {}", version.trim()));
    }

    for (need, title) in [
        (Need::Compose, "the newer Engine"),
        (Need::Podman, "the newest Podman"),
        (Need::Podman5, "the older Podman"),
    ] {
        let versions = Vec::from_iter(bundles(need).iter().flat_map(Bundle::versions));
        if needs.contains(&need) && !versions.is_empty() {
            lines.push(format!("{title}: {}", versions.join(", ")));
        }
    }
    lines
}

/// The programs for a need that the distribution has.
#[expect(clippy::wildcard_enum_match_arm, reason = "most needs have no package")]
fn packaged(need: Need) -> Vec<Program> {
    match need {
        Need::Root => setup::FOR_TEST.to_vec(),
        Need::Docker => setup::DOCKER.to_vec(),
        Need::Kubernetes => setup::FOR_KUBERNETES.to_vec(),
        Need::BootedMachine => setup::FOR_PACKAGES.to_vec(),
        Need::EmulatedMachine => {
            let systemd = program("/lib/systemd/systemd", "systemd");
            [setup::FOR_PACKAGES, &[systemd]].concat()
        }
        Need::Containerd | Need::Podman | Need::Podman5 => vec![program("runc", "runc")],
        Need::DockerSdk => vec![program(
            "/usr/lib/python3/dist-packages/docker/client.py",
            "python3-docker",
        )],
        Need::Chromium => vec![program("chromedriver", "chromium-driver")],
        Need::Prometheus => vec![program("prometheus", "prometheus")],
        Need::Redis => vec![program("redis-server", "redis-server")],
        Need::Nginx => vec![program("nginx", "nginx-light")],
        Need::WireguardGo => vec![
            program("wireguard-go", "wireguard-go"),
            program("zbarimg", "zbar-tools"),
        ],
        Need::Sshd => vec![
            program("ssh", "openssh-client"),
            program("sshd", "openssh-server"),
        ],
        Need::Musl => vec![program("musl-gcc", "musl-tools")],
        Need::Networkd => vec![program("/lib/systemd/systemd-networkd", "systemd")],
        Need::Clang => vec![program("clang-14", "clang-14")],
        Need::Openssl => vec![program("openssl", "openssl")],
        Need::Valgrind => vec![program("valgrind", "valgrind")],
        Need::Groff => vec![program("groff", "groff-base")],
        Need::Zsh => vec![program("zsh", "zsh")],
        Need::Fish => vec![program("fish", "fish")],
        _ => Vec::new(),
    }
}

/// The programs for a need that are unpacked below `target`.
#[expect(clippy::wildcard_enum_match_arm, reason = "most needs have no bundle")]
fn bundles(need: Need) -> Vec<Bundle> {
    match need {
        Need::Compose => vec![bundle::NEWER_ENGINE, bundle::COMPOSE],
        Need::Containerd => vec![bundle::CONTAINERD],
        Need::Podman => vec![bundle::PODMAN],
        Need::Podman5 => vec![bundle::PODMAN_5],
        Need::Traefik => vec![bundle::TRAEFIK],
        Need::Nomad => vec![bundle::NOMAD],
        Need::Lxc => vec![bundle::LXC],
        Need::Kubernetes => lab::kubernetes::BUNDLES.into(),
        Need::Helm => vec![bundle::HELM, bundle::HELM_3],
        Need::Actionlint => vec![bundle::ACTIONLINT],
        Need::Mdbook => vec![bundle::MDBOOK],
        _ => Vec::new(),
    }
}

fn ensure_unpacked(programs: &[&str], package: &str) -> Outcome<()> {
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
    let unpacked = unpack(programs, package, &scratch);
    let _ = fs::remove_dir_all(&scratch);
    unpacked
}

fn unpack(programs: &[&str], package: &str, scratch: &Path) -> Outcome<()> {
    let apt = |words: &[&str]| {
        let mut apt = command("apt-get");
        output(
            apt.args(["-o", "APT::Sandbox::User=root", "-qq"])
                .args(words)
                .current_dir(scratch),
        )
    };
    let download = || apt(&["download", package]);
    download().or_else(|_| {
        // The package lists may be missing or old. A failing source does not affect the others.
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
