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

type Key = ([(Kind, String); 2], String, Option<u16>, Verdict);

/// What has been reported of a flow.
#[derive(Debug)]
struct Reported {
    totals: [u64; 2],
    addresses: [BTreeSet<IpAddr>; 2],
    /// When a response last had it.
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
    let ends = [&flow.from, &flow.to].map(|it| (it.kind, it.name.clone()));
    (ends, flow.protocol.clone(), flow.port, flow.verdict)
}

impl Follower {
    /// Returns the flows that have grown. Those of the first response all have. The times are those of the request and of the
    /// response.
    pub fn updates<'a>(
        &mut self,
        flows: &'a Flows,
        [asked, answered]: [Duration; 2],
    ) -> Vec<Update<'a>> {
        let is_heard = |it: &&Host| [HostState::Answered, HostState::Off].contains(&it.state);
        // While a host is missing, totals are too low. They must not count again when it returns.
        let is_complete = flows
            .hosts
            .iter()
            .all(|it| is_heard(&it) || !self.hosts.contains(&it.name));
        self.hosts.extend(
            flows
                .hosts
                .iter()
                .filter(is_heard)
                .map(|it| it.name.clone()),
        );
        let mut earlier = std::mem::take(&mut self.reported);
        let known = Vec::from_iter(flows.flows.iter().map(|it| earlier.remove(&key_of(it))));
        let mut updates = Vec::new();
        for (flow, known) in flows.flows.iter().zip(known) {
            // Otherwise all its connections are newer than the report, as after a restart of its hosts.
            let covers = |it: &Reported| asked.saturating_sub(it.seen).as_secs() <= flow.first_secs;
            let addresses = [&flow.from, &flow.to].map(|it| it.addresses.clone());
            // A flow that has vanished may be this one under other names.
            let is_renamed = |key: &Key, it: &mut Reported| {
                let shares_addresses =
                    (0..2).all(|at| !it.addresses[at].is_disjoint(&addresses[at]));
                (&key.1, key.2) == (&flow.protocol, flow.port) && shares_addresses && covers(it)
            };
            let before = match known {
                Some(known) => vec![known],
                None => earlier.extract_if(.., is_renamed).map(|it| it.1).collect(),
            };
            let before = before.iter().filter(|it| covers(it));
            let before = [0, 1].map(|at| {
                before
                    .clone()
                    .map(|it| it.totals[at])
                    .fold(0, u64::saturating_add)
            });
            let now = [flow.connections, flow.bytes];
            let [new_connections, new_bytes] = [0, 1].map(|at| now[at].saturating_sub(before[at]));
            let totals = if is_complete {
                now
            } else {
                [0, 1].map(|at| now[at].max(before[at]))
            };
            self.reported.insert(
                key_of(flow),
                Reported {
                    totals,
                    addresses,
                    seen: answered,
                },
            );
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
}
