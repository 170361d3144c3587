//! Tests of the CNI protocol, without a daemon.

use api::v1::endpoint::{Checked, Endpoint};

use super::*;

pub(super) fn parse(role: Role, variables: &[(&str, &str)], config: &Value) -> Result<Call, Error> {
    let usual = [
        ("CNI_COMMAND", "ADD"),
        ("CNI_CONTAINERID", "0123456789abcdef"),
        ("CNI_IFNAME", "eth0"),
        ("CNI_NETNS", "/run/netns/a"),
    ];
    let environment = |name: &str| {
        let found = variables
            .iter()
            .chain(&usual)
            .find(|(known, _)| *known == name);
        found.map(|(_, value)| (*value).to_owned())
    };
    let mut input = json!({"cniVersion": "1.1.0", "name": "weave"});
    input
        .as_object_mut()
        .unwrap()
        .extend(config.as_object().unwrap().clone());
    Call::parse(role, &environment, input.to_string().as_bytes())
}

pub(super) fn add(role: Role, variables: &[(&str, &str)], config: &Value) -> Box<Add> {
    let Operation::Add(add) = parse(role, variables, config).unwrap().operation else {
        panic!("not ADD");
    };
    add
}

fn endpoint() -> Endpoint {
    let endpoint = json!({
        "owner": "o", "addresses": ["10.32.0.1/12"], "gateway": "10.32.0.2",
        "routes": [{"destination": "0.0.0.0/0", "gateway": "10.32.0.2", "metric": 5}],
        "dns": {"server": "10.32.0.2", "domain": "weave.local"},
        "interface": {"name": "eth0", "host_name": "veth", "host_mac": "02:00:00:00:00:01",
                      "mac": "02:00:00:00:00:02", "mtu_bytes": 1376, "routes": []},
    });
    serde_json::from_value(endpoint).unwrap()
}

fn result(config: &Value) -> Value {
    let add = add(Role::Network, &[], config);
    add.result(&add.request(None, None).unwrap(), None, &endpoint())
}

#[test]
fn each_version_gets_its_own_form_of_the_result() {
    let dns = json!({"nameservers": ["10.32.0.2"], "search": ["weave.local"]});
    let routes = json!([{"dst": "0.0.0.0/0", "gw": "10.32.0.2"}]);
    assert_eq!(
        result(&json!({"cniVersion": null})),
        json!({"cniVersion": "0.1.0", "ip4": {"ip": "10.32.0.1/12", "gateway": "10.32.0.2", "routes": routes}, "dns": dns})
    );
    let mut expected = json!({
        "cniVersion": "1.0.0",
        "interfaces": [{"name": "veth", "mac": "02:00:00:00:00:01"},
                       {"name": "eth0", "mac": "02:00:00:00:00:02", "sandbox": "/run/netns/a"}],
        "ips": [{"interface": 1, "address": "10.32.0.1/12", "gateway": "10.32.0.2"}],
        "routes": routes, "dns": dns,
    });
    assert_eq!(result(&json!({"cniVersion": "1.0.0"})), expected);
    assert_eq!(
        result(&json!({"cniVersion": "0.4.0"}))["ips"][0]["version"],
        "4"
    );
    expected["cniVersion"] = "1.1.0".into();
    expected["interfaces"][1]["mtu"] = 1376.into();
    expected["routes"][0]["priority"] = 5.into();
    assert_eq!(result(&json!({})), expected);
}

#[test]
fn the_result_of_an_earlier_plugin_is_kept() {
    let previous = json!({
        "interfaces": [{"name": "lo", "sandbox": "/run/netns/a", "pciID": "x"}],
        "ips": [{"interface": 0, "address": "::1/128"}], "dns": {"domain": "theirs"},
    });
    let result = result(&json!({"prevResult": previous}));
    assert_eq!(result["interfaces"][0], previous["interfaces"][0]);
    assert_eq!(
        (&result["ips"][0], &result["dns"]),
        (&previous["ips"][0], &previous["dns"])
    );
    assert_eq!(result["ips"][1]["interface"], 2);
}

#[test]
fn each_mistake_has_its_code_and_does_not_stop_del() {
    let long = "a".repeat(101);
    for (variable, config, code, named) in [
        (("CNI_CONTAINERID", &*long), json!({}), 4, "CNI_CONTAINERID"),
        (("CNI_IFNAME", "a/b"), json!({}), 4, "CNI_IFNAME"),
        (("CNI_NETNS", ""), json!({}), 4, "CNI_NETNS"),
        (("CNI_ARGS", "IP"), json!({}), 4, "CNI_ARGS"),
        (("CNI_ARGS", "IP=x"), json!({}), 4, "CNI_ARGS"),
        (
            ("", ""),
            json!({"isGateway": true}),
            2,
            "\"isGateway\": true",
        ),
        (("", ""), json!({"ipMasq": true}), 2, "\"ipMasq\": true"),
        (
            ("", ""),
            json!({"ipam": {"rangeEnd": "10.0.0.9"}}),
            2,
            "10.0.0.9",
        ),
        (("", ""), json!({"mtu": "big"}), 6, "mtu"),
        (("", ""), json!({"ipam": []}), 6, "ipam"),
        (("", ""), json!({"prevResult": {"ips": 1}}), 6, "prevResult"),
        (("", ""), json!({"name": "a b"}), 7, "name"),
        (
            ("", ""),
            json!({"ipam": {"subnet": "fd00::/64"}}),
            7,
            "not parseable",
        ),
        (
            ("", ""),
            json!({"ipam": {"routes": [{"dst": "x"}]}}),
            7,
            "invalid route",
        ),
        (
            ("", ""),
            json!({"ipam": {"type": "weave-net"}}),
            7,
            "ipam.type",
        ),
        (("", ""), json!({"ipam": {"type": "../sh"}}), 7, "ipam.type"),
    ] {
        let error = parse(Role::Network, &[variable], &config).unwrap_err();
        assert!(
            error.code == code && error.message.contains(named),
            "{config} {error:?}"
        );
        let deleted = parse(Role::Network, &[("CNI_COMMAND", "DEL"), variable], &config);
        assert!(
            deleted.is_ok_and(|call| call.delegate.is_none()),
            "{config}"
        );
    }
}

#[test]
fn an_operation_is_refused_in_a_version_that_lacks_it() {
    for (command, version) in [
        ("CHECK", "0.3.1"),
        ("STATUS", "1.0.0"),
        ("GC", "1.0.0"),
        ("ADD", "2.0.0"),
    ] {
        let call = parse(
            Role::Network,
            &[("CNI_COMMAND", command)],
            &json!({"cniVersion": version}),
        );
        assert_eq!(call.unwrap_err().code, 1, "{command}");
    }
}

#[test]
fn gc_deletes_nothing_unless_the_runtime_sends_its_list() {
    let kept = |config: Value| {
        let call = parse(Role::Network, &[("CNI_COMMAND", "GC")], &config).unwrap();
        let Operation::CollectGarbage(request) = call.operation else {
            panic!("not GC");
        };
        request.map(|request| request.keep.len())
    };
    let list =
        json!([{"containerID": "a", "ifname": "eth0"}, {"containerID": "b", "ifname": "a@b"}]);
    assert_eq!(kept(json!({})), None);
    assert_eq!(kept(json!({"cni.dev/valid-attachments": null})), Some(0));
    assert_eq!(kept(json!({"cni.dev/valid-attachments": list})), Some(1));
    assert_eq!(kept(json!({"cni.dev/attachments": list})), Some(1));
}

#[test]
fn a_container_is_named_by_its_aliases_or_by_a_readable_id() {
    let names = |variables: &[(&str, &str)], aliases: Value| {
        let add = add(
            Role::Network,
            variables,
            &json!({"runtimeConfig": {"aliases": aliases}}),
        );
        add.request(None, None).unwrap().names.join(" ")
    };
    let (readable, pod) = (
        ("CNI_CONTAINERID", "default-web"),
        ("CNI_ARGS", "K8S_POD_NAMESPACE=a;K8S_POD_NAME=b"),
    );
    assert_eq!(names(&[], Value::Null), "");
    assert_eq!(names(&[readable], Value::Null), "default-web");
    assert_eq!(names(&[readable, pod], Value::Null), "");
    assert_eq!(names(&[readable], json!(["a", "b"])), "a b");
    assert_eq!(names(&[], json!({"weave": ["a"], "other": ["b"]})), "a");
}

#[test]
fn a_nomad_allocation_is_named_by_its_job_and_group() {
    let added = |arguments: &str| add(Role::Network, &[("CNI_ARGS", arguments)], &json!({}));
    for (arguments, names) in [
        ("NOMAD_NAMESPACE=default", "shop-web"),
        ("NOMAD_NAMESPACE=Test_1", "shop-web.test-1"),
        ("NOMAD_JOB_ID=a.b/periodic-1", "a-b-periodic-1-web"),
        ("WEFT_NAMES=www, front,", "www front shop-web"),
    ] {
        let add = added(&format!(
            "NOMAD_JOB_ID=shop;NOMAD_GROUP_NAME=web;{arguments}"
        ));
        assert_eq!(add.request(None, None).unwrap().names.join(" "), names);
        assert_eq!(add.warnings, [""; 0]);
    }
    let add = added("NOMAD_JOB_ID=shop;NOMAD_GROUP_NAME=web");
    let name = add.request(None, None).unwrap().name;
    assert_eq!(name.as_deref(), Some("shop-web-01234567"));
}

#[test]
fn an_argument_that_is_meant_for_weft_is_passed_on_or_refused() {
    let labels = json!({"args": {"cni": {"labels": [{"key": "weft.egress", "value": "none"}]}}});
    let add = add(
        Role::Network,
        &[("CNI_ARGS", "OTHER=1;weft.ingress=web:80")],
        &labels,
    );
    let policy = add.request(None, None).unwrap().policy;
    assert_eq!(
        json!(policy),
        json!({"weft.egress": "none", "weft.ingress": "web:80"})
    );

    for (arguments, fix) in [
        ("WEFT_NAME=www", "write WEFT_NAMES"),
        ("ip=10.32.0.9", "write IP"),
        ("WEFT_INGRESS=none", "write weft.ingress"),
        ("weft.egress=any", "only once"),
    ] {
        let error = parse(Role::Network, &[("CNI_ARGS", arguments)], &labels).unwrap_err();
        assert!(error.message.contains(fix), "{error:?}");
    }
}

#[test]
fn the_ipam_plugin_keeps_clear_of_the_gateway_of_its_caller() {
    let add = add(
        Role::Ipam,
        &[],
        &json!({"type": "bridge", "isGateway": true, "ipMasq": true}),
    );
    assert!(add.needs_default_subnet());
    let request = add.request(None, "10.32.0.0/12".parse().ok()).unwrap();
    assert_eq!(
        (request.addresses_only, request.gateway.as_deref()),
        (true, Some("10.32.0.1"))
    );
}

#[test]
fn check_names_each_difference() {
    let previous = result(&json!({}));
    let call = parse(
        Role::Network,
        &[("CNI_COMMAND", "CHECK")],
        &json!({"prevResult": previous}),
    );
    let Operation::Check(check) = call.unwrap().operation else {
        panic!("not CHECK");
    };
    let mut checked = Checked {
        routes: endpoint().routes,
        endpoint: endpoint(),
        problems: Vec::new(),
        requested_gateway: None,
        requested_routes: Vec::new(),
    };
    assert_eq!(check.compare(&checked), Ok(()));
    checked.routes.clear();
    checked.endpoint.addresses.clear();
    checked.endpoint.interface.as_mut().unwrap().mac = "02:00:00:00:00:03".to_owned();
    assert_eq!(
        check.compare(&checked).unwrap_err().message,
        "interface eth0 has the MAC address 02:00:00:00:00:03 instead of 02:00:00:00:00:02; \
         interface eth0 lacks the address 10.32.0.1/12; the route to 0.0.0.0/0 via 10.32.0.2 is missing"
    );
}

#[test]
fn the_installed_configuration_has_only_versions_that_portmap_supports() {
    let old = conflist::render(
        true,
        &[(
            conflist::Chained::Portmap,
            br#"{"supportedVersions": ["0.3.0", "0.3.1", "0.4.0"]}"#,
        )],
    );
    assert_eq!(
        (&old["cniVersion"], &old["cniVersions"]),
        (&json!("0.4.0"), &json!(["0.3.0", "0.3.1", "0.4.0"]))
    );
    let alone = conflist::render(true, &[]);
    assert_eq!(
        (&alone["cniVersion"], &alone["cniVersions"][4]),
        (&json!("1.0.0"), &json!("1.1.0"))
    );
    assert!(alone["plugins"][1].is_null() && conflist::uses_weft(alone.to_string().as_bytes()));
}

#[test]
fn only_an_unedited_configuration_may_be_rewritten() {
    let versions = &br#"{"supportedVersions": ["0.3.0", "0.4.0"]}"#[..];
    let all = conflist::Chained::ALL.map(|plugin| (plugin, versions));
    for chained in [&[], &all[..1], &all[1..], &all[..]] {
        let mut file = conflist::render(false, chained);
        assert_eq!(
            conflist::hairpin_if_unedited(file.to_string().as_bytes()),
            Some(false)
        );
        file["plugins"][0]["mtu"] = 1300.into();
        assert_eq!(
            conflist::hairpin_if_unedited(file.to_string().as_bytes()),
            None
        );
    }
}
