//! The NetworkPolicy of a pod.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use api::v1::flows::{End, Kind};
use policy::{Direction, Protocol};

use super::nodes::NodeBlocks;
use super::{Observed, note, ranges};

/// The labels that controllers give to a single pod or revision. A selector with them would not match the pod's
/// replacement.
const VOLATILE_LABELS: [&str; 10] = [
    "apps.kubernetes.io/pod-index",
    "batch.kubernetes.io/controller-uid",
    "batch.kubernetes.io/job-completion-index",
    "batch.kubernetes.io/job-name",
    "controller-revision-hash",
    "controller-uid",
    "job-name",
    "pod-template-generation",
    "pod-template-hash",
    "statefulset.kubernetes.io/pod-name",
];

/// The length to which the name of a policy is cut.
const NAME_BYTES_MAX: usize = 200;

/// The pods of one workload.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Selector<'a> {
    namespace: &'a str,
    labels: BTreeMap<&'a str, &'a str>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Peer<'a> {
    Pods(Selector<'a>),
    Nodes,
    Address(IpAddr),
}

/// Where a policy differs from the traffic.
#[derive(Default)]
struct Caveats {
    /// The pods that the policy matches by address, because they have no known labels.
    unlabelled_pods: BTreeSet<String>,
    /// The connections with nodes that the policy leaves out.
    unmatched_nodes: BTreeSet<String>,
}

impl<'a> Selector<'a> {
    /// Returns `None` for a pod without labels, because an empty selector means all pods.
    pub(super) fn of(end: &'a End) -> Option<Self> {
        let (namespace, _) = end.name.split_once('/').filter(|_| end.kind == Kind::Pod)?;
        let all = BTreeMap::from_iter(end.labels.iter().map(|(key, value)| (&**key, &**value)));
        let mut labels = all.clone();
        labels.retain(|key, _| !VOLATILE_LABELS.contains(key));

        // Volatile labels are used only if the pod has no others.
        let labels = [labels, all]
            .into_iter()
            .find(|labels| !labels.is_empty())?;
        Some(Self { namespace, labels })
    }

    pub(super) fn selects(&self, end: &End) -> bool {
        let namespace = end
            .name
            .split_once('/')
            .filter(|_| end.kind == Kind::Pod)
            .map(|(namespace, _)| namespace);
        let has_label = |(key, value): (&&str, &&str)| {
            end.labels.get(*key).is_some_and(|actual| actual == value)
        };
        namespace == Some(self.namespace) && self.labels.iter().all(has_label)
    }

    fn yaml(&self) -> String {
        let labels = self
            .labels
            .iter()
            .map(|(key, value)| format!("{}: {}", quoted(key), quoted(value)));
        format!("{{matchLabels: {{{}}}}}", Vec::from_iter(labels).join(", "))
    }
}

/// Returns a YAML string, in which everything but plain ASCII is escaped.
fn quoted(text: &str) -> String {
    let escape = |c: char| match c {
        ' '..='~' if !"\"\\".contains(c) => c.to_string(),
        other => format!("\\U{:08x}", u32::from(other)),
    };
    format!("\"{}\"", String::from_iter(text.chars().map(escape)))
}

/// Returns the NetworkPolicy for the pods of the subject's workload.
pub(super) fn policy(
    subject: &End,
    selector: &Selector<'_>,
    observed: &[(Direction, Vec<Observed<'_>>); 2],
    node_blocks: &NodeBlocks,
    notes: &mut Vec<String>,
) -> String {
    let name = subject.name.rsplit('/').next().unwrap_or_default();
    let name = format!("observed-{name}");
    let mut yaml = format!(
        "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata:\n  name: {}\n  namespace: {}\nspec:\n  podSelector: {}\n  policyTypes: [Ingress, Egress]\n",
        quoted(name[..name.floor_char_boundary(NAME_BYTES_MAX)].trim_end_matches(['-', '.'])),
        quoted(selector.namespace),
        selector.yaml(),
    );

    let mut caveats = Caveats::default();
    for (direction, connections) in observed {
        let peers = ports_by_peer(connections, *direction, node_blocks, &mut caveats);
        let field = match direction {
            Direction::Ingress => "from",
            Direction::Egress => "to",
        };
        yaml += &format!(
            "  {direction}:{}\n",
            if peers.is_empty() { " []" } else { "" }
        );

        for (peer, ports) in peers {
            let items = match peer {
                Peer::Nodes => node_blocks.yaml(*direction),
                Peer::Address(address) => format!(
                    "    - ipBlock: {{cidr: \"{address}/{}\"}}\n",
                    if address.is_ipv6() { 128 } else { 32 }
                ),
                Peer::Pods(pods) if pods.namespace == selector.namespace => {
                    format!("    - podSelector: {}\n", pods.yaml())
                }
                Peer::Pods(pods) => format!(
                    "    - namespaceSelector: {{matchLabels: {{kubernetes.io/metadata.name: {}}}}}\n      podSelector: {}\n",
                    quoted(pods.namespace),
                    pods.yaml()
                ),
            };

            yaml += &format!("  - {field}:\n{items}    ports:\n");
            for (protocol, first, last) in ranges(&ports) {
                let end = (first < last).then(|| format!(", endPort: {last}"));
                yaml += &format!(
                    "    - {{protocol: {protocol}, port: {first}{}}}\n",
                    end.unwrap_or_default()
                );
            }
        }
    }

    notes.push("Each selector also covers the other pods that have its labels.".to_owned());
    note(
        notes,
        "These pods have no known labels, so whoever has their address is allowed",
        &caveats.unlabelled_pods,
    );
    note(
        notes,
        "Left out, because a lasting rule can match a node only by the subnet of its INTERNAL-IP",
        &caveats.unmatched_nodes,
    );
    yaml
}

/// Returns the peers that stand for the other ends of the connections, each with its ports.
fn ports_by_peer<'a>(
    connections: &[Observed<'a>],
    direction: Direction,
    node_blocks: &NodeBlocks,
    caveats: &mut Caveats,
) -> BTreeMap<Peer<'a>, BTreeSet<(Protocol, u16)>> {
    let mut peers = BTreeMap::<_, BTreeSet<_>>::new();
    for &(end, (protocol, port)) in connections {
        let mut allow = |peer| peers.entry(peer).or_default().insert((protocol, port));
        if let Some(selector) = Selector::of(end) {
            allow(Peer::Pods(selector));
            continue;
        }

        if end.kind == Kind::Pod {
            caveats.unlabelled_pods.insert(end.name.clone());
        }
        for &address in &end.addresses {
            if !end.is_node {
                allow(Peer::Address(address));
            } else if node_blocks.matches(address, direction) {
                allow(Peer::Nodes);
            } else {
                let connection = format!("{} {port}/{}", end.name, protocol.keyword());
                caveats.unmatched_nodes.insert(connection);
            }
        }
    }
    peers
}
