//! The routes in a Docker container. Run this on the oldest kernel too: `cargo xtask test --kernel 5.10 default_route::`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use linux::container::default_route::{self, Exit, Plan};
use linux::container::inside_end;
use linux::container::published::{PortRange, lead_ports_to};
use socket2::{Domain, Socket, Type};
use wire::ethernet::protocol;

use crate::support::Space;

const MEMBER: Ipv4Addr = Ipv4Addr::new(10, 33, 0, 2);
/// An address of the host to which the container has only its default route, and the container's address on Docker's interface.
const IPV4: (&str, &str) = ("198.51.100.1", "172.18.0.2");
const IPV6: (&str, &str) = ("2001:db8::1", "fd18::2");
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a host and a container with both interfaces, as Docker leaves it. Both drop packets that arrive on the wrong one.
fn host_and_container() -> (Space, Space) {
    let host = Space::new("host");
    let container = Space::new("container");
    for (name, ipv4, ipv6) in [("ethwe0", "10.33.0", "fd33"), ("eth0", "172.18.0", "fd18")] {
        host.sh(&format!(
            "ip link add {name} type veth peer name {name} netns {}",
            container.name
        ));
        for (space, number) in [(&host, 1), (&container, 2)] {
            space.sh(&format!(
                "ip addr add {ipv4}.{number}/24 dev {name} && ip addr add {ipv6}::{number}/64 dev {name} nodad \
                 && ip link set {name} up && echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter"
            ));
        }
    }
    host.sh("ip addr add 198.51.100.1 dev lo && ip addr add 2001:db8::1 dev lo");
    container.sh("ip route add default via 172.18.0.1 && ip -6 route add default via fd18::1");
    (host, container)
}

fn plan(precedes_docker: bool) -> Plan {
    Plan {
        exits: vec![Exit {
            address: MEMBER,
            gateways: vec!["10.33.0.1".parse().unwrap(), "fd33::1".parse().unwrap()],
            precedes_docker,
        }],
        mtu_bytes: Some(1300),
        ports: Vec::from([protocol::TCP, protocol::UDP].map(|protocol| PortRange {
            protocol,
            first: 80,
            last: 81,
        })),
    }
}

/// Returns the next hop of each default route in the main table.
fn gateways(container: &Space) -> String {
    let routes = container.sh("ip route; ip -6 route");
    let hops = routes
        .lines()
        .filter_map(|line| line.strip_prefix("default via ")?.split(' ').next());
    Vec::from_iter(hops).join(" ")
}

fn at(address: &str, port: u16) -> SocketAddr {
    SocketAddr::new(address.parse().unwrap(), port)
}

fn assert_udp_reply(host: &Space, server: &UdpSocket, (client, published): (&str, &str)) {
    let socket = host.run(|| UdpSocket::bind(at(client, 0))).unwrap();
    let port = server.local_addr().unwrap().port();
    socket.connect(at(published, port)).unwrap();
    for end in [&socket, server] {
        end.set_read_timeout(Some(TIMEOUT)).unwrap();
    }

    socket.send(b"?").unwrap();
    let (_, from) = server.recv_from(&mut [0]).unwrap();
    assert_eq!(from, socket.local_addr().unwrap());
    server.send_to(b"!", from).unwrap();
    socket.recv(&mut [0]).unwrap();
}

fn assert_tcp_reply(host: &Space, server: &TcpListener, (client, published): (&str, &str)) {
    let target = at(published, server.local_addr().unwrap().port());
    let socket = host.run(|| Socket::new(Domain::for_address(target), Type::STREAM, None));
    let socket = socket.unwrap();
    socket.bind(&at(client, 0).into()).unwrap();
    socket.connect_timeout(&target.into(), TIMEOUT).unwrap();
    assert_eq!(server.accept().unwrap().1.ip(), at(client, 0).ip());
}

#[test]
#[ignore = "needs root"]
fn weft_has_the_route_and_published_ports_answer_on_dockers_interface() {
    if !lab::require::root() {
        return;
    }
    let (host, container) = host_and_container();
    let plan = plan(true);
    container.run(|| {
        lead_ports_to(MEMBER, &plan.ports).unwrap();
        default_route::apply(&plan).unwrap();
    });
    assert_eq!(gateways(&container), "10.33.0.1 fd33::1");

    // One server listens on all addresses, and the other on Weft's alone.
    let listen = |address: IpAddr, port| {
        let address = SocketAddr::new(address, port);
        container.run(|| {
            let streams = TcpListener::bind(address).unwrap();
            (streams, UdpSocket::bind(address).unwrap())
        })
    };
    let on_all = listen("::".parse().unwrap(), 80);
    assert_tcp_reply(&host, &on_all.0, IPV6);
    assert_udp_reply(&host, &on_all.1, IPV6);
    drop(on_all);
    for (streams, datagrams) in [
        listen(Ipv4Addr::UNSPECIFIED.into(), 80),
        listen(MEMBER.into(), 81),
    ] {
        assert_tcp_reply(&host, &streams, IPV4);
        assert_udp_reply(&host, &datagrams, IPV4);
    }

    // A published port does not take multicast and broadcast away from the network.
    for group in ["239.1.1.1", "255.255.255.255"] {
        let socket = container.run(|| UdpSocket::bind("0.0.0.0:80")).unwrap();
        socket.set_broadcast(true).unwrap();
        socket.connect(at(group, 80)).unwrap();
        assert_eq!(socket.local_addr().unwrap().ip(), MEMBER);
    }

    container.run(default_route::remove).unwrap();
    assert_eq!(gateways(&container), "172.18.0.1 fd18::1");
    assert!(!container.sh("ip rule; ip -6 rule").contains("119"));
    assert_eq!(container.sh("nft list tables inet"), "");
}

#[test]
#[ignore = "needs root"]
fn the_route_follows_the_order_of_the_networks_and_outlasts_a_renaming() {
    if !lab::require::root() {
        return;
    }
    let (_host, container) = host_and_container();
    let apply = |is_first| container.run(|| default_route::apply(&plan(is_first)).unwrap());
    apply(false);
    assert_eq!(gateways(&container), "172.18.0.1 fd18::1");
    assert!(container.sh("ip route").contains("mtu 1300"));

    // Docker adds its route again whenever a network is connected.
    apply(true);
    container.sh("ip route add default via 172.18.0.9");
    apply(true);
    assert_eq!(gateways(&container), "10.33.0.1 fd33::1");

    // A later network serves a family that the first lacks.
    container.sh("ip -6 route flush table 119");
    apply(false);
    assert_eq!(gateways(&container), "172.18.0.9 fd33::1");

    // A route that a program has led through another member stays.
    container.sh("ip route replace default via 10.33.0.7");
    apply(true);
    container.run(|| inside_end::rename(MEMBER, "lan")).unwrap();
    assert_eq!(gateways(&container), "10.33.0.7 fd33::1");
    let by_former_name = container.sh("ip addr show dev ethwe0");
    assert!(by_former_name.contains(": lan@") && by_former_name.contains("fd33::2"));
}
