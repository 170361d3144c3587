//! Updates of the DaemonSet that must leave the workload alone: on a full node, without an image, and with wrong settings.

use lab::health_conditions::wait_trouble;
use lab::polling::Stopwatch;

use super::*;

const SET_ENV: &str = "kubectl -n kube-system set env daemonset/weave-net";
const SET_MISSING_IMAGE: &str =
    "kubectl -n kube-system set image daemonset/weave-net weave=localhost/weft:typo";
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

/// Waits until two new pods stop the update.
fn wait_stalled(site: &Site) {
    wait_until("two pods that are not ready", || {
        site.run(READY_PODS).matches("false").count() == 2
    });
}

/// Runs the steps while the DaemonSet ends each node's pod before it starts the next.
fn in_place(site: &Site, steps: impl FnOnce()) {
    site.follow_guide("Update in place");
    steps();

    let limits = json!({"maxSurge": 2, "maxUnavailable": 0});
    let patch = json!({"spec": {"updateStrategy": {"rollingUpdate": limits}}});
    site.run(&format!(
        "kubectl -n kube-system patch daemonset weave-net -p '{patch}'"
    ));
}

/// Checks that all nodes have connected daemons, and that pods reach each other.
fn wait_connected(site: &Site) {
    let [from, to] = site.workload().pods_on_two_nodes();
    site.nodes.iter().for_each(|node| node.wait_established(2));
    wait_ping(&from.namespace, &to.address);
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

/// Updates Weft with a low memory limit while n3 has no CPU to spare, and then in place while it has no pod slot either.
pub(super) fn update_a_full_node(site: &Site) {
    site.workload();
    let cores = site.run("kubectl get node n3 -o jsonpath={.status.allocatable.cpu}");
    let mut packed = site.pod_object("packed", "n3");
    packed["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": cores}});
    site.create(&[packed]);
    let _packed = site.pod("packed");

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
    assert_eq!(workload(), before);

    let pods_on_n3 = site.run("kubectl get pods -A --field-selector spec.nodeName=n3 -o name");
    limit_pods(site, pods_on_n3.lines().count());
    in_place(site, || site.roll());

    assert_eq!(workload(), before);
    limit_pods(site, 110);
    site.run("kubectl delete pod packed");
    wait_steadily_available(site);
}

/// Waits until Weft's pods have all been available for a while.
///
/// Soon after its start, a kubelet reports its pods as not ready until it has probed them. An update that begins then
/// deletes the node's old pod without waiting for the new one.
fn wait_steadily_available(site: &Site) {
    const STEADY: Duration = Duration::from_secs(10);
    let available =
        "kubectl -n kube-system get daemonset weave-net -o jsonpath={.status.numberAvailable}";

    let mut since = Stopwatch::start();
    wait_until("three pods to stay available", || {
        if site.run(available) != "3" {
            since = Stopwatch::start();
        }
        since.elapsed() >= STEADY
    });
}

/// Updates Weft to an image that no node can get. Every node keeps its daemon, and takes new pods.
pub(super) fn miss_the_image(site: &Site) {
    site.workload();
    site.run(SET_MISSING_IMAGE);
    wait_stalled(site);

    assert_eq!(count_ready_pods(site), 3);
    let [first, second, third] =
        site.start_pods([("fresh1", "n1"), ("fresh2", "n2"), ("fresh3", "n3")]);
    wait_ping(&first.namespace, &second.address);
    wait_ping(&first.namespace, &third.address);
    site.run("kubectl delete pods fresh1 fresh2 fresh3");
    undo(site);

    in_place(site, || miss_the_image_in_place(site));
}

/// The kernel goes on forwarding, the nodes stay ready, and the one that has a daemon does not count as isolated.
fn miss_the_image_in_place(site: &Site) {
    let [from, to] = site.workload().pods_on_two_nodes();
    site.run(SET_MISSING_IMAGE);
    wait_until("two nodes to be without a daemon", || {
        count_ready_pods(site) == 1
    });

    let readiness = r#"kubectl get nodes -o jsonpath='{..conditions[?(@.type=="Ready")].status}'"#;
    holds_for(Duration::from_secs(25), "the nodes are ready", || {
        site.run(readiness) == "True True True"
    });
    health::wait_reasons(site, ["WeaveIsUp"; 3]);
    from.namespace.ip(&["neighbour", "flush", "all"]);
    wait_ping(&from.namespace, &to.address);
    for node in &site.nodes {
        wait_ping(&node.namespace, &to.address);
    }

    site.follow_guide("Undo an update");
    site.nodes.iter().for_each(|node| node.wait_established(2));
}

/// Sets a variable, and sees that the new pods keep the nodes' settings and stop the update.
pub(super) fn hold_back(site: &Site, change: &str, message: &str) {
    site.workload();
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
    wait_connected(site);
    holds_for(Duration::from_secs(6), "the update stops", || {
        site.run(READY_PODS).matches("false").count() == 2
    });
}

/// Takes the last update back, and waits until its pods are gone.
pub(super) fn undo(site: &Site) {
    site.follow_guide("Undo an update");
    wait_until("one ready pod on each node", || {
        site.run(READY_PODS) == "true true true"
    });
    wait_connected(site);
}

/// Makes mistakes of each kind: one that is refused, one that ends the daemon, one that keeps it from being ready, and a wrong Node.
pub(super) fn make_mistakes(site: &Site) {
    for (mistake, message) in [
        ("IPALLOC_RANGE=10.32.0.0/11", "pods use 10.32.0.0/12"),
        ("WEAVE_METRICS_ADDR=192.0.2.1:1", "the daemon ended"),
        ("WEFT_KUBE_API=127.0.0.1:1", "did not work"),
        ("HOSTNAME=typo", "HOSTNAME is"),
    ] {
        hold_back(site, mistake, message);
        undo(site);
    }
}

/// Lowers the MTU, which the nodes accept only after the guide's confirmation.
pub(super) fn confirm_a_change(site: &Site) {
    hold_back(site, "WEAVE_MTU=1300", "WEFT_KUBE_CONFIRM_CHANGE");
    health::follow_logs(site);
    let is_held = |node: &&Rc<Host>| {
        node.weft(&["status"])
            .ok()
            .contains("keeps its previous settings")
    };
    let held = site.nodes.iter().find(is_held).expect("two nodes are");
    wait_trouble(held, "update-held-back");

    let [events, confirm] = steps(OPERATIONS, "Confirm a disruptive change");
    events.wait(&site.cluster.control);
    confirm.run(&site.cluster.control);
}

/// A node also keeps its settings when no old pod stands by.
pub(super) fn make_mistakes_in_place(site: &Site) {
    site.install();
    in_place(site, || {
        hold_back(site, "HOSTNAME=typo", "there is no Node");
        undo(site);

        // The confirmation of the previous scenario counts only once.
        hold_back(site, "EXTRA_ARGS=--port=7000", "use the port 6783");
        site.run(&format!("{SET_ENV} EXTRA_ARGS- WEAVE_MTU-; {ROLLOUT}"));
    });
}

/// Applies a manifest without the Secret. The new pods say why they refuse to start, and the old ones go on encrypting.
pub(super) fn lose_the_secret(site: &Site) {
    site.workload();
    site.run("weft kube manifest --image $IMAGE --no-encryption | kubectl replace -f -");
    wait_logged(site, "the new pod has no passphrase");

    assert_eq!(count_ready_pods(site), 3);
    wait_connected(site);
    undo(site);
}

/// The old pod stands by for a new one that fails for another reason than its settings.
pub(super) fn give_the_node_back(site: &Site) {
    site.workload();
    site.run(&format!("{SET_ENV} KUBERNETES_SERVICE_PORT=1"));
    wait_logged(site, "gave the node back");

    holds_for(
        Duration::from_secs(10),
        "every node keeps its old pod",
        || count_ready_pods(site) == 3,
    );
    wait_connected(site);
    undo(site);
}
