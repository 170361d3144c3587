//! A readable copy of the mesh's state for status, report and metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use wire::topology::PeerSummary;
use wire::{LinkId, PeerName};

use crate::failure::Cause;

/// Everything `status` and `report` print about the mesh.
#[derive(Debug, Clone, Default)]
pub struct MeshStatus {
    /// Our name.
    pub name: PeerName,
    /// Our nickname.
    pub nickname: String,
    /// Our process incarnation.
    pub uid: u64,
    /// Lowest and highest protocol version we accept.
    pub protocol_versions: (u8, u8),
    /// Whether there are other peers, and we are linked to each by version 3.
    pub all_use_version_3: bool,
    /// Whether a password is set.
    pub encryption: bool,
    /// Whether the process that handed over to this one had another primary passphrase.
    pub is_primary_replaced: bool,
    /// If this peer has a secondary passphrase, whether that was its primary before.
    pub is_swapped: Option<bool>,
    /// How far a change of the passphrase has got, while any peer has a secondary one.
    pub passphrase_change: Option<crate::rotation_progress::RotationProgress>,
    /// Whether discovery is on.
    pub discovery: bool,
    /// Whether this peer keeps only backbone connections and those that its traffic needs.
    pub is_sparse: bool,
    /// All peers known, ourselves included, ascending by name.
    pub peers: Vec<PeerSummary>,
    /// Destination and next hop (own: next hop unknown), over established symmetric connections.
    pub unicast_routes: Vec<(PeerName, PeerName)>,
    /// Origin and the neighbours that get a copy.
    pub broadcast_routes: Vec<(PeerName, Vec<PeerName>)>,
    /// Our live connections.
    pub connections: Vec<ConnectionStatus>,
    /// Targets that are not connected, in the states the status shows.
    pub targets: Vec<TargetStatus>,
    /// What the user asked for, as typed.
    pub direct_peers: Vec<String>,
    /// Those of them that are names without an address.
    pub unresolved: Vec<String>,
    /// The addresses of each direct peer.
    pub resolved: BTreeMap<String, Vec<SocketAddr>>,
    /// The hosts that recently tried to connect and were rejected.
    pub rejected: Vec<(IpAddr, Cause)>,
    /// Ended connections, self connections excepted.
    pub termination_count: u64,
    /// Trusted subnets, as text.
    pub trusted_subnets: Vec<String>,
    /// For each peer without an established connection, why it has none.
    pub relay_reasons: BTreeMap<PeerName, RelayReason>,
}

/// Why frames for a peer go through another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RelayReason {
    /// The first attempt at a direct path is not over.
    Searching,
    /// Attempts have failed.
    NoDirectPath,
    /// No neighbour that can introduce peers is connected to it.
    NoIntroducer,
    /// It or the introducer does not take part.
    PeerDeclines,
    /// This host has discovery off.
    NoDiscovery,
    /// This host has reached its connection limit.
    ConnLimit,
    /// There is a connection, but none of its tunnels works.
    NoTunnel,
    /// The mesh is sparse, and no container here has sent to the peer lately.
    OnDemand,
    /// The mesh is sparse, and this host has as many direct connections as it may.
    DirectLimit,
}

impl RelayReason {
    /// Returns the stable word that the status shows.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Searching => "searching",
            Self::NoDirectPath => "no-direct-path",
            Self::NoIntroducer => "no-introducer",
            Self::PeerDeclines => "peer-declines",
            Self::NoDiscovery => "no-discovery",
            Self::ConnLimit => "conn-limit",
            Self::NoTunnel => "no-tunnel",
            Self::OnDemand => "on-demand",
            Self::DirectLimit => "direct-limit",
        }
    }
}

/// One live connection.
#[derive(Debug, Clone)]
pub struct ConnectionStatus {
    /// Its link.
    pub link: LinkId,
    /// The other end.
    pub remote: PeerName,
    /// The other end's nickname.
    pub remote_nickname: String,
    /// TCP address of the other end.
    pub remote_address: SocketAddr,
    /// Whether we dialled.
    pub outbound: bool,
    /// Whether the overlay was confirmed.
    pub established: bool,
    /// Whether it is in the topology. Other connections carry only frames for their two ends.
    pub is_listed: bool,
    /// Whether the data plane is encrypted.
    pub data_encrypted: bool,
    /// Protocol version in use.
    pub protocol_version: u8,
    /// Capability words if the other end is a Weft.
    pub weft: Option<Vec<String>>,
}

/// One address we would like to be connected to.
#[derive(Debug, Clone)]
pub struct TargetStatus {
    /// The address.
    pub address: SocketAddr,
    /// What is happening.
    pub state: TargetState,
}

/// States shown by `status connections` (docs/protocol/mesh.md 10.4).
#[derive(Debug, Clone)]
pub enum TargetState {
    /// First attempt under way.
    Connecting,
    /// A later attempt under way; the last error.
    Retrying(String),
    /// Waiting after an error; `None` means never again.
    Failed {
        /// Last error.
        error: String,
        /// Time from now to the next attempt, or never.
        retry_in: Option<Duration>,
    },
    /// Waiting without an error.
    Waiting {
        /// Time from now to the next attempt.
        until: Duration,
    },
}

/// The error of a dial that was given up because nothing at all came back.
pub fn no_answer(address: SocketAddr) -> String {
    format!("no answer from {address}")
}

/// The error of a dial; after [`no_answer`], which has kept somebody waiting, with the time to the next one.
pub fn with_next_try(address: SocketAddr, error: &str, wait: Option<Duration>) -> String {
    match wait.filter(|_| error == no_answer(address)) {
        Some(wait) => format!("{error}, next try in {} s", wait.as_millis().div_ceil(1000)),
        None => error.to_owned(),
    }
}

/// Addresses that are not connected, by the state the status shows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TargetCounts {
    /// First attempt under way.
    pub connecting: u64,
    /// A later attempt under way.
    pub retrying: u64,
    /// Waiting after an error.
    pub failed: u64,
    /// Waiting without an error.
    pub waiting: u64,
}

/// Counts for metrics. Taking them looks at our own connections and targets, not at the peers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MeshCounts {
    /// Peers known, ourselves included.
    pub peers: usize,
    /// Our live connections, and whether each is established.
    pub connections: Vec<(LinkId, bool)>,
    /// Targets that are not connected.
    pub targets: TargetCounts,
    /// Ended connections, self connections excepted.
    pub termination_count: u64,
    /// Handshakes that ended because the other end has another passphrase.
    pub wrong_passphrases: u64,
    /// Where peers listen, for the firewall. Of those that dialled us it is not known, and our own port is assumed. Of
    /// those that only others tell of, none with another port is here: who lies would choose what containers lose.
    pub addresses: BTreeSet<SocketAddr>,
    /// Where peers are for sure, or the operator says so.
    pub confirmed_ips: BTreeSet<IpAddr>,
    /// Where we dial peers, be it only because others tell of them.
    pub target_ips: BTreeSet<IpAddr>,
}

/// What a mesh keeps, counted. `_max` counts are those of the link with the most.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Footprint {
    /// TCP connections that stand.
    pub links: usize,
    /// Accepted ones whose introduction is under way.
    pub inbound_handshakes: usize,
    /// Dialled ones whose introduction is under way.
    pub outbound_handshakes: usize,
    /// Connections of our peer entry.
    pub connections: usize,
    /// Dials the shell has not answered.
    pub dials: usize,
    /// Addresses to dial that the user did not give.
    pub discovered_targets: usize,
    /// Entries of the peer table.
    pub peers: usize,
    /// Connections listed in them.
    pub adjacencies: usize,
    /// Entries that are contradicted or refused.
    pub doubts: usize,
    /// Earlier incarnations of peers.
    pub superseded: usize,
    /// Channels passed on for others.
    pub surrogates: usize,
    /// Payloads remembered for them.
    pub remembered_payloads: usize,
    /// Bytes of those.
    pub remembered_bytes: usize,
    /// Bytes a stranger made us keep.
    pub handshake_bytes_max: usize,
    /// Bytes of an unfinished message.
    pub receive_bytes_max: usize,
    /// Gossip items that wait for a link.
    pub outbox_items_max: usize,
    /// Bytes of those.
    pub outbox_bytes_max: usize,
    /// Bytes given to the shell and not written yet.
    pub unflushed_bytes_max: usize,
    /// Outputs not taken; none once the shell has drained them.
    pub outputs: usize,
}

impl Footprint {
    /// The counts by name, in a fixed order.
    pub fn counts(&self) -> [(&'static str, usize); 19] {
        [
            ("links", self.links),
            ("inbound_handshakes", self.inbound_handshakes),
            ("outbound_handshakes", self.outbound_handshakes),
            ("connections", self.connections),
            ("dials", self.dials),
            ("discovered_targets", self.discovered_targets),
            ("peers", self.peers),
            ("adjacencies", self.adjacencies),
            ("doubts", self.doubts),
            ("superseded", self.superseded),
            ("surrogates", self.surrogates),
            ("remembered_payloads", self.remembered_payloads),
            ("remembered_bytes", self.remembered_bytes),
            ("handshake_bytes_max", self.handshake_bytes_max),
            ("receive_bytes_max", self.receive_bytes_max),
            ("outbox_items_max", self.outbox_items_max),
            ("outbox_bytes_max", self.outbox_bytes_max),
            ("unflushed_bytes_max", self.unflushed_bytes_max),
            ("outputs", self.outputs),
        ]
    }

    /// The first count beyond its limit: name, count and limit.
    pub fn first_limit_exceeded(&self, limits: &Self) -> Option<(&'static str, usize, usize)> {
        let counts = self.counts().into_iter().zip(limits.counts());
        let mut pairs = counts.map(|((what, count), (_, limit))| (what, count, limit));
        pairs.find(|(_, count, limit)| count > limit)
    }
}
