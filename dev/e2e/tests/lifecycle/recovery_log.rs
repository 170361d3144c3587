//! Kernel tests of what ordinary recovery writes to the log: no warning that an operator cannot act on.

use lab::Lab;
use lab::host::Host;
use lab::namespace::signal;
use lab::polling::wait_until;
use rustix::process::Signal;

fn assert_never_logged(host: &Host, words: &str) {
    let log = host.log();
    assert!(!log.contains(words), "{log}");
}

/// Each pair has two links for a moment, and each end gets datagrams with the key of the one that it does not keep.
#[test]
#[ignore = "needs root"]
fn peers_that_dial_each_other_at_once_report_no_decryption_failure() {
    let Some(lab) = Lab::encrypted() else { return };
    let hosts = lab.hosts(["a", "b", "c", "d"]);
    let addresses = hosts.each_ref().map(|host| host.address(0));
    hosts.iter().for_each(|host| host.launch(&[]));
    let daemons = hosts
        .each_ref()
        .map(|host| host.daemon_pid().expect("it runs"));
    // The kernel of a stopped daemon accepts the dials of the others, so all handshakes begin together.
    for daemon in daemons {
        signal(daemon, Signal::STOP);
    }
    for (number, host) in hosts.iter().enumerate() {
        signal(daemons[number], Signal::CONT);
        for other in addresses
            .iter()
            .filter(|address| **address != addresses[number])
        {
            host.weft(&["connect", other]).ok();
        }
        signal(daemons[number], Signal::STOP);
    }
    for daemon in daemons {
        signal(daemon, Signal::CONT);
    }
    hosts.iter().for_each(|host| host.wait_established(3));
    for host in &hosts {
        assert_never_logged(host, "decryption failed");
    }
}

#[test]
#[ignore = "needs root"]
fn a_peer_may_ask_for_the_tcp_tunnel_that_a_reload_has_turned_off() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    let settings = a.path("state/weft.toml");
    std::fs::write(&settings, "").expect("written");
    a.launch(&[]);
    b.join(&[&a]);
    b.wait_established(1);
    std::fs::write(&settings, "no-tcp-fallback = true\n").expect("written");
    a.weft(&["reload"]).ok();
    let wall = "add table inet wall { chain inward { type filter hook input priority 0; iifname eth0 meta l4proto udp drop; }; }";
    a.namespace.run("nft", &[wall]);
    wait_until("b to need the tunnel", || {
        b.log().contains("carries no traffic for now")
    });
    // It follows the request on the same link.
    b.weft(&["dns-add", "10.9.9.9", "-h", "later.weave.local"])
        .ok();
    wait_until("the name to arrive", || a.status("dns").contains("later"));
    assert_never_logged(&a, "beyond the common list");
}
