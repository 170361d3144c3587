//! Kernel tests of what a daemon says is wrong, and of the guide that leads a person there (docs/troubleshooting.md).
//!
//! Troubles that take more of a stage are brought about where that stage is; the first test sees that none is left out.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::rc::Rc;

use lab::Lab;
use lab::guide::{self, Step};
use lab::health_conditions::{wait_over, wait_trouble};
use lab::host::{Answer, Host};
use lab::namespace::{run, signal};
use lab::polling::wait_for;
use lab::traffic::wait_ping;
use report::health::Kind;
use rustix::process::Signal;

const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests");

fn sources(directory: &Path) -> String {
    let read = |entry: std::fs::DirEntry| match entry.path() {
        path if path.is_dir() => sources(&path),
        path => std::fs::read_to_string(path).unwrap_or_default(),
    };
    let entries = std::fs::read_dir(directory).expect("a directory");
    entries.flatten().map(read).collect()
}

#[test]
fn every_trouble_of_the_catalogue_is_brought_about_by_a_kernel_test() {
    let sources = sources(Path::new(TESTS));
    for id in Kind::monitored().map(Kind::id) {
        let waits =
            |line: &str| line.contains("wait_trouble(") && line.contains(&format!("\"{id}\""));
        assert!(sources.lines().any(waits), "{id}");
    }
}

/// Two hosts that are connected.
fn pair(lab: &Lab) -> [Rc<Host>; 2] {
    let hosts = lab.hosts(["a", "b"]);
    hosts[0].launch(&[]);
    hosts[1].join(&[&hosts[0]]);
    hosts.iter().for_each(|host| host.wait_established(1));
    hosts
}

#[test]
#[ignore = "needs root"]
fn a_healthy_status_begins_like_that_of_weave_net_and_adds_lines() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.launch(&["--port=7000", "--mtu=1300"]);
    let _container = lab.attached(&host, "c", &[]);
    let status = wait_for("the attachment to be counted", || {
        let status = host.weft(&["status"]).ok();
        status
            .contains("Attachments: 1\n")
            .then(|| status.clone())
            .ok_or(status)
    });
    assert!(status.starts_with("\n        Version: "), "{status}");
    let log = format!(
        "            Log: {}\n\n",
        host.path("run/weft.log").display()
    );
    assert!(status.ends_with(&log), "{status}");
    for line in [
        "Status: ready\n",
        "MTU: 1300\n",
        "Ports: tcp=7000 udp=7000,7001\n",
        "Uptime: ",
    ] {
        assert!(status.contains(line), "{line}: {status}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_host_with_a_namesake_says_so_and_is_not_ready() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    a.launch(&[]);
    b.launch(&["--name", &a.peer_name()]);
    let _container = lab.attached(&b, "c", &[]);
    b.weft(&["connect", &a.address(0)]).ok();
    let status = wait_trouble(&b, "name-clash");
    assert!(
        status.contains("Status: refusing - see [name-clash]\n"),
        "{status}"
    );
    let json = b.weft(&["status", "--json"]).ok();
    let json: serde_json::Value = serde_json::from_str(&json).expect("JSON");
    assert_eq!(json["ready"], false);
    assert_eq!(json["troubles"][0]["id"], "name-clash");
    assert_eq!(json["troubles"][0]["remedy"], Kind::NameClash.remedy());
}

#[test]
#[ignore = "needs root"]
fn a_host_that_was_removed_and_returns_names_the_address_that_is_used_twice() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = pair(&lab);
    let (_first, old) = (lab.attached(&a, "c", &[]), lab.container(&b, "c"));
    let address = format!("{}/12", old.attach(&[]).trim());
    b.weft(&["stop"]).ok();
    a.wait_peers(1);
    a.weft(&["rmpeer", "b"]).ok();
    let _new = lab.attached(&a, "d", &[&address]);
    b.join(&[&a]);
    let status = wait_trouble(&b, "addresses-contested");
    assert!(status.contains(&address), "{status}");
    assert!(!status.contains("Status: ready"), "{status}");
    old.detach(&[&address]);
    wait_over(&b, "addresses-contested");
}

#[test]
#[ignore = "needs root"]
fn a_peer_whose_name_has_no_address_is_named_until_it_is_forgotten() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.launch(&["nobody.invalid", "192.168.77.9"]);
    let status = wait_trouble(&host, "peers-unresolved");
    assert!(
        status.contains("cannot resolve peer nobody.invalid"),
        "{status}"
    );
    host.weft(&["forget", "nobody.invalid"]).ok();
    wait_over(&host, "peers-unresolved");
}

#[test]
#[ignore = "needs root"]
fn a_stranger_that_has_the_name_of_the_bridge_is_named_until_it_is_gone() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.launch(&[]);
    let daemon = host.daemon_pid().expect("it runs");
    signal(daemon, Signal::STOP);
    host.namespace.ip(&["link", "del", "weave"]);
    host.namespace.ip(&["link", "add", "weave", "type", "veth"]);
    signal(daemon, Signal::CONT);
    wait_trouble(&host, "bridge-not-ours");
    let json = host.weft(&["status", "--json"]).ok();
    assert!(json.contains(r#""ready": false"#), "{json}");
    host.namespace.ip(&["link", "del", "weave"]);
    wait_over(&host, "bridge-not-ours");
}

#[test]
#[ignore = "needs root"]
fn a_firewall_that_cannot_be_put_right_is_named_until_it_can() {
    let Some(lab) = Lab::plain() else {
        return;
    };
    let host = lab.host("a");
    let (path, nft) = (
        std::env::var("PATH").expect("a path"),
        lab.directory().join("nft"),
    );
    let broken = lab.directory().join("broken");
    let script = format!(
        "#!/bin/sh\n[ -e {} ] && [ \"$1\" = -f ] && exit 1\nPATH={path}:/usr/sbin exec nft \"$@\"\n",
        broken.display()
    );
    std::fs::write(&nft, script).expect("written");
    std::fs::set_permissions(&nft, PermissionsExt::from_mode(0o755)).expect("ours");
    host.set_environment("PATH", &format!("{}:{path}", lab.directory().display()));
    host.launch(&["--flows"]);
    let tables = || {
        let listed = host.namespace.run("nft", &["list", "tables"]);
        BTreeSet::from_iter(listed.lines().map(str::to_owned))
    };
    let before = tables();
    assert!(before.contains("table bridge weft_echo"), "{before:?}");

    std::fs::write(&broken, "").expect("written");
    host.namespace.run("nft", &["flush", "ruleset"]);
    wait_trouble(&host, "firewall-not-ours");
    wait_trouble(&host, "flows-unavailable");

    // Without the rules, other machines could route to an exposed subnet.
    assert_ne!(host.weft(&["expose"]).code, 0);
    assert_eq!(host.namespace.ip(&["-4", "address", "show", "weave"]), "");

    std::fs::remove_file(&broken).expect("ours");
    wait_over(&host, "firewall-not-ours");
    wait_over(&host, "flows-unavailable");
    assert_eq!(tables(), before);
}

#[test]
#[ignore = "needs root"]
fn clocks_that_are_a_day_apart_are_named_at_both_ends() {
    let Some(lab) = Lab::plain() else {
        return;
    };
    let library = lab.directory().join("tomorrow.so");
    let source = Path::new(TESTS).join("diagnostics/health_conditions/tomorrow.c");
    let mut compiler = Command::new("gcc");
    Answer::new(&run(compiler
        .args(["-shared", "-fPIC", "-o"])
        .arg(&library)
        .arg(source)))
    .ok();
    let [a, b] = lab.hosts(["a", "b"]);
    a.launch(&[]);
    b.set_environment("LD_PRELOAD", &library.display().to_string());
    b.join(&[&a]);
    for (host, other) in [(&a, &b), (&b, &a)] {
        let status = wait_trouble(host, "clock-skew");
        assert!(
            status.contains(&format!("the clock of {}", other.peer_name())),
            "{status}"
        );
    }
}

/// What differs between runs: the direction that is first seen to fail, the tunnel that the machine prefers, its figures,
/// a namespace's ID, and the release.
const VARYING: [&str; 9] = [
    "traffic from",
    "sleeve (preferred)",
    "sleeve",
    "1414",
    "packet=1500",
    "(0 of 64 probes)",
    "0%",
    "acae9f",
    "0.6.0",
];

/// Runs a command of the guide until it prints what the guide shows.
fn follow(host: &Host, step: &Step<'_>, must_fail: bool) {
    let check = if must_fail {
        guide::check_failure
    } else {
        guide::check
    };
    let expected = VARYING.iter().fold(step.expected.clone(), |text, shown| {
        text.replace(shown, "…")
    });

    // A file that the command writes goes to the host's own directory.
    let script = format!("cd {}; {}", host.directory().display(), step.command);
    wait_for(step.command, || {
        let mut answer = host.shell(&guide::on_terminal(&script));
        answer.out = answer.out.replace("192.168.77.", "192.0.2.");
        check(step.command, &expected, &answer)
    });
}

/// The hosts begin with the guide's fault: a firewall on the second drops UDP.
#[test]
#[ignore = "needs root"]
fn the_troubleshooting_guide_finds_and_repairs_a_firewall_that_drops_udp() {
    let Some(lab) = Lab::encrypted() else {
        return;
    };
    let hosts = lab.hosts(["host1", "host2"]);
    let rules = "table inet filter { chain input { type filter hook input priority 0; udp dport 1024-65535 drop; }; }";
    hosts[1].namespace.run("nft", &[rules]);
    hosts[0].launch(&["--no-tcp-fallback"]);
    hosts[1].join(&[&hosts[0]]);

    let web = lab.attached(&hosts[0], "web", &["10.32.0.1/12"]);
    let db = lab.attached(&hosts[1], "db", &["10.40.0.1/12"]);
    lab::names::name(&web, "web.weave.local");
    lab::names::name(&db, "db.weave.local");
    wait_trouble(&hosts[0], "udp-blocked");

    // The commands that look for the fault fail until the firewall is opened.
    let steps = guide::steps(include_str!("../../../../docs/troubleshooting.md"));
    assert!(steps.len() >= 10);
    let mut is_blocked = true;
    for step in &steps {
        is_blocked &= !step.command.starts_with("nft ");
        follow(&hosts[step.host], step, is_blocked);
    }

    let report = std::fs::read_to_string(hosts[0].path("report.json")).expect("it was written");
    assert!(report.contains(r#""Ready": true"#), "{report}");
    wait_over(&hosts[0], "udp-blocked");
    wait_ping(&web.namespace, "10.40.0.1");
}
