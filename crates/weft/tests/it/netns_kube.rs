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
