//! Finds the health conditions in the node's status, and logs when a kind appears or ends.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use ipam::refusal::Peer;
use ipam::status::{IpamStatus, Phase};
use mesh::status::Response;
use names::ClockSkew;
use node::NodeStatus;
use overlay::selector::SelectionReason;
use parking_lot::Mutex;
use platform::clock;
use platform::store;
use report::health::{Condition, Kind, line};
use wire::PeerName;
use wire::quote::printable;

use crate::base::config::DEFAULT_PORT;
use crate::cluster::failures;

/// Returns the conditions that the node's status shows. `removed` has the addresses of removed hosts.
pub(crate) fn of_node(status: &NodeStatus, removed: &BTreeSet<IpAddr>) -> Vec<Condition> {
    let clash = status.namesake.iter();
    let clash = clash.map(|namesake| Condition::new(Kind::NameClash, namesake));
    let skews = status.names.iter().flat_map(|names| names.skews());
    clash
        .chain(status.ipam.iter().flat_map(of_addresses))
        .chain(failures::conditions(&status.mesh, removed))
        .chain(
            status
                .mesh
                .passphrase_change
                .iter()
                .flat_map(super::passphrase::conditions),
        )
        .chain(of_standbys(status))
        .chain(skews.map(of_clock))
        .collect()
}

/// Returns a condition for each neighbour to which the standby does not work.
fn of_standbys(status: &NodeStatus) -> impl Iterator<Item = Condition> {
    let broken = status
        .tunnels
        .iter()
        .filter(|tunnel| tunnel.is_standby_broken);
    broken.filter_map(|tunnel| {
        let mut connections = status.mesh.connections.iter();
        let connection = connections.find(|connection| connection.link == tunnel.link)?;
        let name = connection.remote;
        let nickname = &connection.remote_nickname;
        let what = format!(
            "the kernel's WireGuard gets no answer from {name}({nickname}), so traffic to that host's containers stops while either daemon is down"
        );
        Some(Condition::new(Kind::StandbyBlocked, printable(&what)).about(name))
    })
}

fn of_addresses(status: &IpamStatus) -> Vec<Condition> {
    let contested = status.contested.iter().map(|contest| {
        let ours = contest.ours;
        let theirs = contest.theirs;
        let range = range_in_words(contest.range);
        format!("both {ours} and {theirs} are reported to own {range}")
    });

    let clashes = status.displaced.iter().filter_map(|displaced| {
        let address = displaced.cidr;
        let ident = &displaced.ident;
        let clash = displaced.clash.as_ref()?;
        Some(printable(&format!("{address} of {ident}: {clash}")))
    });
    let contested = contested.chain(clashes);
    let contested = contested.map(|what| Condition::new(Kind::AddressesContested, what));

    let refused = refused_rings(status).map(|mut what| {
        if what.starts_with("IP allocation was seeded by different peers") {
            what.insert_str(0, "two networks that were started separately are connected, so addresses may collide: ");
        }
        Condition::new(Kind::RangesDiffer, what)
    });

    contested
        .chain(owned_elsewhere(status))
        .chain(refused)
        .collect()
}

/// Returns the conditions for addresses in use here whose owner has neither donated nor refused them.
fn owned_elsewhere(status: &IpamStatus) -> impl Iterator<Item = Condition> {
    let open = status
        .displaced
        .iter()
        .filter(|displaced| displaced.clash.is_none());
    open.filter_map(|displaced| {
        let cidr = displaced.cidr;
        let ident = &displaced.ident;
        let address = cidr.address().to_bits();
        let mut entries = status.entries.iter().flatten();
        let owner = entries.find(|entry| address.wrapping_sub(entry.token) < entry.size)?;
        let name = owner.peer;
        let nickname = &owner.nickname;
        let what = format!(
            "{cidr} of {ident} belongs to peer {name}({nickname}), which has not released it"
        );
        Some(Condition::new(
            Kind::AddressOwnedElsewhere,
            printable(&what),
        ))
    })
}

/// Returns each distinct reason why a ring was rejected, with the peers that sent it.
pub(crate) fn refused_rings(status: &IpamStatus) -> impl Iterator<Item = String> {
    let mut reporters = BTreeMap::<&str, Vec<&Peer>>::new();
    for (peer, text) in status.refused.iter().chain(&status.refused_earlier) {
        reporters.entry(text).or_default().push(peer);
    }

    let lines = reporters.into_iter().map(|(text, peers)| match peers[..] {
        [peer] => format!("{text}, reported by {peer}"),
        [peer, ..] => format!("{text}, reported by {peer} and {} more", peers.len() - 1),
        [] => text.to_owned(),
    });
    lines.map(|line| printable(&line))
}

/// Formats a range as a CIDR prefix if it is one, and otherwise as its first and last address.
pub(crate) fn range_in_words(range: wire::Range) -> String {
    let address = std::net::Ipv4Addr::from_bits;
    match range.as_cidr() {
        Some(cidr) => cidr.to_string(),
        None => format!(
            "{}-{}",
            address(range.start),
            address(range.end.wrapping_sub(1))
        ),
    }
}

/// The peers whose UDP traffic is blocked. Their connections are remade every minute, which must not end the condition.
#[derive(Debug, Default)]
pub(crate) struct BlockedPeers(Mutex<BTreeMap<PeerName, (Condition, Instant)>>);

impl BlockedPeers {
    /// How long a condition outlasts its evidence: the interval between checks, and the time to find the block again.
    const MEMORY: Duration = Duration::from_secs(20);

    /// Returns the current conditions. `port` is this host's. A peer that is `absent` or silent has none.
    pub(crate) fn update(
        &self,
        status: &NodeStatus,
        absent: impl Iterator<Item = PeerName>,
        port: u16,
        now: Instant,
    ) -> Vec<Condition> {
        let mut known = self.0.lock();
        known.retain(|_, (_, at)| now < *at + Self::MEMORY);

        let links = status.mesh.connections.iter();
        let settled =
            links.filter(|link| link.established || link.response != Response::Responding);
        for peer in settled.map(|link| link.remote).chain(absent) {
            known.remove(&peer);
        }

        known.extend(of_tunnels(status, port).map(|(peer, condition)| (peer, (condition, now))));
        for tunnel in &status.tunnels {
            if super::loss::is_unreliable(tunnel, now) {
                known.remove(&tunnel.remote);
            }
        }

        known
            .values()
            .map(|(condition, _)| condition.clone())
            .collect()
    }
}

/// Returns a condition for each neighbour with which UDP traffic is blocked.
fn of_tunnels(status: &NodeStatus, own_port: u16) -> impl Iterator<Item = (PeerName, Condition)> {
    let connections =
        BTreeMap::from_iter(status.mesh.connections.iter().map(|link| (link.link, link)));
    status.tunnels.iter().filter_map(move |tunnel| {
        let way = match tunnel.reason {
            SelectionReason::BlockedOut => "to",
            SelectionReason::BlockedIn => "from",
            SelectionReason::Blocked => "to and from",
            SelectionReason::NoWorkingTunnel
            | SelectionReason::NoResponse
            | SelectionReason::NotEstablished
            | SelectionReason::PreferredLossy(_)
            | SelectionReason::Compatibility
            | SelectionReason::OnlyCommon
            | SelectionReason::Preferred
            | SelectionReason::TcpPreferred
            | SelectionReason::PreferredUnusable(_)
            | SelectionReason::PreferredOnHold(_)
            | SelectionReason::PreferredPending(_)
            | SelectionReason::PreferredRecovering(_)
            | SelectionReason::PreferredOverdue(_)
            | SelectionReason::PreferredBlocked(_) => return None,
        };

        let connection = connections.get(&tunnel.link)?;
        let name = connection.remote;
        let nickname = &connection.remote_nickname;
        let address = connection.remote_address.ip();
        let uses_their_ports = connection.outbound && tunnel.reason != SelectionReason::BlockedIn;
        let first = if uses_their_ports {
            connection.remote_address.port()
        } else {
            own_port
        };
        let last = first.saturating_add(2);

        let what = format!("UDP traffic {way} {name}({nickname}) at {address} is blocked");
        // The remedy names the default ports.
        let what = if first == DEFAULT_PORT {
            what
        } else {
            format!("{what} on ports {first}-{last}")
        };
        let what = if tunnel.name == overlay::kind::Kind::Tcp.name() && connection.established {
            format!("{what}, so container traffic takes the slow path over TCP")
        } else {
            what
        };
        Some((name, Condition::new(Kind::UdpBlocked, what).about(name)))
    })
}

/// Returns the condition for a clock skew. Weave Net peers close connections for a smaller one.
fn of_clock(ClockSkew { peer, theirs, ours }: &ClockSkew) -> Condition {
    let [theirs, ours] = [*theirs, *ours].map(|secs| {
        let secs = u64::try_from(secs).unwrap_or_default();
        clock::timestamp(Duration::from_secs(secs))
    });
    let what = format!("the clock of {peer} reads {theirs}, but this host's reads {ours}");
    Condition::new(Kind::ClockSkew, what).about(peer)
}

/// Returns the condition if the file system says that the state directory cannot be written.
pub fn of_state(directory: &Path) -> Option<Condition> {
    let no_inodes = || {
        let evidence = format!(
            "the file system of {} is out of inodes",
            directory.display()
        );
        store::is_out_of_inodes(directory).then_some(evidence)
    };
    let evidence = store::obstacle(directory).or_else(no_inodes)?;
    Some(Condition::new(Kind::StateNotWritable, evidence))
}

/// Describes the phase of address allocation as Weave Net does.
pub(crate) fn phase_line(phase: Phase) -> String {
    match phase {
        Phase::OwnersUnreachable => format!("{phase} - {}", Kind::OwnersUnreachable.remedy()),
        Phase::Idle
        | Phase::Priming
        | Phase::AwaitingConsensus { .. }
        | Phase::AwaitingSpace
        | Phase::Ready => phase.to_string(),
    }
}

/// Returns why requests for addresses wait, if they do.
pub(crate) fn why_addresses_wait(status: &NodeStatus) -> Option<String> {
    let ipam = status.ipam.as_ref()?;
    match (&status.namesake, ipam.phase) {
        (Some(namesake), _) => Some(Condition::new(Kind::NameClash, namesake).to_string()),
        (None, Phase::Idle | Phase::Ready) => {
            let (_, address) = ipam.pending_claims.first()?;
            Some(format!("waiting for the owner of {address}"))
        }
        (None, other) => Some(match failures::main_reason(&status.mesh) {
            Some(reason) => format!("{}: {reason}", phase_line(other)),
            None => phase_line(other),
        }),
    }
}

/// Logs a condition in the form that `status` shows.
pub fn log(condition: &Condition) {
    tracing::warn!("Trouble: {}", line(&condition.to_trouble()));
}

/// Logs each kind of condition when it appears and when it ends, so that changing evidence cannot flood the log.
#[derive(Debug, Default)]
pub(crate) struct ConditionLog(Mutex<Logged>);

#[derive(Debug, Default)]
struct Logged {
    checked_at: Option<Instant>,
    kinds: Vec<Kind>,
}

impl ConditionLog {
    /// Records the result of a check that began `at`. Checks run concurrently, so one that was overtaken is ignored.
    pub(crate) fn update(&self, found: &[Condition], acknowledged: &[Condition], at: Instant) {
        let mut logged = self.0.lock();
        if Some(at) < logged.checked_at {
            return;
        }

        for kind in Kind::monitored() {
            let first = found.iter().find(|condition| condition.kind == kind);
            match (logged.kinds.contains(&kind), first) {
                (false, Some(condition)) => log(condition),
                (true, None) if acknowledged.iter().any(|condition| condition.kind == kind) => {}
                (true, None) => tracing::info!("Trouble is over: [{}]", kind.id()),
                (true, Some(_)) | (false, None) => {}
            }
        }

        logged.checked_at = Some(at);
        logged.kinds = found.iter().map(|condition| condition.kind).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outdated_check_result_is_ignored() {
        let (log, earlier) = (ConditionLog::default(), clock::now());
        let found = [Condition::new(Kind::ClockSkew, "a day")];
        log.update(&found, &[], earlier + Duration::from_secs(1));
        log.update(&[], &[], earlier);
        assert_eq!(log.0.lock().kinds, [Kind::ClockSkew]);
    }

    #[test]
    fn the_phase_has_a_remedy_if_all_owners_are_unreachable() {
        assert_eq!(
            phase_line(Phase::OwnersUnreachable),
            "all IP ranges owned by unreachable peers - use 'rmpeer' if they are dead"
        );
        assert_eq!(phase_line(Phase::Ready), "ready");
    }
}
