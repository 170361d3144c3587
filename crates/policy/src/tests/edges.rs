//! Addresses that the API does not list with a pod: those of starting pods, of nodes, and of second interfaces.

use super::*;

fn starting(name: &str, uid: &str) -> Value {
    let mut object = pod(name, "other", 0);
    object["metadata"]["labels"]["name"] = "friend".into();
    (object["metadata"]["uid"], object["status"]) = (uid.into(), json!({"phase": "Pending"}));
    object
}

fn report(node: &mut Node, hosts: &[u8]) {
    let name = PodName {
        namespace: "x".to_owned(),
        name: "new".to_owned(),
        uid: Some("first".to_owned()),
    };
    let reports = hosts
        .iter()
        .map(|host| (Ipv4Addr::new(10, 0, 0, *host), name.clone()));
    node.compiler.set_reported(reports.collect());
}

#[test]
fn a_nodes_report_counts_only_for_that_pod_and_only_where_the_api_is_silent() {
    let (mut node, address) = (Node::with_server(), Ipv4Addr::new(10, 0, 0, 9));
    node.allow_friend();
    report(&mut node, &[3, 9]);
    assert!(!node.passes(9, 1) && node.compiler.needs_lookup(address));
    assert!(node.compiler.missing_pod(address).is_some());
    node.set_pod(&starting("new", "first"));
    assert!(node.compiler.missing_pod(address).is_none());
    assert!(node.passes(9, 1) && !node.passes(3, 1));
    assert!(
        node.compiler
            .explain("x/new", "x/server", None)
            .unwrap()
            .is_allowed
    );
    node.set_pod(&starting("new", "second"));
    assert!(!node.passes(9, 1));
    node.set_pod(&starting("new", "first"));
    node.load();
    report(&mut node, &[]);
    assert!(!node.passes(9, 1) && node.compiled.lost_addresses.contains(&address));

    // Its connections continue when the API takes over.
    report(&mut node, &[9]);
    node.load();
    let mut started = starting("new", "first");
    started["status"]["podIP"] = "10.0.0.9".into();
    node.set_pod(&started);
    report(&mut node, &[]);
    assert!(node.passes(9, 1) && node.compiled.lost_addresses.is_empty());
    assert!(!node.compiler.needs_lookup(address));
    assert!(!node.compiler.needs_lookup(Ipv4Addr::new(192, 0, 2, 1)));
}

#[test]
fn a_pod_that_moves_here_outlasts_its_removal_from_the_other_nodes() {
    let mut node = Node::with_server();
    node.allow_friend();
    node.compiler.set_pod_among(false, "x/server", None);
    node.compiler.set_pod_among(true, "x/friend", None);
    assert!(node.passes(2, 1) && node.compiler.counts().pods == 3);
}

#[test]
fn a_block_admits_the_bridge_addresses_of_its_nodes_and_the_explanation_agrees() {
    let mut node = Node::with_server();
    let block = json!({"ipBlock": {"cidr": "192.0.2.0/24", "except": ["192.0.2.3/32"]}});
    let spec = json!({"ingress": [{"from": [block]}], "egress": [{"to": [block]}]});
    node.set_policy("x", "nodes", &spec);
    assert!(!node.passes(102, 1));
    let nodes = [
        ("inside", 2, Some(102), true),
        ("excepted", 3, Some(103), false),
        ("unpublished", 4, None, false),
        ("lost it to a pod", 5, Some(3), false),
        ("one of two", 6, Some(106), false),
        ("two of two", 7, Some(106), false),
    ];
    let addresses = |host, bridge: Option<u8>| NodeAddresses {
        ipv6_address: None,
        address: Some(Ipv4Addr::new(192, 0, 2, host)),
        bridge: bridge.map(|host| Ipv4Addr::new(10, 0, 0, host)),
    };
    let all = nodes.map(|(name, host, bridge, _)| (name.to_owned(), addresses(host, bridge)));
    let own = (
        "own".to_owned(),
        NodeAddresses {
            ipv6_address: None,
            address: Some(Ipv4Addr::new(198, 51, 100, 1)),
            bridge: None,
        },
    );
    node.compiler
        .set_nodes(all.into_iter().chain([own]).collect());
    for (name, host, bridge, expected) in nodes {
        let bridge = bridge.unwrap_or(104);
        assert_eq!(node.passes(bridge, 1), expected, "{name}");
        assert!(!node.passes(1, bridge), "{name}");
        for from in [format!("192.0.2.{host}"), format!("10.0.0.{bridge}")] {
            let explanation = node
                .compiler
                .explain(&from, "x/server", Some("80"))
                .unwrap();
            assert_eq!(explanation.is_allowed, expected, "{name}: {from}");
        }
    }
    let explanation = node
        .compiler
        .explain("198.51.100.1", "x/server", None)
        .unwrap();
    assert!(explanation.is_allowed && explanation.is_own_node);
    node.compiler.set_nodes(BTreeMap::new());
    assert!(!node.passes(102, 1));
}
