//! Updates of the DaemonSet that must leave the workload alone: on a full node, without an image, and with wrong settings.

use lab::health_conditions::wait_trouble;

use super::*;

const SET_ENV: &str = "kubectl -n kube-system set env daemonset/weave-net";
const UNDO: &str = "kubectl -n kube-system rollout undo daemonset/weave-net";
const READY_PODS: &str =
    "kubectl -n kube-system get pods -o jsonpath={..containerStatuses[0].ready}";

fn wait_logged(site: &Site, message: &str) {
    let search =
        format!("kubectl -n kube-system logs -l name=weave-net --tail 1000 | grep '{message}'");
    site.cluster.control.wait(&search).expect("a pod logs it");
}

fn count_ready_pods(site: &Site) -> usize {
    site.run(READY_PODS).matches("true").count()
}

/// Restarts the kubelet of n3 with a limit on its pods, and waits until its Node shows that.
fn limit_pods(site: &Site, count: usize) {
    let restart = format!(
        "pkill -KILL -x kubelet; sed -i /^maxPods/d /etc/kubelet.yaml; echo 'maxPods: {count}' >>/etc/kubelet.yaml
        while pgrep -x kubelet; do sleep 0.1; done; start_kubelet {}",
        site.nodes[2].address(0)
    );
    site.cluster
        .step(&site.cluster.nodes[2], &restart)
        .expect("the kubelet starts");

    let shown =
        format!("test $(kubectl get node n3 -o jsonpath={{.status.allocatable.pods}}) = {count}");
    site.cluster
        .control
        .wait(&shown)
        .expect("the Node shows the limit");
}

/// Updates Weft while n3 has neither CPU nor a pod slot to spare, and Weft has no more memory than it requests.
pub(super) fn update_a_full_node(site: &Site) {
    site.workload();
    let cores = site.run("kubectl get node n3 -o jsonpath={.status.allocatable.cpu}");
    let millicores = cores.parse::<u32>().expect("whole cores") * 1000;
    let mut packed = site.pod_object("packed", "n3");
    packed["spec"]["containers"][0]["resources"] =
        json!({"requests": {"cpu": format!("{}m", millicores - 70)}});
    site.create(&[packed]);
    let _packed = site.pod("packed");

    let pods_on_n3 = site.run("kubectl get pods -A --field-selector spec.nodeName=n3 -o name");
    limit_pods(site, pods_on_n3.lines().count());
    let workload = || {
        site.run("kubectl get pods -o jsonpath='{..metadata.uid} {..phase} {..deletionTimestamp}'")
    };
    let before = workload();

    // The first start with the limit copies the plugin, and the second compares it.
    for node in &site.cluster.nodes {
        node.run("cd /opt/cni/bin; cp weft-cni other; echo >>other; mv other weft-cni");
    }
    site.run(&format!(
        "kubectl -n kube-system set resources daemonset/weave-net --limits memory=64Mi; {ROLLOUT}"
    ));
    site.roll();

    assert_eq!(workload(), before);
    limit_pods(site, 110);
    site.run("kubectl delete pod packed");
}

/// Updates Weft to an image that no node can get. The kernel goes on forwarding, and the nodes stay ready.
pub(super) fn miss_the_image(site: &Site) {
    let [from, to] = site.workload().pods_on_two_nodes();
    site.run("kubectl -n kube-system set image daemonset/weave-net weave=localhost/weft:typo");
    wait_until("two nodes to be without a daemon", || {
        count_ready_pods(site) == 1
    });

    let readiness = r#"kubectl get nodes -o jsonpath='{..conditions[?(@.type=="Ready")].status}'"#;
    holds_for(Duration::from_secs(25), "the nodes are ready", || {
        site.run(readiness) == "True True True"
    });
    from.namespace.ip(&["neighbour", "flush", "all"]);
    wait_ping(&from.namespace, &to.address);
    for node in &site.nodes {
        wait_ping(&node.namespace, &to.address);
    }

    site.run(&format!("{UNDO}; {ROLLOUT}"));
    site.nodes.iter().for_each(|node| node.wait_established(2));
}

/// Sets a variable, and sees that the new pods keep the nodes' settings and stop the update.
pub(super) fn hold_back(site: &Site, change: &str, message: &str) {
    let [from, to] = site.workload().pods_on_two_nodes();
    site.run(&format!("{SET_ENV} {change}"));
    wait_logged(
        site,
        &format!("keeps its previous settings.*because.*{message}"),
    );

    wait_until("two nodes to keep their settings", || {
        let statuses = site
            .nodes
            .iter()
            .filter_map(|node| node.try_weft(&["status"]).ok());
        statuses
            .filter(|status| status.contains("keeps its previous settings"))
            .count()
            == 2
    });
    site.nodes.iter().for_each(|node| node.wait_established(2));
    wait_ping(&from.namespace, &to.address);
    holds_for(Duration::from_secs(6), "the update stops", || {
        count_ready_pods(site) == 1
    });
}

pub(super) fn undo(site: &Site) {
    site.run(&format!("{UNDO}; {ROLLOUT}"));
}

/// Makes mistakes of each kind: one that is refused, one that ends the daemon, one that keeps it from being ready, and a wrong Node.
pub(super) fn make_mistakes(site: &Site) {
    for (mistake, message) in [
        ("IPALLOC_RANGE=10.32.0.0/11", "pods use 10.32.0.0/12"),
        ("WEAVE_METRICS_ADDR=192.0.2.1:1", "the daemon ended"),
        ("WEFT_KUBE_API=127.0.0.1:1", "did not work"),
        ("HOSTNAME=typo", "there is no Node"),
    ] {
        hold_back(site, mistake, message);
        undo(site);
    }

    hold_back(site, "WEAVE_MTU=1300", "WEFT_KUBE_CONFIRM_CHANGE");
    health::follow_logs(site);
    let is_held = |node: &&Rc<Host>| {
        node.weft(&["status"])
            .ok()
            .contains("keeps its previous settings")
    };
    let held = site.nodes.iter().find(is_held).expect("two nodes are");
    wait_trouble(held, "update-held-back");
    site.run(&format!(
        "{SET_ENV} WEFT_KUBE_CONFIRM_CHANGE=today; {ROLLOUT}"
    ));

    // A confirmation counts once.
    hold_back(site, "EXTRA_ARGS=--port=7000", "use the port 6783");
    site.run(&format!("{SET_ENV} EXTRA_ARGS- WEAVE_MTU-; {ROLLOUT}"));
}

/// With `maxSurge`, the old pod stands by for a new one that fails.
pub(super) fn overlap(site: &Site) {
    let set_limits = |limits: Value| {
        let patch = json!({"spec": {"updateStrategy": {"rollingUpdate": limits}}});
        site.run(&format!(
            "kubectl -n kube-system patch daemonset weave-net -p '{patch}'"
        ));
    };
    let [from, to] = site.workload().pods_on_two_nodes();
    set_limits(json!({"maxSurge": 1, "maxUnavailable": 0}));

    site.run(&format!("{SET_ENV} WEFT_KUBE_API=127.0.0.1:1"));
    wait_logged(site, "gave the node back");
    holds_for(
        Duration::from_secs(10),
        "every node keeps its old pod",
        || count_ready_pods(site) == 3,
    );
    site.nodes.iter().for_each(|node| node.wait_established(2));
    wait_ping(&from.namespace, &to.address);

    site.run(&format!("{SET_ENV} WEFT_KUBE_API-; {ROLLOUT}"));
    site.roll();
    set_limits(json!({"maxSurge": 0, "maxUnavailable": 2}));
}
