//! Tests of the netavark protocol, without a daemon.

use super::*;

fn created(mut network: Value) -> Result<Value, String> {
    network["name"] = "weave".into();
    create(network.to_string().as_bytes())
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
        "network_options": {"interface_name": "eth1", "aliases": ["0123456789ab", "www", "web"],
                            "static_ips": ["10.32.1.5"], "static_mac": "02:00:00:00:00:01"},
    });
    let setup = Setup::parse(input.to_string().as_bytes()).unwrap();
    let request = setup.request("/run/netns/a", None).unwrap();
    assert_eq!(
        (request.names.join(" "), request.addresses.join(" ")),
        ("web www".into(), "ip:10.32.1.5/24".into())
    );
    assert!(request.routes.is_empty() && request.mac.is_some() && setup.warning().is_none());
    assert_eq!(teardown(input.to_string().as_bytes()), Ok(Some(request.id)));
}
