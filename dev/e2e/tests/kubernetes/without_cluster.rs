//! `weft kube` without a cluster.

use lab::Lab;
use lab::health_conditions::{wait_over, wait_trouble};
use lab::node::Node;

#[test]
#[ignore = "needs root"]
fn a_pod_says_why_it_is_not_ready() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    let node = Node::boot(&a).unwrap();
    let kube = format!(
        "env KUBERNETES_SERVICE_HOST=127.0.0.1 KUBERNETES_SERVICE_PORT=1 HOSTNAME=a HOST_ROOT=/ IPALLOC_INIT=observer KUBE_PEERS={} weft kube",
        b.address(0)
    );
    node.start("run/weft", &kube).unwrap();
    wait_trouble(&a, "kubernetes-api");
    wait_trouble(&a, "kubernetes-not-ready");
    let probe = || node.answer(&format!("{kube} ready")).err;
    assert!(
        probe().contains("no address in the pod network"),
        "{}",
        probe()
    );

    b.launch(&["--ipalloc-init", "consensus=1"]);
    b.weft(&["expose"]).ok();
    wait_over(&a, "kubernetes-not-ready");
    assert!(probe().contains("127.0.0.1:1"), "{}", probe());
}

#[test]
#[ignore = "needs root"]
fn the_liveness_probe_fails_only_for_a_daemon_that_hangs() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let node = Node::boot(&host).unwrap();
    let kube = "env KUBERNETES_SERVICE_HOST=127.0.0.1 KUBERNETES_SERVICE_PORT=1 HOSTNAME=a HOST_ROOT=/ KUBE_PEERS=127.0.0.1:1 weft kube";
    let probe = || node.answer(&format!("{kube} ready -- alive"));
    probe().ok();
    // With a bridge, the start does not wait long for the API server.
    node.run("ip link add weave type bridge");
    node.start("run/weft", kube).unwrap();
    node.wait(&format!(
        "{kube} ready 2>&1 | grep 'no address in the pod network'"
    ))
    .unwrap();
    probe().ok();
    node.run("pkill -STOP -f '^weft kube'");
    let answer = probe();
    assert!(
        answer.code != 0 && answer.err.contains("hangs"),
        "{answer:?}"
    );
}

#[test]
#[ignore = "needs root"]
fn a_range_with_services_is_refused_at_the_first_start_and_reported_later() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let node = Node::boot(&host).unwrap();
    let kube = "env KUBERNETES_SERVICE_HOST=10.43.0.1 KUBERNETES_SERVICE_PORT=443 WEFT_KUBE_API=127.0.0.1:1 HOSTNAME=a HOST_ROOT=/ \
        KUBE_PEERS=127.0.0.1:1 weft kube";
    let refused = node.answer(&format!("timeout 60 {kube}"));
    assert!(
        refused.err.contains("10.43.0.1") && refused.err.contains("IPALLOC_RANGE"),
        "{refused:?}"
    );
    assert_eq!(
        node.run("find /var/lib/weft/ /etc/ -name 'weft.*' -o -name 10-weave.conflist"),
        ""
    );

    host.launch(&[]);
    host.weft(&["stop"]).ok();
    node.start("run/weft", kube).unwrap();
    wait_trouble(&host, "range-overlaps-services");
}

#[test]
#[ignore = "needs root"]
fn fixed_peers_replace_the_remembered_nodes_but_not_what_was_connected_since() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let node = Node::boot(&host).unwrap();
    // With a bridge, the start does not wait long for the API server.
    node.run("ip link add weave type bridge");
    for (fixed, expected, connected) in [
        ("127.0.0.1:2", "127.0.0.1:2", "--replace 127.0.0.1:3"),
        // The daemon stores the Nodes' addresses as this command does.
        ("", "127.0.0.1:3", "--replace 127.0.0.1:4"),
        ("127.0.0.1:2", "127.0.0.1:2", "127.0.0.1:5"),
        ("127.0.0.1:2", "127.0.0.1:2 127.0.0.1:5", "127.0.0.1:5"),
    ] {
        let kube = format!(
            "env KUBERNETES_SERVICE_HOST=127.0.0.1 KUBERNETES_SERVICE_PORT=1 HOSTNAME=a HOST_ROOT=/ KUBE_PEERS={fixed} weft kube"
        );
        node.start("run/weft", &kube).unwrap();
        let targets = node.wait("weft status targets | sort | grep .").unwrap();
        assert_eq!(Vec::from_iter(targets.lines()).join(" "), expected);
        node.run(&format!("weft connect {connected}; pkill -f '^weft kube'"));
        node.wait("! pgrep -f '^weft kube'").unwrap();
    }
}

#[test]
#[ignore = "needs root"]
fn the_loss_of_ipv6_is_refused_unless_it_takes_back_a_failed_update() {
    const RECORD: &str = "/var/lib/weft/weft.kubernetes.json";

    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let node = Node::boot(&host).unwrap();
    let kube = "env KUBERNETES_SERVICE_HOST=127.0.0.1 KUBERNETES_SERVICE_PORT=1 HOSTNAME=a HOST_ROOT=/ KUBE_PEERS=127.0.0.1:1";
    let run_once = |variables: &str| {
        node.start("run/weft", &format!("{kube} {variables} weft kube"))
            .unwrap();
        node.wait(&format!("weft status && grep -q mtu_bytes {RECORD}"))
            .unwrap();
        node.run("pkill -f '^weft kube'");
        node.wait("! pgrep -f '^weft kube'").unwrap();
    };
    let assert_refused = || {
        let answer = node.answer(&format!("timeout 60 {kube} weft kube"));
        assert!(
            answer.err.contains("the pods have IPv6 addresses"),
            "{answer:?}"
        );
    };
    node.run("ip link add weave type bridge");
    run_once("WEFT_IPV6_PREFIX=fd32::/96");
    assert_refused();
    let mut record: serde_json::Value =
        serde_json::from_str(&node.run(&format!("cat {RECORD}"))).unwrap();

    // The record of an earlier release.
    node.run(&format!(
        r#"echo '{{"range": "10.32.0.0/12", "is_encrypted": false}}' >{RECORD}"#
    ));
    node.run("ip address replace fd32::a20:1/96 dev weave");
    assert_refused();

    // The daemon with IPv6 never became ready, but the one before it did.
    let variables =
        serde_json::json!({"HOSTNAME": "a", "HOST_ROOT": "/", "KUBE_PEERS": "127.0.0.1:1"});
    record["working"] = serde_json::json!({"arguments": ["kube"], "variables": variables});
    node.run(&format!("echo '{record}' >{RECORD}"));
    run_once("");
}
