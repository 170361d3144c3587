//! A container keeps its address, through the proxy and on a network (docs/addresses.md).

use std::io::Read;
use std::process::Stdio;

use lab::Lab;
use lab::polling::wait_until;
use serde_json::{Value, json};

use super::Place;
use crate::endpoints::api::owners;

const QUICK_STOP: [&str; 2] = ["--stop-timeout", "0"];

impl Place {
    /// Returns the address on a container's interface of Weft.
    fn address_inside(&self, name: &str) -> String {
        let mut address = None;
        wait_until("an address", || {
            let shown = lab::namespace::run(
                &mut self
                    .engine
                    .direct(&["exec", name, "ip", "-o", "-4", "address"]),
            );
            let shown = lab::namespace::text(&shown.stdout);
            let line = shown.lines().find(|line| line.contains("ethwe"));
            address = line.and_then(|line| {
                line.split([' ', '/'])
                    .find(|word| word.starts_with("10."))
                    .map(str::to_owned)
            });
            address.is_some()
        });
        address.expect("it was found")
    }

    /// Starts a container through the proxy, and returns its address.
    fn start_proxied(&self, name: &str, options: &[&str]) -> String {
        self.engine
            .idle_through(name, &[&QUICK_STOP, options].concat());
        self.address_inside(name)
    }

    /// Waits until the daemon knows a container on a network by its name.
    fn wait_known(&self, name: &str) {
        let line = format!("\"name\": \"{name}\"");
        wait_until("the container's name", || {
            self.host.weft(&["ps", "--json"]).ok().contains(&line)
        });
    }

    /// Calls the IPAM driver as Docker Engine does.
    fn call_ipam(&self, method: &str, request: &Value) -> Value {
        let url = format!("http://plugin/IpamDriver.{method}");
        let arguments = [
            "-sf",
            "--unix-socket",
            &self.socket(),
            "-d",
            &request.to_string(),
            &url,
        ];
        serde_json::from_str(&self.host.namespace.run("curl", &arguments)).expect("JSON")
    }

    fn create_network(&self, name: &str, options: &[&str]) {
        let drivers = [
            "network",
            "create",
            "-d",
            &self.driver,
            "--ipam-driver",
            &self.driver,
        ];
        self.engine.docker(&[&drivers, options, &[name]].concat());
    }
}

#[test]
#[ignore = "needs root and Docker"]
fn containers_keep_their_addresses_through_recreations_and_restarts() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    let mut place = Place::new(&host, 120, &[]);

    // Through the proxy, a recreation in the other order changes nothing, whoever comes in between.
    let orders = place.start_proxied("orders", &[]);
    let cache = place.start_proxied("cache", &[]);
    place.engine.remove_each(&["orders", "cache"]);
    let job = place.start_proxied("job", &[]);
    assert!(job != orders && job != cache, "{job}");
    assert_eq!(place.start_proxied("cache", &[]), cache);
    assert_eq!(
        place.start_proxied("orders", &["--restart", "always"]),
        orders
    );

    // On a network, the same holds for containers that start one at a time.
    let [api, admin] = ["api", "admin"].map(|name| place.start(name, "weave", &QUICK_STOP));
    place.wait_known("api");
    place.wait_known("admin");
    place.engine.docker(&["stop", "api", "admin"]);
    place.engine.docker(&["rm", "admin"]);
    let other = place.start("other", "weave", &QUICK_STOP);
    assert!(other != api && other != admin, "{other}");
    assert_eq!(place.start("admin", "weave", &QUICK_STOP), admin);

    // A running container that is connected does not pass for a stopped one that is locked by a copy.
    place.engine.run_idle("plain", &QUICK_STOP);
    let mut copy = place
        .engine
        .direct(&["cp", "api:/", "-"])
        .stdout(Stdio::piped())
        .spawn()
        .expect("docker runs");
    let mut archive = copy.stdout.take().expect("it is piped");
    archive.read_exact(&mut [0]).expect("the copy has begun");
    place
        .engine
        .docker(&["network", "connect", "weave", "plain"]);
    drop(archive);
    copy.wait().expect("it ends");
    place.engine.docker(&["start", "api"]);
    assert_eq!(place.address("api"), api);

    // The only container of a subnet keeps its address while the Engine boots.
    place.create_network("small", &["--subnet", "10.40.1.0/24"]);
    let sole = place.start(
        "sole",
        "small",
        &["--stop-timeout", "0", "--restart", "always"],
    );
    place.wait_known("sole");
    place.engine.stop();
    place.host.weft(&["stop"]).ok();
    place
        .host
        .launch(&["--plugin-mesh-socket", &place.socket()]);
    place.engine.start_again();
    assert_eq!(place.address_inside("sole"), sole);
    assert_eq!(place.address_inside("orders"), orders);

    named_requests_get_their_addresses_back(&place);
}

/// From version 29 on, the Engine names the container.
fn named_requests_get_their_addresses_back(place: &Place) {
    let pool = place.call_ipam("RequestPool", &json!({ "Pool": "10.40.2.0/24" }))["PoolID"].clone();
    let request = |name: &str| {
        let options = json!({ "com.docker.network.endpoint.name": name });
        let answer = place.call_ipam(
            "RequestAddress",
            &json!({ "PoolID": pool, "Options": options }),
        );
        let cidr = answer["Address"].as_str().expect("an address");
        cidr.trim_end_matches("/24").to_owned()
    };
    let [first, second] = ["first", "second"].map(request);
    place.call_ipam(
        "ReleaseAddress",
        &json!({ "PoolID": pool, "Address": first }),
    );
    assert_eq!(
        request("second"),
        second,
        "its release was lost in a reboot"
    );
    assert_eq!(request("first"), first);
}

#[test]
#[ignore = "needs root and Docker"]
fn with_policy_an_address_is_reused_only_for_the_same_rules_and_the_gateway_stays_in_the_ip_range()
{
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    let place = Place::new(&host, 121, &["--policy"]);

    let recreate = |rule: &str| {
        lab::namespace::run(&mut place.engine.direct(&["rm", "-f", "db"]));
        place.start_proxied("db", &["--label", rule])
    };
    let first = recreate("weft.ingress=api:5432");
    assert_eq!(recreate("weft.ingress=api:5432"), first);
    assert_ne!(recreate("weft.ingress=any:5432"), first);

    // As after Compose's `down` and `up`, which remove the network too.
    let deploy = |hash: &str| {
        lab::namespace::run(&mut place.engine.direct(&["rm", "-f", "shop-db-1"]));
        lab::namespace::run(&mut place.engine.direct(&["network", "rm", "shop"]));
        place.try_create_named("shop", &[]).ok();
        let label = format!("com.docker.compose.config-hash={}", hash.repeat(64));
        let address = place.start("shop-db-1", "shop", &["--label", &label]);
        wait_until("the container to be known", || {
            host.weft(&["ps", "--json"]).ok().contains("shop-db-1")
                && !host
                    .weft(&["dns-lookup", "shop-db-1.shop.weave.local"])
                    .out
                    .is_empty()
        });
        address
    };
    let first = deploy("a");
    assert_eq!(deploy("a"), first);
    assert_ne!(deploy("b"), first);

    // The host's gateway and other allocations stay out of the part for fixed addresses.
    let subnet = [
        "--subnet",
        "10.45.0.0/24",
        "--ip-range",
        "10.45.0.64/26",
        "-o",
        "weft.ingress=none",
    ];
    place.create_network("app", &subnet);
    assert_eq!(
        place.start("fixed", "app", &["--ip", "10.45.0.1"]),
        "10.45.0.1"
    );
    let exposed = || host.namespace.ip(&["-o", "-4", "address", "show", "weave"]);
    assert!(exposed().contains("10.45.0.106/24"), "{}", exposed());
    let attached = lab.container(&host, "c").attach(&["net:10.45.0.0/24"]);
    assert_eq!(attached.trim(), "10.45.0.64");

    place.engine.docker(&["rm", "-f", "fixed"]);
    // A gateway stays if an address of its subnet is still allocated, which it is for a moment after it has left `weft ps`.
    wait_until("the namespace to give its address up", || {
        let owners = owners(&host);
        !owners.iter().any(|owner| owner.starts_with("netns:"))
    });
    place.engine.docker(&["network", "rm", "app"]);
    wait_until("the gateway to be removed", || {
        !exposed().contains("10.45.0.")
    });
}

#[test]
#[ignore = "needs root"]
fn a_fixed_address_is_reserved_for_the_next_namespace_and_reusable_at_once() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    host.launch(&[]);

    for run in ["first", "second"] {
        let service = lab.container(&host, run);
        assert_eq!(service.attach(&["10.32.0.1/12"]).trim(), "10.32.0.1");
    }
    wait_until("the namespace to end", || {
        !host.weft(&["ps"]).ok().contains("10.32.0.1/")
    });
    let other = lab.container(&host, "other");
    assert_eq!(other.attach(&[]).trim(), "10.32.0.2");
}
