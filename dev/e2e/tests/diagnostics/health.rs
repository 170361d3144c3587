//! Kernel tests of the health of a whole network: lost hosts, differences between hosts, acknowledgements and
//! `doctor --all`.

use std::rc::Rc;
use std::time::Duration;

use api::doctor::Diagnosis;
use api::v1::Status;
use api::v1::hosts::HostState;
use lab::Lab;
use lab::health_conditions::{wait_over, wait_trouble};
use lab::host::Host;
use lab::polling::{holds_for, try_for, wait_until};

fn three(lab: &Lab) -> [Rc<Host>; 3] {
    let hosts = lab.hosts(["a", "b", "c"]);
    hosts[0].launch(&[]);
    hosts[1..].iter().for_each(|host| host.join(&[&hosts[0]]));
    hosts.iter().for_each(|host| host.wait_established(2));
    hosts
}

fn status(host: &Host) -> Status {
    serde_json::from_str(&host.weft(&["status", "--json"]).ok()).expect("a status")
}

fn trouble_ids(host: &Host) -> Vec<String> {
    status(host)
        .troubles
        .into_iter()
        .map(|trouble| trouble.id)
        .collect()
}

fn doctor_all(host: &Host) -> Diagnosis {
    let answer = host.shell("DOCKER_HOST= weft doctor --all --json");
    serde_json::from_str(&answer.out).unwrap_or_else(|_| panic!("{answer:?}"))
}

fn on_terminal(host: &Host) -> String {
    host.shell("script -qec 'weft status' /dev/null").ok()
}

/// Drops everything on the underlay without an ICMP error, as a cable that is pulled behind a switch.
fn unplug(host: &Host) {
    let rules = "add table inet lab { chain i { type filter hook input priority 0; iifname eth0 drop; }; \
                 chain o { type filter hook postrouting priority 0; oifname eth0 drop; }; }";
    host.namespace.run("nft", &[rules]);
}

#[test]
#[ignore = "needs root"]
fn a_lost_host_is_named_everywhere_across_a_reload_until_it_returns() {
    let Some(lab) = Lab::encrypted() else { return };
    let [a, b, c] = three(&lab);
    let (web, db) = (lab.attached(&a, "web", &[]), lab.attached(&b, "db", &[]));
    web.weft("dns-add", &["-h", "web"]).ok();
    db.weft("dns-add", &["-h", "db"]).ok();
    a.wait_status("dns", |names| names.contains("db"));
    assert!(on_terminal(&a).starts_with("Healthy. All 3 "));

    unplug(&b);
    wait_until("b to be lost", || {
        let ids = trouble_ids(&a);
        assert!(!ids.contains(&"udp-blocked".to_owned()), "{}", a.story());
        !ids.is_empty()
    });
    assert!(wait_trouble(&c, "peer-lost").contains("(b) has been unreachable since "));
    assert!(wait_trouble(&b, "peer-lost").contains("this host may be the one that is cut off"));
    wait_trouble(&a, "peer-lost");
    a.weft(&["reload"]).ok();
    assert_eq!(trouble_ids(&a), ["peer-lost"]);
    assert_eq!(status(&a).lost_peers[0].nickname, "b");
    let explained = a.weft(&["explain", "web", "db"]);
    assert!(
        explained
            .out
            .contains("was on b, which has been unreachable"),
        "{explained:?}"
    );
    let screen = on_terminal(&a);
    assert!(screen.starts_with("Not healthy: lost b;"), "{screen}");

    b.namespace.run("nft", &["delete table inet lab"]);
    for host in [&a, &b, &c] {
        wait_over(host, "peer-lost");
    }
}

#[test]
#[ignore = "needs root"]
fn a_connection_whose_path_has_changed_is_replaced_long_before_its_timeout() {
    let Some(lab) = Lab::encrypted() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    a.launch(&["--no-tcp-fallback"]);
    b.join(&[&a]);
    for host in [&a, &b] {
        host.wait_established(1);
    }
    let dialler = || {
        status(&a)
            .connections
            .into_iter()
            .find(|connection| connection.state == "established")
    };
    let old = dialler()
        .and_then(|connection| connection.address)
        .expect("a connection");
    let port = old.rsplit_once(':').expect("a port").1;
    // As a NAT that has lost its mappings: it drops the old connection without a reset, and new ones pass.
    let rules = format!(
        "add table inet lab {{ chain i {{ type filter hook input priority 0; tcp sport {port} drop; }}; \
         chain o {{ type filter hook output priority 0; tcp dport {port} drop; }}; }}"
    );
    a.namespace.run("nft", &[&rules]);
    let replaced = try_for("a new connection", Duration::from_secs(40), || {
        let new = dialler().filter(|connection| connection.address.as_ref() != Some(&old));
        new.ok_or_else(|| a.log())
    });
    assert!(replaced.is_ok(), "{replaced:?}");
}

#[test]
#[ignore = "needs root"]
fn a_stopped_host_is_not_lost_and_a_killed_one_can_be_acknowledged_and_removed() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b, c] = three(&lab);
    b.weft(&["stop"]).ok();
    holds_for(Duration::from_secs(7), "no trouble", || {
        trouble_ids(&a).is_empty()
    });
    let states = Vec::from_iter(doctor_all(&a).hosts.iter().map(|host| host.state));
    assert_eq!(
        states,
        [HostState::Answered, HostState::Answered, HostState::Stopped]
    );

    // A host that starts after the loss learns of it from the others.
    c.kill_everything();
    wait_trouble(&a, "peer-lost");
    b.join(&[&a]);
    wait_trouble(&b, "peer-lost");
    let all = doctor_all(&a);
    let findings = Vec::from_iter(all.checks.iter().flat_map(|check| &check.findings));
    for (id, text) in [
        ("peer-lost", "on b: "),
        ("host-not-answering", "c did not answer"),
    ] {
        let is_found = findings
            .iter()
            .any(|finding| finding.id == id && finding.what.starts_with(text));
        assert!(is_found, "{findings:?}");
    }

    assert_eq!(a.weft(&["acknowledge", "peer-lost", "b"]).code, 1);
    a.weft(&["acknowledge", "peer-lost", "c"]).ok();
    a.weft(&["reload"]).ok();
    let after = status(&a);
    assert_eq!((after.troubles.len(), after.acknowledged.len()), (0, 1));
    a.weft(&["acknowledge", "--undo", "peer-lost"]).ok();
    wait_trouble(&a, "peer-lost");

    // No address was ever allocated, so the ring cannot tell of the removal.
    a.weft(&["rmpeer", "c"]).ok();
    for host in [&a, &b] {
        wait_over(host, "peer-lost");
    }
    assert_eq!(doctor_all(&a).result, "healthy");
}

#[test]
#[ignore = "needs root"]
fn a_fault_in_this_hosts_own_routes_and_a_stolen_address_are_named() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b, c] = three(&lab);
    let through_nobody = [&b.address(0), "via", "192.168.77.254"];
    a.namespace
        .ip(&[&["route", "add"][..], &through_nobody].concat());
    let said = wait_trouble(&a, "no-route-to-peer");
    assert!(
        said.contains("the gateway 192.168.77.254 on eth0 does not answer ARP"),
        "{said}"
    );
    // The query takes the relay, although the dead connection still exists.
    assert!(
        doctor_all(&a)
            .hosts
            .iter()
            .all(|host| host.state == HostState::Answered)
    );

    let stolen = [
        "neigh",
        "replace",
        &c.address(0),
        "lladdr",
        "02:00:00:00:00:99",
        "dev",
        "eth0",
    ];
    a.namespace.ip(&stolen);
    assert!(wait_trouble(&a, "peer-address-conflict").contains(" to 02:00:00:00:00:99;"));
    a.namespace.ip(&["addr", "flush", "dev", "eth0"]);
    wait_until("the missing route to be named", || {
        status(&a)
            .troubles
            .iter()
            .any(|finding| finding.what.ends_with(": it has no route there"))
    });
}

#[test]
#[ignore = "needs root"]
fn hosts_that_differ_in_their_domain_or_share_an_address_say_so() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    a.launch(&[]);
    b.launch(&["--dns-domain=other.test", "--mtu=1300", &a.address(0)]);
    let said = wait_trouble(&a, "settings-differ");
    assert!(
        said.contains("dns-domain is weave.local. here, but other.test. on "),
        "{said}"
    );
    let notes = Vec::from_iter(doctor_all(&a).checks.into_iter().map(|check| check.note));
    assert!(
        notes.contains(&"mtu is 1300 on b; 1376 on a; it may differ".to_owned()),
        "{notes:?}"
    );

    let ends = [&a, &b].map(|host| lab.attached(host, "c", &["192.168.200.1/24"]));
    for host in [&a, &b] {
        assert!(wait_trouble(host, "address-duplicate").contains("192.168.200.1 is in use both"));
    }
    ends[1].detach(&["192.168.200.1/24"]);
    wait_over(&a, "address-duplicate");

    // A container gives itself an address that the allocator has assigned elsewhere.
    let thief = lab.attached(&b, "f", &[]);
    let _owner = lab.attached(&a, "e", &["10.32.5.5/12"]);
    thief
        .namespace
        .ip(&["addr", "add", "10.32.5.5/12", "dev", "ethwe"]);
    assert!(wait_trouble(&a, "address-duplicate").contains("10.32.5.5 is in use both"));

    b.weft(&["stop"]).ok();
    b.join(&[&a]);
    wait_over(&a, "settings-differ");
}
