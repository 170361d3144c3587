//! The commands of the Helm guide, on a cluster of two nodes and in another namespace than kube-system.

use std::path::Path;

use lab::bundle::{HELM, HELM_3};
use lab::image::{BUSYBOX, WEFT};
use lab::kubernetes::{Cluster, require_bundles};
use lab::namespace::Namespace;
use lab::polling::{Stopwatch, wait_for};
use lab::steady::{self, Load};
use lab::traffic::wait_ping;
use lab::{Lab, say};
use serde_json::json;

use super::find_process;
use super::guides::{Step, steps};
use crate::kubernetes::chart::CHART;

const PAGE: &str = include_str!("../../../../../docs/helm.md");
const HOST_PORT: u16 = 9100;
const SECRET: &str = "kubectl -n net get secret weft -o json";

/// Runs the `N` blocks under a heading with a packaged chart of the given version.
fn follow<const N: usize>(cluster: &Cluster, heading: &str, version: &str) {
    let watch = Stopwatch::start();
    let steps: [Step; N] = steps(PAGE, heading);
    for step in steps {
        // Only the daemon's ConfigMap stays in kube-system.
        step.replace("kube-system", "net")
            .replace("net delete configmap", "kube-system delete configmap")
            .with(&format!("CHART=weft-{version}.tgz"))
            .run(&cluster.control);
    }
    say(&format!("{heading}: {watch}\n"));
}

/// Starts an idle pod with a host port and no grace period, and returns its network namespace and its address.
fn start_pod(lab: &Lab, cluster: &Cluster, node: &str) -> (Namespace, String) {
    let mark = format!("POD={}/{node}", lab.directory().display());
    let container = json!({"name": node, "ports": [{"containerPort": 80, "hostPort": HOST_PORT}]});
    let spec = json!({"spec": {"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container]}});
    let address = cluster.control.run(&format!(
        "kubectl run {node} --image {BUSYBOX} --image-pull-policy Never --env {mark} --override-type strategic --overrides '{spec}' >&2
        kubectl wait --for condition=Ready pod/{node} --timeout 200s >&2
        kubectl get pod {node} -o jsonpath={{.status.podIP}}"
    ));
    let pid = wait_for("the pod's process", || {
        find_process(&format!("{mark}\0")).ok_or_else(String::new)
    });
    (Namespace::of_process(&pid), address)
}

/// Checks that values which say nothing about encryption leave a cluster without it as it is. No node gets a pod.
fn upgrade_without_encryption(cluster: &Cluster) {
    let release = format!("weft {CHART} -n net --set nodeSelector.absent=label");
    let objects = cluster.control.run(&format!(
        "helm install {release} --set encryption.enabled=false >&2
        helm upgrade {release} --reset-values >&2
        kubectl -n net get daemonset/weave-net secret/weft --ignore-not-found -o json
        helm uninstall weft -n net >&2"
    ));
    assert!(
        objects.contains("DaemonSet") && !objects.contains("passphrase"),
        "{objects}"
    );
}

/// Checks that Helm refuses the changes that would stop the encryption or replace the passphrase.
fn make_mistakes(cluster: &Cluster) {
    cluster.control.run("weft passphrase | kubectl -n net create secret generic other --from-file=passphrase=/dev/stdin");
    for (flags, expected) in [
        ("--set encryption.enabled=false", "--no-encryption"),
        ("--set encryption.existingSecret=typo", "net/typo"),
        (
            "--set encryption.existingSecret=other",
            "different passphrases",
        ),
        ("--reuse-values --set namespaceOverride=b", "namespace net"),
    ] {
        let upgrade = format!("helm upgrade weft {CHART} -n net {flags}");
        let answer = cluster.control.answer(&upgrade);
        assert!(
            answer.code != 0 && answer.err.contains(expected),
            "{answer:?}"
        );
    }
}

/// Checks that an upgrade to a missing image fails and is rolled back, and that no pod ends meanwhile.
fn miss_the_image(cluster: &Cluster, helm: &Path, rollback_flag: &str) {
    const READY: &str = "kubectl -n net get pods --field-selector status.phase=Running -o name";
    let before = cluster.control.run(READY);

    let answer = cluster.control.answer(&format!(
        "{}/bin/helm upgrade weft {CHART} -n net --reset-then-reuse-values --set image.tag=typo,image.pullPolicy=Never {rollback_flag} --timeout 15s",
        helm.display()
    ));
    assert!(
        answer.code != 0 && answer.err.contains("has been rolled back"),
        "{answer:?}"
    );
    assert_eq!(cluster.control.run(READY), before);
}

#[test]
#[ignore = "needs root, Kubernetes and Helm"]
fn the_chart_is_installed_upgraded_rolled_back_and_uninstalled() {
    let (Some(helm), Some(helm_3), Some(bundles)) =
        (HELM.require(), HELM_3.require(), require_bundles())
    else {
        return;
    };
    let Some(lab) = Lab::encrypted() else { return };
    let [n1, n2, control] = lab.hosts(["n1", "n2", "control"]);
    let cluster = Cluster::start(&bundles, &control, &[&n1, &n2]).expect("the cluster starts");
    let control = &cluster.control;
    control
        .link(&[helm.join("bin/helm")])
        .expect("it is linked");
    for version in ["1.0.0", "2.0.0"] {
        control.run(&format!(
            "cd; helm package {CHART} --version {version} --app-version {version}"
        ));
        for node in &cluster.nodes {
            node.run(&format!(
                "ctr -n k8s.io images tag {WEFT} docker.io/library/weft:{version}"
            ));
        }
    }

    control.run("kubectl create namespace net");
    upgrade_without_encryption(&cluster);
    follow::<2>(&cluster, "Install", "1.0.0");
    let [(from, _), (to, address)] = ["n1", "n2"].map(|node| start_pod(&lab, &cluster, node));
    wait_ping(&from, &address);
    make_mistakes(&cluster);

    // The first round of a passphrase change, which Helm must not undo.
    control.run(
        r#"printf '{"stringData": {"passphrase.secondary": "%s"}}' "$(weft passphrase)" |
        kubectl -n net patch secret weft --patch-file /dev/stdin"#,
    );
    let secret = control.run(SECRET);
    for (heading, version) in [("Upgrade", "2.0.0"), ("Roll back", "1.0.0")] {
        // The TCP connection must last. Datagrams are lost for a moment where the daemon itself encrypts.
        let seen = steady::during(&from, (&to, &address), Load::LIGHT, || {
            follow::<1>(&cluster, heading, version);
        });
        say(&format!("{heading}: {seen:?}\n"));
        let running = format!(
            "test \"$(kubectl -n net get pods -o jsonpath={{..spec.containers[0].image}})\" = 'weft:{version} weft:{version}'"
        );
        control.wait(&running).expect("the pods are replaced");
        assert_eq!(control.run(SECRET), secret);
    }

    miss_the_image(&cluster, &helm, "--rollback-on-failure");
    miss_the_image(&cluster, &helm_3, "--atomic");

    // The runtime must find the pods running when it stops them.
    let has_port = format!("iptables-save -t nat | grep 'dports {HOST_PORT}'");
    cluster.nodes[0].run(&has_port);
    follow::<2>(&cluster, "Uninstall", "1.0.0");
    let kinds = "daemonsets,serviceaccounts,configmaps,secrets,roles,rolebindings,clusterroles,clusterrolebindings";
    let left = control.run(&format!("kubectl get {kinds} -A -o name"));
    assert!(!left.contains("weave") && !left.contains("weft"), "{left}");
    for node in &cluster.nodes {
        let left = node.run("ip -o link; ls /etc/cni/net.d /opt/cni/bin");
        assert!(!left.contains("weave") && !left.contains("weft"), "{left}");
        assert!(node.try_run(&has_port).is_err());
        assert_eq!(node.run("ls /run/netns | grep cni- || :"), "");
    }
    drop((from, to));
}
