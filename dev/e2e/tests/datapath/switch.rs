//! Kernel tests of what makes the network one Ethernet switch: broadcast, multicast, subnets.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::rc::Rc;
use std::time::Duration;

use lab::Lab;
use lab::host::{Container, Host};
use lab::polling::{wait_for, wait_until};
use lab::traffic::{
    Listener, assert_heard_once, assert_no_pings, assert_pings, ping, transfer, wait_ping,
};

const GROUP: IpAddr = IpAddr::V4(Ipv4Addr::new(239, 7, 7, 7));
const WIDE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 32, 0, 255));
const GROUP_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 7, 7));

fn own(index: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 32, 0, u8::try_from(index + 1).expect("few hosts"))
}

/// One shouting container on the first host, one listening on every host, the first included.
fn shouts_reach_everyone_once(lab: &Lab, hosts: &[Rc<Host>]) {
    let shouter = lab.attached(&hosts[0], "s", &["10.32.0.100/24"]);
    let attach = |(index, host): (usize, &Rc<Host>)| {
        lab.attached(host, "c", &[&format!("{}/24", own(index))])
    };
    let containers: Vec<Container> = hosts.iter().enumerate().map(attach).collect();
    let source = Ipv4Addr::new(10, 32, 0, 100);
    for (target, port) in [(WIDE, 7001), (GROUP, 7002), (GROUP_V6, 7003)] {
        let listen = |(index, container): (usize, &Container)| {
            Listener::new(&container.namespace, target, own(index), port)
        };
        let listeners: Vec<Listener> = containers.iter().enumerate().map(listen).collect();
        assert_heard_once(&shouter.namespace, source, target, port, &listeners);
    }
}

/// keepalived takes such an echo for a second master.
#[test]
#[ignore = "needs root"]
fn a_container_does_not_get_its_own_multicasts_back_even_after_a_flush() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.launch(&[]);
    let [sender, other] = [0, 1].map(|index| {
        lab.attached(
            &host,
            &format!("c{index}"),
            &[&format!("{}/24", own(index))],
        )
    });
    let has_filter = || {
        host.namespace
            .run("nft", &["list tables"])
            .contains("weft_echo")
    };

    wait_until("the sender's link-local address", || {
        let usable = sender
            .namespace
            .ip(&["-6", "address", "show", "-tentative"]);
        usable.contains(" fe80:")
    });

    for port in [7001, 7002] {
        wait_until("the filter", has_filter);
        let echo = Listener::new(&sender.namespace, GROUP_V6, own(0), port);
        let listener = Listener::new(&other.namespace, GROUP_V6, own(1), port);
        assert_heard_once(&sender.namespace, own(0), GROUP_V6, port, &[listener]);
        assert!(echo.has_heard_nothing());
        host.namespace.run("nft", &["flush ruleset"]);
    }

    wait_until("the filter", has_filter);
    host.weft(&["reset"]).ok();
    assert!(!has_filter());
}

/// Three hosts on one network.
fn triangle(lab: &Lab) -> [Rc<Host>; 3] {
    let hosts = lab.hosts(["a", "b", "c"]);
    join_triangle(&hosts);
    hosts
}

fn join_triangle(hosts: &[Rc<Host>; 3]) {
    hosts[0].launch(&[]);
    hosts[1].join(&[&hosts[0]]);
    hosts[2].join(&[&hosts[0]]);
    hosts.iter().for_each(|host| host.wait_established(2));
}

fn square(lab: &Lab) -> [Rc<Host>; 4] {
    let hosts = lab.square();
    join_square(&hosts);
    hosts
}

fn join_square(hosts: &[Rc<Host>; 4]) {
    hosts[0].launch(&[]);
    hosts[1].launch(&["192.168.91.1"]);
    hosts[2].launch(&["192.168.92.1"]);
    hosts[3].launch(&["192.168.93.1", "192.168.94.2"]);
    hosts.iter().for_each(|host| host.wait_established(2));
    hosts.iter().for_each(|host| host.wait_peers(4));
}

#[test]
#[ignore = "needs root"]
fn broadcast_and_multicast_reach_everyone_once_in_a_full_mesh() {
    let Some(lab) = Lab::plain() else { return };
    let hosts = triangle(&lab);
    shouts_reach_everyone_once(&lab, &hosts);
}

#[test]
#[ignore = "needs root"]
fn broadcast_and_multicast_reach_everyone_once_around_a_square() {
    let Some(lab) = Lab::plain() else { return };
    let hosts = square(&lab);
    shouts_reach_everyone_once(&lab, &hosts);
}

/// The kernel makes some copies and the daemons others, on both ways around.
#[test]
#[ignore = "needs root"]
fn broadcast_and_multicast_reach_everyone_once_where_some_hosts_have_a_fast_datapath() {
    let Some(lab) = Lab::plain() else { return };
    let hosts = lab.square();
    for (host, value) in hosts.iter().zip(["on", "on", "on", "off"]) {
        host.set_environment("WEFT_FASTDP", value);
    }
    join_square(&hosts);
    hosts[1].wait_status("connections", |status| {
        status.matches(" established fastdp ").count() == 2
    });
    shouts_reach_everyone_once(&lab, &hosts);
}

/// F23: more hosts, no loops.
#[test]
#[ignore = "needs root"]
fn broadcast_and_multicast_reach_everyone_once_around_a_square_encrypted() {
    let Some(lab) = Lab::encrypted() else { return };
    let hosts = square(&lab);
    shouts_reach_everyone_once(&lab, &hosts);
}

/// Nobody could be told to send smaller ones.
#[test]
#[ignore = "needs root"]
fn broadcast_and_multicast_reach_everyone_once_over_underlays_too_narrow_for_them() {
    for underlay in [1300, 700] {
        for lab in [Lab::encrypted(), Lab::plain()] {
            let Some(lab) = lab else { return };
            let hosts = lab.line(["a", "b", "c"]);
            lab.limit_underlay(underlay);
            hosts[0].launch(&[]);
            hosts[1].launch(&["192.168.81.1"]);
            hosts[2].launch(&["192.168.82.1"]);
            hosts.iter().for_each(|host| host.wait_peers(3));
            shouts_reach_everyone_once(&lab, &hosts);
        }
    }
}

/// F22: subnets of one network do not see each other.
#[test]
#[ignore = "needs root"]
fn subnets_are_apart_and_a_container_may_be_in_several() {
    let Some(lab) = Lab::plain() else { return };
    let hosts = lab.hosts(["a", "b"]);
    hosts[0].launch(&[]);
    hosts[1].join(&[&hosts[0]]);
    hosts.iter().for_each(|host| host.wait_established(1));
    let red = lab.attached(&hosts[0], "red", &["10.40.1.1/24"]);
    let blue = lab.attached(&hosts[0], "blue", &["10.40.2.1/24"]);
    let both = lab.attached(&hosts[1], "both", &["10.40.1.2/24", "10.40.2.2/24"]);
    wait_ping(&red.namespace, "10.40.1.2");
    wait_ping(&blue.namespace, "10.40.2.2");
    assert_pings(&both.namespace, "10.40.1.1");
    assert_pings(&both.namespace, "10.40.2.1");
    assert_no_pings(&red.namespace, "10.40.2.1");
    // Even with a route the other subnet does not answer: there is no router in between.
    red.namespace
        .ip(&["route", "add", "10.40.2.0/24", "dev", "ethwe"]);
    assert_no_pings(&red.namespace, "10.40.2.1");
}

#[test]
#[ignore = "needs root"]
fn containers_on_one_host_reach_each_other() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.launch(&[]);
    let one = lab.attached(&host, "one", &["10.32.0.1/24"]);
    let two = lab.attached(&host, "two", &["10.32.0.2/24"]);
    wait_ping(&one.namespace, "10.32.0.2");
    assert_pings(&one.namespace, "10.32.0.2");
    transfer(&one.namespace, &two.namespace, "10.32.0.2", 10_000_000);
}

/// T190.
#[test]
#[ignore = "needs root"]
fn large_and_small_packets_arrive_whole() {
    let Some(lab) = Lab::encrypted() else { return };
    let hosts = lab.hosts(["a", "b"]);
    hosts[0].launch(&[]);
    hosts[1].join(&[&hosts[0]]);
    hosts.iter().for_each(|host| host.wait_established(1));
    let one = lab.attached(&hosts[0], "one", &["10.32.0.1/24"]);
    let _two = lab.attached(&hosts[1], "two", &["10.32.0.2/24"]);
    wait_ping(&one.namespace, "10.32.0.2");
    for size in [
        "0", "1", "63", "1347", "1348", "1349", "1400", "1473", "9000", "60000",
    ] {
        let pings = ping(&one.namespace, "10.32.0.2", 3, &["-s", size]);
        assert_eq!(pings.received, 3, "{}", pings.text);
    }
}

#[test]
#[ignore = "needs root"]
fn a_container_that_moves_keeps_being_reachable() {
    let Some(lab) = Lab::plain() else { return };
    let hosts = triangle(&lab);
    let watcher = lab.attached(&hosts[0], "watcher", &["10.32.0.1/24"]);
    let before = lab.attached(&hosts[1], "moving", &["10.32.0.2/24"]);
    wait_ping(&watcher.namespace, "10.32.0.2");
    before.detach(&["10.32.0.2/24"]);
    assert_no_pings(&watcher.namespace, "10.32.0.2");
    let _after = lab.attached(&hosts[2], "moving", &["10.32.0.2/24"]);
    wait_ping(&watcher.namespace, "10.32.0.2");
    assert_pings(&watcher.namespace, "10.32.0.2");
}

/// How a machine tells where it is by now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sign {
    /// By one ARP message about its own address.
    Arp,
    /// By one advertisement of IPv6 about its own address.
    Advertisement,
    /// By what it has to say anyway.
    Speech,
}

/// A machine that is moved keeps its MAC, and one that is made anew may get that of another.
#[test]
#[ignore = "needs root"]
fn a_mac_that_shows_up_on_another_host_is_followed_there() {
    let Some(lab) = Lab::encrypted() else { return };
    let hosts = lab.hosts(["a", "b", "c"]);
    for host in &hosts {
        host.set_environment("WEFT_FASTDP", "off");
    }
    join_triangle(&hosts);
    follow_macs(&lab, &hosts);
    let log = std::fs::read_to_string(hosts[2].path("run/weft.log")).expect("a log");
    let moves = log.lines().filter(|line| line.contains("moved here"));
    assert_eq!(moves.count(), 6, "each is told once: {log}");
}

#[test]
#[ignore = "needs root"]
fn a_mac_that_shows_up_on_another_host_is_followed_there_by_the_kernel() {
    let Some(lab) = Lab::plain() else { return };
    let hosts = lab.hosts(["a", "b", "c"]);
    for host in &hosts {
        host.set_environment("WEFT_FASTDP", "on");
    }
    join_triangle(&hosts);
    for host in &hosts {
        host.wait_status("connections", |status| {
            status.matches(" established fastdp ").count() == 2
        });
    }
    follow_macs(&lab, &hosts);
}

/// Six machines appear on the third host that were on the others, and tell it in one way or another.
fn follow_macs(lab: &Lab, hosts: &[Rc<Host>; 3]) {
    let watcher = lab.attached(&hosts[0], "watcher", &["10.32.0.1/24"]);
    let signs = [Sign::Arp, Sign::Advertisement, Sign::Speech];
    // On the host of who watches, and on another one.
    let moves = [0, 1].map(|holder| signs.map(|sign| (holder, sign)));
    for (number, (holder, sign)) in moves.into_iter().flatten().enumerate() {
        let name = |what: &str| format!("{what}{number}");
        let own = |last: usize| format!("10.32.0.{}", 10 * (number + 1) + last);
        let attached = |host: usize, what: &str, own: &str| {
            lab.attached(&hosts[host], &name(what), &[&format!("{own}/24")])
        };
        let dead = attached(holder, "dead", &own(1));
        let heir = attached(2, "heir", &own(2));
        for other in [own(1), own(2)] {
            wait_ping(&watcher.namespace, &other);
        }
        // Long enough for what it announced when it began.
        std::thread::sleep(Duration::from_millis(600));
        let mac = dead.namespace.mac("ethwe");
        dead.namespace.ip(&["link", "set", "ethwe", "down"]);
        let option = match sign {
            Sign::Arp => Some("ipv4.conf.ethwe.arp_notify=1"),
            Sign::Advertisement => Some("ipv6.conf.ethwe.ndisc_notify=1"),
            Sign::Speech => None,
        };
        let has_ipv6 = if sign == Sign::Advertisement {
            "0"
        } else {
            "1"
        };
        let ipv6 = format!("net.ipv6.conf.ethwe.disable_ipv6={has_ipv6}");
        let set = |option: &str| heir.namespace.run("sysctl", &["-q", "-w", option]);
        set(&ipv6);
        if let Some(option) = option {
            set(&format!("net.{option}"));
        }
        heir.namespace
            .ip(&["link", "set", "ethwe", "address", &mac]);
        if sign == Sign::Speech {
            wait_ping(&heir.namespace, "10.32.0.1");
        }
        let there = format!("{mac} {}", hosts[2].peer_name());
        wait_for(
            &format!("{sign:?} to be heeded, of one from {holder}"),
            || {
                let macs = "{{range .Router.MACs}}{{.Mac}} {{.Name}}\n{{end}}";
                let macs = hosts[0].weft(&["report", "-f", macs]).ok();
                if macs.contains(&there) {
                    Ok(())
                } else {
                    Err(macs)
                }
            },
        );
        assert_pings(&heir.namespace, "10.32.0.1");
        assert_pings(&watcher.namespace, &own(2));
    }
}
