//! Podman and systemd-resolved on a machine that boots, by the commands of docs/podman.md and docs/dns.md.

use std::path::Path;

use lab::bundle::PODMAN_5;
use lab::guide::{self, Guide, Step};
use lab::machine::Machine;
use lab::program::{command, output};

const PODMAN_GUIDE: &str = include_str!("../../../../../docs/podman.md");

/// The unit of Podman's packages, which conda-forge's lacks.
const RESTART_SERVICE: &str = "[Unit]
Wants=network-online.target
After=network-online.target
[Service]
Type=oneshot
RemainAfterExit=true
ExecStart=podman start --all --filter restart-policy=always
ExecStop=podman stop --all --filter restart-policy=always
[Install]
WantedBy=multi-user.target";

/// conda-forge's Podman looks for its settings below its own directory.
const WRAPPER: &str = r#"#!/bin/sh
export CONTAINERS_CONF=/etc/containers/containers.conf CONTAINERS_STORAGE_CONF=/etc/containers/storage.conf
exec /root/podman/bin/podman "$@""#;
const GENERATOR: &str = r#"#!/bin/sh
PODMAN=/usr/bin/podman exec /root/podman/libexec/podman/quadlet "$@""#;

/// Holds each start of the daemon back until the Quadlet unit `shop` has begun to wait for it.
const LATE_DAEMON: &str = r#"[Service]
ExecStartPre=sh -c "touch /run/held; until journalctl -b --cursor-file /run/seen -t shop | grep waiting.up.to; do sleep 0.2; done""#;

#[test]
#[ignore = "needs root, a booted machine, Docker and Podman 5"]
fn podman_containers_and_the_names_on_the_host_survive_a_boot_and_a_restart() {
    let Some(bundle) = PODMAN_5.require() else {
        return;
    };
    let Some(mut machine) = Machine::new(&["systemd-resolved"]) else {
        return;
    };
    let mut dns = Guide::new(include_str!("../../../../../docs/dns.md"));
    super::bring_packages(&machine.home());
    machine.boot();
    install_podman(&machine, &bundle);
    machine.run("dpkg -i *.deb; systemctl enable --now systemd-resolved");
    machine.run(guide::steps(guide::section(PODMAN_GUIDE, "Join the shared network"))[0].command);
    assert_fails_at_once(&machine);

    machine.run("echo no-encryption = true | install -D /dev/stdin /etc/weft/weft.toml; systemctl enable --now weft");
    machine.run("podman run -d --name web --restart always --network weave busybox httpd -f");
    // After a cut of power, the unit's new container needs the address of its old one.
    let at_boot = guide::section(PODMAN_GUIDE, "Start containers at boot");
    let unit = guide::blocks(at_boot, "sh")[0];
    machine.run(&unit.replace("Network=weave", "Network=weave\nIP=10.32.9.9"));
    machine.run(&dns.take("Resolve weave.local on the host"));
    assert_running(&machine);
    machine.run("systemctl restart systemd-resolved");
    assert_running(&machine);
    machine.run("sed -i /dns-on-host/s/true/false/ /etc/weft/weft.toml; weft reload");
    machine.wait("! resolvectl domain | grep weave.local");
    machine.run("sed -i /dns-on-host/s/false/true/ /etc/weft/weft.toml; weft reload");
    assert_running(&machine);

    write(
        &machine,
        "/etc/systemd/system/weft.service.d/late.conf",
        "644",
        LATE_DAEMON,
    );
    machine.cut_power();
    machine.boot();
    assert_running(&machine);

    machine.run("rm /run/held; systemctl restart --no-block weft");
    machine.wait("test -e /run/held");
    machine.run("systemctl restart shop");
    machine.wait("systemctl is-active weft");
    assert_running(&machine);

    machine.run("systemctl stop weft; systemctl stop shop");
    assert_fails_at_once(&machine);
    // The mark of `weft stop` is still there at the next boot, at which the service starts nevertheless.
    machine.run("weft stop");
    machine.shut_down();
    machine.boot();
    assert_running(&machine);

    follow(&machine, &guide::steps(at_boot));
}

fn follow(machine: &Machine, steps: &[Step<'_>]) {
    for step in steps {
        let answer = machine.try_run(step.command);
        guide::check(step.command, &step.expected, &answer).expect("the guide is right");
    }
}

fn write(machine: &Machine, path: &str, mode: &str, content: &str) {
    machine.run(&format!(
        "install -D -m {mode} /dev/stdin {path} <<'EOF'\n{content}\nEOF"
    ));
}

fn install_podman(machine: &Machine, bundle: &Path) {
    let home = machine.home();
    output(
        command("cp")
            .arg("-aT")
            .arg(bundle)
            .arg(home.join("podman")),
    )
    .expect("it is copied");
    lab::image::busybox(&home).expect("an image is made");
    for (path, content) in lab::node::podman_files(Path::new("/root/podman")) {
        write(machine, path, "644", &content);
    }
    write(
        machine,
        "/etc/systemd/system/podman-restart.service",
        "644",
        RESTART_SERVICE,
    );
    write(machine, "/usr/bin/podman", "755", WRAPPER);
    write(
        machine,
        "/etc/systemd/system-generators/podman",
        "755",
        GENERATOR,
    );
    machine.run("podman load -i busybox.tar; systemctl enable podman-restart");
}

/// Both containers run, and find each other by name, as the host does.
fn assert_running(machine: &Machine) {
    machine.run("systemctl is-active --quiet shop");
    for (from, to) in [
        ("podman exec shop", "web"),
        ("podman exec web", "shop"),
        ("busybox", "shop.weave.local"),
    ] {
        machine.wait(&format!("{from} wget -qO- http://{to}/etc/hostname"));
    }
}

fn assert_fails_at_once(machine: &Machine) {
    let run = machine.try_run("podman run --rm --network weave busybox id");
    assert!(
        run.code != 0 && run.err.contains("weft is not running") && !run.err.contains("waiting"),
        "{run:?}"
    );
}
