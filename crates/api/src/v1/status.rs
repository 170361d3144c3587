//! The response to `GET /v1/status`, which `weft status --json` prints.
//!
//! It has the same data as the report, with uniform naming: fields are in snake case, include their unit and hold one
//! fact each. `null` means absent, never an empty list. (The report keeps Weave Net's names.)
//!
//! Later additions have defaults, so that `weft restart` can read the status of a daemon that is too old for a handover.

use serde::{Deserialize, Serialize};

pub use crate::networks::NamedNetwork;

use crate::ping;

/// The status of a daemon and its network.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// The active health conditions, most severe first.
    pub troubles: Vec<Trouble>,
    /// The conditions that the operator has acknowledged. They are not among the `troubles`.
    #[serde(default)]
    pub acknowledged: Vec<Trouble>,
    /// The peers that have vanished without being stopped or removed.
    #[serde(default)]
    pub lost_peers: Vec<LostPeer>,
    /// Whether the daemon has finished starting and no health condition prevents attaching.
    pub ready: bool,
    /// Version of the daemon.
    pub version: String,
    /// Process id of the daemon.
    pub pid: u32,
    /// This peer's name.
    pub name: String,
    /// This peer's nickname.
    pub nickname: String,
    /// Whether a passphrase is set.
    pub encryption: bool,
    /// Whether peers are discovered through other peers.
    pub discovery: bool,
    /// Whether this peer keeps only a few connections, and makes others on demand.
    #[serde(default)]
    pub sparse: bool,
    /// TCP port of links.
    pub port: u16,
    /// UDP ports of tunnels.
    pub udp_ports: Vec<u16>,
    /// The MTU of containers.
    pub mtu_bytes: u32,
    /// Time since the daemon started.
    pub uptime_secs: u64,
    /// The number of containers and namespaces attached to this host.
    pub attachments: usize,
    /// The path of the log file, if there is one.
    pub log_path: Option<String>,
    /// The URL of the status page, if the status listener is on TCP.
    #[serde(default)]
    pub status_page: Option<String>,
    /// Peers the user asked for, as typed.
    pub targets: Vec<String>,
    /// Our connections and the targets we are not connected to.
    pub connections: Vec<Connection>,
    /// All peers known.
    pub peers: Vec<Peer>,
    /// Subnets in which connections are not encrypted.
    pub trusted_subnets: Vec<String>,
    /// The state of address allocation, if enabled.
    pub ipam: Option<Ipam>,
    /// The state of DNS, if enabled.
    pub dns: Option<Dns>,
    /// The networks that span hosts by their names. One that has two subnets is listed twice.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<NamedNetwork>,
    /// This host's published ports, exposed networks and WireGuard clients.
    #[serde(default, skip_serializing_if = "super::access::Access::is_empty")]
    pub access: super::access::Access,
    /// Whether the frames of busy containers bypass the bridge. It is absent until the daemon has checked that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bridge_bypass: Option<BridgeBypass>,
    /// Whether the last reload or upgrade gave this host another primary passphrase.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub passphrase_replaced: bool,
    /// Which passphrase is this host's secondary, if it has one: `new` before the swap, and `old` after it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secondary_passphrase: Option<String>,
    /// The state of a change of the passphrase, while any host has a secondary one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passphrase_change: Option<crate::passphrase::Change>,
}

/// The state of the bridge bypass.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BridgeBypass {
    /// Whether the firewall and the bridge allow it for every named network of this host, or else for the shared network.
    pub on: bool,
    /// What must see bridged frames, if they do not.
    pub obstacle: Option<String>,
}

/// A health condition (docs/reference/conditions.md).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trouble {
    /// The stable identifier of the condition.
    pub id: String,
    /// The details of what was observed.
    pub what: String,
    /// What the operator can do about it.
    pub remedy: String,
    /// `critical` if attaching containers may fail, otherwise `warning`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub severity: Option<String>,
}

/// A peer that has vanished.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostPeer {
    /// Its name.
    pub name: String,
    /// Its nickname.
    pub nickname: String,
    /// Its address, if this host was connected to it.
    pub address: Option<std::net::IpAddr>,
    /// For how long it has been unreachable.
    pub lost_secs: u64,
}

/// One of our connections, or a target we are not connected to.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Connection {
    /// The remote TCP address; absent for a peer that is only reached through a relay.
    pub address: Option<String>,
    /// Whether we dialled or would dial.
    pub outbound: bool,
    /// `established`, `pending`, `retrying`, `failed`, `connecting` or `waiting`; `relayed` for a peer that is neither
    /// connected nor a target and is reached through another.
    pub state: String,
    /// The remote peer's name, once known.
    pub name: Option<String>,
    /// The remote peer's nickname.
    pub nickname: Option<String>,
    /// The tunnel that carries frames.
    pub tunnel: Option<Tunnel>,
    /// Why the last attempt failed.
    pub error: Option<String>,
    /// Time to the next attempt, if there will be one.
    pub retry_in_secs: Option<u64>,
    /// The neighbour that relays frames to this peer.
    pub relay: Option<ping::Peer>,
    /// Why there is no direct path, as a word such as `no-direct-path`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay_reason: Option<String>,
    /// Whether this is an on-demand connection, which is not in the topology.
    #[serde(default)]
    pub on_demand: bool,
}

/// The tunnel of a connection.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Tunnel {
    /// `fastdp`, `sleeve` or `none`.
    pub kind: String,
    /// Why this kind was chosen.
    pub reason: Option<String>,
    /// Whether the tunnel encrypts datagrams.
    pub encrypted: bool,
    /// The cipher in use.
    pub cipher: Option<String>,
    /// The number of key renewals, if the tunnel renews keys.
    pub key_renewals: Option<u64>,
    /// The time since the last key renewal, or since the connection began.
    pub key_age_secs: Option<u64>,
    /// The tunnel's MTU, once known.
    pub mtu_bytes: Option<usize>,
    /// Whether datagrams get through one by one, but not in batches.
    pub batches_dropped: bool,
    /// The round-trip time of the last full-size probe, while the connection works.
    pub rtt_us: Option<u64>,
    /// The loss from this host to the peer, if a probe was acknowledged in the last minute.
    #[serde(default)]
    pub loss: Option<ping::Loss>,
    /// The time since the last datagram (frame, heartbeat or probe) was received from the remote peer.
    pub heard_ms: Option<u64>,
    /// Traffic and drop counters, by name.
    pub traffic: std::collections::BTreeMap<String, u64>,
}

/// One peer as the topology describes it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Peer {
    /// The peer's name.
    pub name: String,
    /// The peer's nickname.
    pub nickname: String,
    /// The connections that the peer reports.
    pub connections: Vec<PeerConnection>,
}

/// One connection of a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerConnection {
    /// Name of the other end.
    pub name: String,
    /// Nickname of the other end.
    pub nickname: String,
    /// Address of the other end as this peer saw it.
    pub address: String,
    /// Whether this peer dialled.
    pub outbound: bool,
    /// Whether frames get through.
    pub established: bool,
}

/// The state of address allocation. Conflicts are reported in [`Status::troubles`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Ipam {
    /// The allocator's state, as `status` prints it.
    pub status: String,
    /// The whole allocation range.
    pub range: String,
    /// Where addresses are allocated by default.
    pub default_subnet: String,
    /// The range of the derived IPv6 addresses, if containers get any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipv6_range: Option<String>,
    /// The number of addresses in use on this host.
    pub active_addresses: u64,
    /// The number of pending address requests.
    pub waiting_requests: usize,
    /// The ranges and their owners, in address order.
    pub ring: Vec<Share>,
    /// Ranges that cannot be used because two peers claim them.
    pub contested: Vec<String>,
    /// Ranges that this peer received and does not use until their former owner confirms.
    pub unconfirmed: Vec<String>,
    /// Addresses in use here whose range was taken over while this peer was away.
    pub displaced: Vec<String>,
    /// Peers that obtained half of the allocation range within a minute.
    pub hoarders: Vec<String>,
}

/// A contiguous range of addresses that one peer owns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// The first address.
    pub first: String,
    /// The number of addresses.
    pub address_count: u32,
    /// The owner; its nickname is empty if unknown.
    pub peer: ping::Peer,
    /// Whether the owner is reachable.
    pub reachable: bool,
}

/// The state of the DNS server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dns {
    /// The containers' domain, with its trailing dot.
    pub domain: String,
    /// The listen address; empty while the server is not listening.
    pub address: String,
    /// The upstream resolvers, for names that are in no table.
    pub upstream: Vec<String>,
    /// The TTL of responses.
    pub ttl_secs: u32,
    /// The live records.
    pub entries: Vec<DnsEntry>,
}

/// A DNS record: one address of one container under one name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsEntry {
    /// The name, with its trailing dot.
    pub hostname: String,
    /// The address that the name resolves to.
    pub address: String,
    /// The IPv6 address that it resolves to, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipv6_address: Option<String>,
    /// The container that owns the record.
    pub container: String,
    /// Name of the peer that registered it.
    pub peer_name: String,
}
