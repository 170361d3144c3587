//! Networks of Docker's that are ours: containers on them have addresses and names of the whole network, without a
//! proxy (docs/protocol/docker.md D; T and a number: `dev/xtask/src/tidy/claims/weave-tests.tsv`).
//!
//! Engines of one machine look for plugins in one directory, so each host's driver has a name of its own.

mod bridge_defaults;
mod lasting_addresses;
mod named_networks;
mod network_names;
mod networks_apart;
mod routes;

use std::rc::Rc;

use lab::Lab;
use lab::docker::{Engine, IMAGE};
use lab::host::Host;
use lab::namespace::next_id;
use lab::polling::{wait_for, wait_until};

/// A host whose engine knows a driver of ours.
struct Place {
    host: Rc<Host>,
    engine: Engine,
    driver: String,
}

impl Place {
    fn new(host: &Rc<Host>, number: u8, flags: &[&str]) -> Self {
        let engine = Engine::start(host, number);
        let place = Self {
            host: Rc::clone(host),
            engine,
            driver: format!("weft{}", next_id()),
        };
        place.launch(flags);
        place
    }

    fn launch(&self, flags: &[&str]) {
        let socket = self.socket();
        let plugin = ["--plugin-mesh-socket", &socket];
        self.host.launch(&[&plugin[..], flags].concat());
        wait_until("the engine to have the network", || {
            self.engine
                .docker(&["network", "ls", "--format", "{{.Name}} {{.Driver}}"])
                .contains(&format!("weave {}", self.driver))
        });
    }

    fn socket(&self) -> String {
        format!("/run/docker/plugins/{}.sock", self.driver)
    }

    /// Starts a container on a network, and returns its address there.
    fn start(&self, name: &str, network: &str, options: &[&str]) -> String {
        let network = ["--net", network];
        self.engine
            .run_idle(name, &[&network[..], options].concat());
        self.address(name)
    }

    /// Starts one that finds the others by name.
    fn start_named(&self, name: &str) -> String {
        let options = self.host.weft(&["dns-args"]).ok();
        let options: Vec<&str> = options.split_whitespace().collect();
        self.start(name, "weave", &options)
    }

    fn address(&self, name: &str) -> String {
        let form = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
        self.engine.docker(&["inspect", "-f", form, name])
    }

    fn wait_name(&self, container: &str, name: &str, address: &str) {
        wait_for(&format!("{name} to be known"), || {
            let look = ["exec", container, "nslookup", name];
            let found = lab::namespace::run(&mut self.engine.direct(&look));
            let found = lab::namespace::text(&found.stdout);
            if found.contains(address) {
                Ok(())
            } else {
                Err(found)
            }
        });
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.engine.remove_containers();
        // The daemon is killed, and so cannot remove them.
        lab::dockerd::remove_plugin_sockets(&self.driver);
    }
}

/// T800 and T810.
#[test]
#[ignore = "needs root and Docker"]
fn containers_on_the_network_weave_find_each_other_across_hosts_and_restarts() {
    let Some(lab) = Lab::encrypted() else { return };
    let hosts = lab.hosts(["a", "b"]);
    let one = Place::new(&hosts[0], 40, &[]);
    let two = Place::new(&hosts[1], 41, &[&hosts[0].address(0)]);
    let web = one.start_named("web");
    let client = two.start_named("client");
    assert!(web.starts_with("10.32.") && client != web, "{web} {client}");
    two.engine.wait_ping("client", &web);
    one.wait_name("web", "client.weave.local", &client);
    two.wait_name("client", "web.weave.local", &web);
    two.engine.wait_ping("client", "web.weave.local");
    let listed = one.host.weft(&["ps"]).ok();
    assert!(listed.contains(&web), "{listed}");
    wait_until("the engine to say its name", || {
        let listed = one.host.weft(&["ps", "--json"]).ok();
        listed.contains(r#""name": "web""#)
    });

    // Another daemon keeps address and name, and gives the address to nobody else.
    one.host.kill_daemon();
    wait_until("another daemon", || one.host.weft(&["status"]).code == 0);
    two.wait_name("client", "web.weave.local", &web);
    let other = one.start("other", "weave", &[]);
    assert_ne!(other, web);
    assert_eq!(one.host.weft(&["ps"]).ok().matches(&web).count(), 1);
    let stopped = one.host.weft(&["stop"]);
    assert!(
        stopped.err.contains("still attached to network \"weave\""),
        "{stopped:?}"
    );
    one.launch(&[]);
    two.engine.wait_ping("client", &web);

    // What ends gives its address back, and its name.
    one.engine.remove_each(&["other", "web"]);
    wait_until("the addresses to be back", || {
        one.host.weft(&["ps"]).ok().lines().count() == 1
    });
    two.engine.docker(&["rm", "-f", "client"]);
    assert!(!two.host.weft(&["stop"]).err.contains("WARNING"));
    let networks = two.engine.docker(&["network", "ls"]);
    assert!(!networks.contains("weave"), "{networks}");
}

/// Whatever the engine is asked of networks of ours, it answers by itself, though it may give their driver some time.
#[test]
#[ignore = "needs root and Docker"]
fn docker_does_not_hang_when_the_daemon_of_the_driver_has_died() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let place = Place::new(&host, 43, &["--no-restart"]);
    let engine = &place.engine;
    place.start("web", "weave", &[]);
    host.kill_daemon();
    wait_until("the daemon to be gone", || host.daemon_pid().is_none());
    engine.docker(&["run", "--rm", IMAGE, "echo"]);
    engine.docker(&["network", "inspect", "weave"]);
    engine.docker(&["ps", "-a"]);
    let refused = engine.at(
        &engine.url(),
        &["run", "--rm", "--net", "weave", IMAGE, "echo"],
    );
    assert_eq!(refused.code, 125, "{refused:?}");
    engine.docker(&["rm", "-f", "web"]);
    place.launch(&[]);
    wait_until("the abandoned interface to be removed", || {
        host.namespace.interfaces("vethwl").is_empty()
    });
    assert!(place.start("again", "weave", &[]).starts_with("10.32."));
}

/// The driver `weave` is for networks of a cluster, whose managers give out the addresses.
#[test]
#[ignore = "needs root and Docker"]
fn the_driver_of_cluster_networks_says_what_it_is() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let socket = host.path("run/global.sock");
    let socket = socket.to_string_lossy();
    let _place = Place::new(&host, 44, &["--plugin-socket", &socket]);
    let ask = |call: &str| {
        let url = format!("http://driver/{call}");
        let words = [
            "-s",
            "-X",
            "POST",
            "--unix-socket",
            &socket,
            "-d",
            "{}",
            &url,
        ];
        host.namespace.run("curl", &words)
    };
    assert_eq!(
        ask("Plugin.Activate"),
        r#"{"Implements":["NetworkDriver"]}"#
    );
    let said = ask("NetworkDriver.GetCapabilities");
    assert!(said.contains(r#""Scope":"global""#), "{said}");
}

/// T820, and T195 as far as networks go.
#[test]
#[ignore = "needs root and Docker"]
fn a_network_may_have_its_own_subnet_addresses_and_multicast() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let place = Place::new(&host, 42, &["--ipalloc-range", "10.32.0.0/12"]);
    let create = |name: &str, options: &[&str]| {
        let driver = ["network", "create", "--driver", &place.driver];
        let ipam = ["--ipam-driver", &place.driver];
        place
            .engine
            .docker(&[&driver[..], &ipam, options, &[name]].concat())
    };
    create("own", &["--subnet", "10.40.0.0/24"]);
    assert_eq!(place.start("c1", "own", &[]), "10.40.0.1");
    assert_eq!(
        place.start("c2", "own", &["--ip", "10.40.0.77"]),
        "10.40.0.77"
    );
    assert_eq!(place.start("c3", "own", &[]), "10.40.0.2");
    place.engine.wait_ping("c1", "10.40.0.77");

    create("loud", &["--opt", "works.weave.multicast=true"]);
    let route = |network: &str| {
        let look = ["ip", "route", "show", "224.0.0.0/4"];
        let run = ["run", "--rm", "--net", network, IMAGE];
        place.engine.docker(&[&run[..], &look].concat())
    };
    for (network, has_route) in [("own", false), ("loud", true), ("weave", true)] {
        assert_eq!(route(network).contains("ethwe"), has_route, "{network}");
    }
    let wrong = ["network", "create", "--driver", &place.driver];
    let wrong = [&wrong[..], &["--opt", "works.weave.multicast=zz", "wrong"]].concat();
    let refused = place.engine.at(&place.engine.url(), &wrong);
    assert!(
        refused.err.contains("unrecognized value \"zz\""),
        "{refused:?}"
    );
}

#[test]
#[ignore = "needs root and Docker"]
fn a_name_ends_when_its_container_is_disconnected() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    let place = Place::new(&host, 1, &[]);
    let address = place.start("web", "weave", &[]);
    host.wait_status("dns", |names| names.contains(&address));
    place
        .engine
        .docker(&["network", "disconnect", "weave", "web"]);
    assert_eq!(host.status("dns").trim(), "");
}

#[test]
#[ignore = "needs root and Docker"]
fn a_job_on_a_network_or_through_the_proxy_has_its_name_in_the_flows() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    let place = Place::new(&host, 47, &["--flows"]);
    let server = place.start("server", "weave", &[]);
    let jobs = Vec::from_iter((10..30).map(|number| format!("job{number}")));
    for (at, job) in jobs.iter().enumerate() {
        let rest = ["--rm", "--name", job, IMAGE, "ping", "-c", "1", &server];
        if at < 6 {
            place
                .engine
                .docker(&[&["run", "--net", "weave"], &rest[..]].concat());
        } else {
            place.engine.through(&[&["run"], &rest[..]].concat());
        }
    }
    let expected = jobs.iter().map(|job| format!("{job} server icmp"));
    let found = crate::policy::flows::with_verdict(&host, api::v1::flows::Verdict::Allowed);
    assert_eq!(found, expected.collect());
}

#[test]
#[ignore = "needs root and Docker"]
fn a_container_that_turns_ipv6_off_has_no_such_address_and_no_such_record() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    let place = Place::new(&host, 49, &[crate::addresses::ipv6::PREFIX]);
    let off = ["--sysctl", "net.ipv6.conf.all.disable_ipv6=1"];
    let address = place.start("old", "weave", &off);

    let server = lab::names::server(&host);
    let wait_answer = |kind, wanted: &[&str]| {
        lab::names::wait_answer(&host.namespace, &server, &["old.weave.local", kind], wanted);
    };
    wait_answer("A", &[&address]);
    wait_answer("AAAA", &[]);
    let addresses = place.engine.docker(&["exec", "old", "ip", "-o", "address"]);
    assert!(
        addresses.contains(&address) && !addresses.contains("fd32:"),
        "{addresses}"
    );
}
