//! Finds what has changed from one response to the next, for `weft flows --follow`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use api::v1::flows::{Flow, Flows, Host, HostState, Kind, Verdict};
use serde::Serialize;

/// The most flows that are remembered for a missing host.
const VANISHED_MAX: usize = 200_000;

/// A flow that has changed.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Update<'a> {
    /// The time of the response.
    pub time: &'a str,
    /// The flow with its totals.
    #[serde(flatten)]
    pub flow: &'a Flow,
    /// The connections since its last update.
    pub new_connections: u64,
    /// The bytes since its last update.
    pub new_bytes: u64,
}

/// What identifies a flow from one response to the next.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    client: (Kind, String),
    server: (Kind, String),
    protocol: String,
    port: Option<u16>,
    verdict: Verdict,
}

/// What has been reported of a flow.
#[derive(Debug)]
struct Reported {
    connections: u64,
    bytes: u64,
    client_addresses: BTreeSet<IpAddr>,
    server_addresses: BTreeSet<IpAddr>,
    /// When a response last contained the flow.
    seen: Duration,
}

/// The totals that have been reported.
#[derive(Debug, Default)]
pub struct Follower {
    reported: BTreeMap<Key, Reported>,
    /// The hosts that have contributed to them.
    hosts: BTreeSet<String>,
}

fn key_of(flow: &Flow) -> Key {
    Key {
        client: (flow.from.kind, flow.from.name.clone()),
        server: (flow.to.kind, flow.to.name.clone()),
        protocol: flow.protocol.clone(),
        port: flow.port,
        verdict: flow.verdict,
    }
}

impl Follower {
    /// Returns the flows that have grown. In the first response, every flow counts as grown. The times are those of the
    /// request and of the response.
    pub fn updates<'a>(
        &mut self,
        flows: &'a Flows,
        [asked, answered]: [Duration; 2],
    ) -> Vec<Update<'a>> {
        // While a host does not respond, the totals lack its connections. The higher totals are remembered, so that
        // those connections are not reported as new when the host returns.
        let is_complete = self.record_hosts(&flows.hosts);

        // Flows with an unchanged key are taken out first, so that only vanished ones remain to be matched by address.
        let mut earlier = std::mem::take(&mut self.reported);
        let known = Vec::from_iter(flows.flows.iter().map(|flow| earlier.remove(&key_of(flow))));

        let mut updates = Vec::new();
        for (flow, known) in flows.flows.iter().zip(known) {
            // A report does not count if all connections of the flow are newer, as after a restart of its hosts.
            let is_continued =
                |report: &Reported| asked.saturating_sub(report.seen).as_secs() <= flow.first_secs;
            // A flow that has vanished may be this one under other names.
            let is_renamed = |key: &Key, report: &mut Reported| {
                let shares_addresses = !report.client_addresses.is_disjoint(&flow.from.addresses)
                    && !report.server_addresses.is_disjoint(&flow.to.addresses);
                key.protocol == flow.protocol
                    && key.port == flow.port
                    && shares_addresses
                    && is_continued(report)
            };
            let reports = match known {
                Some(report) => vec![report],
                None => earlier
                    .extract_if(.., is_renamed)
                    .map(|(_, report)| report)
                    .collect(),
            };

            let mut old_connections = 0_u64;
            let mut old_bytes = 0_u64;
            for report in reports.iter().filter(|report| is_continued(report)) {
                old_connections = old_connections.saturating_add(report.connections);
                old_bytes = old_bytes.saturating_add(report.bytes);
            }

            let mut report = Reported {
                connections: flow.connections,
                bytes: flow.bytes,
                client_addresses: flow.from.addresses.clone(),
                server_addresses: flow.to.addresses.clone(),
                seen: answered,
            };
            if !is_complete {
                report.connections = report.connections.max(old_connections);
                report.bytes = report.bytes.max(old_bytes);
            }
            self.reported.insert(key_of(flow), report);

            let new_connections = flow.connections.saturating_sub(old_connections);
            let new_bytes = flow.bytes.saturating_sub(old_bytes);
            if new_connections > 0 || new_bytes > 0 {
                updates.push(Update {
                    time: &flows.time,
                    flow,
                    new_connections,
                    new_bytes,
                });
            }
        }

        if !is_complete {
            self.reported.extend(earlier.into_iter().take(VANISHED_MAX));
        }
        updates
    }

    /// Remembers the hosts that have responded. Returns `false` if a listed host that responded earlier has not done so now.
    fn record_hosts(&mut self, hosts: &[Host]) -> bool {
        let has_responded =
            |host: &Host| [HostState::Answered, HostState::Off].contains(&host.state);
        let is_complete = hosts
            .iter()
            .all(|host| has_responded(host) || !self.hosts.contains(&host.name));

        for host in hosts.iter().filter(|host| has_responded(host)) {
            self.hosts.insert(host.name.clone());
        }
        is_complete
    }
}
