//! The types of Weft's own JSON API under `/v1/`. `docs/reference/http-api.md` lists the routes.
//!
//! An address is `10.32.1.5/12` or `ip:10.32.1.5/12` for exactly that one, `net:10.32.1.0/24` for any
//! in a subnet, `net:default` for any in the default subnet.
//!
//! An error response is a `Failure` with a 4xx or 5xx status.

pub mod access;
pub mod compose;
pub mod containers;
pub mod endpoint;
pub mod explain;
pub mod flows;
pub mod hosts;
pub mod overview;
pub mod policy;
pub mod query;
pub mod reach;
pub mod status;

use serde::{Deserialize, Serialize};
pub use status::Status;

use crate::ping::Peer;

/// The route that succeeds once a Kubernetes node can run pods.
pub const NODE_READY_ROUTE: &str = "/v1/kubernetes/ready";

/// What to attach: one of three ways to name a network namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
pub enum Target {
    /// A Docker container by id or name.
    Container(String),
    /// Absolute path of a network namespace file.
    Netns(String),
    /// A process id in the daemon's PID namespace.
    Pid(u32),
}

/// A request to attach a namespace to the network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AttachRequest {
    /// The namespace to attach.
    pub target: Target,
    /// Addresses; none means `net:default`.
    pub addresses: Vec<String>,
    /// Whether to add the multicast route.
    pub multicast: bool,
    /// Whether to wait indefinitely for addresses, instead of five seconds each.
    #[serde(default)]
    pub wait: bool,
    /// The interface, by the name it is created with; `ethwe` if absent. Each interface has its own addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// Whether to leave the container's own name out of DNS.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub without_dns: bool,
    /// If present, a Docker container's `/etc/hosts` is rewritten, with these further `NAME:ADDRESS` entries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hosts: Option<Vec<String>>,
    /// The options of network policy, such as `weft.ingress`. An interface keeps those that are not given again.
    #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub policy: std::collections::BTreeMap<String, String>,
}

/// A request to make another bridge part of the network, and its response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AttachBridge {
    /// The interface name of the bridge.
    pub bridge: String,
}

/// A request to claim addresses for a namespace without attaching it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClaimRequest {
    /// The owner of the addresses.
    pub target: Target,
    /// Addresses with prefix length; at least one.
    pub addresses: Vec<String>,
    /// Whether to wait indefinitely for addresses, instead of five seconds each.
    #[serde(default)]
    pub wait: bool,
}

/// A request to remove addresses, or the whole interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DetachRequest {
    /// The namespace to detach.
    pub target: Target,
    /// The addresses to remove. Empty means `net:default`, or all if address allocation is off.
    pub addresses: Vec<String>,
    /// The interface, as in [`AttachRequest`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
}

/// A request to give the host addresses in subnets of the network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExposeRequest {
    /// The DNS name to register for the addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// Addresses; none means `net:default`.
    pub addresses: Vec<String>,
    /// Whether traffic between the subnet and the rest of the world is masqueraded.
    pub masquerade: bool,
    /// Whether every machine may route into the subnet through this host, as after `weave expose`, unless `expose-to` is set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub open: bool,
    /// Whether to wait indefinitely for addresses, instead of five seconds each.
    #[serde(default)]
    pub wait: bool,
}

/// A request to remove exposed addresses from the host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HideRequest {
    /// The addresses to remove. Empty means `net:default`, or all if address allocation is off.
    pub addresses: Vec<String>,
}

/// A request to register DNS names, or to delete names that were registered on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NameRequest {
    /// The owner of the names. If absent, they have no owner and last as long as this peer runs.
    #[serde(default)]
    pub target: Option<Target>,
    /// Addresses without prefix length. Empty means all of the target's addresses in the network.
    #[serde(default)]
    pub addresses: Vec<String>,
    /// The DNS name. If absent, registering uses the target's own name, and deleting removes all names.
    #[serde(default)]
    pub hostname: Option<String>,
}

/// The response to a [`NameRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Names {
    /// The number of records registered or deleted, one per address.
    pub count: usize,
    /// Warnings for the operator; the request still succeeded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The addresses of the DNS server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameServer {
    /// The address that containers query. Loopback if only the host can reach the server; empty if it is unreachable.
    pub address: String,
    /// The address that the whole network can query; empty unless the host is exposed.
    pub network_address: String,
    /// Whether `--dns-listen-address` sets the address, regardless of who can reach it.
    #[serde(default)]
    pub is_fixed: bool,
    /// The number of attached namespaces that are not Docker containers. They can reach only `network_address`.
    pub namespaces: usize,
}

/// Addresses that were acted on, with prefix length.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// The addresses in the order of the request.
    pub addresses: Vec<String>,
    /// Warnings for the operator; the request still succeeded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// One attachment of this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// `weave:expose`, a container id, a namespace path or `pid:N`.
    pub id: String,
    /// Container name, if it has one.
    #[serde(default)]
    pub name: Option<String>,
    /// MAC address of the interface; empty when the interface is gone.
    pub mac: String,
    /// Addresses with prefix length.
    pub addresses: Vec<String>,
}

/// The containers on a Docker network, which cannot be removed while it has any.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guests {
    /// The short ids of the running containers.
    pub containers: Vec<String>,
    /// The short ids of the stopped containers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stopped: Vec<String>,
    /// The names of the named networks that were to be removed too, but have containers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<String>,
}

/// A liveness response, for a client that is waiting for another request to finish.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pulse {
    /// Why address requests are blocked, if they are.
    pub addresses: Option<String>,
}

/// A request to check a passphrase against the daemon's without sending it.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PassphraseProof {
    /// Random text, new for each request.
    pub salt: String,
    /// SHA-256 of the salt and the passphrase, hexadecimal; empty if there is no passphrase.
    pub proof: String,
}

/// The response to a [`PassphraseProof`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PassphraseFound {
    /// Whether the passphrase matches, or the daemon has none.
    pub is_right: bool,
}

/// The body of an error response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The error message, which names the affected object.
    pub error: String,
    /// A stable one-word error code, for address errors (docs/addresses.md) and `verify-encryption`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// The suggested remedy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// The response to `POST /v1/rotate-keys`: the peers of encrypted connections, grouped by outcome.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// Peers whose keys were renewed.
    pub renewed: Vec<Peer>,
    /// Peers with new keys that both kernels will use from their next handshake.
    #[serde(default)]
    pub agreed: Vec<Peer>,
    /// Peers that have not responded yet.
    pub pending: Vec<Peer>,
    /// Peers whose keys last as long as the link: they run Weave Net, or the tunnel uses IPsec.
    pub fixed: Vec<Peer>,
}
