//! Networks stay whole, and apart from each other and from the shared network, whatever hosts do while they cannot talk.

use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use lab::Lab;
use lab::docker::IMAGE;
use lab::health_conditions::{wait_over, wait_trouble};
use lab::namespace::Namespace;
use lab::polling::wait_until;
use lab::testbed::Cable;
use lab::traffic::{Listener, assert_heard_once, assert_no_pings, transfer, wait_ping};

use super::{Place, routes};
use crate::addresses::ipv6::PREFIX;
use crate::datapath::fastdp::counter;

const QUICK_STOP: [&str; 2] = ["--stop-timeout", "0"];
const MAC: [&str; 2] = ["--mac-address", "02:00:00:00:aa:01"];
const CONTESTED: [&str; 2] = ["--subnet", "10.33.0.0/24"];

impl Place {
    /// Returns the namespace of a container, which ends with it.
    pub(super) fn namespace_of(&self, container: &str) -> Namespace {
        let pid = self
            .engine
            .docker(&["inspect", "-f", "{{.State.Pid}}", container]);
        Namespace::of_process(&pid)
    }

    pub(super) fn refusal_of(&self, arguments: &[&str]) -> String {
        let answer = self.engine.at(&self.engine.url(), arguments);
        assert_ne!(answer.code, 0, "{answer:?}");
        answer.err
    }

    fn wait_networks(&self, is_wanted: impl Fn(&str) -> bool) {
        wait_until("the networks to change", || {
            is_wanted(&self.host.weft(&["status"]).out)
        });
    }
}

#[test]
#[ignore = "needs root, Docker and Compose"]
fn the_parts_of_a_network_join_when_their_hosts_meet_and_nothing_else_does() {
    let Some(lab) = Lab::plain() else { return };
    let hosts = ["a", "b"].map(|name| lab.host(name));
    let cables = lab.network("192.168.77", &[&hosts[0], &hosts[1]]);
    let one = Place::new(&hosts[0], 126, &[PREFIX, &hosts[1].address(0)]);
    let two = Place::new(&hosts[1], 127, &[PREFIX, &hosts[0].address(0)]);
    one.host.weft(&["prime"]).ok();

    // This container has no name, so only its host knows of it.
    let shared = lab.attached(&hosts[1], "shared", &["10.44.7.7/12"]);
    let refused = one.try_create_named("vault", &["--subnet", "10.44.7.0/24"]);
    assert!(refused.err.contains("holds 10.44.7.7"), "{refused:?}");

    let first_choice = lab.attached(&hosts[1], "first", &["10.40.252.9/12"]);
    one.try_create_named("shop", &[]).ok();
    one.wait_networks(|status| status.contains("Network: shop") && !status.contains("10.40.252."));
    one.engine.docker(&["network", "rm", "shop"]);
    first_choice.detach(&[]);

    both_have_had_one_subnet([&one, &two]);

    cables[1].cut();
    for place in [&one, &two] {
        place.host.weft(&["restart"]).ok();
        place.try_create_named("shop", &[]).ok();
    }
    let refused = one.try_create_named("vault", &["--subnet", "10.45.0.0/24"]);
    assert!(refused.err.contains("which is unreachable"), "{refused:?}");
    let db = one.start("db", "shop", &QUICK_STOP);
    let app = two.start("app", "shop", &QUICK_STOP);
    one.start("licence", "shop", &[QUICK_STOP, MAC].concat());
    two.start("copy", "shop", &[QUICK_STOP, MAC].concat());
    one.try_create_named("left", &CONTESTED).ok();
    two.try_create_named("right", &CONTESTED).ok();
    one.start("lefty", "left", &QUICK_STOP);
    let righty = two.start("righty", "right", &QUICK_STOP);
    cables[1].heal();

    two.engine.wait_ping("app", "db");
    one.engine.wait_ping("db", &format!("fd32::{app}"));
    let first_packet = ["run", "--rm", "--net", "shop", IMAGE, "ping", "-c1", &app];
    one.engine.docker(&first_packet);

    assert!(wait_trouble(&one.host, "network-conflict").contains("of the network right"));
    let lefty = one.namespace_of("lefty");
    assert_no_pings(&lefty, &righty);
    two.engine.remove_each(&["righty"]);
    two.engine.docker(&["network", "rm", "right"]);
    wait_over(&one.host, "network-conflict");

    assert!(wait_trouble(&one.host, "mac-duplicate").contains("a container on b"));
    two.engine.remove_each(&["copy"]);
    wait_over(&one.host, "mac-duplicate");
    for place in [&one, &two] {
        let run = [
            &["run", "--rm", "--net", "shop"][..],
            &MAC,
            &[IMAGE, "echo"],
        ];
        let refused = place.refusal_of(&run.concat());
        assert!(refused.contains("has the MAC address"), "{refused}");
    }

    routes::members_are_reached_as_on_a_bridge([&one, &two]);
    routes::the_first_network_has_the_route_and_options_apply(&one);
    the_shared_network_is_apart(&lab, [&one, &two], &shared.namespace);
    a_network_that_is_created_again_keeps_its_subnet([&one, &two], [&db, &app]);
    a_reset_leaves_no_name_that_leads_to_another_container(&one, &cables[1]);

    one.host.weft(&["stop"]).ok();
    two.host.wait_peers(1);
    let refused = two.try_create_named("guests", &["--subnet", "10.33.0.0/25"]);
    assert!(
        refused.err.contains("left on the unreachable peer"),
        "{refused:?}"
    );
    // Without the driver, the Engine would take a minute to remove each container.
    one.launch(&[]);
}

/// Lets the hosts have one subnet for different networks, one after the other. Each then owns a part of it.
fn both_have_had_one_subnet([one, two]: [&Place; 2]) {
    for (place, name) in [(one, "left"), (two, "right")] {
        place.try_create_named(name, &CONTESTED).ok();
        place
            .engine
            .docker(&["run", "--rm", "--net", name, IMAGE, "echo"]);
        place.engine.docker(&["network", "rm", name]);
        for place in [one, two] {
            place.wait_networks(|status| !status.contains("Network: "));
        }
    }
    // A peer's network is forgotten only after some time, and never while that peer is away.
    for host in [&one.host, &two.host] {
        wait_until("the subnet to be forgotten", || {
            let tables = host.namespace.run("nft", &["list", "tables"]);
            !tables.contains("weft_networks")
        });
    }
}

/// The second host does not have the network `left`.
fn the_shared_network_is_apart(lab: &Lab, [one, two]: [&Place; 2], far: &Namespace) {
    let own: Ipv4Addr = one
        .start("member", "left", &QUICK_STOP)
        .parse()
        .expect("an address");
    let member = one.namespace_of("member");
    let near = lab.attached(&one.host, "near", &["10.32.0.9/12"]);
    let guest = lab.attached(&two.host, "guest", &["10.32.0.10/12", "10.33.0.200/24"]);
    wait_ping(&near.namespace, "10.44.7.7");
    wait_ping(&guest.namespace, "10.32.0.9");
    wait_ping(&guest.namespace, &own.to_string());
    // From here on the member is busy, and the checks below cover its bypass of the bridge.
    if lab::require::tcx() {
        let bypassed = || counter(&one.host, "kernel_shortcuts_in");
        let before = bypassed();
        wait_until("frames to bypass Docker's firewall", || {
            transfer(&guest.namespace, &member, &own.to_string(), 2_000_000);
            bypassed() > before
        });
    }

    let everybody = Ipv4Addr::BROADCAST.into();
    let listen = |namespace| Listener::new(namespace, everybody, own, 5000);
    let strangers = [listen(&near.namespace), listen(far)];
    assert_heard_once(&member, own, everybody, 5000, &[listen(&guest.namespace)]);
    assert!(strangers.iter().all(Listener::has_heard_nothing));

    let server = member.within(|| UdpSocket::bind((own, 5001)).expect("a free port"));
    let timeout = Some(Duration::from_secs(5));
    server.set_read_timeout(timeout).expect("a valid time");
    let send = |sender: &Namespace, from: &str| {
        let socket = sender.within(|| UdpSocket::bind((from, 0)).expect("its address"));
        socket.send_to(b"?", (own, 5001)).expect("it is sent");
    };
    for (stranger, address) in [(&near.namespace, "10.33.0.201"), (far, "10.33.0.202")] {
        let mac = member.mac("ethwe0");
        stranger.ip(&["address", "add", &format!("{address}/24"), "dev", "ethwe"]);
        stranger.ip(&[
            "neighbour",
            "add",
            &own.to_string(),
            "lladdr",
            &mac,
            "dev",
            "ethwe",
        ]);
        send(stranger, address);
    }
    send(&guest.namespace, "10.33.0.200");
    let (_, sender) = server.recv_from(&mut [0]).expect("the guest's datagram");
    assert_eq!(sender.ip().to_string(), "10.33.0.200");

    let refused = lab
        .container(&two.host, "fixed")
        .weft("attach", &["10.33.0.99/12"]);
    assert!(refused.err.contains("of the network left"), "{refused:?}");
}

/// One of the two hosts has the subnet that the other would otherwise move to.
fn a_network_that_is_created_again_keeps_its_subnet(places: [&Place; 2], addresses: [&str; 2]) {
    places[0].engine.remove_each(&["licence"]);
    for ((place, name), before) in places.into_iter().zip(["db", "app"]).zip(addresses) {
        place.engine.remove_each(&[name]);
        place.engine.docker(&["network", "rm", "shop"]);
        place.try_create_named("shop", &[]).ok();
        let after = place.start(name, "shop", &QUICK_STOP);
        let subnet =
            |address: &str| address.parse::<Ipv4Addr>().expect("an address").to_bits() >> 10;
        assert_eq!(subnet(&after), subnet(before), "{before} {after}");
    }
    places[1].engine.wait_ping("app", "db");
}

fn a_reset_leaves_no_name_that_leads_to_another_container(place: &Place, cable: &Cable<'_>) {
    let alias = ["--network-alias", "store"];
    place.start("aliased", "shop", &[QUICK_STOP, alias].concat());
    place.host.weft(&["reset"]).ok();
    // The first attempt to connect them fails, because the host waits for a second one.
    cable.cut();
    place.launch(&["--ipalloc-init", "observer"]);
    wait_trouble(&place.host, "containers-cut-off");
    cable.heal();
    wait_over(&place.host, "containers-cut-off");
    place.wait_networks(|status| status.contains("Network: shop"));

    let newcomer = place.start("cache", "shop", &QUICK_STOP);
    for (container, name) in [("db", "db"), ("aliased", "store")] {
        wait_until("a new address", || !place.address(container).is_empty());
        let address = place.address(container);
        assert_ne!(address, newcomer);
        place.wait_name("cache", name, &address);
        place.engine.wait_ping("cache", name);
    }
}
