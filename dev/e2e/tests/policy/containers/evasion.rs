//! What a container with root and raw sockets tries, and what the next holder of an address gets.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};

use lab::host::Container;
use lab::namespace::Namespace;
use lab::polling::wait_until;
use lab::traffic::wait_ping;
use linux::diagnostics::capture::FrameSender;
use wire::ethernet::MacAddr;

use super::site::{Guest, Server, Site, ip, sender_for};
use super::{BOTH, UDP};
use crate::policy::network_policy::frames::{
    ARP, IPV4, IPV6, VLAN, arp_request, frame, ipv6_packet, packet,
};

fn mac_of(guest: &Guest) -> MacAddr {
    guest.mac("ethwe").parse().expect("a MAC address")
}

fn datagram(from: IpAddr, to: IpAddr, port: u16) -> (u16, Vec<u8>) {
    let [one, other] = [from, to].map(wire::embedded_ipv4);
    let ipv4 = packet(
        "UDP",
        SocketAddrV4::new(one, port),
        SocketAddrV4::new(other, 80),
    );
    match (from, to) {
        (IpAddr::V6(from), IpAddr::V6(to)) => (IPV6, ipv6_packet([from, to], &[], 17, &ipv4[20..])),
        _ => (IPV4, ipv4),
    }
}

/// Sends datagrams with the addresses of `web` to `db`, each from another port. Returns the ports of those that arrive.
fn forge(sender: &Guest, web: &Guest, db: &Guest, server: &Server) -> Vec<u16> {
    let index = sender.index("ethwe");
    let socket = sender
        .within(|| FrameSender::open(index, IPV4))
        .expect("a raw socket");
    let mut ports = 1000..;
    for family in 0..2 {
        for tag in [None, Some(0_u16)] {
            let port = ports.next().expect("it is endless");
            let (kind, packet) = datagram(web.addresses[family], db.addresses[family], port);
            let tagged = tag.map(|id| {
                (
                    VLAN,
                    [&id.to_be_bytes()[..], &kind.to_be_bytes(), &packet].concat(),
                )
            });
            let (kind, payload) = tagged.unwrap_or((kind, packet));
            socket
                .send(&frame(mac_of(sender), mac_of(db), kind, &payload))
                .expect("it is sent");
        }
    }
    wait_ping(sender, &lab::names::server(sender.container.host()));
    wait_ping(web, &db.addresses[0].to_string());
    server
        .senders()
        .iter()
        .map(|sender| sender.port())
        .collect()
}

#[test]
#[ignore = "needs root"]
fn raw_sockets_give_no_other_address() {
    let Some(site) = Site::new(["a", "b"]) else {
        return;
    };
    let db = site.guest(0, "db", &["--ingress", "web"]);
    let (web, server) = (site.guest(0, "web", &[]), Server::new(&db, 80));
    db.container.weft("attach", &["--egress", "any"]).ok();
    site.hosts[1].weft(&["expose"]).ok();
    server.wait(&web, db.addresses[0], BOTH);
    let (near, far) = (site.guest(0, "near", &[]), site.guest(1, "far", &[]));
    for sender in [&near, &far] {
        assert_eq!(forge(sender, &web, &db, &server), [0; 0]);
    }
    wait_until("the warning", || {
        site.hosts[1]
            .log()
            .contains("an address that is not its own")
    });

    // Neither a false ARP request nor another's MAC address diverts traffic.
    let index = near.index("ethwe");
    let socket = near
        .within(|| FrameSender::open(index, IPV4))
        .expect("a raw socket");
    let [claimed, target]: [Ipv4Addr; 2] =
        [&db, &web].map(|guest| wire::embedded_ipv4(guest.addresses[0]));
    let request = arp_request(mac_of(&near), claimed, target);
    socket
        .send(&frame(mac_of(&near), MacAddr::BROADCAST, ARP, &request))
        .expect("it is sent");
    let (kind, own) = datagram(near.addresses[0], web.addresses[0], 1);
    socket
        .send(&frame(mac_of(&db), mac_of(&web), kind, &own))
        .expect("it is sent");
    assert_eq!(server.probe(&web, db.addresses[0]), BOTH);
    assert!(web.ip(&["neighbour"]).contains(&db.mac("ethwe")));

    // The bridge would hand a frame for a reserved address to the host without looking at it.
    let (host, own) = (&site.hosts[0], ip(&site.hosts[0].address(0)));
    let of_host = Server::new(&host.namespace, 80);
    near.container.weft("attach", &["--egress", "none"]).ok();
    let (kind, packet) = datagram(near.addresses[0], own, 2);
    socket
        .send(&frame(
            mac_of(&near),
            MacAddr([1, 0x80, 0xc2, 0, 0, 0x0e]),
            kind,
            &packet,
        ))
        .expect("it is sent");
    wait_ping(&web, &db.addresses[0].to_string());
    assert_eq!(of_host.senders(), []);

    // An address that it gives itself does not become its own by a restart of the daemon.
    far.ip(&[
        "address",
        "add",
        &format!("{}/32", web.addresses[0]),
        "dev",
        "ethwe",
    ]);
    site.hosts[1].weft(&["reload"]).ok();
    site.hosts[1].status("policy");
    assert_eq!(forge(&far, &web, &db, &server), [0; 0]);
    far.ip(&[
        "address",
        "delete",
        &format!("{}/32", web.addresses[0]),
        "dev",
        "ethwe",
    ]);

    // The same frames arrive from a container that is exempt.
    let router = site.guest(0, "router", &["--unbound"]);
    assert_eq!(forge(&router, &web, &db, &server), [1000, 1002]);
}

#[test]
#[ignore = "needs root"]
fn the_next_holder_of_an_address_gains_nothing() {
    let Some(site) = Site::new(["a", "b"]) else {
        return;
    };
    let db = site.guest(0, "db", &["--ingress", "web:80/udp"]);
    let server = Server::new(&db, 80);
    for host in 0..2 {
        let web = site.guest(host, &format!("web{host}"), &[]);
        lab::names::name(&web.container, "web.weave.local");
        server.wait(&web, db.addresses[0], UDP);
        // With a reply, the flow counts as established.
        let socket = web.within(|| sender_for(db.addresses[0]));
        socket
            .send_to(b"x", (db.addresses[0], 80))
            .expect("it is sent");
        let from = lab::polling::wait_for("the datagram", || {
            server.senders().pop().ok_or_else(String::new)
        });
        server
            .udp
            .send_to(
                b"y",
                (wire::embedded_ipv4(from.ip()).to_ipv6_mapped(), from.port()),
            )
            .expect("it is sent");
        socket.recv(&mut [0; 8]).expect("the reply");
        web.container.detach(&[]);

        let fresh = site.guest(host, &format!("fresh{host}"), &[]);
        assert_ne!(fresh.addresses, web.addresses, "a released address rests");
        let next = site.guest(
            host,
            &format!("next{host}"),
            &[&format!("{}/12", web.addresses[0])],
        );
        wait_until("the new name", || {
            site.hosts[0].status("dns").contains(&format!("next{host}"))
        });
        site.hosts[0].status("policy");
        wait_ping(&db, &next.addresses[0].to_string());
        let same = next
            .within(|| UdpSocket::bind(from))
            .expect("the port is free");
        same.send_to(b"x", (db.addresses[0], 80))
            .expect("it is sent");
        wait_ping(&db, &next.addresses[0].to_string());
        assert_eq!(server.senders(), []);
        server.assert_blocked(&next, db.addresses[0]);
    }
}

/// Sends a datagram from an address that belongs to a container, and asserts that it does not arrive.
fn assert_not_forged(sender: &Namespace, claimed: IpAddr, to: SocketAddr, server: &Server) {
    let address = claimed.to_string();
    sender.ip(&["address", "add", &address, "dev", "lo"]);
    let socket = sender.within(|| UdpSocket::bind((claimed, 0)));
    let socket = socket.expect("the address is its own");
    socket.send_to(b"forged", to).expect("it is sent");
    sender.ip(&["address", "delete", &address, "dev", "lo"]);

    // An honest datagram follows on the same way.
    let honest = sender.within(|| sender_for(to.ip()));
    honest.send_to(b"honest", to).expect("it is sent");
    wait_until("the honest datagram", || {
        let senders = server.senders();
        assert!(senders.iter().all(|sender| sender.ip() != claimed));
        !senders.is_empty()
    });
}

/// Connects a new namespace to a bridge of the host.
fn machine_on(site: &Site<1>, bridge: &str, name: &str, address: &str) -> Container {
    let machine = site.lab.container(&site.hosts[0], name);
    let namespace = machine.namespace.name();
    let script = format!(
        "ip link add to-{name} up master {bridge} type veth peer name eth0 netns {namespace}
        ip -n {namespace} address add {address} dev eth0; ip -n {namespace} link set eth0 up"
    );
    site.hosts[0].shell(&script).ok();
    machine
}

#[test]
#[ignore = "needs root"]
fn a_containers_address_is_not_routed_in_from_elsewhere_but_other_bridges_may_use_its_subnet() {
    let Some(site) = Site::new(["a"]) else { return };
    let (host, outside) = (&site.hosts[0], &site.outside.host);
    let db = site.guest(0, "db", &["--ingress", "web 192.168.0.0/16"]);
    let (web, server) = (site.guest(0, "web", &[]), Server::new(&db, 80));
    let (target, claimed) = (db.addresses[0], web.addresses[0]);
    host.weft(&["config", "set", "expose-to", "0.0.0.0/0"]).ok();
    host.weft(&["expose", "--without-masquerade"]).ok();
    db.ip(&["route", "add", "default", "via", &lab::names::server(host)]);
    host.shell(&format!(
        "ip link add other up type bridge nf_call_iptables 1; ip address add 192.168.9.1/24 dev other
        sysctl net.ipv4.ip_forward=1; for file in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 0 >$file; done
        iptables -t nat -A PREROUTING -p udp --dport 8080 -j DNAT --to {target}:80"
    ))
    .ok();
    let neighbour = machine_on(&site, "other", "near", "192.168.9.2/24");

    for (sender, gateway) in [
        (&outside.namespace, host.address(0)),
        (&neighbour.namespace, "192.168.9.1".to_owned()),
    ] {
        sender.ip(&["route", "add", &target.to_string(), "via", &gateway]);
        server.wait(&web, target, BOTH);
        server.wait(sender, target, BOTH);
        wait_ping(sender, &gateway);
        for to in [(target, 80), (ip(&gateway), 8080)] {
            assert_not_forged(sender, claimed, to.into(), &server);
        }
    }

    let one = machine_on(&site, "other", "one", "10.40.5.1/24");
    let _two = machine_on(&site, "other", "two", "10.40.5.2/24");
    wait_ping(&one.namespace, "10.40.5.2");
}
