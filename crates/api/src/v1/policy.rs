//! The types of the routes under `/v1/policy`. Pods and policies are named `NAMESPACE/NAME`.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The route of [`Status`].
pub const STATUS_ROUTE: &str = "/v1/policy";
/// The route of [`Explanation`], with the parameters `from`, `to` and optionally `port`.
pub const EXPLAIN_ROUTE: &str = "/v1/policy/explain";
/// The beginning of the message with which the daemon refuses the endpoint of a pod.
pub const NOT_ADMITTED: &str = "cannot enforce the NetworkPolicies of the pod";

/// How one node enforces NetworkPolicies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Whether the rules follow the API server. If not, the last known isolation holds.
    pub current: bool,
    /// Why the rules are not in the kernel as they should be.
    pub error: Option<String>,
    /// Whether isolated pods send and receive multicast.
    pub allow_multicast: bool,
    /// The number of policies in the cluster.
    pub cluster_policies: usize,
    /// The number of running pods in the cluster's pod network; only those of this node if `own_pods_only`.
    pub cluster_pods: usize,
    /// Whether the daemon has only the pods of its node. It watches the others only while the cluster has policies.
    #[serde(default)]
    pub own_pods_only: bool,
    /// The number of nftables rules on this node.
    pub rules: usize,
    /// The number of elements in their sets.
    pub elements: usize,
    /// The connections that were blocked since the daemon started.
    pub blocked: u64,
    /// The pods of this node.
    pub pods: Vec<Pod>,
    /// The policies of those pods that allow nothing because they cannot be enforced.
    pub problems: Vec<Problem>,
    /// The containers of this host, if it enforces their rules and not NetworkPolicies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub containers: Option<Vec<Container>>,
}

/// The interface of a container on this host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    /// Its name.
    pub name: String,
    /// Its addresses.
    pub addresses: Vec<String>,
    /// Its ingress rules, or else those of its network; absent if that direction is open.
    pub ingress: Option<Vec<String>>,
    /// The same for egress.
    pub egress: Option<Vec<String>>,
    /// The ingress rules of its network, which apply in addition to its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network_ingress: Option<Vec<String>>,
    /// The same for egress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network_egress: Option<Vec<String>>,
    /// Whether forbidden connections are only logged.
    pub audit: bool,
    /// Whether it may use other addresses than its own.
    pub unbound: bool,
    /// Its published ports, such as `8080->80/tcp`.
    pub ports: Vec<String>,
    /// How many addresses it has learned for its domain rules.
    pub learned: usize,
    /// Its other interfaces, which lead past its rules.
    pub bypasses: Vec<String>,
}

/// Asks a host what the rules of one of its containers allow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RulesQuestion {
    /// The container's address.
    pub address: IpAddr,
    /// Whether the container is the one that connects.
    pub egress: bool,
    /// The other end: an address, or a domain name.
    pub other: String,
}

/// The reply to a [`RulesQuestion`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RulesReply {
    /// Whether the host enforces the rules of containers.
    pub enforces: bool,
    /// The container that has the address, if the host has one.
    pub container: Option<Container>,
    /// Whether the other end is the host itself.
    pub own_host: bool,
    /// The rules that name the other end.
    pub matching: Vec<String>,
    /// What those allow: IP protocol numbers, or 0 for all, each with its first and last port.
    pub ports: Vec<(u8, u16, u16)>,
    /// Why a rule that seems to name the other end allows nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// A pod of this node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pod {
    /// Its name, or that of its bridge port if the pod has not been found.
    pub name: String,
    /// Its addresses.
    pub addresses: Vec<String>,
    /// Whether the daemon has seen the pod in the API. If not, it gets no new connections in the directions in which it is isolated.
    pub known: bool,
    /// Whether it may use other addresses than its own.
    pub exempt: bool,
    /// The policies that isolate it for ingress; absent if it is open.
    pub ingress: Option<Vec<String>>,
    /// The same for egress.
    pub egress: Option<Vec<String>>,
    /// The directions in which its policies are only audited.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub audited: Vec<String>,
}

/// A policy that cannot be enforced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The policy.
    pub policy: String,
    /// The reason.
    pub reason: String,
}

/// What the policies say about one connection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    /// The destination port, such as `80/TCP`, if one was given.
    pub port: Option<String>,
    /// Whether the connection is allowed. Without a port, whether it is allowed to any.
    pub allowed: bool,
    /// Whether the ends are a pod and its own node, which no policy separates.
    #[serde(default)]
    pub own_node: bool,
    /// The source, with its egress policies.
    pub from: End,
    /// The destination, with its ingress policies.
    pub to: End,
    /// Whether the daemon's copy of the cluster is up to date. For containers, whether the hosts of both ends have answered.
    pub current: bool,
    /// Whether it is about the rules of containers, and not about NetworkPolicies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub of_containers: bool,
    /// What else the user should know.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// One end of a connection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    /// The pod, if the end is one.
    pub pod: Option<String>,
    /// The Node, if the end is one.
    #[serde(default)]
    pub node: Option<String>,
    /// The container, if the end is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
    /// Whether what its policies forbid is only logged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub audit: bool,
    /// Its address, or the domain name that was asked about.
    pub address: String,
    /// The policies that isolate it.
    pub policies: Vec<Finding>,
}

/// What one isolating policy says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The policy.
    pub policy: String,
    /// Whether it allows the connection.
    pub allows: bool,
    /// The ports that it allows between the two ends.
    pub ports: Vec<String>,
    /// Why it is not enforced, and so allows nothing.
    pub problem: Option<String>,
}
