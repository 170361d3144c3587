//! A real Kubernetes cluster of [`Node`]s: a control plane without a kubelet, and nodes without a pod network.

use std::path::{Path, PathBuf};

use crate::bundle::{Bundle, CNI_PLUGINS, CONTAINERD, ETCD, KUBERNETES};
use crate::host::Host;
use crate::node::Node;
use crate::{Outcome, image};

const STEPS: &str = include_str!("kubernetes.sh");
/// What a cluster needs, in the order that [`Cluster::start`] takes their directories.
pub const BUNDLES: [Bundle; 3] = [KUBERNETES, ETCD, CONTAINERD];

/// The `--ipv6-prefix` that kube-proxy expects in a cluster with IPv6.
pub const IPV6_PREFIX: &str = "fd32::/96";

/// The address families of a cluster's nodes, pods and Services.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stack {
    /// The hosts' first network has IPv4.
    Ipv4,
    /// The first network has IPv4, and the second has IPv6.
    Dual,
    /// The first network has IPv6.
    Ipv6,
}

impl Stack {
    /// Returns those of two values that the cluster uses, separated by a comma.
    fn select(self, ipv4: &str, ipv6: &str) -> String {
        match self {
            Self::Ipv4 => ipv4.to_owned(),
            Self::Dual => format!("{ipv4},{ipv6}"),
            Self::Ipv6 => ipv6.to_owned(),
        }
    }

    /// Returns the host's IPv6 address if the cluster has IPv6, and otherwise its IPv4 address.
    #[must_use]
    pub fn address(self, host: &Host) -> String {
        host.address(usize::from(self == Self::Dual))
    }
}

/// A running cluster. Everything in it ends with this value.
pub struct Cluster {
    /// The nodes, in the order of their hosts.
    pub nodes: Vec<Node>,
    /// The control plane, on which `kubectl` and `weft` work.
    pub control: Node,
    /// Its address families.
    pub stack: Stack,
    /// The text that defines the steps.
    steps: String,
}

impl Cluster {
    /// Starts a cluster on hosts that share their first network. Its nodes have the images of busybox and of their `weft`.
    pub fn start(bundles: &[PathBuf], control: &Host, hosts: &[&Host]) -> Outcome<Self> {
        Self::start_with(Stack::Ipv4, bundles, control, hosts)
    }

    /// As [`Cluster::start`], with other address families.
    pub fn start_with(
        stack: Stack,
        bundles: &[PathBuf],
        control: &Host,
        hosts: &[&Host],
    ) -> Outcome<Self> {
        let [kubernetes, etcd, containerd] = bundles else {
            return Err("a cluster needs three bundles".to_owned());
        };
        let programs = |names: &[&str]| {
            Vec::from_iter(names.iter().map(|name| kubernetes.join("bin").join(name)))
        };

        let directory = control.directory();
        let address = control.address(0);
        let services = stack.select("10.96.0.0/16", "fd96::/108");
        let pods = stack.select("10.32.0.0/12", "fd32::a20:0/108");
        let mut cluster = Self {
            stack,
            nodes: Vec::new(),
            control: Node::boot(control)?,
            steps: format!(
                "pki={:?} api={address} services={services} pods={pods}\n{STEPS}",
                directory.join("pki")
            ),
        };

        cluster.control.link(&programs(&[
            "kubectl",
            "kube-apiserver",
            "kube-controller-manager",
            "kube-scheduler",
        ]))?;
        cluster.control.link(&[etcd.join("usr/bin/etcd")])?;
        cluster.step(&cluster.control, "credentials; api_server")?;

        // The images and the nodes are prepared while the API server starts.
        let archives = [
            image::busybox(directory)?,
            image::pause(directory)?,
            image::weft(directory, &control.program(), &containerd.join(CNI_PLUGINS))?,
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
                &format!(
                    "start_kubelet {}; start_proxy iptables",
                    stack.select(&host.address(0), &stack.address(host))
                ),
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

        let has_rules = match (mode, self.stack) {
            ("iptables", Stack::Ipv6) => "ip6tables-save | grep fd96::1/",
            (_, Stack::Ipv6) => "nft list table ip6 kube-proxy | grep 'fd96::1 '",
            ("iptables", _) => "iptables-save | grep 10.96.0.1/",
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
