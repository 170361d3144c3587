//! The rules that keep networks apart on one bridge. Run this on the oldest kernel too: `cargo xtask test --kernel 5.10 isolation::`.

use std::net::UdpSocket;
use std::time::Duration;

use linux::container::client_hub::{HubNamespace, Passage};
use linux::container::way_back;
use linux::netfilter::isolation::{self, Hold, Plan, Reach};
use linux::netfilter::keeper;
use linux::netfilter::tables::SERVICES;
use linux::network::bridge::ensure_bridge;
use policy::Protocol;
use policy::containers::services::{self, Forwarding};
use wire::Ipv4Cidr;

use crate::support::{Space, attach, attachment, cidr, weave};

fn subnet(text: &str) -> Ipv4Cidr {
    text.parse().unwrap()
}

#[test]
#[ignore = "needs root"]
fn a_member_is_reached_only_from_the_addresses_and_ports_of_its_network() {
    if !lab::require::root() {
        return;
    }
    let host = Space::new("host");
    host.run(|| ensure_bridge(&weave())).unwrap();
    // With this prefix length, only the rules keep the containers apart.
    let container = |id: &str, address: &str| {
        let space = Space::new("container");
        let config = attachment(id, &[&format!("{address}/12")]);
        host.run(|| attach(&space.netns, &config)).unwrap();
        space
    };
    let [own, part, far] = ["10.33.0.0/24", "10.33.1.0/24", "10.40.0.0/22"].map(subnet);

    let _member = container("1", "10.33.0.1");
    let in_part = container("2", "10.33.1.1");
    let guest = container("3", "10.33.0.3");
    let foreign = container("4", "10.33.0.130");
    let forger = container("5", "10.33.0.5");
    let shared = container("6", "10.32.0.6");
    let _neighbour = container("7", "10.32.0.7");
    let far_forger = container("8", "10.40.0.8");

    let reach = |other, foreign: &[Ipv4Cidr]| Reach {
        parts: [other].into(),
        foreign: foreign.iter().copied().collect(),
    };
    let plan = Plan {
        subnets: [
            (own, reach(part, &[subnet("10.33.0.128/25")])),
            (part, reach(own, &[])),
            (far, Reach::default()),
        ]
        .into(),
        outside: [part].into(),
        local: [own, part].into(),
        members: vec![("vethwepl3".to_owned(), own)],
        may_route: true,
        host_addresses: Vec::new(),
        prefix: Some("fd32::/96".parse().unwrap()),
        ..Plan::default()
    };
    host.run(|| {
        for (port, subnet) in [("vethwepl1", own), ("vethwepl2", part), ("vethwepl4", own)] {
            isolation::confine(port, subnet).unwrap();
        }
        isolation::apply("weave", plan).unwrap();
    });

    assert!(in_part.pings("10.33.0.1") && guest.pings("10.33.0.1"));
    assert!(shared.pings("10.32.0.7"));
    for stranger in [&foreign, &forger, &shared] {
        assert!(!stranger.pings("10.33.0.1"));
    }
    assert!(!far_forger.pings("10.32.0.7"));
}

/// Connects two namespaces by a cable whose ends both have this name, and runs a script for each end.
fn cable(name: &str, [(one, first), (other, second)]: [(&Space, &str); 2]) {
    one.sh(&format!(
        "ip link add {name} type veth peer name {name} netns {}",
        other.name
    ));
    for (space, script) in [(one, first), (other, second)] {
        space.sh(&format!("ip link set {name} up && {script}"));
    }
}

/// Returns a client, the host on its LAN, another host, and a container of that.
fn two_hosts() -> [Space; 4] {
    let [client, entrance, home, member] = ["client", "entrance", "home", "member"].map(Space::new);
    for host in [&entrance, &home] {
        host.run(|| ensure_bridge(&weave())).expect("it works");
    }
    let config = attachment("1", &["10.33.0.1/24", "fd32::a21:1/120"]);
    home.run(|| attach(&member.netns, &config))
        .expect("it works");
    let addresses = |link, ipv4, ipv6| {
        format!("ip address add {ipv4}/24 dev {link} && ip address add {ipv6}/120 dev {link} nodad")
    };
    let plugged = "ip link set tunnel master weave";
    cable("tunnel", [(&entrance, plugged), (&home, plugged)]);
    cable(
        "lan",
        [
            (&entrance, &addresses("lan", "192.0.2.1", "fd77::1")),
            (&client, &addresses("lan", "192.0.2.2", "fd77::2")),
        ],
    );
    // The default route leads nowhere.
    cable(
        "other",
        [
            (&member, &addresses("other", "172.18.0.2", "fd18::2")),
            (&home, "true"),
        ],
    );
    member.sh("ip route add default via 172.18.0.1 && ip route add default via fd18::1");
    entrance.sh(&addresses("weave", "10.33.0.9", "fd32::a21:9"));
    entrance.sh(
        "ip link set weave address 02:00:00:00:00:09 && ip address add fe80::9/64 dev weave nodad",
    );
    entrance.sh("sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1");
    [client, entrance, home, member]
}

/// Makes a host publish port 53 to the server at 10.33.0.1, on each kind of address.
fn publish(host: &Space, plan: Plan) {
    let servers = ["10.33.0.1:53", "10.33.0.1:53", "[fd32::a21:1]:53"]
        .map(|server| server.parse().expect("an address"));
    let ports = ["", "0.0.0.0", "::", "192.0.2.1", "fd77::1"].map(|address| Forwarding {
        protocol: Protocol::Udp,
        host_address: address.parse().ok(),
        host_port: 53,
        servers: servers.to_vec(),
    });
    let streams = ports.clone().map(|port| Forwarding {
        protocol: Protocol::Tcp,
        ..port
    });
    let ports = [ports, streams].concat();
    host.run(|| {
        isolation::apply("weave", plan).expect("the rules load");
        keeper::declare(SERVICES, services::render(SERVICES.name, "weave", &ports));
        keeper::load(SERVICES, "").expect("the rules load");
    });
}

#[test]
#[ignore = "needs root"]
fn a_member_replies_to_a_client_through_the_host_that_publishes_its_port() {
    if !lab::require::root() {
        return;
    }
    let [client, entrance, home, member] = two_hosts();
    let (own, prefix) = (subnet("10.33.0.0/24"), "fd32::/96".parse().ok());
    let plan = || Plan {
        subnets: [(own, Reach::default())].into(),
        may_route: true,
        prefix,
        ..Plan::default()
    };
    publish(
        &entrance,
        Plan {
            held: [(own, Hold::Guest)].into(),
            host_addresses: vec![cidr("10.33.0.9/24")],
            ..plan()
        },
    );
    home.run(|| {
        isolation::confine("vethwepl1", own).unwrap();
        let plan = Plan {
            local: [own].into(),
            entered: [own].into(),
            ..plan()
        };
        isolation::apply("weave", plan).unwrap();
    });
    assert!(
        member
            .run(|| way_back::add("ethwe", [10, 33, 0, 9].into(), prefix))
            .unwrap()
    );

    let server = member.run(|| UdpSocket::bind("[::]:53")).unwrap();
    for (port, source) in [("192.0.2.1:53", "192.0.2.2"), ("[fd77::1]:53", "fd77::2")] {
        let socket = client.run(|| UdpSocket::bind("[::]:0")).unwrap();
        socket.connect(port).unwrap();
        for socket in [&server, &socket] {
            socket
                .set_read_timeout(Some(Duration::from_secs(1)))
                .unwrap();
        }
        let exchange = || {
            socket.send(b"?")?;
            let (_, seen) = server.recv_from(&mut [0])?;
            server.send_to(b"!", seen)?;
            socket
                .recv(&mut [0])
                .map(|_| seen.ip().to_canonical().to_string())
        };
        lab::polling::wait_until(port, || exchange().is_ok_and(|seen| seen == source));
    }
    assert!(!member.pings("10.33.0.9") && entrance.pings("10.33.0.1"));
}

#[test]
#[ignore = "needs root"]
fn the_kernel_takes_the_rules_and_routes_of_a_wireguard_client() {
    if !lab::require::root() {
        return;
    }
    let (hub, _tun, _sockets) = HubNamespace::create(subnet("198.19.0.1/24"), 1280).unwrap();
    let passage = Passage {
        source: [198, 19, 0, 2].into(),
        addresses: vec![subnet("10.33.0.7/24"), subnet("10.34.0.7/24")],
    };
    assert!(hub.routed_interfaces().unwrap().is_empty());
    hub.route(&passage, "clients").unwrap();
    assert!(hub.routed_interfaces().unwrap().contains("clients"));
    let containers = [[10, 33, 0, 1].into()].into();
    hub.load(std::slice::from_ref(&passage), &containers)
        .unwrap();
    hub.forget(passage.source).unwrap();
    assert!(hub.route(&passage, "missing").is_err());
}
