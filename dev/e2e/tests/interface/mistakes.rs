//! The mistakes of a first hour, as `launch`, `status` and `attach` explain them, and the status on a terminal.

use lab::Lab;
use lab::health_conditions::{wait_over, wait_trouble};

#[test]
#[ignore = "needs root"]
fn a_wrong_or_missing_passphrase_is_named_on_both_hosts_until_it_is_corrected() {
    let Some(lab) = Lab::encrypted() else { return };
    let [a, wrong, without] = lab.hosts(["a", "b", "c"]);
    a.launch(&[]);
    wrong.set_password(Some("another horse battery staple"));
    without.set_password(None);
    for (host, reason) in [
        (&wrong, "has a different passphrase"),
        (&without, "this host has none"),
    ] {
        host.join(&[&a]);
        let refused = lab.container(host, "web").weft("attach", &[]).err;
        assert!(
            refused.contains(reason) && !refused.contains("--wait"),
            "{refused}"
        );
    }
    wait_trouble(&wrong, "passphrase-wrong");
    wait_trouble(&without, "passphrase-one-sided");
    wait_trouble(&a, "passphrase-one-sided");
    assert!(wait_trouble(&a, "passphrase-wrong").contains(&wrong.address(0)));
    wrong.weft(&["stop"]).ok();
    wrong.set_password(a.password().as_deref());
    wrong.join(&[&a]);
    wait_over(&a, "passphrase-wrong");
}

#[test]
#[ignore = "needs root"]
fn a_peer_that_refuses_or_drops_tcp_is_named_until_either_direction_works() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    let peer = format!("{}:6783", b.address(0));
    let said = a.try_launch(&[&peer]).err;
    assert!(
        said.contains(&format!("WARNING: peer {peer} refused")),
        "{said}"
    );
    assert!(said.contains("1 peer (not connected)"), "{said}");
    wait_trouble(&a, "peer-not-listening");
    assert!(a.weft(&["ping", &b.address(0)]).err.contains("refused"));
    b.shell("iptables -A INPUT -p tcp --dport 6783 -j DROP")
        .ok();
    assert!(wait_trouble(&a, "tcp-blocked").contains(&peer));
    b.join(&[&a]);
    wait_over(&a, "tcp-blocked");
}

#[test]
#[ignore = "needs root"]
fn a_terminal_gets_tables_and_ping_takes_names() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    b.launch(&[&format!("--nickname={}", "long".repeat(20))]);
    let hosts = a.path("hosts");
    std::fs::write(&hosts, format!("{} other.test\n", b.address(0)))
        .expect("the directory is writable");
    a.shell(&format!("unshare -m --propagation slave sh -ec 'mount --bind {} /etc/hosts; weft launch --no-encryption other.test'", hosts.display())).ok();
    a.wait_established(1);
    let db = lab.attached(&b, "db", &[]);
    db.weft("dns-add", &["-h", "db"]).ok();
    a.wait_status("dns", |names| names.contains("db"));
    for (host, target) in [
        (&a, "other.test"),
        (&a, "DB"),
        (&a, "db.weave.local."),
        (&b, db.namespace.name()),
    ] {
        assert!(
            host.weft(&["ping", target]).ok().contains(&b.peer_name()),
            "{target}"
        );
    }
    for (section, header) in [
        ("connections", "PEER "),
        ("dns", "NAME "),
        ("ipam", "PEER "),
    ] {
        let table = a
            .shell(&format!(
                "script -qec 'weft status {section} 2>/dev/null' /dev/null"
            ))
            .ok();
        assert!(
            table.starts_with(header) && table.lines().count() > 1,
            "{table}"
        );
        assert!(
            table.lines().all(|line| line.chars().count() <= 100),
            "{table}"
        );
        assert!(!a.status(section).contains(header));
        assert!(
            a.weft(&["status", section, "--wide"])
                .ok()
                .contains(&"long".repeat(20))
        );
    }
    for (typo, verb) in [
        ("lauch", "launch"),
        ("atach", "attach"),
        ("statsu", "status"),
    ] {
        let said = a.weft(&[typo]).err;
        assert!(said.contains(&format!("mean {verb}?")), "{said}");
    }
}
