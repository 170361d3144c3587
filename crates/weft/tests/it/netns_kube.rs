//! `weft kube` without a cluster.

use lab::Lab;
use lab::node::Node;
use lab::troubles::{wait_over, wait_trouble};

#[test]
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
