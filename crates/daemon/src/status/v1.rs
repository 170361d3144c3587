//! The status of Weft's own API, from a report and what the node said for it.

use std::collections::BTreeMap;

use api::report::{self as weave, Report};
use api::v1::status::{Connection, Status};
use mesh::status::{MeshStatus, TargetState};
use report::troubles::can_attach;

/// The status; `report` was made of `mesh`.
pub fn status(mesh: &MeshStatus, report: Report) -> Status {
    let (router, host) = (report.router, report.host.unwrap_or_default());
    Status {
        ready: report.ready && can_attach(&report.troubles),
        troubles: report.troubles.into_iter().map(Into::into).collect(),
        version: report.version,
        pid: std::process::id(),
        name: router.name,
        nickname: router.nick_name,
        encryption: router.encryption,
        discovery: router.peer_discovery,
        port: router.port,
        udp_ports: host.udp_ports,
        mtu_bytes: host.mtu_bytes,
        uptime_secs: host.uptime_secs,
        attachments: host.attachments,
        log_path: host.log_path,
        targets: router.targets,
        connections: connections(mesh, [router.connections, router.relayed].concat()),
        peers: router.peers.into_iter().map(Into::into).collect(),
        trusted_subnets: router.trusted_subnets,
        ipam: report.ipam.map(Into::into),
        dns: report.dns.map(Into::into),
    }
}

/// The connections of a report, with the facts that it has run together in words.
fn connections(mesh: &MeshStatus, shown: Vec<weave::Connection>) -> Vec<Connection> {
    let live = mesh.connections.iter();
    let live: BTreeMap<_, _> = live.map(|of| (of.remote_address.to_string(), of)).collect();
    let targets = mesh.targets.iter();
    let targets: BTreeMap<_, _> = targets
        .map(|of| (of.address.to_string(), &of.state))
        .collect();
    let connection = |shown: weave::Connection| {
        let is_live = shown.attrs.is_some();
        let live = live.get(&shown.address).filter(|_| is_live);
        let (error, retry_in) = match targets.get(&shown.address).filter(|_| !is_live) {
            Some(TargetState::Retrying(error)) => (Some(error.clone()), None),
            Some(TargetState::Failed { error, retry_in }) => (Some(error.clone()), *retry_in),
            Some(TargetState::Waiting { until }) => (None, Some(*until)),
            Some(TargetState::Connecting) | None => (None, None),
        };
        let (name, nickname) = shown.peer.as_deref().and_then(name_and_nickname).unzip();
        let relay = shown.relay.as_deref().and_then(name_and_nickname);
        Connection {
            deprecated: Some(shown.clone()),
            address: Some(shown.address).filter(|address| address != "-"),
            outbound: shown.outbound,
            state: shown.state,
            name: live.map(|live| live.remote.to_string()).or(name),
            nickname: live.map(|live| live.remote_nickname.clone()).or(nickname),
            relay: relay.map(|(name, nickname)| api::ping::Peer { name, nickname }),
            tunnel: shown.attrs.map(Into::into),
            error,
            retry_in_secs: retry_in.map(|wait| wait.as_secs()),
        }
    };
    shown.into_iter().map(connection).collect()
}

/// The parts of `name(nick)`.
fn name_and_nickname(label: &str) -> Option<(String, String)> {
    let (name, nickname) = label.strip_suffix(')')?.split_once('(')?;
    Some((name.to_owned(), nickname.to_owned()))
}
