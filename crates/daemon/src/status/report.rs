//! The node's state and the data plane's counters in the words of the API: as a report (docs/protocol/cli-api.md 6)
//! and as what metrics count (7).

mod allocation;
mod names;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use api::report::{
    Attrs, BroadcastRoute, Connection, Mac, Peer, PeerConnection, Plugin, Proxy, Report, Router,
    UnicastRoute, VersionCheck,
};
use mesh::status::{ConnectionStatus, MeshStatus, TargetState, TargetStatus};
use node::{NodeCounts, NodeStatus};
use overlay::TunnelStatus;
use overlay::kind::Kind;
use overlay::offer::whose;
use report::metrics::{Connections, Counts, Tunnel};
use wire::ethernet::MacAddr;
use wire::{LinkId, PeerName};

use super::topology::Topology;
use crate::base::clock::Calendar;
use crate::status::troubles::{self, Found};

pub use names::NameService;

/// What a report needs beyond the node's own status.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// Version of this program.
    pub version: String,
    /// Whether start-up is complete.
    pub ready: bool,
    /// Mesh port.
    pub port: u16,
    /// Where container frames enter and leave.
    pub interface: String,
    /// Counters of that interface.
    pub capture_stats: BTreeMap<String, u64>,
    /// Counters of each connection.
    pub traffic: BTreeMap<LinkId, BTreeMap<String, u64>>,
    /// How long ago the last frame of a container came by each.
    pub silences: BTreeMap<LinkId, Duration>,
    /// What WireGuard says of each.
    pub sessions: BTreeMap<LinkId, plane::Session>,
    /// Learned owners of MAC addresses.
    pub macs: Vec<LearnedMac>,
    /// Transactions made durable since start.
    pub state_commits: u64,
    /// What is wrong outside the node.
    pub troubles: Vec<Found>,
    /// The daemon on its host.
    pub host: Option<api::report::Host>,
    /// Wall-clock time now, since 1970.
    pub unix_time: Duration,
    /// The time that ages are counted to; without it there are none.
    pub now: Option<Instant>,
    /// The name service; empty while there is none.
    pub name_service: NameService,
    /// Where Docker clients find the proxy, if there is one.
    pub proxy: Option<Vec<String>>,
    /// Docker's drivers, if there are any.
    pub plugin: Option<Plugin>,
}

/// A MAC address and the peer behind which it is.
#[derive(Debug, Clone)]
pub struct LearnedMac {
    /// The address.
    pub mac: MacAddr,
    /// The peer.
    pub owner: PeerName,
    /// How long ago a frame from it was seen.
    pub age: Duration,
}

/// What metrics count of the node.
pub fn counts(counts: &NodeCounts) -> Counts {
    let live = counts.connections.iter().map(|(class, count)| Connections {
        state: live_state(class.established),
        kind: class.tunnel,
        encrypted: class.encrypted,
        count: *count,
    });
    let targets = [
        ("connecting", counts.targets.connecting),
        ("retrying", counts.targets.retrying),
        ("failed", counts.targets.failed),
        ("waiting", counts.targets.waiting),
    ];
    let targets = targets.map(|(state, count)| Connections {
        state,
        kind: "unknown",
        encrypted: false,
        count,
    });
    let allocation = counts.ipam.as_ref();
    let allocation = allocation.map(|ipam| allocation::counts(ipam, counts.has_clone));
    let tunnel = |tunnel: &TunnelStatus| Tunnel {
        peer: tunnel.remote.to_string(),
        kind: tunnel.name,
        reason: tunnel.reason.to_string(),
        mtu_bytes: tunnel.mtu_bytes,
    };
    Counts {
        connections: live.chain(targets).collect(),
        tunnels: counts.tunnels.iter().map(tunnel).collect(),
        terminations: counts.termination_count,
        wrong_passphrases: counts.wrong_passphrases,
        peers: counts.peers,
        allocation: allocation.unwrap_or_default(),
        dns_entries: counts.names.map_or(0, |names| names.own),
        ..Counts::default()
    }
}

/// Builds the report.
pub fn report(status: &NodeStatus, facts: &Facts) -> Report {
    let troubles = troubles::all(status, facts.troubles.clone());
    Report {
        ready: facts.ready,
        version: facts.version.clone(),
        version_check: VersionCheck {
            next_check_at: "0001-01-01T00:00:00Z".to_owned(),
            ..VersionCheck::default()
        },
        router: router(status, facts),
        ipam: status
            .ipam
            .as_ref()
            .map(|ipam| allocation::report(ipam, status.namesake.as_ref(), &troubles)),
        dns: status
            .names
            .as_ref()
            .map(|names| names::report(names, &facts.name_service)),
        proxy: facts.proxy.clone().map(|addresses| Proxy { addresses }),
        plugin: facts.plugin.clone(),
        host: facts.host.clone(),
        troubles,
    }
}

fn router(status: &NodeStatus, facts: &Facts) -> Router {
    let mesh = &status.mesh;
    let topology = Topology::new(mesh);
    let nickname = |name: PeerName| topology.nickname(name).to_owned();
    Router {
        protocol: "weave".to_owned(),
        protocol_min_version: mesh.protocol_versions.0,
        protocol_max_version: mesh.protocol_versions.1,
        protocol_may_be_raised: mesh.all_speak_3 && mesh.protocol_versions.0 < 3,
        encryption: mesh.encryption,
        peer_discovery: mesh.discovery,
        name: mesh.name.to_string(),
        nick_name: mesh.nickname.clone(),
        port: facts.port,
        peers: peers(mesh, &nickname),
        unicast_routes: mesh
            .unicast_routes
            .iter()
            .map(|(dest, via)| UnicastRoute {
                dest: dest.to_string(),
                via: via.to_string(),
            })
            .collect(),
        broadcast_routes: mesh
            .broadcast_routes
            .iter()
            .map(|(source, via)| BroadcastRoute {
                source: source.to_string(),
                via: via.iter().map(ToString::to_string).collect(),
            })
            .collect(),
        connections: connections(status, facts, &topology),
        relayed: relayed(mesh, &topology),
        termination_count: mesh.termination_count,
        targets: mesh.direct_peers.clone(),
        overlay_diagnostics: BTreeMap::from([("sleeve".to_owned(), None)]),
        trusted_subnets: mesh.trusted_subnets.clone(),
        interface: facts.interface.clone(),
        state_commits: facts.state_commits,
        capture_stats: Some(facts.capture_stats.clone()),
        macs: facts
            .macs
            .iter()
            .map(|learned| Mac {
                mac: learned.mac.to_string(),
                name: learned.owner.to_string(),
                nick_name: nickname(learned.owner),
                last_seen: Calendar::from_unix(facts.unix_time.saturating_sub(learned.age))
                    .rfc3339(),
            })
            .collect(),
    }
}

fn peers(mesh: &MeshStatus, nickname: &dyn Fn(PeerName) -> String) -> Vec<Peer> {
    let connection = |connection: &wire::topology::ConnectionSummary| PeerConnection {
        name: connection.remote.to_string(),
        nick_name: nickname(connection.remote),
        address: connection.remote_address.clone(),
        outbound: connection.outbound,
        established: connection.established,
    };
    mesh.peers
        .iter()
        .map(|peer| Peer {
            name: peer.name.to_string(),
            nick_name: peer.nickname.clone(),
            uid: peer.uid,
            short_id: peer.short_id.unwrap_or_default(),
            version: peer.version,
            connections: peer.connections.iter().map(connection).collect(),
        })
        .collect()
}

fn connections(status: &NodeStatus, facts: &Facts, topology: &Topology<'_>) -> Vec<Connection> {
    let tunnels: BTreeMap<_, _> = status
        .tunnels
        .iter()
        .map(|tunnel| (tunnel.link, tunnel))
        .collect();
    let relay = |peer| topology.relay(peer).map(|relay| topology.label(relay));
    let live = status.mesh.connections.iter().map(|connection| {
        let tunnel = tunnels.get(&connection.link).copied();
        Connection {
            relay: relay(connection.remote),
            ..live_connection(connection, tunnel, facts, status.mesh.encryption)
        }
    });
    let targets = status.mesh.targets.iter().map(|target| {
        let peer = topology.listener(target.address);
        let labels = peer.and_then(|peer| Some((topology.label(peer), relay(peer)?)));
        let (peer, relay) = labels.unzip();
        Connection {
            peer,
            relay,
            ..target_connection(target, facts.unix_time)
        }
    });
    live.chain(targets).collect()
}

/// The peers that are reached through another, but for those of which a connection or a target says so.
fn relayed(mesh: &MeshStatus, topology: &Topology<'_>) -> Vec<Connection> {
    let live = mesh.connections.iter().map(|connection| connection.remote);
    let targets = mesh.targets.iter();
    let dialled = targets.filter_map(|target| topology.listener(target.address));
    let told: BTreeSet<PeerName> = live.chain(dialled).collect();
    let line = |peer| Connection {
        address: "-".to_owned(),
        state: "relayed".to_owned(),
        peer: Some(topology.label(peer)),
        relay: topology.relay(peer).map(|relay| topology.label(relay)),
        ..Connection::default()
    };
    let others = topology.relayed().filter(|peer| !told.contains(peer));
    others.map(line).collect()
}

/// Whole microseconds of a time.
pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

fn live_connection(
    connection: &ConnectionStatus,
    tunnel: Option<&TunnelStatus>,
    facts: &Facts,
    has_password: bool,
) -> Connection {
    let overlay = tunnel.map_or("none", |tunnel| tunnel.name);
    let encryption = match (has_password, connection.data_encrypted) {
        (false, _) => "",
        (true, true) => "encrypted   ",
        (true, false) => "unencrypted ",
    };
    let terms = tunnel.and_then(|tunnel| tunnel.terms);
    let pairing = terms
        .and_then(|terms| terms.pairing)
        .filter(|_| overlay == Kind::Wireguard.name());
    let wireguard = pairing.map(|pairing| whose(pairing.is_kernel));
    let session = pairing.and_then(|_| facts.sessions.get(&connection.link));
    let whose = wireguard.map_or_else(String::new, |whose| format!(" ({whose})"));
    let info = format!(
        "{encryption}{overlay:<6}{whose} {}({})",
        connection.remote, connection.remote_nickname
    );
    let traffic = facts.traffic.get(&connection.link);
    let pulse = tunnel.map(|tunnel| tunnel.pulse).unwrap_or_default();
    let round_trip = pulse.round_trip.filter(|_| connection.established);
    let probed = facts.now.zip(pulse.heard_at);
    let probed = probed.map(|(now, at)| now.saturating_duration_since(at));
    let framed = facts.silences.get(&connection.link).copied();
    let silence = probed.into_iter().chain(framed).min();
    // A renewal counts for WireGuard when a handshake under its key is done.
    let keys = tunnel.and_then(|tunnel| tunnel.keys).zip(facts.now);
    let keys = keys.map(|(keys, now)| (keys.renewals, now.saturating_duration_since(keys.since)));
    let keys = session.map_or(keys, |session| session.key);
    let attrs = Attrs {
        encrypted: tunnel
            .is_some_and(|tunnel| tunnel.cipher.is_some())
            .then_some(true),
        mtu: tunnel
            .map(|tunnel| tunnel.mtu_bytes)
            .filter(|&bytes| bytes > 0),
        name: overlay.to_owned(),
        cipher: tunnel.and_then(|tunnel| tunnel.cipher).map(str::to_owned),
        key_renewals: keys.map(|(renewals, _)| renewals),
        key_age_secs: keys.map(|(_, age)| age.as_secs()),
        choice: terms.map(|terms| terms.to_string()),
        wireguard_cost_ns: terms.map(|terms| terms.wireguard_ns),
        sleeve_cost_ns: terms.map(|terms| terms.sleeve_ns),
        wireguard: wireguard.map(str::to_owned),
        endpoint: session.and_then(|of| of.endpoint).map(|at| at.to_string()),
        handshake_age_secs: session
            .and_then(|of| of.handshake_age)
            .map(|age| age.as_secs()),
        reason: tunnel.map(|tunnel| tunnel.reason.to_string()),
        batches: tunnel
            .filter(|tunnel| tunnel.refuses_batches)
            .map(|_| "dropped".to_owned()),
        traffic: traffic.cloned().unwrap_or_default(),
        rtt_us: round_trip.map(|trip| micros(trip.took)),
        heard_ms: silence.map(|silence| micros(silence) / 1000),
    };
    Connection {
        address: connection.remote_address.to_string(),
        outbound: connection.outbound,
        state: live_state(connection.established).to_owned(),
        info,
        attrs: Some(attrs),
        ..Connection::default()
    }
}

fn live_state(established: bool) -> &'static str {
    if established {
        "established"
    } else {
        "pending"
    }
}

fn target_connection(target: &TargetStatus, unix_time: Duration) -> Connection {
    let at = |wait: Duration| Calendar::from_unix(unix_time + wait).status_stamp();
    let (state, info) = match &target.state {
        TargetState::Connecting => ("connecting", String::new()),
        TargetState::Retrying(error) => ("retrying", error.clone()),
        TargetState::Failed { error, retry_in } => {
            let retry = retry_in.map_or_else(|| "never".to_owned(), at);
            let error = mesh::status::with_next_try(target.address, error, *retry_in);
            ("failed", format!("{error}, retry: {retry}"))
        }
        TargetState::Waiting { until } => ("waiting", format!("until: {}", at(*until))),
    };
    Connection {
        address: target.address.to_string(),
        outbound: true,
        state: state.to_owned(),
        info,
        ..Connection::default()
    }
}

#[cfg(test)]
mod tests;
