//! A VPN beside Weft: as its underlay, and inside its network.

use std::time::Duration;

use lab::Lab;
use lab::health_conditions::wait_trouble;
use lab::host::{Host, count_established};
use lab::polling::{holds_for, wait_until};
use lab::traffic::{assert_pings, wait_ping};

use super::{Interface, wg};

const INSIDE: &str = "leads through Weft's own network";

fn drop_from(host: &Host, other: &Host, what: &str) {
    let rule = format!("iifname eth0 ip saddr {} {what} drop", other.address(0));
    let table = format!(
        "add table ip wall {{ chain inward {{ type filter hook input priority 0; {rule}; }}; }}"
    );
    host.namespace.run("nft", &[&table]);
}

#[test]
#[ignore = "needs root"]
fn a_vpn_carries_a_link_until_it_roams_into_the_overlay() {
    let Some(lab) = Lab::encrypted() else { return };
    lab::require::program("wg");
    let [hub, a, b] = lab.hosts(["hub", "a", "b"]);
    let ends = [(&a, &b, 1, 2), (&b, &a, 2, 1)];
    let vpns = [&a, &b].map(|host| Interface::new(&lab, host));
    hub.launch(&[]);
    for (host, other, own, theirs) in ends {
        let (vpn, endpoint) = (&vpns[own - 1], format!("{}:1000", other.address(0)));
        vpn.start();
        let allowed = format!("100.64.0.{theirs}/32");
        vpn.configure(1000, &vpns[theirs - 1], &allowed, Some(&endpoint));
        vpn.address(&host.namespace, &[&format!("100.64.0.{own}/24")]);
        host.namespace
            .ip(&["link", "set", &vpn.name, "mtu", "1280"]);
        host.launch(&["--no-discovery", &hub.address(0)]);
        host.weft(&["expose", &format!("10.32.0.10{own}/24")]).ok();
    }
    let container = lab.attached(&a, "c", &["10.32.0.1/24"]);
    let _other = lab.attached(&b, "c", &["10.32.0.2/24"]);
    a.weft(&["connect", "100.64.0.2"]).ok();
    a.wait_established(2);
    wait_ping(&container.namespace, "10.32.0.2");
    wait_ping(&a.namespace, "10.32.0.102");
    assert!(!(a.log() + &b.log()).contains(INSIDE));

    for (host, other, ..) in ends {
        drop_from(host, other, "udp dport 1000");
    }
    for (host, _, own, theirs) in ends {
        let (vpn, endpoint) = (&vpns[own - 1], format!("10.32.0.10{theirs}:1000"));
        let peer = &vpns[theirs - 1].public;
        wg(
            host,
            &["set", &vpn.name, "peer", peer, "endpoint", &endpoint],
            "",
        );
    }
    let status = wait_trouble(&a, "peer-inside-overlay");
    assert!(status.contains("100.64.0.2:6783"), "{status}");
    wait_ping(&a.namespace, "100.64.0.2");
    holds_for(Duration::from_secs(2), "the relay to stay", || {
        count_established(&a.status("connections")) == 1
    });
    assert_pings(&container.namespace, "10.32.0.2");

    // Without a VPN, the route itself shows it.
    b.weft(&["connect", "10.32.0.101"]).ok();
    wait_until("the exposed address to be refused", || {
        let status = b.status("connections");
        let mut lines = status.lines();
        lines.any(|line| line.contains("10.32.0.101:6783") && line.contains(INSIDE))
    });
}

#[test]
#[ignore = "needs root"]
fn a_peer_is_reached_if_only_routing_rules_keep_the_router_ports_off_the_bridge() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    b.launch(&[]);
    a.launch(&[]);
    a.weft(&["expose", "10.9.0.1/24"]).ok();
    let (peer, card) = (b.address(0), a.interfaces().remove(0));
    a.shell(&format!(
        "set -e; ip route add {peer} dev weave; ip route add {peer} dev {card} table 7
         for protocol in tcp udp; do for end in sport dport; do
             ip rule add ipproto $protocol $end 6783-6785 lookup 7
         done; done
         for scope in all {card}; do echo 0 >/proc/sys/net/ipv4/conf/$scope/rp_filter; done"
    ))
    .ok();
    a.weft(&["connect", &peer]).ok();
    a.wait_established(1);
}
