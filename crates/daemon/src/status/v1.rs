//! The response of `GET /v1/status`, derived from the status model.

use std::net::Ipv4Addr;

use api::v1::status::{
    self as v1, Connection, Dns, DnsEntry, Ipam, Peer, PeerConnection, Share, Trouble, Tunnel,
};
use ipam::status::IpamStatus;
use mesh::status::TargetState;
use names::NamesSnapshot;
use report::health::{Condition, can_attach};
use wire::PeerName;
use wire::quote::printable;
use wire::topology::{ConnectionSummary, PeerSummary};

use super::conditions::range_in_words;
use super::connections::{Link, Target, link_state, micros};
use super::model::Status;
use super::report as weave;

/// Builds the response.
pub(crate) fn status(status: &Status) -> v1::Status {
    let daemon = &status.daemon;
    let mesh = &status.node.mesh;
    let connections = &status.connections;
    let links = connections.ordered_links().map(|live| link(status, live));
    let targets = connections
        .targets
        .iter()
        .map(|dialled| target(status, dialled));
    let relayed = connections.only_relayed().map(|peer| relayed(status, peer));
    v1::Status {
        troubles: status.conditions.iter().map(trouble).collect(),
        acknowledged: status.acknowledged.iter().map(trouble).collect(),
        lost_peers: lost_peers(status),
        ready: daemon.has_started && can_attach(&status.conditions),
        version: daemon.version.to_owned(),
        pid: std::process::id(),
        name: mesh.name.to_string(),
        nickname: mesh.nickname.clone(),
        encryption: mesh.encryption,
        discovery: mesh.discovery,
        sparse: mesh.is_sparse,
        port: daemon.port,
        udp_ports: daemon.udp_ports.clone(),
        mtu_bytes: daemon.mtu_bytes,
        uptime_secs: daemon.uptime.as_secs(),
        attachments: daemon.endpoints,
        log_path: daemon.log_path.clone(),
        status_page: daemon.status_page.clone(),
        targets: mesh.direct_peers.clone(),
        connections: links.chain(targets).chain(relayed).collect(),
        peers: mesh
            .peers
            .iter()
            .map(|summary| peer(status, summary))
            .collect(),
        trusted_subnets: mesh.trusted_subnets.clone(),
        ipam: status
            .node
            .ipam
            .as_ref()
            .map(|allocator| ipam(status, allocator)),
        dns: status.node.names.as_ref().map(|names| dns(status, names)),
        networks: status.networks.clone(),
        access: status.access.clone(),
        bridge_bypass: status.bypass.clone().map(|state| v1::BridgeBypass {
            on: state.is_ok(),
            obstacle: state.err(),
        }),
        passphrase_replaced: mesh.is_primary_replaced,
        secondary_passphrase: mesh
            .is_swapped
            .map(|is_swapped| if is_swapped { "old" } else { "new" }.to_owned()),
        passphrase_change: mesh
            .passphrase_change
            .as_ref()
            .map(super::passphrase::change),
    }
}

fn lost_peers(status: &Status) -> Vec<v1::LostPeer> {
    let lost = status
        .absent
        .iter()
        .filter(|(_, absence)| absence.is_lost());
    lost.map(|(peer, absence)| v1::LostPeer {
        name: peer.to_string(),
        nickname: absence.nickname.clone(),
        address: absence.address,
        lost_secs: status.unix_time.as_secs().saturating_sub(absence.since),
    })
    .collect()
}

/// Converts a health condition.
pub fn trouble(condition: &Condition) -> Trouble {
    Trouble {
        id: condition.kind.id().to_owned(),
        what: condition.evidence.clone(),
        remedy: condition.kind.remedy(),
        severity: Some(condition.kind.severity().name().to_owned()),
    }
}

fn link(status: &Status, link: &Link) -> Connection {
    let connection = &link.connection;
    let tunnel = link.tunnel.as_ref();
    Connection {
        address: Some(connection.remote_address.to_string()),
        outbound: connection.outbound,
        state: link_state(connection.established).to_owned(),
        name: Some(connection.remote.to_string()),
        nickname: Some(connection.remote_nickname.clone()),
        tunnel: Some(Tunnel {
            kind: link.tunnel_name().to_owned(),
            reason: tunnel.map(|tunnel| tunnel.reason.to_string()),
            encrypted: link.cipher().is_some(),
            cipher: link.cipher().map(str::to_owned),
            key_renewals: link.keys.map(|keys| keys.renewals),
            key_age_secs: link.keys.map(|keys| keys.age.as_secs()),
            mtu_bytes: link.mtu_bytes(),
            batches_dropped: tunnel.is_some_and(|tunnel| tunnel.drops_gso_batches),
            rtt_us: link.rtt.map(micros),
            loss: tunnel.and_then(super::loss::of_tunnel),
            heard_ms: link.silence.map(|silence| micros(silence) / 1000),
            traffic: link.traffic.clone(),
        }),
        error: None,
        retry_in_secs: None,
        relay: relay(status, connection.remote),
        relay_reason: status.connections.relay_reason(connection.remote),
        on_demand: !connection.is_listed,
    }
}

fn target(status: &Status, target: &Target) -> Connection {
    let (error, retry_in) = match &target.status.state {
        TargetState::Connecting => (None, None),
        TargetState::Retrying(error) => (Some(error.clone()), None),
        TargetState::Failed { error, retry_in } => (Some(error.clone()), *retry_in),
        TargetState::Waiting { until } => (None, Some(*until)),
    };
    Connection {
        address: Some(target.status.address.to_string()),
        outbound: true,
        state: target.state().to_owned(),
        error,
        retry_in_secs: retry_in.map(|wait| wait.as_secs()),
        ..target
            .relayed_peer
            .map_or_default(|peer| relayed(status, peer))
    }
}

fn relayed(status: &Status, peer: PeerName) -> Connection {
    Connection {
        state: "relayed".to_owned(),
        name: Some(peer.to_string()),
        nickname: Some(status.connections.nickname(peer).to_owned()),
        relay: relay(status, peer),
        relay_reason: status.connections.relay_reason(peer),
        ..Connection::default()
    }
}

fn relay(status: &Status, peer: PeerName) -> Option<api::ping::Peer> {
    let relay = status.connections.relay(peer)?;
    Some(api::ping::Peer {
        name: relay.to_string(),
        nickname: status.connections.nickname(relay).to_owned(),
    })
}

fn peer(status: &Status, peer: &PeerSummary) -> Peer {
    let connection = |connection: &ConnectionSummary| PeerConnection {
        name: connection.remote.to_string(),
        nickname: status.connections.nickname(connection.remote).to_owned(),
        address: connection.remote_address.clone(),
        outbound: connection.outbound,
        established: connection.established,
    };
    Peer {
        name: peer.name.to_string(),
        nickname: peer.nickname.clone(),
        connections: peer.connections.iter().map(connection).collect(),
    }
}

fn ipam(status: &Status, ipam: &IpamStatus) -> Ipam {
    let ring = ipam.entries.iter().flatten().map(|entry| Share {
        first: Ipv4Addr::from_bits(entry.token).to_string(),
        address_count: entry.size,
        peer: api::ping::Peer {
            name: entry.peer.to_string(),
            nickname: printable(&entry.nickname),
        },
        reachable: entry.is_known,
    });
    let hoarders = ipam.hoarders.iter();
    Ipam {
        status: weave::status_line(status, ipam),
        range: ipam.universe.to_string(),
        default_subnet: ipam.default_subnet.to_string(),
        ipv6_range: weave::ipv6_range(status, ipam),
        active_addresses: ipam.active,
        waiting_requests: ipam.pending_claims.len() + ipam.pending_allocates.len(),
        ring: ring.collect(),
        contested: ipam
            .contested
            .iter()
            .map(|contest| range_in_words(contest.range))
            .collect(),
        unconfirmed: ipam
            .unconfirmed
            .iter()
            .copied()
            .map(range_in_words)
            .collect(),
        displaced: ipam
            .displaced
            .iter()
            .map(|displaced| displaced.cidr.to_string())
            .collect(),
        hoarders: hoarders
            .map(|hoarder| format!("{}({})", hoarder.peer, printable(&hoarder.nickname)))
            .collect(),
    }
}

fn dns(status: &Status, names: &NamesSnapshot) -> Dns {
    let live = names
        .entries()
        .into_iter()
        .filter(|entry| entry.tombstone == 0);
    let entries = live.map(|entry| DnsEntry {
        hostname: entry.hostname.to_string(),
        address: entry.address.to_string(),
        ipv6_address: entry.ipv6_address.map(|address| address.to_string()),
        container: entry.container.to_string(),
        peer_name: entry.origin.to_string(),
    });
    Dns {
        domain: names.domain().to_string(),
        address: status
            .dns
            .address
            .map_or_default(|address| address.to_string()),
        upstream: status.dns.upstream.clone(),
        ttl_secs: status.dns.ttl_secs,
        entries: entries.collect(),
    }
}
