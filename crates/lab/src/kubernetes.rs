//! A real Kubernetes cluster of [`Node`]s: a control plane without a kubelet, and nodes without a pod network.

use std::path::{Path, PathBuf};

use crate::bundle::{Bundle, CONTAINERD, ETCD, KUBERNETES};
use crate::host::Host;
use crate::node::Node;
use crate::{Outcome, image};

const STEPS: &str = include_str!("kubernetes.sh");
/// What a cluster needs, in the order that [`Cluster::start`] takes their directories.
pub const BUNDLES: [Bundle; 3] = [KUBERNETES, ETCD, CONTAINERD];

/// A running cluster. Everything in it ends with this value.
pub struct Cluster {
    /// The nodes, in the order of their hosts.
    pub nodes: Vec<Node>,
    /// The control plane, on which `kubectl` and `weft` work.
    pub control: Node,
    /// The text that defines the steps.
    steps: String,
}

impl Cluster {
    /// Starts a cluster on hosts that share their first network. Its nodes have the images of busybox and of their `weft`.
    pub fn start(bundles: &[PathBuf], control: &Host, hosts: &[&Host]) -> Outcome<Self> {
        let [kubernetes, etcd, containerd] = bundles else {
            return Err("a cluster needs three bundles".to_owned());
        };
        let programs =
            |names: &[&str]| Vec::from_iter(names.iter().map(|it| kubernetes.join("bin").join(it)));
        let (directory, address) = (control.directory(), control.address(0));
        let mut cluster = Self {
            nodes: Vec::new(),
            control: Node::boot(control)?,
            steps: format!("pki={:?} api={address}\n{STEPS}", directory.join("pki")),
        };
        cluster.control.link(&programs(&[
            "kubectl",
            "kube-apiserver",
            "kube-controller-manager",
            "kube-scheduler",
        ]))?;
        cluster.control.link(&[etcd.join("usr/bin/etcd")])?;
        cluster.step(&cluster.control, "credentials; api_server")?;
        let archives = [
            image::busybox(directory)?,
            image::pause(directory)?,
            image::weft(directory, &control.program())?,
        ];
        for host in hosts {
            let node = Node::boot(host)?;
            node.link(&programs(&["kubelet", "kube-proxy"]))?;
            cluster.step(&node, "prepare_node")?;
            node.install_containerd(containerd)?;
            cluster.nodes.push(node);
        }
        archives
            .iter()
            .try_for_each(|archive| cluster.import(archive))?;
        cluster.control.wait("kubectl get --raw /readyz")?;
        cluster.step(&cluster.control, "controllers")?;
        for (node, host) in cluster.nodes.iter().zip(hosts) {
            cluster.step(
                node,
                &format!("start_kubelet {}; start_proxy iptables", host.address(0)),
            )?;
        }
        let names = String::from_iter(hosts.iter().map(|host| format!(" node/{}", host.name())));
        cluster
            .control
            .wait(&format!("kubectl get serviceaccount/default{names}"))?;
        Ok(cluster)
    }

    /// Runs shell lines on a node, with the functions of `kubernetes.sh`.
    pub fn step(&self, node: &Node, lines: &str) -> Outcome<()> {
        let ran = node.try_run(&format!("{}\n{lines}", self.steps));
        ran.map(drop)
            .map_err(|error| error.replace(&self.steps, ""))
    }

    /// Gives every node an image.
    pub fn import(&self, archive: &Path) -> Outcome<()> {
        let import = format!("ctr -n k8s.io images import --local {archive:?}");
        self.nodes
            .iter()
            .try_for_each(|node| node.try_run(&import).map(drop))
    }

    /// Restarts kube-proxy in a mode, and waits until it has written its rules.
    pub fn set_proxy_mode(&self, mode: &str) -> Outcome<()> {
        self.nodes
            .iter()
            .try_for_each(|node| self.step(node, &format!("start_proxy {mode}")))?;
        let has_rules = match mode {
            "iptables" => "iptables-save | grep 10.96.0.1/",
            _ => "nft list table ip kube-proxy | grep '10.96.0.1 '",
        };
        self.nodes
            .iter()
            .try_for_each(|node| node.wait(has_rules).map(drop))
    }
}

/// Returns the directories of [`BUNDLES`]. If one is missing, the test is skipped.
#[must_use]
pub fn require_bundles() -> Option<Vec<PathBuf>> {
    BUNDLES.iter().map(Bundle::require).collect()
}
