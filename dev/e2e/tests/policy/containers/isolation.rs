//! What lies around the rules of attached namespaces: the host's address, and a second network.

use std::net::{IpAddr, SocketAddr, SocketAddrV6, UdpSocket};

use lab::health_conditions::{wait_over, wait_trouble};
use lab::polling::{wait_for, wait_until};
use lab::traffic::wait_ping;
use wire::ethernet::MacAddr;

use super::BOTH;
use super::site::{Guest, Server, Site, ip};

/// Sends a datagram from an address of a container, and returns the source addresses with which it has arrived.
fn arrivals(sender: &Guest, from: SocketAddr, to: IpAddr, server: &Server) -> Vec<IpAddr> {
    let socket = wait_for("the address", || {
        sender
            .within(|| UdpSocket::bind(from))
            .map_err(|error| error.to_string())
    });
    wait_ping(sender, &to.to_string());
    socket.send_to(b"?", (to, 80)).expect("it is sent");
    wait_ping(sender, &to.to_string());
    server.senders().iter().map(SocketAddr::ip).collect()
}

#[test]
#[ignore = "needs root"]
fn no_container_is_masqueraded_as_its_host_on_the_bridge() {
    let Some(site) = Site::new(["a", "b"]) else {
        return;
    };
    site.hosts[0].weft(&["expose"]).ok();
    let target = site.guest(1, "target", &[]);
    let server = Server::new(&target, 80);
    let link_local = |guest: &Guest| {
        let mac: MacAddr = guest.mac("ethwe").parse().expect("a MAC address");
        SocketAddr::from(SocketAddrV6::new(
            mac.link_local(),
            0,
            0,
            guest.index("ethwe"),
        ))
    };

    let bound = site.guest(0, "bound", &[]);
    let arrived = arrivals(&bound, link_local(&bound), target.addresses[1], &server);
    assert!(arrived.is_empty(), "{arrived:?}");

    let router = site.guest(0, "router", &["--unbound"]);
    router.ip(&["address", "add", "192.0.2.9/32", "dev", "lo"]);
    let sources = [SocketAddr::new(ip("192.0.2.9"), 0), link_local(&router)];
    for (source, to) in sources.into_iter().zip(target.addresses) {
        assert_eq!(arrivals(&router, source, to, &server), [source.ip()]);
    }
}

#[test]
#[ignore = "needs root"]
fn a_second_network_is_refused_or_cut_off_unless_it_is_permitted() {
    let Some(site) = Site::new(["a"]) else { return };
    let host = &site.hosts[0];
    let job = site.guest(0, "job", &["--egress", "none"]);
    let of_host = Server::new(&host.namespace, 80);
    let gateway = ip("172.30.0.1");
    let add_link = format!(
        "ip link add second up type veth peer eth1 netns {0}; ip address add {gateway}/24 dev second
        ip -n {0} address add 172.30.0.2/24 dev eth1; ip -n {0} link set eth1 up",
        job.name()
    );

    host.shell(&add_link).ok();
    assert!(
        wait_trouble(host, "policy-bypassed").contains("eth1 would lead past them, and is cut off")
    );
    of_host.assert_blocked(&job, gateway);
    let refused = job.container.weft("attach", &["--egress", "db"]);
    assert!(
        refused.code != 0 && refused.err.contains("its interface eth1"),
        "{refused:?}"
    );

    job.container.weft("attach", &["--other-networks"]).ok();
    of_host.wait(&job, gateway, BOTH);
    wait_over(host, "policy-bypassed");

    job.ip(&["link", "delete", "eth1"]);
    job.container
        .weft("attach", &["--other-networks=false"])
        .ok();
    wait_until("the rule for the link to go", || {
        !host
            .namespace
            .run("nft", &["list", "ruleset"])
            .contains("other_networks")
    });
}
