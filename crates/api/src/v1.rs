//! The types of Weft's own JSON API under `/v1/`. `docs/reference/http-api.md` lists the routes.
//!
//! An address is `10.32.1.5/12` or `ip:10.32.1.5/12` for exactly that one, `net:10.32.1.0/24` for any
//! in a subnet, `net:default` for any in the default subnet.
//!
//! A refusal is `Failure` with a 4xx or 5xx status.

pub mod endpoint;
pub mod status;

use serde::{Deserialize, Serialize};
pub use status::Status;

use crate::ping::Peer;

/// What to attach: one of three ways to name a network namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
pub enum Target {
    /// A Docker container by id or name.
    Container(String),
    /// Absolute path of a network namespace file.
    Netns(String),
    /// A process of the daemon's process namespace.
    Pid(u32),
}

/// Joins a namespace to the network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AttachRequest {
    /// Whose namespace.
    pub target: Target,
    /// Addresses; none means `net:default`.
    pub addresses: Vec<String>,
    /// Whether to add the multicast route.
    pub multicast: bool,
    /// Wait for addresses as long as it takes, instead of five seconds each.
    #[serde(default)]
    pub wait: bool,
    /// Which interface of the namespace, by the name it is made with; `ethwe` when absent. Each has addresses
    /// of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
}

/// Claims addresses for a namespace without plugging it in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClaimRequest {
    /// Whose addresses.
    pub target: Target,
    /// Addresses with prefix length; at least one.
    pub addresses: Vec<String>,
    /// Wait as long as it takes, instead of five seconds each.
    #[serde(default)]
    pub wait: bool,
}

/// Takes addresses, or the whole interface, away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DetachRequest {
    /// Whose namespace.
    pub target: Target,
    /// Addresses to remove; none means `net:default`, or all where no addresses are allocated.
    pub addresses: Vec<String>,
    /// Which interface of the namespace, as for [`AttachRequest`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
}

/// Gives the host addresses in subnets of the network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExposeRequest {
    /// Name to register for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// Addresses; none means `net:default`.
    pub addresses: Vec<String>,
    /// Whether traffic between the subnet and the rest of the world is masqueraded.
    pub masquerade: bool,
    /// Wait for addresses as long as it takes, instead of five seconds each.
    #[serde(default)]
    pub wait: bool,
}

/// Takes addresses of the host away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HideRequest {
    /// Addresses to remove; none means `net:default`, or all where no addresses are allocated.
    pub addresses: Vec<String>,
}

/// Registers names, or deletes some that were registered on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NameRequest {
    /// Whose names; nobody's, but kept as long as this peer runs, when absent.
    #[serde(default)]
    pub target: Option<Target>,
    /// Addresses without prefix length; all of the target in the network when there are none.
    #[serde(default)]
    pub addresses: Vec<String>,
    /// The name. When absent, the target's own is registered, and all are deleted.
    #[serde(default)]
    pub hostname: Option<String>,
}

/// What became of names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Names {
    /// How many were registered or deleted, one for each address.
    pub count: usize,
    /// What the operator should know although the request was carried out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Where names are answered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameServer {
    /// The address containers ask; a loopback address if only the host itself can, empty if nobody can.
    pub address: String,
    /// The address that everybody in the network can ask; empty unless the host is exposed.
    pub network_address: String,
    /// Whether `--dns-listen-address` says where, whoever can ask there.
    #[serde(default)]
    pub is_fixed: bool,
    /// Namespaces attached that are no containers of an engine: they only reach `network_address`.
    pub namespaces: usize,
}

/// Addresses that were acted on, with prefix length.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// The addresses in the order of the request.
    pub addresses: Vec<String>,
    /// What the operator should know although the request was carried out.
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

/// Containers on a network of Docker's, which stays while there are any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guests {
    /// Their ids, in short.
    pub containers: Vec<String>,
}

/// That a daemon lives, for who waits for another answer of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pulse {
    /// Why requests for addresses wait, if they have a reason to.
    pub addresses: Option<String>,
}

/// Asks whether a passphrase is that of the daemon, without saying it.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PassphraseProof {
    /// Random text, new for each request.
    pub salt: String,
    /// SHA-256 of the salt and the passphrase, hexadecimal; empty if there is no passphrase.
    pub proof: String,
}

/// Whether it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PassphraseFound {
    /// It is, or the daemon has none.
    pub is_right: bool,
}

/// Why a request was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// What is wrong, naming the thing.
    pub error: String,
    /// Why, in one word that never changes: of addresses (docs/addresses.md), and of `verify-encryption`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// What to do about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// Answer to `POST /v1/rotate-keys`: the peers of encrypted connections, by what became of their keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// There are new ones.
    pub renewed: Vec<Peer>,
    /// There are new ones, which the kernels of both take at their next handshake.
    #[serde(default)]
    pub agreed: Vec<Peer>,
    /// The peer has not answered yet.
    pub pending: Vec<Peer>,
    /// They last as long as the link: the peer is an original or an older Weft, or IPsec carries.
    pub fixed: Vec<Peer>,
}
