//! Translates one direction of a policy into a chain that accepts what it allows.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use crate::directory::Group;
use crate::nodes::Bridges;
use crate::object::NamedPort;
use crate::ruleset::{Element, Elements, Name, name_of, quoted};
use crate::spec::{Direction, Namespaces, Peers, PodPeer, Policy, Ports, Rule, merged};

/// A chain, and the sets that its rules name. Sets are named by their meaning, so policies share equal ones.
#[derive(Debug)]
pub(crate) struct PolicyChain {
    pub(crate) name: Name,
    pub(crate) rules: Arc<Vec<String>>,
    /// The rule by which a pod's chain calls this one.
    pub(crate) call: String,
    pub(crate) groups: BTreeMap<Name, Arc<Group>>,
    pub(crate) blocks: BTreeMap<Name, Elements>,
}

impl PolicyChain {
    /// Returns `None` if the policy allows nothing in this direction.
    pub(crate) fn new(policy: &Policy, direction: Direction, bridges: &Bridges) -> Option<Self> {
        let name = name_of(&format!("{direction}_policy"), &policy.key);
        let mut chain = Self {
            call: format!("jump {name} comment {}", quoted(&policy.key)),
            name,
            rules: Arc::default(),
            groups: BTreeMap::new(),
            blocks: BTreeMap::new(),
        };
        let mut rules = Vec::new();
        for rule in policy.rules(direction)? {
            let peers = match &rule.peers {
                Some(peers) => chain.match_peers(peers, direction, bridges),
                None => vec![String::new()],
            };
            if peers.is_empty() {
                continue;
            }
            let ports = rule.ports.iter().map(|ports| match ports {
                Ports::All(protocol) => format!("meta l4proto {} ", protocol.keyword()),
                Ports::Range(protocol, range) if range.len() == 1 => {
                    format!("{} dport {} ", protocol.keyword(), range.start())
                }
                Ports::Range(protocol, range) => {
                    format!(
                        "{} dport {}-{} ",
                        protocol.keyword(),
                        range.start(),
                        range.end()
                    )
                }
                Ports::Named(port) => {
                    let set = chain.add(destinations(policy, direction, rule, port));
                    format!("ip daddr . {} dport @{set} ", port.protocol.keyword())
                }
            });
            for port in ports.chain(rule.ports.is_empty().then(String::new)) {
                rules.extend(peers.iter().map(|peer| format!("{port}{peer}accept")));
            }
        }
        chain.rules = Arc::new(rules);
        (!chain.rules.is_empty()).then_some(chain)
    }

    /// Returns alternative matches for the other end of a connection.
    fn match_peers(
        &mut self,
        peers: &Peers,
        direction: Direction,
        bridges: &Bridges,
    ) -> Vec<String> {
        let mut sets = Vec::new();
        if !peers.pods.is_empty() {
            let peers = Some(peers.pods.clone());
            sets.push(self.add(Group { peers, port: None }));
        }
        if !peers.blocks.is_empty() {
            let mut blocks = peers.blocks.clone();
            if direction == Direction::Ingress {
                let nodes = bridges.iter().filter(|(_, node)| peers.has_address(**node));
                blocks.extend(nodes.map(|(bridge, _)| bridge.to_bits()..=bridge.to_bits()));
                blocks = merged(blocks);
            }
            let name = name_of("blocks", &blocks);
            let ranges = blocks.iter().map(|range| {
                Element::Range(Ipv4Addr::from(*range.start()), Ipv4Addr::from(*range.end()))
            });
            self.blocks
                .insert(Arc::clone(&name), Arc::new(ranges.collect()));
            sets.push(name);
        }
        let field = match direction {
            Direction::Ingress => "saddr",
            Direction::Egress => "daddr",
        };
        Vec::from_iter(sets.iter().map(|set| format!("ip {field} @{set} ")))
    }

    fn add(&mut self, group: Group) -> Name {
        let name = name_of(
            if group.port.is_some() {
                "ports"
            } else {
                "pods"
            },
            &group,
        );
        self.groups.insert(Arc::clone(&name), Arc::new(group));
        name
    }
}

/// Returns the pods to which a rule can allow connections, with their numbers for a named port.
fn destinations(policy: &Policy, direction: Direction, rule: &Rule, port: &NamedPort) -> Group {
    let peers = match direction {
        Direction::Ingress => Some(
            [PodPeer {
                namespaces: Namespaces::Named(policy.namespace.clone()),
                pods: policy.pods.clone(),
            }]
            .into(),
        ),
        Direction::Egress => {
            let peers = rule.peers.as_ref().filter(|peers| peers.blocks.is_empty());
            peers.map(|peers| peers.pods.clone())
        }
    };
    Group {
        peers,
        port: Some(port.clone()),
    }
}
