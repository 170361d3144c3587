//! `cargo xtask demo kubernetes`: Weft as the pod network of a real cluster.

use std::path::Path;

use super::Wish;
use super::text::{confirm, say, show_command, show_output};
use lab::bundle::Bundle;
use lab::image::{BUSYBOX, WEFT};
use lab::kubernetes::{BUNDLES, Cluster};
use lab::testbed::Testbed;
use lab::{Outcome, setup};

/// Installs what the cluster needs.
pub(super) fn install() -> Outcome<()> {
    setup::require(setup::FOR_KUBERNETES)
}

/// Plays all of it.
pub(super) fn tell(wish: &Wish, weft: &Path) -> Outcome<()> {
    let bundles: Vec<_> = BUNDLES.iter().map(Bundle::get).collect::<Outcome<_>>()?;
    say(
        "A control plane and three nodes of Kubernetes start in namespaces on this machine. They have no pod network yet.",
    );

    let testbed = Testbed::new(&wish.testbed(), weft)?;
    let switch = testbed.switch("sw")?;
    let control = testbed.host("control", 0)?;
    let [a, b, c] = [
        testbed.host("n1", 1)?,
        testbed.host("n2", 2)?,
        testbed.host("n3", 3)?,
    ];
    switch.network("192.0.2", &[&a, &b, &c, &control])?;

    let cluster = Cluster::start(&bundles, &control, &[&a, &b, &c])?;
    let show = |line: &str| {
        show_command(line);
        cluster
            .control
            .wait(line)
            .map(|output| show_output(&output))
    };
    show("kubectl get nodes")?;

    say("A Secret and one manifest give them an encrypted network.");
    show(
        "weft passphrase | kubectl -n kube-system create secret generic weft --from-file=passphrase=/dev/stdin",
    )?;
    show(&format!(
        "weft kube manifest --image {WEFT} --secret weft | kubectl apply -f -"
    ))?;
    show("kubectl wait --for condition=Ready nodes --all --timeout 100s")?;

    say("A web server on one node gets a Service, and a pod on another node calls it.");
    for (pod, node, command) in [
        ("web", "n1", "httpd -f -h /"),
        ("client", "n2", "sleep 3600"),
    ] {
        let place = format!(r#"--overrides '{{"spec":{{"nodeName":"{node}"}}}}'"#);
        show(&format!(
            "kubectl run {pod} --image {BUSYBOX} --image-pull-policy Never {place} -- {command}"
        ))?;
    }
    show("kubectl expose pod web --port 80 --cluster-ip 10.96.0.80")?;
    show("kubectl wait --for condition=Ready pods --all --timeout 100s")?;
    show("kubectl exec client -- wget -qO- http://10.96.0.80/etc/hostname")?;
    confirm("The client reached the server through its Service.");

    say("Weft found the other nodes by itself, and verifies that traffic to them is encrypted.");
    show("kubectl -n kube-system exec daemonset/weave-net -- weft status connections --wide")?;
    show("kubectl -n kube-system exec daemonset/weave-net -- weft verify-encryption")
}
