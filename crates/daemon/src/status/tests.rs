//! Tests of the report, with the network of the samples in docs/protocol/cli-api.md 5.

use std::collections::BTreeMap;
use std::time::Duration;

use api::report::Report;
use mesh::status::{ConnectionStatus, MeshStatus, TargetState, TargetStatus};
use node::NodeStatus;
use overlay::TunnelStatus;
use overlay::protection::Cipher;
use overlay::selector::SelectionReason;
use platform::clock;
use wire::ethernet::MacAddr;
use wire::topology::{ConnectionSummary, PeerSummary};
use wire::{LinkId, PeerName};

use super::connections::Connections;
use super::model::{LearnedMac, Status};
use super::report::report;
use super::topology::Topology;

fn peer(
    name: PeerName,
    nickname: &str,
    remote: PeerName,
    address: &str,
    outbound: bool,
) -> PeerSummary {
    PeerSummary {
        name,
        nickname: nickname.to_owned(),
        uid: 7,
        version: 3,
        short_id: Some(9),
        connections: vec![ConnectionSummary {
            remote,
            remote_address: address.to_owned(),
            outbound,
            established: true,
        }],
    }
}

/// Two peers with one connection, and one target that cannot be reached.
pub(crate) fn node(encryption: bool) -> NodeStatus {
    let one = PeerName::from_u64(1);
    let two = PeerName::from_u64(2);
    let no_route = "dial tcp :0->192.168.70.9:6783: connect: no route to host";
    NodeStatus {
        mesh: MeshStatus {
            name: one,
            nickname: "host1".to_owned(),
            uid: 7,
            protocol_versions: (1, 2),
            all_use_version_3: false,
            encryption,
            is_primary_replaced: false,
            is_swapped: None,
            passphrase_change: None,
            discovery: true,
            is_sparse: false,
            peers: vec![
                peer(one, "host1", two, "192.168.70.2:50093", false),
                peer(two, "host2", one, "192.168.70.1:6783", true),
            ],
            unicast_routes: vec![(one, PeerName::UNKNOWN), (two, two)],
            broadcast_routes: vec![(one, vec![two]), (two, Vec::new())],
            connections: vec![ConnectionStatus {
                link: LinkId::inbound(1),
                remote: two,
                remote_nickname: "host2".to_owned(),
                remote_address: "192.168.70.2:50093".parse().expect("an address"),
                outbound: false,
                established: true,
                response: mesh::status::Response::Responding,
                is_listed: true,
                data_encrypted: encryption,
                protocol_version: 2,
                weft: None,
            }],
            targets: vec![TargetStatus {
                address: "192.168.70.9:6783".parse().expect("an address"),
                state: TargetState::Failed {
                    error: no_route.to_owned(),
                    retry_in: Some(Duration::from_millis(1_540)),
                },
            }],
            direct_peers: Vec::new(),
            unresolved: Vec::new(),
            resolved: [].into(),
            rejected: Vec::new(),
            trusted_subnets: Vec::new(),
            ..MeshStatus::default()
        },
        tunnels: vec![TunnelStatus {
            link: LinkId::inbound(1),
            remote: two,
            name: "sleeve",
            cipher: encryption.then_some(Cipher::Secretbox.name()),
            paths: None,
            keys: None,
            mtu_bytes: if encryption { 1414 } else { 1438 },
            reason: SelectionReason::OnlyCommon,
            drops_gso_batches: false,
            standby: None,
            is_standby_broken: false,
            liveness: overlay::liveness::TunnelLiveness::default(),
            rtt_tunnel: "sleeve",
            loss: overlay::loss::LinkLoss::default(),
        }],
        ipam: None,
        names: None,
        namesake: None,
        has_refused_copy: false,
    }
}

/// The status of a daemon with this node and an idle data plane.
fn status_of(node: NodeStatus) -> Status {
    Status {
        connections: Connections::new(&node, &[], &BTreeMap::new(), clock::now()),
        node,
        ..Status::default()
    }
}

/// The report of [`node`], without the section that Weave Net lacks.
fn sample(encryption: bool) -> Report {
    let mut status = status_of(node(encryption));
    status.daemon.version = "2.8.1";
    status.daemon.has_started = true;
    status.daemon.port = 6783;
    status.interface = "vethwe-bridge (via tap)".to_owned();
    status.unix_time = Duration::from_secs(1_795_291_196);
    status.macs = vec![LearnedMac {
        mac: MacAddr([2, 0, 0, 0, 0, 9]),
        owner: PeerName::from_u64(2),
        age: Duration::from_secs(60),
    }];
    Report {
        host: None,
        ..report(&status)
    }
}

#[test]
fn report_of_two_peers_is_the_recorded_json() {
    let encrypted = include_str!("../../../report/testdata/report-encrypted.json");
    assert_eq!(sample(true).to_json(), encrypted.trim_end());
    let plain = include_str!("../../../report/testdata/report.json");
    assert_eq!(sample(false).to_json(), plain.trim_end());
}

/// Returns [`node`] with peers 3 and 4 behind peer 2. `links` are its links to them: address, and whether it dialled.
fn with_relayed(links: [(&str, bool); 2]) -> NodeStatus {
    let mut status = node(false);
    let mesh = &mut status.mesh;
    for (number, (address, outbound)) in (3..).zip(links) {
        let name = PeerName::from_u64(number);
        mesh.peers.push(PeerSummary {
            name,
            nickname: "far".to_owned(),
            connections: Vec::new(),
            ..mesh.peers[0].clone()
        });
        mesh.peers[1].connections.push(ConnectionSummary {
            remote: name,
            remote_address: address.to_owned(),
            outbound,
            established: true,
        });
        mesh.unicast_routes.push((name, PeerName::from_u64(2)));
    }
    status
}

#[test]
fn a_relayed_peer_is_reported_on_its_target_or_else_separately() {
    let relay = Some("00:00:00:00:00:02(host2)");
    let relayed_in_report = |links| {
        let router = report(&status_of(with_relayed(links))).router;
        let [live, target] = &router.connections[..] else {
            panic!("there are as many as before");
        };
        assert_eq!(live.relay, None);
        assert_eq!(target.relay.as_deref(), target.peer.as_ref().and(relay));
        let mut others = router.relayed.iter();
        assert!(others.all(|other| other.relay.as_deref() == relay));
        (target.peer.clone(), router.relayed.len())
    };
    let three = Some("00:00:00:00:00:03(far)".to_owned());
    let (dials, listens) = (("192.168.70.9:40000", false), ("192.168.70.9:6783", true));
    assert_eq!(
        relayed_in_report([dials, ("no address", true)]),
        (three.clone(), 1)
    );
    assert_eq!(relayed_in_report([listens, dials]), (three, 1));
    assert_eq!(relayed_in_report([dials, dials]), (None, 2));
    assert_eq!(
        relayed_in_report([("192.168.70.9:7000", true); 2]),
        (None, 2)
    );
}

#[test]
fn a_peer_is_found_by_name_nickname_or_address() {
    let status = with_relayed([("192.168.70.9:7000", true), ("192.168.70.9:7001", true)]);
    let topology = Topology::new(&status.mesh);
    for (word, numbers) in [
        ("::2", &[2][..]),
        ("host1", &[1]),
        ("far", &[3, 4]),
        ("192.168.70.2", &[2]),
        ("192.168.70.9", &[3, 4]),
        ("192.168.70.9:7001", &[4]),
        ("::7", &[]),
        ("10.32.0.1", &[]),
    ] {
        let expected = numbers.iter().copied().map(PeerName::from_u64).collect();
        assert_eq!(topology.meant_by(word), expected, "{word}");
    }
}

#[test]
fn targets_show_what_is_happening_to_them() {
    let target = |state| {
        let mut node = node(false);
        node.mesh.targets[0].state = state;
        let mut status = status_of(node);
        status.unix_time = Duration::from_secs(86_400);
        report(&status).router.connections.remove(1)
    };
    let never = target(TargetState::Failed {
        error: "cannot connect to ourself".to_owned(),
        retry_in: None,
    });
    assert_eq!(never.info, "cannot connect to ourself, retry: never");
    let silent = target(TargetState::Failed {
        error: "no answer from 192.168.70.9:6783".to_owned(),
        retry_in: Some(Duration::from_millis(2500)),
    });
    let expected = "no answer from 192.168.70.9:6783, next try in 3 s, retry: 1970-01-02 00:00:02";
    assert!(silent.info.starts_with(expected), "{}", silent.info);
    let waiting = target(TargetState::Waiting {
        until: Duration::from_secs(1),
    });
    assert_eq!(waiting.state, "waiting");
    assert_eq!(waiting.info, "until: 1970-01-02 00:00:01 +0000 UTC");
    let connecting = target(TargetState::Connecting);
    assert_eq!(
        (connecting.state.as_str(), connecting.info.as_str()),
        ("connecting", "")
    );
}

#[test]
fn connections_from_one_address_are_told_apart_by_their_link() {
    let mut node = node(false);
    let second = ConnectionStatus {
        link: LinkId::inbound(2),
        remote: PeerName::from_u64(3),
        remote_nickname: "host3".to_owned(),
        ..node.mesh.connections[0].clone()
    };
    node.mesh.connections.push(second);
    let connections = super::v1::status(&status_of(node)).connections;
    let shown = |at: usize| {
        let tunnel = connections[at].tunnel.as_ref().expect("a link");
        (connections[at].nickname.as_deref(), tunnel.kind.as_str())
    };
    assert_eq!(
        [shown(0), shown(1)],
        [(Some("host2"), "sleeve"), (Some("host3"), "none")]
    );
}

#[test]
fn v1_names_a_relayed_peer_and_its_relay() {
    let node = with_relayed([("192.168.70.9:6783", true), ("192.168.70.8:6783", true)]);
    let connections = super::v1::status(&status_of(node)).connections;
    let states: Vec<&str> = connections
        .iter()
        .map(|connection| connection.state.as_str())
        .collect();
    assert_eq!(states, ["established", "failed", "relayed"]);
    for (connection, name) in connections[1..]
        .iter()
        .zip(["00:00:00:00:00:03", "00:00:00:00:00:04"])
    {
        assert_eq!(connection.name.as_deref(), Some(name));
        assert_eq!(
            connection
                .relay
                .as_ref()
                .map(|relay| relay.nickname.as_str()),
            Some("host2")
        );
    }
    assert_eq!(connections[2].address, None);
}

/// The status of one of 1,000 peers, with eight backbone connections and `on_demand` others.
pub(crate) fn thousand(on_demand: u64) -> Status {
    let mut node = node(true);
    let (mesh, relay) = (&mut node.mesh, PeerName::from_u64(2));
    mesh.is_sparse = true;
    mesh.targets.clear();
    for number in 3..=1000 {
        let (name, nickname) = (PeerName::from_u64(number), format!("host{number}"));
        let address = format!("198.18.{}.{}:6783", number / 256, number % 256);
        let is_connected = number < 10 + on_demand;
        mesh.peers
            .push(peer(name, &nickname, relay, "192.168.70.2:6783", true));
        mesh.unicast_routes
            .push((name, if is_connected { name } else { relay }));
        if is_connected {
            let link = LinkId::inbound(number);
            mesh.connections.push(ConnectionStatus {
                link,
                remote: name,
                remote_nickname: nickname,
                remote_address: address.parse().expect("an address"),
                is_listed: number < 10,
                ..mesh.connections[0].clone()
            });
            node.tunnels.push(TunnelStatus {
                link,
                remote: name,
                ..node.tunnels[0].clone()
            });
        }
        mesh.direct_peers.push(address);
    }
    let mut status = status_of(node);
    for peer in status.connections.peers.values_mut() {
        peer.relay_reason = peer.relay.map(|_| "on-demand");
    }
    status
}

#[test]
fn the_summary_of_a_sparse_mesh_counts_connections_and_relayed_peers() {
    let text = report::status::summary(&report(&thousand(3)));
    let expected = "

           Mesh: sparse; 8 backbone connections, 3 on demand
        Relayed: 988 peers: no recent container traffic; the first packet opens a direct connection

";
    assert!(
        text.contains(expected) && text.lines().count() < 25,
        "{text}"
    );
}

#[test]
fn lists_of_connections_count_idle_peers_and_name_those_with_a_problem() {
    let mut status = thousand(3);
    let last = status.connections.peers.values_mut().next_back().unwrap();
    last.relay_reason = Some("no-direct-path");
    let text = report::status::connections(&report(&status));
    assert_eq!(text.lines().count(), 8 + 3 + 1 + 1, "{text}");
    assert_eq!(text.matches(" link=on-demand\n").count(), 3);
    assert!(
        text.contains("(host1000)") && text.ends_with(" relayed     peers=987 why=on-demand\n"),
        "{text}"
    );

    let full = report(&status);
    let status = super::v1::status(&status);
    let [table, wide] =
        [false, true].map(|is_wide| report::status::tables::connections(&status, &full, is_wide));
    assert_eq!(table.matches("sleeve, encrypted, on demand\n").count(), 3);
    assert!(
        table.contains("host1000") && table.contains("Relayed: 987 peers"),
        "{table}"
    );
    assert_eq!(wide.matches(" cipher=").count(), 8 + 3, "{wide}");
    assert_eq!([table.lines().count(), wide.lines().count()], [15, 1000]);
}

#[test]
fn a_peer_is_found_by_the_address_of_an_on_demand_connection() {
    let status = thousand(1);
    let found = Topology::new(&status.node.mesh).meant_by("198.18.0.10");
    assert_eq!(found, [PeerName::from_u64(10)].into());
}
