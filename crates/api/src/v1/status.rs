//! The answer to `GET /v1/status`, which `weft status --json` prints.
//!
//! It has what the report has, by one way of naming: fields in snake case with their unit, one fact each, `null` for
//! what is not there and never for an empty list. (The report keeps the original's names.)
//!
//! The fields called `deprecated` add the report's own fields beside those, because earlier releases had only them.

use serde::{Deserialize, Serialize};

use crate::ping;
use crate::report;

/// How a daemon and its network are.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// What is wrong, the graver first.
    pub troubles: Vec<Trouble>,
    /// Whether the daemon has finished starting, and no trouble stands in the way of attaching.
    pub ready: bool,
    /// Version of the daemon.
    pub version: String,
    /// Process id of the daemon.
    pub pid: u32,
    /// Our name.
    pub name: String,
    /// Our nickname.
    pub nickname: String,
    /// Whether a password is set.
    pub encryption: bool,
    /// Whether peers are discovered through other peers.
    pub discovery: bool,
    /// TCP port of links.
    pub port: u16,
    /// UDP ports of tunnels.
    pub udp_ports: Vec<u16>,
    /// Largest packet of containers.
    pub mtu_bytes: u32,
    /// Time since the daemon started.
    pub uptime_secs: u64,
    /// Containers and namespaces that are attached here.
    pub attachments: usize,
    /// The file of the log, if it goes to one.
    pub log_path: Option<String>,
    /// Peers the user asked for, as typed.
    pub targets: Vec<String>,
    /// Our connections and the targets we are not connected to.
    pub connections: Vec<Connection>,
    /// All peers known.
    pub peers: Vec<Peer>,
    /// Subnets in which connections are not encrypted.
    pub trusted_subnets: Vec<String>,
    /// Address allocation, where there is any.
    pub ipam: Option<Ipam>,
    /// Names, where there are any.
    pub dns: Option<Dns>,
}

/// Something that is wrong (docs/troubleshooting.md).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trouble {
    /// Its kind, in a word that never changes.
    pub id: String,
    /// What exactly is so.
    pub what: String,
    /// What a person can do.
    pub remedy: String,
    /// `critical` if containers cannot count on being attached, otherwise `warning`. Release 0.1.0 omits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub severity: Option<String>,
}

/// One of our connections, or a target we are not connected to.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Connection {
    /// TCP address of the other end; none of a peer that is only relayed to.
    pub address: Option<String>,
    /// Whether we dialled or would dial.
    pub outbound: bool,
    /// `established`, `pending`, `retrying`, `failed`, `connecting` or `waiting`; `relayed` of a
    /// peer that is neither connected nor a target and is reached through another.
    pub state: String,
    /// Name of the other end, once it has said it.
    pub name: Option<String>,
    /// Its nickname.
    pub nickname: Option<String>,
    /// What carries frames.
    pub tunnel: Option<Tunnel>,
    /// Why the last attempt failed.
    pub error: Option<String>,
    /// Time to the next attempt, if there will be one.
    pub retry_in_secs: Option<u64>,
    /// The neighbour that frames for this peer go to instead.
    pub relay: Option<ping::Peer>,
    /// The fields of the report, such as `Address`. Daemons of release 0.1.0 lack them.
    #[serde(flatten)]
    pub deprecated: Option<report::Connection>,
}

/// What carries the frames of a connection.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Tunnel {
    /// `fastdp`, `sleeve` or `none`.
    pub kind: String,
    /// Why this kind.
    pub reason: Option<String>,
    /// Whether it seals datagrams.
    pub encrypted: bool,
    /// By what.
    pub cipher: Option<String>,
    /// How often the keys were renewed, where they are.
    pub key_renewals: Option<u64>,
    /// How long ago that was last, or the connection began.
    pub key_age_secs: Option<u64>,
    /// Largest packet, once known.
    pub mtu_bytes: Option<usize>,
    /// Whether datagrams get through one by one, but not in batches.
    pub batches_dropped: bool,
    /// From the last test of full size to its answer, while the connection works.
    pub rtt_us: Option<u64>,
    /// Age of the last datagram (frame, heartbeat or test) that came from the other end.
    pub heard_ms: Option<u64>,
    /// What it carried and dropped, by a name for each count.
    pub traffic: std::collections::BTreeMap<String, u64>,
}

/// One peer as the topology describes it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Peer {
    /// Its name.
    pub name: String,
    /// Its nickname.
    pub nickname: String,
    /// Its connections as it sees them.
    pub connections: Vec<PeerConnection>,
    /// The fields of the report, such as `NickName`. Daemons of release 0.1.0 lack them.
    #[serde(flatten)]
    pub deprecated: Option<report::Peer>,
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

/// Address allocation. What is in dispute is among the troubles.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Ipam {
    /// How far it is, in the words of `status`.
    pub status: String,
    /// Everything that is managed.
    pub range: String,
    /// Where addresses are allocated by default.
    pub default_subnet: String,
    /// Addresses in use here.
    pub active_addresses: u64,
    /// Requests for addresses that wait.
    pub waiting_requests: usize,
    /// Who owns what, in the order of addresses.
    pub ring: Vec<Share>,
    /// Ranges that nobody may use as two peers say they own them.
    pub contested: Vec<String>,
    /// Ranges we were given and do not use until their former owner agrees.
    pub unconfirmed: Vec<String>,
    /// Addresses in use here whose range was taken over while we were away.
    pub displaced: Vec<String>,
    /// Peers that got half of the range within a minute.
    pub hoarders: Vec<String>,
    /// The fields of the report, such as `Range`. Daemons of release 0.1.0 lack them.
    #[serde(flatten)]
    pub deprecated: Option<report::Ipam>,
}

/// Addresses in a row that one peer owns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// The first.
    pub first: String,
    /// How many.
    pub address_count: u32,
    /// The owner; its nickname is empty if it was never heard.
    pub peer: ping::Peer,
    /// Whether it is in reach.
    pub reachable: bool,
}

/// The name service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dns {
    /// The domain of containers, with its dot.
    pub domain: String,
    /// Where it answers; empty while it cannot.
    pub address: String,
    /// Resolvers that are asked for what is in no table.
    pub upstream: Vec<String>,
    /// How long answers may be remembered.
    pub ttl_secs: u32,
    /// The names that live.
    pub entries: Vec<DnsEntry>,
}

/// One address of one container under one name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsEntry {
    /// The name, with its dot.
    pub hostname: String,
    /// Its address.
    pub address: String,
    /// Its container.
    pub container: String,
    /// Name of the peer that registered it.
    pub peer_name: String,
}
