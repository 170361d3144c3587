//! What a test can need, as it says in `#[ignore = "needs root, Docker and Compose"]` or `#[ignore = "slow"]`.

use std::collections::BTreeSet;

use lab::Outcome;

/// Something that plain `cargo test` cannot expect of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    /// Many seconds of computation.
    Time,
    /// Network namespaces, and the usual network tools.
    Root,
    /// No other test at the same time, because this one floods or measures time.
    IdleMachine,
    /// A copy of this machine's files, with systemd as its first process.
    BootedMachine,
    /// Debian's oldest and current kernel in an emulator, and systemd.
    EmulatedMachine,
    Docker,
    DockerSdk,
    /// The newer Docker Engine with Buildx, and the newest Compose and Docker CLI.
    Compose,
    Containerd,
    /// The newest Podman.
    Podman,
    Podman5,
    Nomad,
    Lxc,
    Kubernetes,
    Helm,
    Chromium,
    Prometheus,
    Traefik,
    Redis,
    Nginx,
    /// With a reader of QR codes.
    WireguardGo,
    Sshd,
    Musl,
    Networkd,
    Ifupdown,
    Clang,
    Actionlint,
    Mdbook,
    Openssl,
    Valgrind,
    Groff,
    Zsh,
    Fish,
    PreviousRelease,
    WeaveNet,
    AnotherWireguard,
    PolicyTables,
}

const NAMES: [(&str, Need); 37] = [
    ("root", Need::Root),
    ("an idle machine", Need::IdleMachine),
    ("a booted machine", Need::BootedMachine),
    ("an emulated machine", Need::EmulatedMachine),
    ("Docker", Need::Docker),
    ("the Docker SDK", Need::DockerSdk),
    ("Compose", Need::Compose),
    ("containerd", Need::Containerd),
    ("Podman", Need::Podman),
    ("Podman 5", Need::Podman5),
    ("Nomad", Need::Nomad),
    ("LXC", Need::Lxc),
    ("Kubernetes", Need::Kubernetes),
    ("Helm", Need::Helm),
    ("Chromium", Need::Chromium),
    ("Prometheus", Need::Prometheus),
    ("Traefik", Need::Traefik),
    ("Redis", Need::Redis),
    ("nginx", Need::Nginx),
    ("wireguard-go", Need::WireguardGo),
    ("sshd", Need::Sshd),
    ("musl", Need::Musl),
    ("networkd", Need::Networkd),
    ("ifupdown", Need::Ifupdown),
    ("clang", Need::Clang),
    ("actionlint", Need::Actionlint),
    ("mdBook", Need::Mdbook),
    ("openssl", Need::Openssl),
    ("Valgrind", Need::Valgrind),
    ("groff", Need::Groff),
    ("zsh", Need::Zsh),
    ("fish", Need::Fish),
    ("the previous release", Need::PreviousRelease),
    // The sources of the previous release have this name, and `--compat` reads them.
    ("release 0.2.0", Need::PreviousRelease),
    ("Weave Net", Need::WeaveNet),
    ("another WireGuard", Need::AnotherWireguard),
    ("the policy tables", Need::PolicyTables),
];

/// Reads the reason in an attribute `ignore`.
pub(super) fn parse(reason: &str) -> Outcome<BTreeSet<Need>> {
    if reason == "slow" {
        return Ok(BTreeSet::from([Need::Time]));
    }
    let list = reason
        .strip_prefix("needs ")
        .ok_or(r#"write `#[ignore = "slow"]` or `#[ignore = "needs …"]`"#)?;
    let names = list.split(", ").flat_map(|part| part.split(" and "));
    names.map(named).collect()
}

fn named(name: &str) -> Outcome<Need> {
    let found = NAMES.iter().find(|(known, _)| *known == name);
    found.map(|(_, need)| *need).ok_or_else(|| {
        let known = NAMES.map(|(known, _)| known).join(", ");
        format!("`{name}` is unknown; a test can need: {known}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_a_list_of_known_needs() {
        let needs = [Need::Root, Need::Docker, Need::IdleMachine];
        assert_eq!(
            parse("needs root, Docker and an idle machine"),
            Ok(needs.into())
        );
        assert_eq!(parse("slow"), Ok([Need::Time].into()));
        assert!(
            parse("needs docker")
                .unwrap_err()
                .contains("`docker` is unknown")
        );
        assert!(parse("broken").unwrap_err().contains("needs …"));
    }
}
