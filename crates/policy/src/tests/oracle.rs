//! A naive evaluator, written from the API reference of NetworkPolicy. It reads the JSON, and shares no code with the
//! compiler.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde_json::Value;

use super::kernel::Packet;
use super::text;

/// The objects of a cluster.
#[derive(Debug, Default)]
pub(super) struct Cluster {
    /// The labels of each namespace.
    pub(super) namespaces: BTreeMap<String, Value>,
    pub(super) pods: BTreeMap<String, Value>,
    pub(super) policies: BTreeMap<String, Value>,
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn selects(selector: &Value, labels: &Value) -> bool {
    let mut wanted = selector["matchLabels"].as_object().into_iter().flatten();
    wanted.all(|(key, value)| labels[key] == *value)
        && list(&selector["matchExpressions"])
            .iter()
            .all(|expression| {
                let label = &labels[text(&expression["key"])];
                match text(&expression["operator"]) {
                    "In" => list(&expression["values"]).contains(label),
                    "NotIn" => !list(&expression["values"]).contains(label),
                    "Exists" => !label.is_null(),
                    _ => label.is_null(),
                }
            })
}

fn is_within(address: Ipv4Addr, cidr: &Value) -> bool {
    let (network, length) = text(cidr).split_once('/').unwrap();
    let bits = |address: Ipv4Addr| format!("{:032b}", address.to_bits());
    network
        .parse()
        .is_ok_and(|network| bits(address).starts_with(&bits(network)[..length.parse().unwrap()]))
}

fn has_port(port: &Value, packet: &Packet, destination: Option<&Value>) -> bool {
    let has_packet_protocol = |port: &Value| {
        port["protocol"]
            .as_str()
            .unwrap_or("TCP")
            .eq_ignore_ascii_case(packet.protocol)
    };
    has_packet_protocol(port)
        && match &port["port"] {
            Value::Null => true,
            name @ Value::String(_) => {
                let containers = destination
                    .into_iter()
                    .flat_map(|pod| list(&pod["spec"]["containers"]));
                let mut ports = containers.flat_map(|container| list(&container["ports"]));
                ports.any(|declared| {
                    declared["name"] == *name
                        && has_packet_protocol(declared)
                        && declared["containerPort"] == packet.port
                })
            }
            number @ (Value::Number(_) | Value::Bool(_) | Value::Array(_) | Value::Object(_)) => {
                let first = number.as_u64().unwrap();
                (first..=port["endPort"].as_u64().unwrap_or(first)).contains(&packet.port.into())
            }
        }
}

impl Cluster {
    pub(super) fn pod_at(&self, address: Ipv4Addr) -> Option<&Value> {
        let mut running = self.pods.values().filter(|pod| {
            pod["status"]["phase"] == "Running" && pod["spec"]["hostNetwork"] != true
        });
        running.find(|pod| pod["status"]["podIP"] == address.to_string())
    }

    pub(super) fn allows(&self, packet: &Packet) -> bool {
        packet.from == packet.to
            || self.allows_at(packet.from, ["Egress", "egress", "to"], packet.to, packet)
                && self.allows_at(
                    packet.to,
                    ["Ingress", "ingress", "from"],
                    packet.from,
                    packet,
                )
    }

    fn allows_at(
        &self,
        own: Ipv4Addr,
        [kind, rules, peers]: [&str; 3],
        other: Ipv4Addr,
        packet: &Packet,
    ) -> bool {
        let Some(pod) = self.pod_at(own).map(|pod| &pod["metadata"]) else {
            return true;
        };
        let isolating = Vec::from_iter(self.policies.values().filter(|policy| {
            let spec = &policy["spec"];
            let applies = match list(&spec["policyTypes"]) {
                [] => kind == "Ingress" || !list(&spec["egress"]).is_empty(),
                types => types.iter().any(|listed| listed == kind),
            };
            applies
                && policy["metadata"]["namespace"] == pod["namespace"]
                && selects(&spec["podSelector"], &pod["labels"])
        }));
        isolating.is_empty()
            || isolating
                .iter()
                .flat_map(|policy| list(&policy["spec"][rules]))
                .any(|rule| {
                    let (peers, ports) = (list(&rule[peers]), list(&rule["ports"]));
                    (peers.is_empty()
                        || peers
                            .iter()
                            .any(|peer| self.is_peer(peer, &pod["namespace"], other)))
                        && (ports.is_empty()
                            || ports
                                .iter()
                                .any(|port| has_port(port, packet, self.pod_at(packet.to))))
                })
    }

    fn is_peer(&self, peer: &Value, namespace: &Value, address: Ipv4Addr) -> bool {
        if let Some(block) = peer.get("ipBlock") {
            return is_within(address, &block["cidr"])
                && !list(&block["except"])
                    .iter()
                    .any(|cidr| is_within(address, cidr));
        }
        self.pod_at(address)
            .map(|pod| &pod["metadata"])
            .is_some_and(|pod| {
                let is_in_namespace = match peer.get("namespaceSelector") {
                    Some(selector) => selects(selector, &self.namespaces[text(&pod["namespace"])]),
                    None => pod["namespace"] == *namespace,
                };
                is_in_namespace && selects(&peer["podSelector"], &pod["labels"])
            })
    }
}
