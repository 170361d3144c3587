//! Large ranges of published ports, and containers as clients of their own host's published ports.

use std::net::{TcpListener, UdpSocket};

use lab::Lab;
use lab::docker::{Engine, IMAGE};
use lab::host::Host;
use lab::polling::{wait_for, wait_until};
use serde_json::json;

use super::{HTTPD, Place, serves};
use crate::endpoints::api::{call, in_sandbox};
use crate::policy::containers::site::{Outside, is_allowed};

#[test]
#[ignore = "needs root and Docker"]
fn large_ranges_are_published_and_neighbours_reach_the_ports_that_their_rules_name() {
    let Some(place) = Place::new(219) else { return };
    check_first_neighbour(&place);
    check_egress_rules(&place);
    for is_proxied in [false, true] {
        check_large_ranges(&place, is_proxied);
    }
    check_permanent_refusals(&place);
}

/// Docker 29 asks a driver neither to withdraw nor to publish the ports of an endpoint that it has restored.
#[test]
#[ignore = "needs root, Docker and Compose"]
fn ports_follow_the_gateway_after_a_live_restore() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let outside = Outside::new(&lab, &[&host]);
    let engine = Engine::start_with(&host, &["--bip=172.21.218.1/24", "--live-restore"]);
    let mut place = Place::of(lab, host, outside, engine);
    for network in [
        "-o weft.ingress=any --subnet 10.44.1.0/24 first",
        "-o weft.ingress=any --subnet 10.44.2.0/24 second",
        "--subnet 10.44.3.0/24 without-rules",
    ] {
        place.create_network(network).ok();
    }
    let networks = "--network first --network second --network without-rules";
    let run = format!("docker run -d --name web {networks} -p 8080:80 {IMAGE} {HTTPD}");
    place.host.shell(&run).ok();

    place.engine.stop();
    place.engine.start_again();
    let address = format!("{}:8080", place.host.address(0));
    for network in ["first", "second"] {
        let disconnect = ["network", "disconnect", network, "web"];
        place.engine.docker(&disconnect);
        wait_until(&format!("the port without {network}"), || {
            serves(&place.outside.host.namespace, &address, &[])
        });
    }

    // The driver's socket ends with the daemon.
    place.engine.remove_containers();
}

/// Docker creates its gateway network for the first container without rules.
fn check_first_neighbour(place: &Place) {
    let address = format!("{}:8080", place.host.address(0));
    let web = format!("-d --init --name web -p 8080:80 {IMAGE} {HTTPD}");
    place.run(false, &["weft.ingress=any:80"], &web).ok();
    wait_until("the server", || {
        serves(&place.outside.host.namespace, &address, &[])
    });

    let fetch = format!("--rm {IMAGE} busybox timeout 5 busybox wget -qO- http://{address}/");
    assert_eq!(place.run(false, &[], &fetch).ok(), "hello\n");
}

/// Docker publishes the ports 3000 and 3001, and Weft the ports 8080 and 8081.
fn check_egress_rules(place: &Place) {
    let host = &place.host;
    let own = host.address(0);
    host.shell(&format!(
        "docker run -d --init -p 3000:80 -p 3001:80 -p 3002:80 {IMAGE} {HTTPD}"
    ))
    .ok();
    let closed = format!("-d --init --name closed -p 8081:80 {IMAGE} {HTTPD}");
    place.run(false, &["weft.ingress=none"], &closed).ok();

    let rules = format!("weft.egress={own}:3000 any:3002 {own}:8080-8081");
    let job = format!("-d --init --name job {IMAGE} sleep 1000");
    place.run(false, &[&rules], &job).ok();
    let job = place.namespace_of("job");

    for (port, expected) in [
        ("3000", true),
        ("3001", false),
        ("3002", true),
        ("8080", true),
        ("8081", false),
    ] {
        let reaches = || serves(&job, &format!("{own}:{port}"), &[]);
        wait_until(port, || reaches() == expected);
        assert_eq!(is_allowed(host, &["job", &own, port]), expected, "{port}");
    }
}

fn check_large_ranges(place: &Place, is_proxied: bool) {
    let host = &place.host;
    let start = || {
        let ports = "-p 10000-19999:10000-19999/udp -p 20000-21999:30000-31999/udp -p 7880:80";
        let media = format!("-d --init --name media {ports} {IMAGE} {HTTPD}");
        place.run(is_proxied, &["weft.ingress=any"], &media)
    };

    let taken = host.namespace.within(|| UdpSocket::bind("0.0.0.0:15000"));
    if !is_proxied {
        assert!(start().err.contains("another program has that port"));
        place.engine.docker(&["rm", "-f", "media"]);
    }
    drop(taken);

    let descriptors_before = count_descriptors(host);
    start().ok();
    assert!(count_descriptors(host) < descriptors_before + 50);
    let chain = host.shell("nft list chain inet weft_policy published").ok();
    assert!(chain.matches("dnat").count() < 20, "{chain}");

    let media = place.namespace_of("media");
    let outside = &place.outside.host.namespace;
    let client = outside
        .within(|| UdpSocket::bind("0.0.0.0:0"))
        .expect("a port");
    for (outer, inner) in [(10_000, 10_000), (19_999, 19_999), (21_999, 31_999)] {
        let server = media
            .within(|| UdpSocket::bind(("0.0.0.0", inner)))
            .expect("the port is free");
        server.set_nonblocking(true).expect("it is a socket");
        wait_for(&format!("a datagram through port {outer}"), || {
            client
                .send_to(b"?", (host.address(0), outer))
                .expect("it is sent");
            server.recv(&mut [0; 8]).map_err(|error| error.to_string())
        });
    }

    // The single port beside the ranges is still reserved.
    let later_server = host.namespace.within(|| TcpListener::bind("0.0.0.0:7880"));
    assert!(later_server.is_err());
    place.engine.docker(&["rm", "-f", "media"]);
}

fn check_permanent_refusals(place: &Place) {
    let host = &place.host;
    let sandbox = place.lab.container(host, "sandbox");
    let port = |host_port: u16| json!({"protocol": "tcp", "host_port": host_port, "port": 80});
    let mut foreign = port(80);
    foreign["host_address"] = "192.0.2.99".into();

    for (ports, reason) in [
        (Vec::from_iter((1..=1025).map(port)), "at most 1024"),
        (vec![foreign], "does not have that address"),
    ] {
        let mut request = in_sandbox("sandbox@lab/weave/eth0", &sandbox);
        request["ports"] = ports.into();
        let (status, answer) = call(host, "POST", "/v1/endpoints/add", &request);
        assert!(
            status == 400 && answer.to_string().contains(reason),
            "{status} {answer}"
        );
    }
}

fn count_descriptors(host: &Host) -> usize {
    let directory = format!("/proc/{}/fd", host.daemon_pid().expect("it runs"));
    std::fs::read_dir(directory).expect("it runs").count()
}
