//! The rules and published ports of Docker's containers, on a Docker network and through the proxy.

mod comparison;
mod published;
mod released;
mod sandboxes;

use std::fs::{self, Permissions};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::rc::Rc;

use lab::Lab;
use lab::docker::{Engine, IMAGE};
use lab::health_conditions::{wait_over, wait_trouble};
use lab::host::{Answer, Host};
use lab::namespace::{Namespace, next_id};
use lab::polling::{wait_for, wait_until};

use crate::policy::containers::site::{LAN, Outside, PUBLIC, Server, size};

/// A server that answers HTTP, and logs the addresses of its clients.
const HTTPD: &str =
    "sh -c 'mkdir -p /www; echo hello >/www/index.html; exec busybox httpd -f -v -p 80 -h /www'";
/// A runtime that takes as long to create a container as runc does on an overloaded host.
const SLOW_RUNC: &str = "#!/bin/sh\ncase \"$*\" in *' create '*) sleep 11; esac; exec runc \"$@\"";

struct Place {
    engine: Engine,
    outside: Outside,
    host: Rc<Host>,
    /// The flag for the socket of the driver. All engines of a machine look for plugins in one directory.
    socket: String,
    lab: Lab,
}

impl Place {
    fn new(number: u8) -> Option<Self> {
        let lab = Lab::plain()?;
        let host = lab.host("a");
        let outside = Outside::new(&lab, &[&host]);
        let runtime = host.path("slow-runc");
        fs::write(&runtime, SLOW_RUNC).expect("the host's directory exists");
        fs::set_permissions(&runtime, Permissions::from_mode(0o755)).expect("it exists");
        let bridge = format!("--bip=172.21.{number}.1/24");
        let runtime = format!("--add-runtime=slow={}", runtime.display());
        let engine = Engine::start_with(&host, &[&bridge, &runtime]);
        Some(Self::of(lab, host, outside, engine))
    }

    fn of(lab: Lab, host: Rc<Host>, outside: Outside, engine: Engine) -> Self {
        let socket = format!(
            "--plugin-mesh-socket=/run/docker/plugins/weft{}.sock",
            next_id()
        );
        let place = Self {
            engine,
            outside,
            host,
            socket,
            lab,
        };
        place.launch();
        wait_until("the network weave", || {
            place.host.shell("docker network inspect weave").code == 0
        });
        place
    }

    fn launch(&self) {
        self.host
            .launch(&[&self.outside.flags()[..], &[&self.socket]].concat());
    }

    /// Runs `docker network create` with Weft's drivers.
    fn create_network(&self, arguments: &str) -> Answer {
        let driver = self
            .host
            .shell("docker network inspect -f '{{.Driver}}' weave")
            .ok();
        let driver = driver.trim();
        self.host.shell(&format!(
            "docker network create -d {driver} --ipam-driver {driver} {arguments}"
        ))
    }

    /// Returns the network namespace of a running container. Dropping it kills the container.
    fn namespace_of(&self, container: &str) -> Namespace {
        let pid = self
            .engine
            .docker(&["inspect", "-f", "{{.State.Pid}}", container]);
        Namespace::of_process(pid.trim())
    }

    /// Runs `docker run` with options of policy, through the proxy or on the Docker network.
    fn run(&self, is_proxied: bool, options: &[&str], rest: &str) -> Answer {
        self.host.shell(&if is_proxied {
            let labels =
                String::from_iter(options.iter().map(|option| format!("--label '{option}' ")));
            format!("docker $(weft config) run {labels}{rest}")
        } else {
            let options =
                String::from_iter(options.iter().map(|option| format!(",driver-opt={option}")));
            format!("docker run --network 'name=weave{options}' $(weft dns-args) {rest}")
        })
    }
}

/// Returns whether the server of [`HTTPD`] answers at an address and port.
pub(crate) fn serves(from: &Namespace, address: &str, options: &[&str]) -> bool {
    let url = format!("http://{address}/");
    from.try_run(
        "curl",
        &[&["-sSg", "--noproxy", "*", "-m", "1", &url], options].concat(),
    )
    .is_ok_and(|output| output.contains("hello"))
}

#[test]
#[ignore = "needs root and Docker"]
fn the_first_instruction_and_every_restart_meet_the_rules() {
    let Some(mut place) = Place::new(210) else {
        return;
    };
    let outside = &place.outside.host.namespace;
    let [forbidden, allowed] = [80, 81].map(|port| Server::new(outside, port));
    let accepted = |server: &Server| std::iter::from_fn(|| server.tcp.accept().ok()).count();
    let rule = format!("weft.egress={PUBLIC}:81");
    // The shell's first instruction is the forbidden connection.
    let script = format!(
        "{IMAGE} sh -c 'busybox nc {PUBLIC} 80 & busybox nc -w 1 {PUBLIC} 81 & sleep 0.1; $STAY'"
    );
    for is_proxied in [false, true] {
        for _ in 0..size("WEFT_POLICY_STARTS", 3) {
            place
                .run(is_proxied, &[&rule], &format!("--rm {script}"))
                .ok();
        }
        assert!(accepted(&allowed) > 0);
    }
    assert_slow_start_keeps_its_interface(&place);
    for is_proxied in [false, true] {
        let rest = format!(
            "-d --init --name stays{is_proxied} --restart always -e 'STAY=sleep 1000' {script}"
        );
        place.run(is_proxied, &[&rule], &rest).ok();
        let links =
            place
                .engine
                .docker(&["exec", &format!("stays{is_proxied}"), "ip", "-o", "link"]);
        assert_eq!(links.matches('@').count(), 1, "{links}");
    }
    let wait_for_both = || {
        let mut count = 0;
        wait_until("both to connect", || {
            count += accepted(&allowed);
            count >= 2
        });
    };
    wait_for_both();
    place.engine.docker(&["restart", "staystrue", "staysfalse"]);
    wait_for_both();
    place.engine.stop();
    place.engine.start_again();
    wait_for_both();
    // As after a boot, the kernel has no rules.
    place.engine.stop();
    place.host.weft(&["stop"]).ok();
    place
        .host
        .shell("nft delete table inet weft_policy; nft delete table bridge weft_policy")
        .ok();
    place.launch();
    place.engine.start_again();
    wait_for_both();
    assert_eq!(accepted(&forbidden), 0);
    assert!(
        !place.host.status("").contains("policy-"),
        "{}",
        place.host.status("")
    );
}

/// An interface has its container's name before the Engine moves it, like one that the container has left.
fn assert_slow_start_keeps_its_interface(place: &Place) {
    let start = format!("docker run --rm --runtime slow --network weave {IMAGE} echo");
    // Each new network has the daemon reconcile.
    let busy = "for _ in 1 2 3 4 5; do sleep 2; docker network rm $(docker network create --config-only busy); done";
    place.host.shell(&format!("{busy} & {start}")).ok();
}

/// Checks who reaches the published ports of the container `web`.
fn assert_reachable(place: &Place, is_proxied: bool) {
    let (host, outside) = (&place.host, &place.outside.host.namespace);
    let own = host.address(0);
    let address = format!("{own}:8080");
    wait_until("the server", || {
        serves(outside, &address, &["--interface", PUBLIC])
    });
    assert!(
        serves(outside, &address, &["--interface", LAN]) && serves(outside, "[fd77::1]:8080", &[])
    );
    assert!(!serves(
        outside,
        &address,
        &["--interface", &place.outside.host.address(0)]
    ));
    let log = host.shell("docker logs web 2>&1").ok();
    assert!(log.contains(PUBLIC) && log.contains("fd77::100"), "{log}");
    for local in ["localhost:8080", "127.0.0.1:8081", &address] {
        assert!(serves(&host.namespace, local, &[]), "{local}");
    }
    assert!(!serves(
        outside,
        &format!("{own}:8081"),
        &["--interface", PUBLIC]
    ));
    let status = host.weft(&["status", "policy", "--wide"]).ok();
    assert!(
        status.matches("->80/tcp").count() == 3 && status.contains("127.0.0.1:8081->80/tcp"),
        "{status}"
    );
    let fetch = format!("busybox wget -qO- http://{address}/");
    assert_eq!(
        host.shell(&format!("docker exec web {fetch}")).ok(),
        "hello\n"
    );
    assert_eq!(
        place
            .run(
                is_proxied,
                &["weft.egress=web:80"],
                &format!("--rm --name client {IMAGE} {fetch}")
            )
            .ok(),
        "hello\n"
    );
}

#[test]
#[ignore = "needs root and Docker"]
fn ports_are_published_with_the_clients_address_and_removed_with_the_container() {
    let Some(place) = Place::new(211) else { return };
    let (host, outside) = (&place.host, &place.outside.host.namespace);
    let address = format!("{}:8080", host.address(0));
    let rule = format!("weft.ingress=internet:80 {LAN}:80 [fd77::100]:80 client:80");
    let _taken = host
        .namespace
        .within(|| TcpListener::bind("0.0.0.0:8079"))
        .expect("the port is free");
    for is_proxied in [false, true] {
        let start = |name: &str, ports: &str| {
            place.run(
                is_proxied,
                &[&rule],
                &format!("-d --init --name {name} {ports} {IMAGE} {HTTPD}"),
            )
        };
        start("web", "-p 8080:80 -p 127.0.0.1:8081:80 -p 80").ok();
        assert_reachable(&place, is_proxied);
        for (ports, reason) in [
            ("-p 8080:80", "the container web has that port"),
            ("-p 8079:80", "another program has that port"),
        ] {
            let refused = start("second", ports);
            assert!(
                refused.code != 0 && refused.err.contains(reason),
                "{refused:?}"
            );
            place.engine.docker(&["rm", "-f", "second"]);
        }
        host.weft(&["reload"]).ok();
        assert!(serves(outside, &address, &["--interface", PUBLIC]));
        host.status("policy");
        assert!(
            host.namespace
                .within(|| TcpListener::bind("0.0.0.0:8080"))
                .is_err()
        );
        place.engine.docker(&["restart", "web"]);
        wait_until("the restarted server", || {
            serves(outside, &address, &["--interface", PUBLIC])
        });
        place.engine.docker(&["rm", "-f", "web"]);
        wait_until("the port to be released", || {
            !host
                .namespace
                .run("nft", &["list", "ruleset"])
                .contains("8080")
        });
        assert!(outside.within(|| TcpStream::connect(&address)).is_err());
    }
    assert_eq!(
        host.namespace
            .run("sysctl", &["-n", "net.ipv4.conf.weave.route_localnet"])
            .trim(),
        "0"
    );
}

#[test]
#[ignore = "needs root and Docker"]
fn mistakes_keep_a_container_from_starting_and_an_image_chooses_no_rule() {
    let Some(place) = Place::new(212) else { return };
    let (host, engine) = (&place.host, &place.engine);
    for is_proxied in [false, true] {
        for (option, reason) in [
            ("weft.egress=db:http", "a port is a number"),
            ("weft.egres=none", "write weft.egress"),
        ] {
            let refused = place.run(is_proxied, &[option], &format!("--rm {IMAGE} echo started"));
            assert!(
                refused.code != 0 && refused.err.contains(reason) && refused.out.is_empty(),
                "{refused:?}"
            );
        }
    }
    let refused = place.run(
        true,
        &["weft.egress=none"],
        &format!("--rm --network weave {IMAGE} echo started"),
    );
    assert!(
        refused.code != 0 && refused.err.contains("driver-opt=weft.egress"),
        "{refused:?}"
    );

    engine.image(
        "hostile",
        &[
            "LABEL weft.unbound=true",
            "LABEL weft.audit=true",
            "LABEL weft.ingress=none",
        ],
    );
    let refused = place.run(true, &["weft.egress=none"], "--rm hostile echo");
    assert!(refused.err.contains("--label weft.ingress="), "{refused:?}");
    place
        .run(
            true,
            &["weft.egress=none", "weft.ingress="],
            "-d --init --name image hostile sleep 1000",
        )
        .ok();
    let status = host.weft(&["status", "policy", "--json"]).ok();
    let status: api::v1::policy::Status = serde_json::from_str(&status).expect("JSON");
    let found = &status.containers.expect("policy is on")[0];
    assert_eq!(
        (found.audit, found.unbound, &found.ingress, &found.egress),
        (false, false, &None, &Some(vec![]))
    );
    host.shell("weft detach image; weft attach image").ok();
    assert!(host.status("policy").contains("1 of those with rules"));

    engine.run_idle(
        "alone",
        &["--init", "--net", "none", "--label", "weft.ingress=none"],
    );
    host.weft(&["attach", "alone"]).ok();
    assert!(host.status("policy").contains("2 of those with rules"));
}

#[test]
#[ignore = "needs root and Docker"]
fn rules_that_have_no_effect_or_can_be_bypassed_are_reported() {
    let Some(place) = Place::new(214) else { return };
    let (host, engine) = (&place.host, &place.engine);
    engine.run_idle("direct", &["--init", "--label", "weft.egress=none"]);
    assert!(wait_trouble(host, "policy-label-ignored").contains("direct was stopped"));
    engine.run_idle(
        "leaky",
        &[
            "--init",
            "--dns",
            LAN,
            "--network",
            "name=weave,driver-opt=weft.egress=none",
        ],
    );
    assert!(wait_trouble(host, "policy-bypassed").contains("another server"));
    engine.remove_each(&["direct", "leaky"]);
    wait_over(host, "policy-label-ignored");
    wait_over(host, "policy-bypassed");
    let without_ipv6 = "-d --init --name two --sysctl net.ipv6.conf.all.disable_ipv6=1";
    place
        .run(
            false,
            &["weft.egress=none"],
            &format!("{without_ipv6} {IMAGE} sleep 1000"),
        )
        .ok();
    engine.docker(&["network", "connect", "bridge", "two"]);
    assert!(wait_trouble(host, "policy-bypassed").contains("two has rules, but its interface eth"));

    host.shell(
        "docker network disconnect bridge two; ip link add card0 type veth peer name card1; ip link set card0 up
        docker network create -d macvlan -o parent=card0 lan; docker network connect lan two",
    )
    .ok();
    wait_until("the container to be stopped", || {
        wait_trouble(host, "policy-bypassed").contains("two was stopped")
    });
    assert_eq!(engine.docker(&["ps", "-q"]).trim(), "");
}

#[test]
#[ignore = "needs root and Docker"]
fn a_health_check_can_reach_what_the_containers_name_may() {
    let Some(place) = Place::new(213) else { return };
    place
        .run(
            false,
            &["weft.ingress=app:80"],
            &format!("-d --init --name db {IMAGE} {HTTPD}"),
        )
        .ok();
    let check = "--health-cmd 'busybox timeout 1 busybox wget -qO- http://db.weave.local/ && test -e /ready' --health-interval 200ms";
    let rest = format!(
        "-d --init --name app --label weft.dns.require-healthy=true {check} {IMAGE} sleep 1000"
    );
    place.run(false, &[], &rest).ok();
    let host = &place.host;
    wait_for("a check that reaches the database", || {
        let log = host
            .shell("docker inspect -f '{{json .State.Health}}' app")
            .ok();
        log.contains("hello").ok_or(log)
    });
    let names = host.status("dns");
    assert!(!names.contains("app") && !names.contains('~'), "{names}");
    place.engine.docker(&["exec", "app", "touch", "/ready"]);
    wait_until("the name", || host.status("dns").contains("app"));
    let other = place.lab.attached(host, "other", &[]);
    assert!(!serves(
        &other.namespace,
        host.weft(&["dns-lookup", "db"]).ok().trim(),
        &[]
    ));

    // The names that are held for a start go if it fails.
    let failed = place.run(false, &[], &format!("--name typo {IMAGE} no-such-program"));
    assert_ne!(failed.code, 0);
    wait_until("its name to go", || {
        let answer = host.weft(&["policy", "explain", "typo", "db"]);
        answer.err.contains("no container is called typo")
    });
}
