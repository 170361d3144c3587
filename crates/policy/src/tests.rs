//! Tests of the compiler through the commands that it renders. `policy/network_policy.rs` of `weft` gives those to a real kernel.

mod edges;
mod kernel;
mod oracle;
mod random;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::blocked::{Blocked, Counters};
use crate::limits::*;
use crate::object::{PodObject, PolicyObject};
use crate::*;
use kernel::{Kernel, Packet};

/// One node, with a kernel that gets only the differences.
struct Node {
    compiler: Compiler,
    interfaces: BTreeMap<String, Interface>,
    compiled: Compiled,
    kernel: Kernel,
}

fn settings(node: &str) -> Settings {
    Settings {
        counts_flows: false,
        families: wire::IpFamilies::Ipv4,
        node: node.to_owned(),
        bridge: "weave".to_owned(),
        range: "10.0.0.0/16".parse().unwrap(),
        allows_multicast: true,
        exemptions: vec!["x:role=router".parse().unwrap()],
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn key(object: &Value) -> String {
    format!(
        "{}/{}",
        text(&object["metadata"]["namespace"]),
        text(&object["metadata"]["name"])
    )
}

/// Returns a pod in the namespace `x`, with the address 10.0.0.`host`.
fn pod(name: &str, node: &str, host: u8) -> Value {
    json!({
        "metadata": {"namespace": "x", "name": name, "uid": format!("uid-{name}"), "labels": {"name": name}},
        "spec": {"nodeName": node},
        "status": {"phase": "Running", "podIP": format!("10.0.0.{host}")},
    })
}

impl Node {
    fn new(name: &str) -> Self {
        Self {
            compiler: Compiler::new(settings(name)),
            interfaces: BTreeMap::new(),
            compiled: Compiled::default(),
            kernel: Kernel::default(),
        }
    }

    /// Returns the node `own` with the pod `server` (1), and `friend` (2) and `stranger` (3) elsewhere.
    fn with_server() -> Self {
        let mut node = Self::new("own");
        node.compiler.set_namespace("x", Some(Labels::new()));
        for object in [
            pod("server", "own", 1),
            pod("friend", "other", 2),
            pod("stranger", "other", 3),
        ] {
            node.set_pod(&object);
        }
        node.attach(&pod("server", "own", 1));
        node
    }

    fn set_pod(&mut self, object: &Value) {
        let pod = PodObject::deserialize(object).unwrap().pod();
        self.compiler.set_pod(&key(object), pod.map(Arc::new));
    }

    fn set_policy(&mut self, namespace: &str, name: &str, spec: &Value) {
        let object = json!({"metadata": {"namespace": namespace, "name": name}, "spec": spec});
        let policy = PolicyObject::deserialize(&object).unwrap().policy();
        self.compiler
            .set_policy(&key(&object), Some(Arc::new(policy)));
    }

    fn allow_friend(&mut self) {
        let rule = json!({"from": [{"podSelector": {"matchLabels": {"name": "friend"}}}]});
        self.set_policy("x", "friend", &json!({"ingress": [rule]}));
    }

    fn attach(&mut self, object: &Value) {
        let (metadata, address) = (&object["metadata"], text(&object["status"]["podIP"]));
        let interface = Interface {
            pod: Some(PodName {
                namespace: text(&metadata["namespace"]).to_owned(),
                name: text(&metadata["name"]).to_owned(),
                uid: Some(text(&metadata["uid"]).to_owned()),
            }),
            port: format!("veth{address}"),
            mac: None,
            addresses: vec![format!("{address}/16").parse().unwrap()],
        };
        self.interfaces.insert(address.to_owned(), interface);
    }

    /// Compiles, and returns the commands that the kernel got.
    fn load(&mut self) -> String {
        let compiled = self.compiler.compile(&self.interfaces, true);
        let changes = compiled.ruleset.changes_from(&self.compiled.ruleset);
        self.kernel.run(&changes);
        self.compiled = compiled;
        changes
    }

    fn passes(&mut self, from: u8, to: u8) -> bool {
        self.load();
        let [from, to] = [from, to].map(|host| Ipv4Addr::new(10, 0, 0, host));
        self.kernel.passes(&Packet {
            from,
            to,
            protocol: "tcp",
            port: 80,
        })
    }
}

#[test]
fn a_change_of_one_pod_is_one_command() {
    let mut node = Node::with_server();
    node.allow_friend();
    node.load();
    let mut second = pod("second", "other", 9);
    node.set_pod(&second);
    assert_eq!(node.load(), "");
    second["metadata"]["labels"]["name"] = "friend".into();
    node.set_pod(&second);
    let changes = node.load();
    assert!(
        changes.starts_with("add element")
            && changes.ends_with("{ 10.0.0.9 }\n")
            && changes.lines().count() == 1,
        "{changes}"
    );
}

#[test]
fn the_rules_of_a_container_are_found_in_a_pods_labels_and_annotations() {
    for (place, key, is_found) in [
        ("labels", "weft.ingress", true),
        ("annotations", "weft.egress", true),
        ("annotations", "weft.audit", false),
    ] {
        let mut object = pod("server", "own", 1);
        object["metadata"][place][key] = "none".into();
        let mut node = Node::new("own");
        node.set_pod(&object);

        let name = PodName {
            namespace: "x".to_owned(),
            name: "server".to_owned(),
            uid: None,
        };
        assert_eq!(node.compiler.has_container_rules(&name), is_found, "{key}");
    }
}

#[test]
fn a_reused_address_inherits_nothing() {
    let changed = |pointer: &str, field: &str, value: &str| {
        let mut friend = pod("friend", "other", 2);
        friend[pointer][field] = value.into();
        friend
    };
    for old in [
        changed("status", "phase", "Succeeded"),
        changed("metadata", "deletionTimestamp", "now"),
        pod("friend", "other", 2),
    ] {
        let mut node = Node::with_server();
        node.allow_friend();
        assert!(node.passes(2, 1));
        node.set_pod(&old);
        node.set_pod(&pod("heir", "other", 2));
        assert!(!node.passes(2, 1), "{old}");
    }
    // A local pod has its address before the API says so.
    let mut node = Node::with_server();
    node.allow_friend();
    let mut heir = pod("heir", "own", 2);
    node.attach(&heir);
    heir["status"] = json!({});
    node.set_pod(&heir);
    assert!(!node.passes(2, 1));
}

#[test]
fn an_interface_does_not_get_the_rules_of_a_new_pod_with_the_same_name() {
    let mut node = Node::with_server();
    node.allow_friend();
    assert!(node.passes(2, 1));
    let mut successor = pod("server", "own", 7);
    successor["metadata"]["uid"] = "another".into();
    successor["metadata"]["labels"]["name"] = "successor".into();
    node.set_pod(&successor);
    let selector = json!({"matchLabels": {"name": "successor"}});
    node.set_policy(
        "x",
        "all",
        &json!({"podSelector": selector, "ingress": [{}]}),
    );
    // It keeps its own rules for as long as this daemon remembers it.
    assert!(node.passes(2, 1) && !node.passes(3, 1));

    let mut node = Node::with_server();
    node.allow_friend();
    node.set_pod(&successor);
    assert!(!node.passes(2, 1) && node.passes(1, 2));
    assert!(!node.compiled.pods["10.0.0.1"].is_known);
    assert!(node.compiler.explain("x/friend", "10.0.0.1", None).is_err());
}

#[test]
fn an_address_is_vacated_only_when_its_remote_pod_goes() {
    let mut node = Node::with_server();
    node.load();
    let mut relabelled = pod("friend", "other", 2);
    relabelled["metadata"]["labels"]["name"] = "foe".into();
    node.set_pod(&relabelled);
    node.compiler.set_pod("x/server", None);
    node.compiler.set_pod("x/stranger", None);
    node.set_pod(&pod("heir", "other", 3));
    node.load();
    assert_eq!(
        node.compiled.lost_addresses,
        [Ipv4Addr::new(10, 0, 0, 3)].into()
    );
    node.load();
    assert!(node.compiled.lost_addresses.is_empty());
}

#[test]
fn a_static_pod_is_known_by_its_mirror_and_a_pod_of_weave_net_by_its_address() {
    let mut node = Node::with_server();
    node.allow_friend();
    let mut mirror = pod("server", "own", 1);
    mirror["metadata"]["uid"] = "of-the-mirror".into();
    mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "uid-server"});
    node.set_pod(&mirror);
    assert!(node.passes(2, 1));
    node.interfaces.get_mut("10.0.0.1").unwrap().pod = None;
    assert!(node.passes(2, 1) && !node.passes(3, 1));
    assert_eq!(node.compiled.pods["10.0.0.1"].name(), "x/server");
}

#[test]
fn a_namespace_whose_labels_have_not_arrived_matches_no_selector() {
    let mut node = Node::with_server();
    let selector = json!({"matchExpressions": [{"key": "trust", "operator": "DoesNotExist"}]});
    node.set_policy(
        "x",
        "p",
        &json!({"ingress": [{"from": [{"namespaceSelector": selector}]}]}),
    );
    assert!(node.passes(2, 1));
    node.compiler.set_namespace("x", None);
    assert!(!node.passes(2, 1));
}

#[test]
fn a_policy_that_cannot_be_enforced_is_reported_and_allows_nothing() {
    let many =
        |count: usize, item: &dyn Fn(usize) -> Value| Value::from_iter((0..=count).map(item));
    let expression = |n: usize| json!({"key": format!("k{n}"), "operator": "DoesNotExist"});
    let from = |peer: Value| json!({"ingress": [{}, {"from": [peer]}]});
    for (spec, expected) in [
        (from(json!({"serviceAccount": "a"})), "unknown field"),
        (from(json!({})), "either selectors or"),
        (
            from(json!({"ipBlock": {"cidr": "10.0.0.0/33"}})),
            "not a valid CIDR",
        ),
        (
            from(json!({"podSelector": {"matchExpressions": [{"key": "a", "operator": "Gt"}]}})),
            "`Gt`",
        ),
        (
            from(json!({"podSelector": {"matchExpressions": many(REQUIREMENTS_MAX, &expression)}})),
            "requirements",
        ),
        (
            from(
                json!({"ipBlock": {"cidr": "::/0", "except": many(BLOCKS_MAX, &|_| "::/1".into())}}),
            ),
            "CIDRs",
        ),
        (
            json!({"ingress": [{"from": many(SELECTORS_MAX, &|_| json!({"podSelector": {}}))}]}),
            "peers",
        ),
        (json!({"ingress": many(PORTS_MAX, &|_| json!({}))}), "ports"),
        (
            json!({"ingress": [{}, {"ports": [{"protocol": "ICMP"}]}]}),
            "`ICMP`",
        ),
        (
            json!({"ingress": [{}, {"ports": [{"port": 70_000}]}]}),
            "65535",
        ),
        (
            json!({"ingress": [{}, {"ports": [{"port": 9, "endPort": 8}]}]}),
            "endPort",
        ),
        (
            json!({"ingress": [{}], "policyTypes": ["Sideways"]}),
            "`Sideways`",
        ),
        (
            json!({"ingress": [{}], "podSelector": {"matchFields": {}}}),
            "matchFields",
        ),
    ] {
        let mut node = Node::with_server();
        node.allow_friend();
        node.set_policy("x", "bad", &spec);
        assert!(!node.passes(3, 1) && node.passes(2, 1), "{expected}");
        let problem = &node.compiled.problems["x/bad"];
        assert!(problem.contains(expected), "{problem}");
        node.compiler.set_policy("x/friend", None);
        assert!(!node.passes(2, 1), "{expected}");
    }
}

#[test]
fn the_largest_policies_give_way_on_a_full_node_and_return_when_there_is_room() {
    let mut node = Node::with_server();
    node.allow_friend();
    let ports = Value::from_iter((1..=PORTS_MAX).map(|port| json!({"port": port})));
    let count = NODE_RULES_MAX / PORTS_MAX + 1;
    for n in 0..count {
        let host = if n + 1 == count { 3 } else { 200 };
        let rule =
            json!({"from": [{"ipBlock": {"cidr": format!("10.0.0.{host}/32")}}], "ports": ports});
        node.set_policy("x", &format!("big{n:03}"), &json!({"ingress": [rule]}));
    }
    assert!(node.passes(2, 1) && !node.passes(3, 1));
    assert!(
        node.compiled
            .problems
            .values()
            .all(|why| why.contains("this node"))
            && node.compiled.problems.len() == 2
    );
    assert!(
        !node
            .compiler
            .explain("x/stranger", "x/server", Some("80"))
            .unwrap()
            .is_allowed
    );
    ["x/big000", "x/big001"]
        .iter()
        .for_each(|key| node.compiler.set_policy(key, None));
    assert!(node.passes(3, 1) && node.compiled.problems.is_empty());
}

#[test]
fn sets_that_grow_beyond_the_limit_close_their_pods_until_they_shrink() {
    let (mut node, count) = (Node::with_server(), 1000);
    let pod_at = |n: usize| {
        let mut pod = pod(&format!("p{n}"), "other", 0);
        pod["status"]["podIP"] = format!("10.0.{}.{}", 1 + n / 256, n % 256).into();
        pod
    };
    for n in 0..NODE_ELEMENTS_MAX / count {
        let selector =
            json!({"matchExpressions": [{"key": format!("k{n}"), "operator": "DoesNotExist"}]});
        node.set_policy(
            "x",
            &format!("p{n}"),
            &json!({"ingress": [{"from": [{"podSelector": selector}]}]}),
        );
    }
    let problems = |node: &mut Node| node.compiler.compile(&node.interfaces, true).problems.len();
    (3..count).for_each(|n| node.set_pod(&pod_at(n)));
    assert_eq!(problems(&mut node), 0);
    node.set_pod(&pod_at(0));
    assert_eq!(problems(&mut node), 1);
    node.compiler.set_pod("x/p0", None);
    assert_eq!(problems(&mut node), 0);
}

#[test]
fn users_text_never_becomes_a_command() {
    const EVIL: &str = "a\"; flush ruleset\n# $x \\";
    let mut node = Node::with_server();
    let mut evil = pod(EVIL, "own", 5);
    evil["spec"]["containers"] = json!([{"ports": [{"name": EVIL, "containerPort": 80}]}]);
    node.set_pod(&evil);
    node.attach(&evil);
    let peer = json!({"podSelector": {"matchLabels": {EVIL: EVIL}}});
    node.set_policy(
        "x",
        &EVIL.repeat(20),
        &json!({"ingress": [{"from": [peer], "ports": [{"port": EVIL}]}]}),
    );
    for line in node.load().lines() {
        let parts = Vec::from_iter(line.split('"'));
        assert!(
            line.starts_with("add ") && parts.len() % 2 == 1 && !line.contains(['$', '#', '\\']),
            "{line}"
        );
        assert!(
            parts.iter().step_by(2).all(|part| !part.contains("flush")),
            "{line}"
        );
        assert!(
            parts
                .iter()
                .skip(1)
                .step_by(2)
                .all(|part| part.len() <= 128),
            "{line}"
        );
    }
}

#[test]
fn only_the_named_pods_are_exempt() {
    let mut node = Node::with_server();
    let mut router = pod("router", "own", 5);
    router["metadata"]["labels"]["role"] = "router".into();
    let mut imitator = router.clone();
    (
        imitator["metadata"]["namespace"],
        imitator["status"]["podIP"],
    ) = ("y".into(), "10.0.0.6".into());
    for pod in [router, imitator] {
        node.set_pod(&pod);
        node.attach(&pod);
    }
    node.load();
    assert_eq!(
        Vec::from_iter(node.compiled.pods.values().map(|pod| pod.is_exempt)),
        [false, true, false]
    );
    for text in ["", ":a=b", "x:", "x:a", "x:=b", "x/pod", "X", "x:a=b,c=d"] {
        assert!(text.parse::<Exemption>().is_err(), "{text}");
    }
}

#[test]
fn a_blocked_connection_is_logged_in_weave_nets_words_and_counted_within_bounds() {
    let mut node = Node::with_server();
    node.allow_friend();
    node.load();
    let mut packet = vec![
        0x45, 0, 0, 40, 0, 0, 0, 0, 64, 6, 0, 0, 10, 0, 0, 3, 10, 0, 0, 1,
    ];
    packet.extend([0xdd, 0x48, 0, 80, 0, 0, 0, 0, 0, 0, 0, 0, 0x50, 0x02]);
    assert_eq!(
        Blocked::parse("weft ingress", &packet)
            .unwrap()
            .describe(node.compiled.pods.values()),
        "TCP connection from 10.0.0.3:56648 to 10.0.0.1:80 blocked by Weave NPC. Pod x/server is isolated for ingress by x/friend."
    );
    assert!(
        (0..packet.len()).all(|length| Blocked::parse("weft ingress", &packet[..length]).is_none())
    );
    assert_eq!(Blocked::parse("", &packet), None);
    let mut counters = Counters::default();
    for port in 0..=u16::MAX {
        packet[22..24].copy_from_slice(&port.to_be_bytes());
        counters.count(&Blocked::parse("weft egress", &packet).unwrap());
    }
    assert_eq!(
        (counters.0.len(), counters.0.values().sum()),
        (257, 65_536_u64)
    );
    packet[33] = 0x12;
    assert_eq!(Blocked::parse("weft ingress", &packet), None);
}
