//! The fast datapath over other networks than a veth with IPv4.

use super::outside_changes::shell;
use super::{MEGABYTE, counter, pair, pair_with, traffic, wait_by};
use lab::Lab;
use lab::polling::wait_until;
use lab::traffic::{assert_pings, transfer, wait_ping};

#[test]
#[ignore = "needs root"]
fn vxlan_works_over_an_ipv6_underlay() {
    let Some(lab) = Lab::plain() else { return };
    let hosts = lab.hosts(["a", "b"]);
    lab.network("fd77::", &[&hosts[0], &hosts[1]]);
    wait_ping(&hosts[1].namespace, "fd77::1");
    hosts[0].launch(&["--no-discovery"]);
    hosts[1].launch(&["--no-discovery", "[fd77::1]:6783"]);
    hosts.iter().for_each(|host| wait_by(host, "fastdp", 1));
    let a = lab.attached(&hosts[0], "c", &["10.32.0.1/24"]);
    let b = lab.attached(&hosts[1], "c", &["10.32.0.2/24"]);
    wait_ping(&a.namespace, "10.32.0.2");
    let (before, capture) = (counter(&hosts[0], "kernel_left_to_threads"), lab.capture());
    transfer(&a.namespace, &b.namespace, "10.32.0.2", MEGABYTE);
    assert_ne!(
        capture.matching("ip6 and udp dst port 6784 and greater 1400"),
        ""
    );
    assert_eq!(counter(&hosts[0], "kernel_left_to_threads"), before);
}

#[test]
#[ignore = "needs root"]
fn offloaded_segments_have_checksums_and_are_merged_by_gro() {
    let Some(lab) = Lab::plain() else { return };
    let (hosts, [a, b]) = pair(&lab);
    lab.cut_and_merge();
    // Each packet that a switch hands on would come alone.
    shell(
        &hosts[1],
        "echo 200000 >/sys/class/net/eth0/gro_flush_timeout",
    );
    wait_ping(&a.namespace, "10.32.0.2");
    let capture = lab.capture();
    transfer(&a.namespace, &b.namespace, "10.32.0.2", 5 * MEGABYTE);
    assert_eq!(
        capture.matching("udp dst port 6784 and (udp[6:2] = 0 or greater 1600)"),
        ""
    );
    let [packets, buffers] = ["packets_in", "buffers_in"].map(|name| traffic(&hosts[1], name));
    assert!(packets > 4 * buffers, "{packets} in {buffers}");
}

#[test]
#[ignore = "needs root"]
fn a_loop_between_the_bridges_of_two_hosts_causes_no_storm() {
    let Some(lab) = Lab::plain() else { return };
    let (hosts, [a, _b]) = pair(&lab);
    wait_ping(&a.namespace, "10.32.0.2");
    let far = hosts[1].namespace.name();
    shell(
        &hosts[0],
        &format!("ip link add loop mtu 1376 type veth peer name loop mtu 1376 netns {far}"),
    );
    for host in &hosts {
        shell(
            host,
            "echo 1 >/proc/sys/net/ipv6/conf/loop/disable_ipv6; ip link set loop master weave up",
        );
    }
    wait_until("a broadcast comes round", || {
        a.namespace
            .run("sh", &["-c", "ping -b -c 1 -W 0.1 10.32.0.255; true"]);
        hosts
            .iter()
            .any(|host| counter(host, "dropped_injected") > 0)
    });
    for host in &hosts {
        let floods = counter(host, "kernel_floods");
        assert!(floods < 1000, "{floods}");
    }
}

/// The bridge's own frames come by no port, and those that it routes by any.
#[test]
#[ignore = "needs root"]
fn routed_traffic_does_not_trigger_loop_detection() {
    let Some(lab) = Lab::plain() else { return };
    let (hosts, [a, _b]) = pair_with(&lab, &["--no-arp-answers", "--expose-to=192.168.78.0/24"]);
    hosts[0].weft(&["expose", "10.32.0.254/24"]).ok();
    let outside = lab.host("outside");
    lab.network("192.168.78", &[&hosts[0], &outside]);
    shell(&outside, "ip route add default via 192.168.78.1");
    shell(&hosts[0], "echo 1 >/proc/sys/net/ipv4/ip_forward");
    wait_ping(&a.namespace, "10.32.0.2");
    wait_ping(&outside.namespace, "10.32.0.2");
    shell(&hosts[0], "ip neigh flush dev weave");
    assert_pings(&outside.namespace, "10.32.0.2");
}
