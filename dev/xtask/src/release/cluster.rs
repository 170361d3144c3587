//! Installs a release's image, chart and manifest on a real cluster of three nodes, and measures how soon it is ready.

use std::path::{Path, PathBuf};

use lab::bundle::Bundle;
use lab::image::BUSYBOX;
use lab::kubernetes::{BUNDLES, Cluster};
use lab::node::Node;
use lab::polling::Stopwatch;
use lab::testbed::{Testbed, sweep};
use lab::{Outcome, setup};

use super::oci;

const TESTBED: &str = "weftrelease";
const READY: &str = "kubectl wait --for condition=Ready nodes --all --timeout 100s";
const NOT_READY: &str = "kubectl wait --for condition=Ready=false nodes --all --timeout 100s";
const ROLLED_OUT: &str = "kubectl -n kube-system rollout status daemonset/weave-net --timeout 100s";
const REFERENCE: &str =
    r#"{"cniVersion":"1.0.0","name":"reference","plugins":[{"type":"bridge"}]}"#;

/// Fails unless pods on two nodes reach each other, encrypted, after each way to install.
pub(super) fn install(files: &Path, weft: &Path, helm: &Path) -> Outcome<()> {
    setup::require(setup::FOR_KUBERNETES)?;
    let bundles: Vec<_> = BUNDLES.iter().map(Bundle::get).collect::<Outcome<_>>()?;
    let testbed = Testbed::new(TESTBED, weft)?;
    testbed.clear()?;
    let tried = on_testbed(&testbed, &bundles, files, helm);
    let removed = sweep(TESTBED, None);
    tried.and(removed)
}

fn on_testbed(testbed: &Testbed, bundles: &[PathBuf], files: &Path, helm: &Path) -> Outcome<()> {
    let switch = testbed.switch("sw")?;
    let control = testbed.host("control", 0)?;
    let [a, b, c] = [
        testbed.host("n1", 1)?,
        testbed.host("n2", 2)?,
        testbed.host("n3", 3)?,
    ];
    switch.network("192.0.2", &[&a, &b, &c, &control])?;
    let cluster = Cluster::start(bundles, &control, &[&a, &b, &c])?;
    cluster.import(&files.join(oci::FILE))?;
    let control = &cluster.control;
    control.link(&[helm.to_owned()])?;

    // A plugin that needs no daemon shows how long Kubernetes itself takes.
    let file = "/etc/cni/net.d/10-reference.conflist";
    let watch = Stopwatch::start();
    cluster
        .nodes
        .iter()
        .try_for_each(|node| node.write(file, REFERENCE))?;
    control.try_run(READY)?;
    println!("ok with the reference bridge plugin, three nodes are ready after {watch}");
    cluster
        .nodes
        .iter()
        .try_for_each(|node| node.try_run(&format!("rm {file}")).map(drop))?;

    let chart = "helm install weft weft-*.tgz -n kube-system --wait";
    install_by(control, files, "the chart", chart)?;
    control.try_run(&format!(
        "helm upgrade weft {files:?}/weft-*.tgz -n kube-system --reuse-values --set remove=true --wait
        {ROLLED_OUT}; helm uninstall weft -n kube-system --wait
        kubectl -n kube-system wait --for delete pods -l name=weave-net --timeout 100s
        kubectl -n kube-system delete secret weft --ignore-not-found
        weft passphrase | kubectl -n kube-system create secret generic weft --from-file=passphrase=/dev/stdin"
    ))?;
    install_by(
        control,
        files,
        "the manifest",
        "kubectl apply -f weft-kubernetes-encrypted.yaml",
    )
}

fn install_by(control: &Node, files: &Path, method: &str, line: &str) -> Outcome<()> {
    control.try_run(NOT_READY)?;
    let watch = Stopwatch::start();
    control.try_run(&format!("cd {files:?}; {line}; {ROLLED_OUT}; {READY}"))?;
    let took = watch.to_string();

    control.try_run(&format!(
        r#"for node in n1 n2; do
            kubectl run $node --image {BUSYBOX} --image-pull-policy Never --overrides '{{"spec":{{"nodeName":"'$node'"}}}}'
        done
        kubectl wait --for condition=Ready pods --all --timeout 100s
        kubectl exec n1 -- ping -c 3 -w 10 "$(kubectl get pod n2 -o jsonpath={{.status.podIP}})"
        kubectl -n kube-system exec daemonset/weave-net -- weft verify-encryption
        kubectl -n kube-system exec daemonset/weave-net -- weft doctor
        kubectl delete pods --all --grace-period 1"#
    ))?;

    println!(
        "ok with {method}, three nodes are ready after {took}; their pods reach each other, encrypted"
    );
    Ok(())
}
