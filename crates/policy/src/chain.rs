//! Translates one direction of a policy into a chain that accepts what it allows.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::sync::Arc;

use wire::{Ipv6Prefix, in_family};

use crate::directory::Group;
use crate::nodes::{Bridges, NodeAddresses};
use crate::object::NamedPort;
use crate::ruleset::{Element, Name, Set, SetKind, ipv6_name, name_of, quoted};
use crate::spec::{
    Addresses, Direction, Namespaces, Peers, PodPeer, Policy, Ports, Rule, merged, number_of,
};

/// A chain, and the sets that its rules name. Sets are named by their meaning, so policies share equal ones.
#[derive(Debug)]
pub(crate) struct PolicyChain {
    pub(crate) name: Name,
    pub(crate) rules: Arc<Vec<String>>,
    /// The rule by which a pod's chain calls this one.
    pub(crate) call: String,
    /// The sets of selected pods that the rules use, by name.
    pub(crate) groups: BTreeMap<Name, Arc<Group>>,
    /// The sets of address ranges (`ipBlock`) that the rules use, by name.
    pub(crate) blocks: BTreeMap<Name, Set>,
    /// The pods' IPv6 prefix. If there is one, each group has a second set with the derived IPv6 addresses.
    pub(crate) prefix: Option<Ipv6Prefix>,
}

/// A condition of a rule: its text, and whether it is about IPv6, if it is about addresses.
type Match = (String, Option<bool>);

impl PolicyChain {
    /// Returns `None` if the policy allows nothing in this direction.
    pub(crate) fn new(
        policy: &Policy,
        direction: Direction,
        bridges: &Bridges,
        prefix: Option<Ipv6Prefix>,
    ) -> Option<Self> {
        let name = name_of(&format!("{direction}_policy"), &policy.key);
        let mut chain = Self {
            call: format!("jump {name} comment {}", quoted(&policy.key)),
            name,
            rules: Arc::default(),
            groups: BTreeMap::new(),
            blocks: BTreeMap::new(),
            prefix,
        };

        let mut rules = Vec::new();
        for rule in policy.rules(direction)? {
            let peers = match &rule.peers {
                Some(peers) => chain.match_peers(peers, direction, bridges),
                None => vec![Match::default()],
            };
            if peers.is_empty() {
                continue;
            }

            let ports = rule.ports.iter().flat_map(|ports| {
                let text = match ports {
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
                        let group = destinations(policy, direction, rule, port);
                        return chain.match_group(
                            group,
                            &format!("daddr . {} dport", port.protocol.keyword()),
                        );
                    }
                };
                vec![(text, None)]
            });

            for (port, port_family) in ports.chain(rule.ports.is_empty().then(Match::default)) {
                // A rule cannot match addresses of both families.
                let peers = peers.iter().filter(|(_, peer_family)| {
                    port_family.is_none() || peer_family.is_none() || port_family == *peer_family
                });
                rules.extend(peers.map(|(peer, _)| format!("{port}{peer}accept")));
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
    ) -> Vec<Match> {
        let field = match direction {
            Direction::Ingress => "saddr",
            Direction::Egress => "daddr",
        };
        let mut matches = Vec::new();
        if !peers.pods.is_empty() {
            let peers = Some(peers.pods.clone());
            matches = self.match_group(Group { peers, port: None }, field);
        }

        // The blocks of IPv4 come first, and then those of IPv6 if the pods have it.
        for prefix in [None].into_iter().chain(self.prefix.map(Some)) {
            let is_ipv6 = prefix.is_some();
            let mut blocks = peers.blocks(is_ipv6).to_vec();
            if blocks.is_empty() {
                continue;
            }

            // A node connects from its bridge address, so a block that admits its Node admits that address too.
            if direction == Direction::Ingress {
                let is_admitted = |node: &NodeAddresses| {
                    node.of_family(is_ipv6)
                        .is_some_and(|address| peers.has_address(address))
                };
                for (&bridge, _) in bridges.iter().filter(|(_, node)| is_admitted(node)) {
                    let number = number_of(in_family(bridge, prefix));
                    blocks.push(number..=number);
                }
                blocks = merged(blocks);
            }

            let (name, set) = block_set(&blocks, is_ipv6);
            matches.push(lookup(field, &name, is_ipv6));
            self.blocks.insert(name, set);
        }
        matches
    }

    /// Returns one match for each address family.
    fn match_group(&mut self, group: Group, field: &str) -> Vec<Match> {
        let name = self.add(group);
        let mut matches = vec![lookup(field, &name, false)];
        if self.prefix.is_some() {
            matches.push(lookup(field, &ipv6_name(&name), true));
        }
        matches
    }

    fn add(&mut self, group: Group) -> Name {
        let name = group_name(&group);
        self.groups.insert(Arc::clone(&name), Arc::new(group));
        name
    }
}

/// Returns the set that has these addresses, and its name.
pub(crate) fn block_set(blocks: &[Addresses], is_ipv6: bool) -> (Name, Set) {
    let ends = blocks.iter().map(|range| [*range.start(), *range.end()]);
    let (name, kind, elements) = if is_ipv6 {
        let ranges = ends.map(|ends| Element::Ipv6Range(Arc::new(ends.map(Ipv6Addr::from_bits))));
        ("blocks6", SetKind::Ipv6Ranges, ranges.collect())
    } else {
        let ranges =
            ends.map(|[first, last]| Element::Range((first as u32).into(), (last as u32).into()));
        ("blocks", SetKind::Ranges, ranges.collect())
    };
    let elements = Arc::new(elements);
    (name_of(name, &blocks), Set { kind, elements })
}

/// Returns the name of a group's set.
pub(crate) fn group_name(group: &Group) -> Name {
    let kind = if group.port.is_some() {
        "ports"
    } else {
        "pods"
    };
    name_of(kind, group)
}

/// Returns the condition that a header field is in a set.
fn lookup(field: &str, set: &str, is_ipv6: bool) -> Match {
    let family = if is_ipv6 { "ip6" } else { "ip" };
    (format!("{family} {field} @{set} "), Some(is_ipv6))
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
            let peers = rule.peers.as_ref().filter(|peers| !peers.has_blocks());
            peers.map(|peers| peers.pods.clone())
        }
    };
    Group {
        peers,
        port: Some(port.clone()),
    }
}
