//! Kernel tests of what containers reach of their hosts: what is there for them, and no port of ours.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::rc::Rc;
use std::time::Duration;

use lab::Lab;
use lab::host::{Container, Host};
use lab::namespace::Namespace;
use lab::polling::wait_until;
use lab::traffic::{assert_pings, wait_ping};

/// Long enough for a packet within one machine.
const SILENCE: Duration = Duration::from_millis(100);
/// Long enough for a busy one.
const PATIENCE: Duration = Duration::from_secs(10);
/// Mesh, and control.
const TCP_PORTS: [u16; 2] = [6783, 6784];
const UDP_PORTS: [u16; 3] = [6783, 6784, 6785];
/// Where a program of the host listens that is for everybody.
const WITNESS: u16 = 7777;

/// All addresses of a host but those only it can use.
fn addresses(host: &Host) -> Vec<IpAddr> {
    let listing = host.namespace.ip(&["-o", "address", "show"]);
    let words = listing
        .lines()
        .filter_map(|line| line.split_whitespace().nth(3));
    let addresses = words.filter_map(|word| word.split('/').next()?.parse::<IpAddr>().ok());
    let is_for_others = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => !ip.is_loopback(),
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    };
    addresses.filter(is_for_others).collect()
}

/// Whether something answers there in time, be it with a refusal.
fn is_reached(from: &Namespace, to: SocketAddr, time: Duration) -> bool {
    from.within(|| match TcpStream::connect_timeout(&to, time) {
        Ok(_) => true,
        Err(error) => error.kind() == ErrorKind::ConnectionRefused,
    })
}

/// Whether a datagram is refused there, as one to a closed port is.
fn is_refused(from: &Namespace, to: SocketAddr) -> bool {
    from.within(|| {
        let any: IpAddr = if to.is_ipv4() {
            [0; 4].into()
        } else {
            [0; 16].into()
        };
        let socket = UdpSocket::bind((any, 0)).expect("a port");
        socket.connect(to).expect("a way");
        socket.set_read_timeout(Some(SILENCE)).expect("a time");
        socket.send(b"?").expect("room");
        let answer = socket.recv(&mut [0; 16]);
        answer.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    })
}

/// A container that the engine keeps on a network of its own, with a way out through its host.
fn on_bridge(host: &Host, bridge: &str, prefix: &str) -> Namespace {
    let container = Namespace::new(&format!("{}-{bridge}", host.namespace.name()));
    host.namespace
        .ip(&["link", "add", bridge, "type", "bridge"]);
    let gateway = format!("{prefix}.1");
    host.namespace
        .ip(&["address", "add", &format!("{gateway}/24"), "dev", bridge]);
    host.namespace.ip(&["link", "set", bridge, "up"]);
    let port = format!("p{}", &bridge[..bridge.len().min(8)]);
    let end = [
        "type",
        "veth",
        "peer",
        "name",
        "eth0",
        "netns",
        container.name(),
    ];
    host.namespace
        .ip(&[&["link", "add", &port][..], &end].concat());
    host.namespace
        .ip(&["link", "set", &port, "master", bridge, "up"]);
    container.ip(&["address", "add", &format!("{prefix}.2/24"), "dev", "eth0"]);
    container.ip(&["link", "set", "eth0", "up"]);
    container.ip(&["route", "add", "default", "via", &gateway]);
    container
}

/// Lets a host pass on what its containers send, as one with an engine does.
fn forward(host: &Host) {
    let words = [
        "-q",
        "-w",
        "net.ipv4.ip_forward=1",
        "net.ipv6.conf.all.forwarding=1",
    ];
    host.namespace.run("sysctl", &words);
    let nft = |words: &[&str]| host.namespace.run("nft", words);
    nft(&["add", "table", "ip", "engine"]);
    let hook = "{ type nat hook postrouting priority 100 ; }";
    nft(&["add", "chain", "ip", "engine", "post", hook]);
    nft(&[
        "add",
        "rule",
        "ip",
        "engine",
        "post",
        "ip",
        "saddr",
        "172.16.0.0/12",
        "masquerade",
    ]);
}

/// A container of the network on each of two hosts, which are exposed by both families and lead out of it.
fn exposed_to_containers(lab: &Lab, hosts: &[Rc<Host>; 2]) -> [Container; 2] {
    [1, 2].map(|n| {
        let host = &hosts[n - 1];
        let container = lab.attached(host, "c", &[&format!("10.32.1.{n}/24")]);
        let (own, way) = (format!("fd32::{n}/64"), format!("10.32.1.25{n}"));
        host.weft(&["expose", &format!("{way}/24")]).ok();
        host.namespace
            .ip(&["address", "add", &own, "dev", "weave", "nodad"]);
        let inside = &container.namespace;
        inside.ip(&["route", "add", "default", "via", &way]);
        let address = format!("fd32::1{n}/64");
        inside.ip(&["address", "add", &address, "dev", "ethwe", "nodad"]);
        container
    })
}

/// Fails the test if a container gets an answer from a port of ours at an address, or none where everybody should.
fn assert_closed(container: &Namespace, address: IpAddr) {
    let at = |port| SocketAddr::new(address, port);
    let who = container.name();
    // An address of an engine's network is known to its own host only.
    let is_elsewhere = address.to_string().starts_with("172.") && who.contains("-b");
    let is_there = is_elsewhere || is_reached(container, at(WITNESS), PATIENCE);
    assert!(is_there, "{who} {address}");
    for port in TCP_PORTS {
        let is_open = is_reached(container, at(port), SILENCE);
        assert!(!is_open, "{who} {address} TCP {port}");
    }
    for port in UDP_PORTS {
        assert!(
            !is_refused(container, at(port)),
            "{who} {address} UDP {port}"
        );
    }
}

#[test]
#[ignore = "needs root"]
fn containers_reach_no_port_of_ours_on_any_host_by_any_address() {
    let Some(lab) = Lab::plain() else { return };
    let hosts = lab.hosts(["a", "b"]);
    hosts.iter().for_each(|host| forward(host));
    hosts[0].launch(&["--http-addr", "0.0.0.0:6784"]);
    hosts[1].join(&[&hosts[0]]);
    hosts.iter().for_each(|host| host.wait_established(1));
    let of_weave = exposed_to_containers(&lab, &hosts);
    wait_ping(&of_weave[0].namespace, "10.32.1.2");
    let of_engine = [("docker0", "172.17.0"), ("br-0123456789ab", "172.18.0")];
    let of_engine = of_engine.map(|(bridge, prefix)| on_bridge(&hosts[0], bridge, prefix));
    let _witnesses = hosts.each_ref().map(|host| {
        let any = SocketAddr::from(([0_u16; 8], WITNESS));
        host.namespace
            .within(|| TcpListener::bind(any).expect("a free port"))
    });
    let rules = || {
        hosts[0]
            .namespace
            .run("nft", &["list", "table", "inet", "weft"])
    };
    wait_until("the firewall to know the peer and the bridges", || {
        let rules = rules();
        rules.contains("192.168.77.2 . 6783") && rules.contains("br-0123456789ab")
    });
    for address in hosts.iter().flat_map(|host| addresses(host)) {
        let of_weave = of_weave.iter().map(|container| &container.namespace);
        of_weave.for_each(|container| assert_closed(container, address));
        // The engine's have no way into the network.
        if address.is_ipv4() && !address.to_string().starts_with("10.32") {
            let of_engine = of_engine.iter();
            of_engine.for_each(|container| assert_closed(container, address));
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_host_forwards_nothing_from_its_containers_to_ports_of_a_peer_over_ipv6() {
    let Some(lab) = Lab::encrypted() else { return };
    let [a, b] = ["a", "b"].map(|name| lab.host(name));
    lab.network("fd77::", &[&a, &b]);
    forward(&a);
    a.launch(&[]);
    b.launch(&["[fd77::1]:6783"]);
    a.wait_established(1);
    let container = on_bridge(&a, "docker0", "172.17.0");
    let nodad = |space: &Namespace, address: &str, device: &str| {
        space.ip(&["address", "add", address, "dev", device, "nodad"]);
    };
    nodad(&a.namespace, "fd99::1/64", "docker0");
    nodad(&container, "fd99::2/64", "eth0");
    container.ip(&["-6", "route", "add", "default", "via", "fd99::1"]);
    b.namespace
        .ip(&["route", "add", "fd99::/64", "via", "fd77::1"]);
    let any = SocketAddr::from(([0_u16; 8], WITNESS));
    let listen = || TcpListener::bind(any).expect("a free port");
    let _witness = b.namespace.within(listen);
    wait_until("the firewall to know the peer and the bridge", || {
        let rules = a.namespace.run("nft", &["list", "table", "inet", "weft"]);
        rules.contains("fd77::2 . 6783") && rules.contains("docker0")
    });
    assert_closed(&container, "fd77::2".parse().expect("an address"));
}

/// Makes the first host's way to the others a port of a bridge of the engine.
fn bridge_uplink(host: &Host) {
    let interface = host.interfaces().remove(0);
    let ip = |words: &[&str]| host.namespace.ip(words);
    ip(&["address", "flush", "dev", &interface]);
    ip(&["link", "add", "docker0", "type", "bridge"]);
    ip(&["link", "set", &interface, "master", "docker0"]);
    ip(&["address", "add", "192.168.77.1/24", "dev", "docker0"]);
    ip(&["link", "set", "docker0", "up"]);
}

/// By a bridge that leads to a peer all stays open, whatever it is called.
#[test]
#[ignore = "needs root"]
fn peers_behind_a_bridge_of_the_engine_connect() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    bridge_uplink(&a);
    b.launch(&[]);
    a.join(&[&b]);
    a.wait_established(1);
    let one = lab.attached(&a, "c", &["10.32.1.1/24"]);
    let _two = lab.attached(&b, "c", &["10.32.1.2/24"]);
    wait_ping(&one.namespace, "10.32.1.2");
}

/// It knows of no peer before one has dialled it.
#[test]
#[ignore = "needs root"]
fn a_first_host_whose_default_route_is_by_a_bridge_of_the_engine_can_be_joined() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    bridge_uplink(&a);
    a.namespace
        .ip(&["route", "add", "default", "via", "192.168.77.254"]);
    a.launch(&[]);
    b.join(&[&a]);
    a.wait_established(1);
}

#[test]
#[ignore = "needs root"]
fn a_host_that_is_not_exposed_has_no_address_in_the_network_and_containers_use_ipv6() {
    let Some(lab) = Lab::encrypted() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    // One that was there before, as another daemon leaves it.
    a.namespace.ip(&["link", "add", "weave", "type", "bridge"]);
    a.namespace.ip(&["link", "set", "weave", "up"]);
    a.namespace
        .ip(&["address", "add", "fe80::77/64", "dev", "weave", "nodad"]);
    let own = || {
        a.namespace
            .ip(&["-6", "-o", "address", "show", "dev", "weave"])
    };
    wait_until("an address of the kernel's", || own().lines().count() == 2);
    a.launch(&[]);
    b.join(&[&a]);
    a.wait_established(1);
    assert_eq!(own().lines().count(), 1, "{}", own());
    assert!(own().contains("fe80::77/64"), "the operator's stays");
    let other = b
        .namespace
        .ip(&["-6", "-o", "address", "show", "dev", "weave"]);
    assert_eq!(other, "");
    let containers = [(&a, 1), (&b, 2)].map(|(host, n)| {
        let container = lab.attached(host, "c", &[&format!("10.32.1.{n}/24")]);
        let address = format!("fd32::{n}/64");
        container
            .namespace
            .ip(&["address", "add", &address, "dev", "ethwe", "nodad"]);
        container
    });
    wait_ping(&containers[0].namespace, "fd32::2");
    let large = ["-c", "3", "-i", "0.2", "-W", "5", "-s", "4000", "fd32::2"];
    containers[0].namespace.run("ping", &large);
    assert_pings(&containers[1].namespace, "fd32::1");
}
