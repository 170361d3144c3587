//! The rest of the host's side in real namespaces: expose, firewall, reset, finding attachments.

use crate::support;
use crate::support::{Space, attach, attachment, cidr, links, weave};
use ::host::Rules;
use linux::container::attachments::find_attachments;
use linux::datapath::ipsec::{self, Association, Ipsec};
use linux::netfilter::keeper;
use linux::netfilter::nft::{self, BlockedPorts, Exposed, HostRules};
use linux::netfilter::tables::HOST;
use linux::network::bridge::ensure_bridge;
use linux::network::expose::{expose, exposed_addresses, hide};
use linux::network::overlap::routes_overlapping;
use linux::reset::reset;

fn host() -> Space {
    let host = Space::new("host");
    host.run(|| ensure_bridge(&weave())).unwrap();
    host
}

fn rules(exposed: &[(&str, bool)]) -> HostRules {
    let exposed = exposed.iter().map(|&(a, masquerade)| Exposed {
        cidr: cidr(a),
        masquerade,
        audience: nft::Audience::Everybody,
    });
    HostRules {
        ipv6_prefix: None,
        bridge: "weave".to_owned(),
        control_port: 6784,
        docker_bridge: None,
        blocked_ports: BlockedPorts::default(),
        exposed: exposed.collect(),
        access: nft::Access::default(),
        attached_bridge_subnets: [].into(),
        preserves_client_ip: false,
        has_container_policy: false,
        has_published_ports: false,
        allocation_subnet: None,
        transit: nft::Transit::default(),
    }
}

fn load(host: &Space, rules: &HostRules) {
    keeper::declare(HOST, rules.render());
    host.run(|| keeper::load(HOST, "")).unwrap();
}

fn check(host: &Space) -> Rules {
    host.run(keeper::check);
    keeper::state(HOST)
}

#[test]
#[ignore = "needs root"]
fn an_exposed_host_reaches_its_subnet_only() {
    if !lab::require::root() {
        return;
    }
    let (host, one, two) = (host(), Space::new("c"), Space::new("c"));
    host.run(|| attach(&one.netns, &attachment("1", &["10.2.1.1/24"])))
        .unwrap();
    host.run(|| attach(&two.netns, &attachment("2", &["10.2.2.1/24"])))
        .unwrap();
    assert!(host.run(|| expose("weave", cidr("10.2.1.5/24"))).unwrap());
    assert!(!host.run(|| expose("weave", cidr("10.2.1.5/24"))).unwrap());
    assert!(host.pings("10.2.1.1"));
    assert!(one.pings("10.2.1.5"));
    assert!(!host.succeeds("ping -c 1 -W 1 10.2.2.1"));
    assert_eq!(
        host.run(|| exposed_addresses("weave")).unwrap(),
        [cidr("10.2.1.5/24")]
    );

    assert!(host.run(|| hide("weave", cidr("10.2.1.5/24"))).unwrap());
    assert!(!host.run(|| hide("weave", cidr("10.2.1.5/24"))).unwrap());
    assert!(!host.succeeds("ping -c 1 -W 1 10.2.1.1"));
}

#[test]
#[ignore = "needs root"]
fn masquerading_hides_containers_behind_the_host() {
    if !lab::require::root() {
        return;
    }
    //   c (10.2.1.1) ── weave (10.2.1.5) host (192.168.9.1) ── outside (192.168.9.2)
    let (host, container, outside) = (host(), Space::new("c"), Space::new("out"));
    host.sh("echo 1 > /proc/sys/net/ipv4/ip_forward");
    support::sh(&format!(
        "ip -n {} link add out type veth peer name eth0 netns {}",
        host.name, outside.name
    ));
    host.sh("ip address add 192.168.9.1/24 dev out; ip link set out up");
    outside.sh("ip address add 192.168.9.2/24 dev eth0; ip link set eth0 up");
    host.run(|| attach(&container.netns, &attachment("1", &["10.2.1.1/24"])))
        .unwrap();
    host.run(|| expose("weave", cidr("10.2.1.5/24"))).unwrap();
    container.sh("ip route add default via 10.2.1.5");

    load(&host, &rules(&[("10.2.1.5/24", false)]));
    assert!(
        !container.succeeds("ping -c 1 -W 1 192.168.9.2"),
        "no way back without"
    );
    load(&host, &rules(&[("10.2.1.5/24", true)]));
    assert!(container.pings("192.168.9.2"));
}

#[test]
#[ignore = "needs root"]
fn host_rules_are_replaced_watched_and_removed() {
    if !lab::require::root() {
        return;
    }
    let host = host();
    load(&host, &rules(&[("10.2.1.5/24", true)]));
    assert!(host.sh("nft list ruleset").contains("10.2.1.0/24"));
    assert_eq!(check(&host), Rules::InPlace);

    keeper::declare(HOST, rules(&[]).render());
    assert_eq!(check(&host), Rules::Outdated);
    host.run(|| keeper::load(HOST, "")).unwrap();
    assert!(!host.sh("nft list ruleset").contains("10.2.1.0/24"));

    for spoil in [
        "nft flush table inet weft",
        "nft flush ruleset",
        "nft insert rule inet weft input accept",
        "nft \"add chain inet weft forward { policy drop; }\"",
        "nft \"add table inet weft { flags dormant; }\"",
        "rules=$(nft list ruleset | sed s/6784/6785/); nft flush ruleset; nft \"$rules\"",
    ] {
        host.sh(spoil);
        assert_eq!(check(&host), Rules::Missing, "{spoil}");
        host.run(|| keeper::load(HOST, "")).unwrap();
        assert_eq!(check(&host), Rules::InPlace, "{spoil}");
    }

    host.run(|| keeper::remove(&[HOST])).unwrap();
    host.run(|| keeper::remove(&[HOST])).unwrap();
    assert_eq!(check(&host), Rules::Unseen);
    assert!(host.run(|| keeper::load(HOST, "")).is_err());
    assert_eq!(host.sh("nft list ruleset"), "");
}

#[test]
#[ignore = "needs root"]
fn lost_ipsec_policies_are_noticed_while_the_guard_cannot_be_loaded() {
    if !lab::require::root() {
        return;
    }
    let host = host();
    if !lab::require::kernel("ESP with AES-GCM", host.run(ipsec::check_support).is_ok()) {
        return;
    }
    let association = |from: u8, to: u8| Association {
        from: [192, 0, 2, from].into(),
        to: [192, 0, 2, to].into(),
        spi: 256 + u32::from(to),
        key: &[7; 36],
    };

    host.run(|| {
        let port = Ipsec::block_plaintext(6784, &[]).unwrap();
        let installed = [port
            .install(&association(2, 1), &association(1, 2))
            .unwrap()];
        assert!(port.reconcile(installed.iter()).unwrap());

        // A removed guard is no longer declared, so loading it fails.
        ipsec::remove_all().unwrap();
        assert!(port.reconcile([].iter()).is_err());
        assert!(!port.reconcile(installed.iter()).unwrap());
    });
}

#[test]
#[ignore = "needs root"]
fn allocated_addresses_change_in_place_and_outlast_a_reload() {
    if !lab::require::root() {
        return;
    }
    let host = host();
    let rules = HostRules {
        preserves_client_ip: true,
        allocation_subnet: Some(cidr("10.2.1.0/24")),
        ..rules(&[("10.2.1.5/24", true)])
    };
    let addresses = |last: [u8; 2]| last.map(|last| [10, 2, 1, last].into()).into();
    keeper::declare(HOST, rules.render());
    let load_with = |allocated| {
        let elements = host
            .run(|| nft::render_allocated(&rules, allocated))
            .unwrap();
        host.run(|| keeper::load(HOST, &elements)).unwrap();
    };
    let first = addresses([1, 2]);
    load_with(Some(&first));
    host.run(|| nft::update_allocated(&rules, &addresses([2, 3])))
        .unwrap();
    assert_eq!(check(&host), Rules::InPlace);
    load_with(None);
    let listed = host.sh("nft list set inet weft allocated");
    assert!(listed.contains("{ 10.2.1.2, 10.2.1.3 }"), "{listed}");
}

#[test]
#[ignore = "needs root"]
fn the_control_port_is_closed_to_routed_packets_only() {
    if !lab::require::root() {
        return;
    }
    let (host, container) = (host(), Space::new("c"));
    load(&host, &rules(&[]));
    host.run(|| attach(&container.netns, &attachment("1", &["10.2.1.1/24"])))
        .unwrap();
    host.run(|| expose("weave", cidr("10.2.1.5/24"))).unwrap();
    host.sh("echo 1 > /proc/sys/net/ipv4/conf/all/route_localnet; echo 0 > /proc/sys/net/ipv4/conf/all/rp_filter");
    container.sh("echo 1 > /proc/sys/net/ipv4/conf/all/route_localnet; ip route del table local local 127.0.0.0/8 dev lo; ip route del table local local 127.0.0.1 dev lo; ip route add 127.0.0.0/8 via 10.2.1.5 dev ethwe");
    let listener =
        |port| host.run(move || std::net::TcpListener::bind(("127.0.0.1", port)).unwrap());
    let (_guarded, _open) = (listener(6784), listener(6799));
    let connect = |space: &Space, port| {
        space.run(move || {
            let address = std::net::SocketAddr::from(([127, 0, 0, 1], port));
            let patience = std::time::Duration::from_millis(300);
            std::net::TcpStream::connect_timeout(&address, patience).is_ok()
        })
    };
    assert!(connect(&host, 6784));
    // The container takes no answer from a loopback address; what counts is that the host gives one.
    let answered = |port: u16| {
        connect(&container, port);
        let listing = host.sh(&format!("ss -Htn state syn-recv sport = :{port}"));
        listing.contains("10.2.1.1")
    };
    assert!(answered(6799), "the attack works where nothing guards");
    assert!(!answered(6784));
}

#[test]
#[ignore = "needs root"]
fn attachments_are_found_by_their_ports() {
    if !lab::require::root() {
        return;
    }
    let (host, named, running) = (host(), Space::new("c"), Space::new("c"));
    let process = running.process();
    host.run(|| attach(&named.netns, &attachment("named", &["10.2.1.1/24"])))
        .unwrap();
    let config = attachment("42", &["10.2.1.2/24", "10.2.2.2/24"]);
    let attached = host.run(|| attach(&running.netns, &config)).unwrap();
    host.sh("ip link add vethwl9 type veth peer name x; ip link set vethwl9 master weave");

    let found = host.run(|| find_attachments("weave")).unwrap();
    assert_eq!(found.len(), 2);
    assert_eq!(
        (found[0].port.name.as_str(), found[0].pid),
        ("vethwepl42", Some(process.0.id()))
    );
    assert_eq!(
        (found[0].mac, &found[0].addresses),
        (attached.mac, &config.addresses)
    );
    assert_eq!(found[0].interface, "ethwe");
    assert_eq!(
        (found[1].pid, found[1].netns.label()),
        (None, named.name.as_str())
    );
}

#[test]
#[ignore = "needs root"]
fn overlapping_routes_are_found_except_those_of_the_bridge() {
    if !lab::require::root() {
        return;
    }
    let host = host();
    host.sh("ip address add 10.32.0.1/12 dev weave");
    host.sh("ip link add e type veth peer name f; ip link set e up; ip link set f up");
    host.sh("ip address add 10.40.0.1/16 dev e; ip route add default via 10.40.0.2");
    host.sh("ip route add 10.0.0.0/8 via 10.40.0.2; ip -6 route add fd00:1::/64 dev e");
    let overlaps = |text: &str| {
        let desired = cidr(text);
        let routes = host
            .run(move || routes_overlapping(desired, "weave"))
            .unwrap();
        routes
            .iter()
            .map(|r| r.destination.to_string())
            .collect::<Vec<_>>()
    };
    assert_eq!(overlaps("10.32.0.0/12"), ["10.0.0.0/8", "10.40.0.0/16"]);
    assert_eq!(overlaps("10.32.0.1/32"), ["10.0.0.0/8"]);
    assert_eq!(overlaps("192.168.0.0/16"), Vec::<String>::new());
    assert_eq!(overlaps("fd00::/16"), ["fd00:1::/64"]);
}

#[test]
#[ignore = "needs root"]
fn reset_leaves_nothing_behind() {
    if !lab::require::root() {
        return;
    }
    let (host, container) = (host(), Space::new("c"));
    host.sh("ip tuntap add dev weft-tap mode tap");
    host.run(|| attach(&container.netns, &attachment("1", &["10.2.1.1/24"])))
        .unwrap();
    load(&host, &rules(&[("10.2.1.5/24", true)]));
    // What Weave Net leaves.
    host.sh("ip link add vethwe-bridge type veth peer name vethwe-pcap");
    host.sh("ip link add datapath type bridge");
    let has_iptables = host.succeeds("iptables -S");
    if has_iptables {
        host.sh("iptables -P FORWARD DROP");
        host.sh("iptables -A FORWARD -i weave -o weave -m comment --comment weft -j ACCEPT");
        host.sh("for t in mangle nat filter; do iptables -t $t -N WEAVE-CANARY; done");
        host.sh("iptables -t nat -N WEAVE; iptables -t nat -A POSTROUTING -j WEAVE; iptables -t nat -A WEAVE -s 10.32.0.0/12 -j MASQUERADE");
        host.sh("iptables -N WEAVE-EXPOSE; iptables -A FORWARD -o weave -j WEAVE-EXPOSE; iptables -A FORWARD -i weave ! -o weave -j ACCEPT");
        host.sh("iptables -A INPUT -p tcp --dst 127.0.0.1 --dport 6784 -m addrtype ! --src-type LOCAL -m conntrack ! --ctstate RELATED,ESTABLISHED -m comment --comment \"Block non-local access to Weave Net control port\" -j DROP");
        host.sh("iptables -A FORWARD -i weave -s 10.9.9.9 -j DROP");
    }
    host.sh("ip link add keep type veth peer name kept");
    for _ in 0..2 {
        let errors = host.run(|| reset("weave", &["weft-tap"]));
        assert!(errors.is_empty(), "{errors:?}");
        assert_eq!(links(&host), ["keep", "kept"]);
        assert_eq!(links(&container), Vec::<String>::new());
        assert_eq!(container.sh("nft list ruleset"), "");
        assert!(!host.sh("nft list tables").contains("weft"));
    }
    if has_iptables {
        let left = host.sh("iptables -S; iptables -t nat -S; iptables -t mangle -S");
        assert!(!left.contains("WEAVE") && !left.contains("weft"), "{left}");
        assert!(
            left.contains("-s 10.9.9.9/32 -i weave -j DROP"),
            "users keep theirs: {left}"
        );
        assert_eq!(left.matches("-A ").count(), 1, "{left}");
    }
}
