//! Slips in starting a sandbox, and the rules of networks.

use std::net::UdpSocket;

use lab::Lab;
use lab::docker::{Engine, IMAGE};
use lab::health_conditions::{wait_over, wait_trouble};
use lab::host::Answer;
use lab::polling::{wait_for, wait_until};

use super::{HTTPD, Place, serves};
use crate::policy::containers::site::{LAN, Outside, PUBLIC, PUBLIC_IPV6, Server, ip};

fn assert_refused(answer: &Answer, remedy: &str) {
    assert!(
        answer.code != 0 && answer.err.contains(remedy) && !answer.out.contains("started"),
        "{remedy}: {answer:?}"
    );
}

#[test]
#[ignore = "needs root and Docker"]
fn a_mistyped_rule_is_refused_with_its_remedy_and_a_later_network_is_cut_off() {
    let Some(place) = Place::new(216) else { return };
    let host = &place.host;
    let job = format!("--rm {IMAGE} echo started");
    assert_refused(
        &place.run(false, &["weave.egress=none"], &job),
        "write weft.egress",
    );
    assert_refused(
        &place.run(true, &["weave.egress=none"], &job),
        "write weft.egress",
    );
    assert_refused(&place.run(true, &["weft.egress="], &job), "is empty");
    assert_refused(
        &place.run(false, &[], &format!("--label weft.egress=none {job}")),
        "driver-opt=weft.egress",
    );
    let without_dns = format!("docker run --network name=weave,driver-opt=weft.egress=none {job}");
    assert_refused(&host.shell(&without_dns), "weft dns-args");
    place.engine.image("labelled", &["LABEL weft.egress=none"]);
    assert_refused(
        &place.run(false, &[], "--rm labelled echo started"),
        "--label weft.egress=",
    );

    host.shell("docker network create own").ok();
    place.create_network("--subnet 10.40.0.0/24 closed").ok();
    place.create_network("--subnet 10.40.1.0/24 open").ok();
    let start_on_two = |options: &str, second: &str| {
        host.shell(&format!(
            "docker rm -f two >/dev/null 2>&1
            docker create --name two --network name=closed,driver-opt=weft.egress=none{options} $(weft dns-args) {IMAGE} echo started
            docker network connect {second} two; docker start -a two"
        ))
    };
    assert_refused(
        &start_on_two("", "own"),
        "its network own would lead past them",
    );
    assert_refused(&start_on_two("", "open"), "another of its Weft networks");
    start_on_two("", "--driver-opt weft.egress=db open").ok();
    start_on_two(",driver-opt=weft.other-networks=true", "own").ok();

    // An audit drops nothing, so it refuses nothing.
    let audit = ",driver-opt=weft.audit=true";
    for second in ["own", "open"] {
        start_on_two(audit, second).ok();
    }
    host.shell(&without_dns.replace("=none", &format!("=none{audit}")))
        .ok();

    let far = Server::new(&place.outside.host.namespace, 80);
    place
        .run(
            false,
            &["weft.egress=none"],
            &format!("-d --init --name late -p 8080:80 {IMAGE} sleep 1000"),
        )
        .ok();
    host.shell("docker network connect own late").ok();
    assert!(wait_trouble(host, "policy-bypassed").contains("is cut off"));
    let late = place.namespace_of("late");
    far.assert_blocked(&late, ip(PUBLIC));
    host.shell("docker network disconnect own late").ok();
    wait_over(host, "policy-bypassed");

    host.shell("docker network create -o weft.egress=none forgotten")
        .ok();
    assert!(wait_trouble(host, "policy-label-ignored").contains("the network forgotten"));
}

/// Does what Compose does when the options of a network have changed.
fn check_reconnection_without_rules(place: &mut Place) {
    let network = "--subnet 10.40.3.0/24 changing";
    place.create_network(network).ok();
    place.host.shell(&format!(
        "docker run -d --init --restart always --name db --network name=changing,driver-opt=weft.ingress=none {IMAGE} sleep 1000
        docker create --name unused --network name=changing,driver-opt=weft.ingress=none {IMAGE} echo started
        docker run --name observed --network name=changing,driver-opt=weft.ingress=none,driver-opt=weft.audit=true {IMAGE} echo started
        docker kill db; for name in db unused observed; do docker network disconnect changing $name; done
        docker network rm changing"
    )).ok();
    place.create_network(network).ok();
    place
        .host
        .shell("for name in db unused observed; do docker network connect changing $name; done")
        .ok();

    place.host.weft(&["reload"]).ok();
    for name in ["db", "unused"] {
        assert_refused(
            &place.host.shell(&format!("docker start {name}")),
            "--force-recreate",
        );
    }
    place.host.shell("docker start -a observed").ok();

    // An Engine that is starting cannot be asked which container it starts.
    place.engine.stop();
    place.engine.start_again();
    assert!(wait_trouble(&place.host, "policy-rules-lost").contains("db was stopped"));

    place.host.shell(
        "docker network disconnect changing db; docker network connect --driver-opt weft.ingress=any changing db; docker start db"
    ).ok();
    wait_over(&place.host, "policy-rules-lost");
}

#[test]
#[ignore = "needs root and Docker"]
fn the_rules_of_a_network_bind_its_containers_and_a_build() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let outside = Outside::new(&lab, &[&host]);
    let engine = Engine::start_with(
        &host,
        &["--bip", "172.21.217.1/24", "--dns", "172.21.217.1"],
    );
    let mut place = Place::of(lab, host, outside, engine);
    assert_refused(
        &place.create_network("--subnet 10.40.1.0/24 -o weft.egress=db: bad"),
        "a port is a number",
    );
    let rules = format!("-o 'weft.egress=www.example.com:80 www.example.com:443 {LAN}:80'");
    place
        .create_network(&format!("--subnet 10.40.1.0/24 {rules} sandbox"))
        .ok();
    let servers = [80, 443, 22].map(|port| Server::new(&place.outside.host.namespace, port));

    let cases = [
        ("plain", "", [true, true, false]),
        ("wider", ",driver-opt=weft.egress=any", [true, true, false]),
        (
            "audited",
            ",driver-opt=weft.egress=none,driver-opt=weft.audit=true",
            [true, true, false],
        ),
        (
            "narrower",
            ",driver-opt=weft.egress=internet:443",
            [false, true, false],
        ),
    ];
    for (name, options, _) in cases {
        let run = format!(
            "docker run -d --init --restart always --name {name} --network name=sandbox{options} {IMAGE} sleep 1000"
        );
        place.host.shell(&run).ok();
    }
    let check = |place: &Place| {
        cases.map(|(name, _, expected)| {
            wait_until("its lookup", || {
                place
                    .host
                    .shell(&format!("docker exec {name} nslookup www.example.com"))
                    .code
                    == 0
            });
            assert_ne!(
                place
                    .host
                    .shell(&format!("docker exec {name} nslookup other.example.org"))
                    .code,
                0
            );
            let container = place.namespace_of(name);
            for (server, is_open) in servers.iter().zip(expected) {
                server.wait(&container, ip(PUBLIC), [is_open, false]);
            }
            container
        })
    };
    let _first_namespaces = check(&place);
    place.engine.stop();
    place.host.weft(&["reload"]).ok();
    place.engine.start_again();
    let _namespaces = check(&place);

    check_build(&place);
    check_slips_on_network(&place);
    check_reconnection_without_rules(&mut place);
}

fn check_slips_on_network(place: &Place) {
    let labelled =
        format!("docker run --rm --network sandbox --label weft.egress=none {IMAGE} echo started");
    assert_refused(&place.host.shell(&labelled), "driver-opt=weft.egress");

    place.host.shell(&format!(
        "docker run -d --init --name elsewhere --network sandbox --dns {PUBLIC} {IMAGE} sleep 1000"
    )).ok();
    assert!(wait_trouble(&place.host, "policy-bypassed").contains("the container elsewhere"));

    let options = "-o weft.egress=none -o weft.other-networks=true";
    place
        .create_network(&format!("--subnet 10.40.2.0/24 {options} loose"))
        .ok();
    place.host.shell(&format!(
        "docker run -d --init --name both -p 8080:80 {IMAGE} sleep 1000; docker network connect loose both"
    )).ok();
}

/// Builds images on the network `sandbox`, whose rules allow `www.example.com`.
fn check_build(place: &Place) {
    let build = |server: &str| {
        place.host.shell(&format!(
            "printf 'FROM {IMAGE}\\nRUN [\"busybox\", \"timeout\", \"9\", \"busybox\", \"nslookup\", \"{server}\"]\\n' |
            DOCKER_BUILDKIT=0 docker build --network sandbox -"
        ))
    };
    build("www.example.com").ok();
    assert_ne!(build("other.example.org").code, 0);
}

#[test]
#[ignore = "needs root and Docker"]
fn a_port_is_published_once_on_two_networks_and_for_ipv6_clients_without_a_prefix() {
    let Some(place) = Place::new(218) else { return };
    let (host, far) = (&place.host, &place.outside.host.namespace);
    host.weft(&["stop"]).ok();
    host.launch(&["--policy", "--flows", &place.socket]);
    place.create_network("--subnet 10.40.0.0/24 front").ok();
    place.create_network("--subnet 10.40.1.0/24 back").ok();
    let rules = "weft.ingress=192.168.77.0/24:80 [fd77::100]:80 [fd77::100]:53/udp";
    host.shell(&format!(
        "docker create --init --name web --network 'name=front,driver-opt={rules}' -p 8080:80 -p 8053:53/udp {IMAGE} {HTTPD}
        docker network connect --driver-opt '{rules}' back web; docker start web"
    )).ok();

    let serves_both = || {
        serves(far, &format!("{}:8080", host.address(0)), &[]) && serves(far, "[fd77::1]:8080", &[])
    };
    wait_until("the server", serves_both);
    assert!(!serves(
        far,
        "[fd77::1]:8080",
        &["--interface", PUBLIC_IPV6]
    ));
    assert!(
        host.weft(&["flows", "--blocked"])
            .ok()
            .contains(PUBLIC_IPV6)
    );
    for command in [
        "weft reload",
        "docker network disconnect back web",
        "docker restart web",
    ] {
        host.shell(command).ok();
        wait_until(command, serves_both);
    }

    let web = place.namespace_of("web");
    let inside = web
        .within(|| UdpSocket::bind("0.0.0.0:53"))
        .expect("the port is free");
    let client = far
        .within(|| UdpSocket::bind("[fd77::100]:0"))
        .expect("a port");
    for socket in [&inside, &client] {
        socket.set_nonblocking(true).expect("it is a socket");
    }
    // The kernel would never choose the second address as the source of a reply.
    host.shell("ip address add fd77::53/128 dev lo").ok();
    place
        .outside
        .host
        .shell("ip route add fd77::53 via fd77::1")
        .ok();
    for server in ["[fd77::1]:8053", "[fd77::53]:8053"] {
        while client.recv(&mut [0; 8]).is_ok() {}
        client.connect(server).expect("a route");
        wait_for(&format!("a reply from {server}"), || {
            client.send(b"?").expect("it is sent");
            while let Ok((_, relay)) = inside.recv_from(&mut [0; 8]) {
                inside.send_to(b"!", relay).expect("it is sent");
            }
            client.recv(&mut [0; 8]).map_err(|error| error.to_string())
        });
    }
}
