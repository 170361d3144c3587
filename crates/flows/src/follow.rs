//! Finds what has changed from one response to the next, for `weft flows --follow`.

use std::collections::{BTreeMap, BTreeSet};

use api::v1::flows::{Flow, Flows, HostState, Kind, Verdict};
use serde::Serialize;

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

/// The totals that have been reported.
#[derive(Debug, Default)]
pub struct Follower {
    reported: BTreeMap<Key, [u64; 2]>,
    /// The hosts that have contributed to them.
    hosts: BTreeSet<String>,
}

impl Follower {
    /// Returns the flows that have grown. Those of the first response all have.
    pub fn updates<'a>(&mut self, flows: &'a Flows) -> Vec<Update<'a>> {
        let answered = flows
            .hosts
            .iter()
            .filter(|it| it.state == HostState::Answered);
        self.hosts.extend(answered.map(|it| it.name.clone()));
        // While a host is missing, totals are too low. They must not count again when it returns.
        let mut missing = flows
            .hosts
            .iter()
            .filter(|it| ![HostState::Answered, HostState::Off].contains(&it.state));
        let is_complete = !missing.any(|it| self.hosts.contains(&it.name));
        let mut earlier = std::mem::take(&mut self.reported);
        let mut updates = Vec::new();
        for flow in &flows.flows {
            let ends = [&flow.from, &flow.to].map(|it| (it.kind, it.name.clone()));
            let key = (ends, flow.protocol.clone(), flow.port, flow.verdict);
            let (before, now) = (
                earlier.remove(&key).unwrap_or_default(),
                [flow.connections, flow.bytes],
            );
            let [new_connections, new_bytes] = [0, 1].map(|at| now[at].saturating_sub(before[at]));
            let highest = [0, 1].map(|at| now[at].max(before[at]));
            self.reported
                .insert(key, if is_complete { now } else { highest });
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
            self.reported.append(&mut earlier);
        }
        updates
    }
}
