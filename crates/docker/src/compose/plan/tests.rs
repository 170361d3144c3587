//! The plans for small projects.

use proptest::prelude::*;
use serde_json::json;

use super::*;

fn plan(project: &Value, services: &[&str]) -> Result<Plan, Refusal> {
    let project = Project::parse(project.to_string().as_bytes()).unwrap();
    let networks = [("proxy", "bridge"), ("mesh", "weft")];
    let networks = networks.map(|(name, driver)| (name.to_owned(), driver.to_owned()));
    let mut placement = PlacementFile::default();
    placement.change(|placed| {
        placed.insert("db".to_owned(), ["b".to_owned(), "c".to_owned()].into());
        placed.extend(
            services
                .iter()
                .map(|name| (name.to_string(), ["a".to_owned()].into())),
        );
    });
    let host = Host {
        name: "a",
        bridges: &Bridges::default(),
        driver: "weft",
        networks: Some(&networks.into()),
    };
    project.plan(&placement, &host)
}

#[test]
fn the_document_hides_other_services_and_changes_only_bridges() {
    let project = json!({
        "name": "shop",
        "services": {
            "cache": {},
            "tool": { "profiles": ["tools"] },
            "db": { "depends_on": { "cache": { "condition": "service_started" } } },
            "web": {
                "depends_on": { "cache": { "condition": "service_started" }, "db": { "condition": "service_healthy" } },
                "networks": { "back": { "ipv6_address": "fd00::2" }, "lan": null },
                "links": ["db", "db:store", "cache:memory"],
            },
        },
        "networks": {
            "back": {
                "name": "shop_back",
                "enable_ipv6": true,
                "ipam": { "config": [{ "subnet": "10.40.0.0/24" }, { "subnet": "fd00::/64" }] },
            },
            "lan": { "name": "shop_lan", "driver": "macvlan" },
            "mesh": { "name": "mesh", "external": true },
            "proxy": { "name": "proxy", "external": true },
        },
    });

    let plan = plan(&project, &["cache", "web"]).unwrap();
    let expected = r#"services:
  "cache":
    labels: { weft.compose.host: "a" }
  "db":
    labels: { weft.compose.host: "b,c" }
    profiles: [elsewhere]
  "tool":
    labels: { weft.compose.host: "" }
    scale: 0
    deploy: { replicas: 0 }
  "web":
    labels: { weft.compose.host: "a" }
    depends_on:
      "db": { condition: "service_healthy", required: false }
    external_links:
      - "db:store"
    networks:
      "back": { ipv6_address: "" }
networks:
  "back":
    driver: "${WEFT_DRIVER:-weft}"
    ipam: { driver: "${WEFT_DRIVER:-weft}", config: [{"subnet":"10.40.0.0/24"}] }
    enable_ipv6: false
"#;
    assert_eq!(plan.document, format!("{HEADER}{expected}"));
    assert_eq!(plan.networks, ["shop_back"]);
    assert_eq!(
        plan.subnets,
        [("back".to_owned(), "10.40.0.0/24".to_owned())]
    );

    let [back, lan, proxy] = &plan.warnings[..] else {
        panic!("{:?}", plan.warnings);
    };
    assert!(back.contains("back loses enable_ipv6"));
    assert!(lan.contains("shop_lan keeps its driver macvlan"));
    assert!(proxy.contains("proxy has the driver bridge"));
}

#[test]
fn services_that_share_a_namespace_or_all_volumes_stay_together() {
    for tie in [
        json!({ "network_mode": "service:vpn" }),
        json!({ "pid": "service:vpn" }),
        json!({ "volumes_from": ["vpn:ro"] }),
    ] {
        let project = json!({ "name": "shop", "services": { "app": tie, "vpn": {}, "db": {} } });
        for services in [["app"], ["vpn"]] {
            assert_eq!(
                plan(&project, &services).unwrap_err().hint,
                "give app and vpn the same hosts"
            );
        }
        assert!(plan(&project, &["app", "vpn"]).is_ok() && plan(&project, &["db"]).is_ok());
    }
}

#[test]
fn a_restriction_of_dockers_bridge_is_not_dropped() {
    let with_option = |option: &str, value: &str| {
        let options = json!({ format!("com.docker.network.bridge.{option}"): value });
        let project = json!({ "name": "shop", "services": { "db": {} }, "networks": { "back": { "driver_opts": options } } });
        plan(&project, &["db"])
    };

    assert!(with_option("host_binding_ipv4", "127.0.0.1").is_err());
    assert!(with_option("enable_icc", "false").is_err());
    assert!(with_option("enable_icc", "true").is_ok());
}

#[test]
fn a_volume_that_another_host_would_write_is_named() {
    let uses = |read_only: bool| json!({ "volumes": [{ "type": "volume", "source": "media", "read_only": read_only }] });
    let warnings = |worker| {
        let project =
            json!({ "name": "shop", "services": { "web": uses(true), "worker": worker } });
        plan(&project, &["web"]).unwrap().warnings
    };

    assert!(warnings(uses(false))[0].starts_with("web shares the volume media with worker"));
    assert!(warnings(uses(true)).is_empty());
}

#[test]
fn only_a_constraint_of_the_host_name_places_a_service() {
    let constrained = |list: Value| json!({ "deploy": { "placement": { "constraints": list } } });
    let project = json!({ "name": "shop", "services": {
        "db": constrained(json!(["node.role == manager", "node.hostname==host1"])),
        "web": constrained(json!(["node.hostname != host1"])),
    } });
    let project = Project::parse(project.to_string().as_bytes()).unwrap();
    let expected = [("db".to_owned(), ["host1".to_owned()].into())];
    assert_eq!(project.constraints(), expected.into());
}

#[test]
fn an_unknown_service_is_refused() {
    let project = json!({ "name": "shop", "services": { "db": {}, "web": {} } });
    assert_eq!(
        plan(&project, &["bd"]).unwrap_err().hint,
        "its services are: db web"
    );
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_name_never_adds_a_line_to_the_document(name in "[a\n\r\"#:\\\\ ]{1,8}") {
        let project = json!({ "name": "shop", "services": { "db": {}, &name: {} }, "networks": { &name: {} } });
        let document = plan(&project, &["db"]).unwrap().document;
        prop_assert_eq!(document.split_terminator(['\n', '\r']).count(), 11);
    }
}
