//! Tests of the netavark protocol, without a daemon.

use super::*;

fn created(mut network: Value) -> Result<Value, String> {
    network["name"] = "weave".into();
    create(network.to_string().as_bytes(), |_| true)
}

#[test]
fn a_new_network_leaves_addresses_and_names_to_weft_and_keeps_its_other_fields() {
    let network =
        created(json!({"id": "1", "dns_enabled": true, "labels": {"a": "b"}, "options": null}));
    assert_eq!(
        network.unwrap(),
        json!({"id": "1", "name": "weave", "dns_enabled": false, "labels": {"a": "b"}, "options": null,
               "ipam_options": {"driver": "none"}})
    );
}

#[test]
fn only_a_network_that_is_created_now_is_a_named_one() {
    let request = |network: Value| {
        let options = json!({"interface_name": "eth0", "static_ips": ["10.32.1.5"]});
        let input = json!({"container_id": "a", "network": network, "network_options": options});
        let setup = Setup::parse(input.to_string().as_bytes()).unwrap();
        setup.request("/run/netns/a", None).unwrap()
    };
    let named = |network: &Value| {
        let stored = create(network.to_string().as_bytes(), |_| true)?;
        Ok::<_, String>(request(stored).named_network)
    };

    let mut network =
        json!({"name": "shop", "internal": true, "subnets": [{"subnet": "10.32.1.0/24"}]});
    assert_eq!(request(network.clone()).named_network, None);
    let expected = NamedNetwork {
        subnet: Some("10.32.1.0/24".to_owned()),
        is_internal: true,
        static_addresses: vec![[10, 32, 1, 5].into()],
    };
    assert_eq!(named(&network), Ok(Some(expected)));

    let without_dns = create(network.to_string().as_bytes(), |_| false).unwrap();
    assert_eq!(request(without_dns).named_network, None);

    network["options"] = json!({"dns": "false"});
    assert_eq!(named(&network), Ok(None));
    network["options"] = json!({"isolate": "false"});
    assert_eq!(named(&network), Ok(None));

    network["options"] = Value::Null;
    network["subnets"] = json!([{"subnet": "10.32.1.0/24"}, {"subnet": "10.32.2.0/24"}]);
    assert_eq!(named(&network), Ok(None));
    network["options"] = json!({"isolate": "true"});
    assert!(named(&network).unwrap_err().contains("several subnets"));
}

#[test]
fn an_unsupported_setting_is_refused_by_its_flag() {
    let subnet =
        |key: &str, value: Value| json!({"subnets": [{"subnet": "10.32.1.0/24", key: value}]});
    for (network, named) in [
        (json!({"ipv6_enabled": true}), "--ipv6"),
        (json!({"subnets": [{"subnet": "fd00::/64"}]}), "--subnet"),
        (subnet("gateway", "10.32.1.1".into()), "--gateway"),
        (subnet("lease_range", json!({})), "--ip-range"),
        (json!({"ipam_options": {"driver": "dhcp"}}), "--ipam-driver"),
        (
            json!({"routes": [{"destination": "10.0.0.0/8"}]}),
            "--route",
        ),
        (json!({"options": {"mut": "1"}}), "unknown option"),
        (json!({"options": {"mtu": "x"}}), "a number"),
        (json!({"labels": {"weft.egress": "none"}}), "--label"),
    ] {
        let error = created(network).unwrap_err();
        assert!(error.contains(named), "{error}");
    }
}

#[test]
fn setup_asks_for_the_name_aliases_and_static_addresses_of_the_container() {
    let input = json!({
        "container_id": "0123456789abcdef", "container_name": "web", "port_mappings": null,
        "network": {"name": "weave", "internal": true, "subnets": [{"subnet": "10.32.1.0/24", "gateway": "10.32.1.1"}]},
        "network_options": {"interface_name": "eth1", "aliases": ["0123456789ab", "www", "api", "web"],
                            "static_ips": ["10.32.1.5"], "static_mac": "02:00:00:00:00:01"},
    });
    let setup = Setup::parse(input.to_string().as_bytes()).unwrap();
    let request = setup.request("/run/netns/a", None).unwrap();
    assert_eq!(
        (request.names.join(" "), request.addresses.join(" ")),
        ("web www api".into(), "ip:10.32.1.5/24".into())
    );
    assert!(request.routes.is_empty() && request.mac.is_some());
    assert_eq!(teardown(input.to_string().as_bytes()), Ok(Some(request.id)));
}

#[test]
fn a_container_or_its_network_can_leave_the_resolver_out_and_keep_names_and_search_domain() {
    let added = Endpoint {
        dns: Some(api::v1::endpoint::Dns {
            server: "10.32.0.2".into(),
            domain: "weave.local".into(),
        }),
        ..Endpoint::default()
    };
    let servers = |of_network: Value, of_container: Value| {
        let input = json!({
            "container_id": "0123456789abcdef", "container_name": "web",
            "network": {"name": "weave", "options": of_network},
            "network_options": {"interface_name": "eth1", "options": of_container},
        });
        let setup = Setup::parse(input.to_string().as_bytes())?;
        assert_eq!(setup.request("/run/netns/a", None)?.names, ["web"]);
        let result = setup.result(&added);
        assert_eq!(result["dns_search_domains"], json!(["weave.local"]));
        Ok::<_, String>(result["dns_server_ips"].as_array().unwrap().len())
    };
    let resolver = |value: &str| json!({ "resolver": value });
    assert_eq!(servers(Value::Null, Value::Null), Ok(1));
    assert_eq!(servers(Value::Null, resolver("false")), Ok(0));
    assert_eq!(servers(resolver("false"), Value::Null), Ok(0));
    assert_eq!(servers(resolver("false"), resolver("true")), Ok(1));
    assert!(
        servers(Value::Null, resolver("of"))
            .unwrap_err()
            .contains("true or false")
    );
}
