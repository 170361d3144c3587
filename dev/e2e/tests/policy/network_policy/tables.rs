//! Reads the truth tables of Kubernetes' policy-assistant, which are not part of this repository
//! (docs/internals/testing.md).

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use policy::Labels;
use serde::Deserialize;
use serde_json::{Value, json};

/// A state of a cluster, with the verdict on each connection.
#[derive(Default, Deserialize)]
pub(crate) struct State {
    pub(crate) description: String,
    pub(crate) namespaces: BTreeMap<String, Labels>,
    pub(crate) pods: Vec<Pod>,
    pub(crate) policies: Option<Vec<Value>>,
    /// For each `PROTOCOL/PORT` a row for each source, with a mark for each destination: `.` passes, `X` does not.
    pub(crate) expected: BTreeMap<String, Vec<String>>,
}

#[derive(Deserialize)]
pub(crate) struct Pod {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) labels: Labels,
    pub(crate) ip: Ipv4Addr,
}

pub(crate) struct Probe<'a> {
    /// The indexes of the source and of the destination.
    pub(crate) ends: [usize; 2],
    pub(crate) protocol: &'a str,
    pub(crate) port: u16,
    pub(crate) passes: bool,
}

/// Returns all states. If the file is not given, the test is skipped.
pub(crate) fn read() -> Option<Vec<State>> {
    let text = lab::require::data("WEFT_POLICY_TABLES")?;
    let states = Vec::from_iter(
        text.lines()
            .map(|line| serde_json::from_str(line).expect("a state")),
    );
    assert!(!states.is_empty());
    Some(states)
}

/// Returns the named ports that every pod has.
pub(crate) fn container_ports() -> Value {
    let ports = [80, 81].into_iter().flat_map(|port| {
        ["TCP", "UDP", "SCTP"].map(|protocol| {
            json!({"name": format!("serve-{port}-{}", protocol.to_lowercase()), "containerPort": port, "protocol": protocol})
        })
    });
    ports.collect()
}

impl Pod {
    pub(crate) fn key(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }
}

impl State {
    pub(crate) fn probes(&self) -> Vec<Probe<'_>> {
        let mut probes = Vec::new();
        for (service, rows) in &self.expected {
            let (protocol, port) = service.split_once('/').expect("a protocol and a port");
            let port = port.parse().expect("a port");
            for (from, row) in rows.iter().enumerate() {
                let judged = row.chars().enumerate().filter(|(_, mark)| *mark != '?');
                probes.extend(judged.map(|(to, mark)| Probe {
                    ends: [from, to],
                    protocol,
                    port,
                    passes: mark == '.',
                }));
            }
        }
        probes
    }
}
