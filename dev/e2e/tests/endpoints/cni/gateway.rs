//! The host as the gateway and DNS server of its containers.

use super::*;

#[test]
#[ignore = "needs root"]
fn each_subnet_gets_its_own_gateway_and_dns_server_in_any_order() {
    let Some(site) = Site::new(&[]) else { return };
    let small = json!({"ipam": {"subnet": "10.32.8.0/24"}});
    let routed = json!({"ipam": {"routes": [{"dst": "0.0.0.0/0"}]}});
    let mut gateways = Vec::new();
    for (name, keys) in [("small", small), ("whole", json!({})), ("routed", routed)] {
        let sandbox = site.sandbox(name);
        let added = site.call("ADD", &sandbox, &config(&keys));
        let gateway = added["ips"][0]["gateway"].as_str().unwrap().to_owned();
        assert_eq!(added["dns"]["nameservers"], json!([gateway]));
        wait_ping(&sandbox.namespace, &site.host.address(0));
        let found = sandbox.namespace.run(
            "dig",
            &[
                "+short",
                "+tcp",
                &format!("@{gateway}"),
                &format!("{name}.weave.local"),
            ],
        );
        assert_eq!(found.trim(), address(&added));
        gateways.push(gateway);
    }
    assert!(
        gateways[0] != gateways[1] && gateways[1] == gateways[2],
        "{gateways:?}"
    );
    assert!(!owners(&site.host).contains(&"weave:gateway".to_owned()));
}

/// Until the host is exposed, Weft's DNS server tries to listen on 127.0.0.1.
#[test]
#[ignore = "needs root"]
fn the_first_container_gets_the_dns_server_although_a_resolver_listens_on_loopback() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    let _resolver = names::Resolver::start(&lab, &host.namespace, "127.0.0.1", &[]);
    host.launch(&[]);
    let plugins = Plugins::new(&host, None).unwrap();
    let site = Site { plugins, host, lab };
    let sandbox = site.sandbox("web");
    // The address watcher pauses after this change, and so is late for the next.
    site.host
        .namespace
        .ip(&["address", "add", "192.0.2.1/32", "dev", "lo"]);
    let added = site.call("ADD", &sandbox, &config(&json!({})));
    assert_eq!(
        added["dns"]["nameservers"],
        json!([added["ips"][0]["gateway"]])
    );
}
