//! Says which policies allow or block a connection between any two pods or addresses of the cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use wire::{Ipv6Prefix, in_family};

use crate::compiler::{Compiler, no_room};
use crate::object::{NamedPort, Pod, Protocol};
use crate::spec::{Direction, Peers, Policy, Ports};

const PROTOCOLS: [Protocol; 3] = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];

/// The answer about one connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// The destination port that was asked for, such as `80/TCP`.
    pub port: Option<String>,
    /// Whether the connection is allowed. Without a port, whether it is allowed to any.
    pub is_allowed: bool,
    /// Whether the ends are a pod and its own node, which no policy separates.
    pub is_own_node: bool,
    /// The egress of the source.
    pub egress: Side,
    /// The ingress of the destination.
    pub ingress: Side,
}

/// What the policies of one end say.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Side {
    /// The pod as `NAMESPACE/NAME`, if the end is one.
    pub pod: Option<String>,
    /// The Node, if the end is one.
    pub node: Option<String>,
    /// Its address.
    pub address: IpAddr,
    /// The policies that isolate it.
    pub policies: Vec<Finding>,
    /// Whether all of those are only audited, so that everything passes.
    pub is_audited: bool,
}

/// What one isolating policy says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The policy as `NAMESPACE/NAME`.
    pub policy: String,
    /// Whether it allows the connection.
    pub allows: bool,
    /// The ports that it allows between these two ends.
    pub ports: Vec<String>,
    /// Why it is not enforced, and so allows nothing.
    pub problem: Option<String>,
}

#[derive(Clone, Copy)]
struct End<'a> {
    pod: Option<&'a Pod>,
    node: Option<&'a str>,
    address: IpAddr,
}

/// A range of ports of TCP, UDP or SCTP. `None` stands for all other protocols.
type Span = (Option<Protocol>, RangeInclusive<u16>);

impl Compiler {
    /// Explains a connection. An end is `NAMESPACE/NAME`, a name in the namespace `default`, or an address. The port is a
    /// number or a name, optionally with `/PROTOCOL`. The answer is that of the last compilation.
    pub fn explain(&self, from: &str, to: &str, port: Option<&str>) -> Result<Explanation, String> {
        self.explain_with(&[], from, to, port)
    }

    /// Like [`explain`](Self::explain), with more pods than the compiler has.
    pub fn explain_with(
        &self,
        more: &[Pod],
        from: &str,
        to: &str,
        port: Option<&str>,
    ) -> Result<Explanation, String> {
        let prefix = self.prefix_for([from, to])?;
        let from = self.end(from, more, prefix)?;
        let to = self.end(to, more, prefix)?;
        let port = port.map(|text| parse_port(text, to.pod)).transpose()?;
        let asked = match port {
            Some((protocol, number)) => vec![(Some(protocol), number..=number)],
            None => everything(),
        };

        let (egress, open) = self.side(Direction::Egress, [from, to], &asked);
        let (ingress, reachable) = self.side(Direction::Ingress, [from, to], &asked);

        let is_to_itself = from.address == to.address;
        let is_node_of = |node: End<'_>, pod: End<'_>| match (node.node, pod.pod) {
            (Some(node), Some(pod)) => pod.is_on(node),
            _ => false,
        };
        let is_own_node = is_node_of(from, to) || is_node_of(to, from);
        let is_open = |span: &Span| overlaps(span, &reachable);
        Ok(Explanation {
            port: port.map(|(protocol, number)| format!("{number}/{protocol}")),
            is_allowed: is_to_itself || is_own_node || open.iter().any(is_open),
            is_own_node,
            egress,
            ingress,
        })
    }

    /// Returns whether the rules of this node, as last compiled, drop a new connection between a client and a server.
    pub fn forbids(&self, addresses: [IpAddr; 2], protocol_number: u8, port: u16) -> bool {
        let [_, server] = addresses;
        if server.is_multicast() {
            return false;
        }

        let ends = addresses.map(|address| self.end_at(address, &[]));
        let protocol = PROTOCOLS
            .into_iter()
            .find(|protocol| protocol.number() == protocol_number);
        let asked = [(protocol, port..=port)];

        let sides = [(Direction::Egress, ends[0]), (Direction::Ingress, ends[1])];
        sides.into_iter().any(|(direction, end)| {
            let allocation = self.settings().families.allocation_of(end.address);
            let is_local = allocation.is_some_and(|address| self.own.contains_key(&address));
            is_local && self.side(direction, ends, &asked).1.is_empty()
        })
    }

    /// Returns the pods' IPv6 prefix if a connection between these ends uses IPv6.
    fn prefix_for(&self, ends: [&str; 2]) -> Result<Option<Ipv6Prefix>, String> {
        let families = self.settings().families;
        let given = Vec::from_iter(ends.iter().filter_map(|end| end.parse::<IpAddr>().ok()));
        match (
            given.iter().any(IpAddr::is_ipv4),
            given.iter().any(IpAddr::is_ipv6),
            families.prefix(),
        ) {
            (true, true, _) => {
                Err("one end is an IPv4 address, and the other an IPv6 address".to_owned())
            }
            (false, true, None) => {
                Err("the pods have no IPv6 addresses: give an IPv4 address".to_owned())
            }
            (false, is_ipv6, prefix) if is_ipv6 || !families.has_ipv4() => Ok(prefix),
            _ => Ok(None),
        }
    }

    /// Resolves a user's text to a pod, a node or a plain address. `more` has pods that the compiler does not know.
    fn end<'a>(
        &'a self,
        text: &str,
        more: &'a [Pod],
        prefix: Option<Ipv6Prefix>,
    ) -> Result<End<'a>, String> {
        let families = self.settings().families;
        if let Ok(address) = text.parse::<IpAddr>() {
            let allocation = families.allocation_of(address);
            if address.is_multicast() {
                return Err(
                    "policies do not decide about multicast: see 'weft status policy'".to_owned(),
                );
            }
            if allocation.is_some_and(|address| self.own.get(&address) == Some(&None)) {
                return Err(format!(
                    "the API server does not have the pod with the address {address}: see 'weft status policy'"
                ));
            }
            return Ok(self.end_at(address, more));
        }

        let (namespace, name) = pod_name(text);
        let key = format!("{namespace}/{name}");
        let pod = self.pod(&key).map(|pod| &**pod);
        let pod = pod.or_else(|| more.iter().find(|pod| pod.key() == key));
        let pod = pod.ok_or_else(|| {
            format!(
                "there is no running pod {key:?} in the pod network: use NAMESPACE/NAME or an IPv4 address; \
                 policies do not apply to pods with hostNetwork"
            )
        })?;

        // The address comes from the API, or else from this node's interfaces or from the pod's node.
        let mut own = self
            .own
            .iter()
            .filter(|(_, holder)| holder.as_deref() == Some(pod));
        let address = pod.address(families).or_else(|| Some(*own.next()?.0));
        let address = address.or_else(|| self.reported_address(pod));
        let address = address.ok_or_else(|| format!("the pod {key} has no address yet"))?;

        Ok(End {
            pod: Some(pod),
            node: None,
            address: in_family(address, prefix),
        })
    }

    /// Returns the pod or the node that has an address.
    fn end_at<'a>(&'a self, address: IpAddr, more: &'a [Pod]) -> End<'a> {
        let families = self.settings().families;
        let allocation = families.allocation_of(address);
        let pod = allocation.and_then(|allocation| {
            let known = self.directory.holder_of(allocation).map(|pod| &**pod);
            known.or_else(|| {
                more.iter()
                    .find(|pod| pod.address(families) == Some(allocation))
            })
        });

        let bridge_node = allocation.and_then(|address| self.bridges.get(&address));
        let mut nodes = self.nodes.iter().filter(|_| pod.is_none());
        let node = nodes.find(|(_, node)| {
            Some(*node) == bridge_node || node.of_family(address.is_ipv6()) == Some(address)
        });
        let node = node.map(|(name, _)| name.as_str());
        End { pod, node, address }
    }

    /// Returns what the policies of one end say, and the part of `asked` that they allow.
    fn side(
        &self,
        direction: Direction,
        [from, to]: [End<'_>; 2],
        asked: &[Span],
    ) -> (Side, Vec<Span>) {
        let (own, other) = match direction {
            Direction::Egress => (from, to),
            Direction::Ingress => (to, from),
        };
        let isolating = own.pod.into_iter().flat_map(|pod| {
            let all = self.policies_of(Some(pod.namespace()));
            all.filter(move |policy| policy.isolates(pod, direction))
        });

        let mut policies = Vec::new();
        let mut open = Vec::new();
        let mut is_enforced = false;
        for policy in isolating {
            is_enforced |= !policy.is_audited;
            let is_crowded_out = self.own.contains_key(&wire::embedded_ipv4(own.address))
                && self.crowded_out.contains(&policy.key);
            let problem = policy
                .problem
                .clone()
                .or_else(|| is_crowded_out.then(no_room));
            let (ports, mut spans) = match problem {
                Some(_) => Default::default(),
                None => self.allowed(policy, direction, other, to),
            };

            spans.retain(|span| overlaps(span, asked));
            policies.push(Finding {
                policy: policy.key.clone(),
                allows: !spans.is_empty(),
                ports: ports.into_iter().collect(),
                problem,
            });
            open.extend(spans);
        }

        // Without an enforced policy, everything passes. Where one port is asked for, only that port counts.
        if !is_enforced || asked.len() == 1 && !open.is_empty() {
            open = asked.to_vec();
        }

        let side = Side {
            pod: own.pod.map(|pod| pod.key().to_owned()),
            node: own.node.map(str::to_owned),
            address: own.address,
            is_audited: !policies.is_empty() && !is_enforced,
            policies,
        };
        (side, open)
    }

    /// Returns the ports that a policy allows with this peer, as text and as numbers.
    fn allowed(
        &self,
        policy: &Policy,
        direction: Direction,
        peer: End<'_>,
        to: End<'_>,
    ) -> (BTreeSet<String>, Vec<Span>) {
        let mut texts = BTreeSet::new();
        let mut spans = Vec::new();
        for rule in policy.rules(direction).unwrap_or_default() {
            if let Some(peers) = &rule.peers
                && !self.is_among(peer, peers, direction)
            {
                continue;
            }
            if rule.ports.is_empty() {
                return (["all ports".to_owned()].into(), everything());
            }

            for ports in &rule.ports {
                let before = spans.len();
                match ports {
                    Ports::All(protocol) => spans.push((Some(*protocol), 0..=u16::MAX)),
                    Ports::Range(protocol, range) => spans.push((Some(*protocol), range.clone())),
                    Ports::Named(port) => {
                        let numbers = to.pod.into_iter().flat_map(|pod| pod.numbers_of(port));
                        spans.extend(numbers.map(|number| (Some(port.protocol), number..=number)));
                    }
                }
                // A named port that the destination lacks is not listed.
                if spans.len() > before {
                    texts.insert(ports.to_string());
                }
            }
        }
        (texts, spans)
    }

    /// Returns whether the peers of a rule match one end of a connection.
    fn is_among(&self, end: End<'_>, peers: &Peers, direction: Direction) -> bool {
        let is_selected = |pod: &Pod| {
            let labels = self.directory.labels_of(pod.namespace());
            let mut all = peers.pods.iter();
            all.any(|peer| {
                peer.namespaces.contain(pod.namespace(), labels) && peer.pods.matches(&pod.labels)
            })
        };
        let Some(node) = end.node.filter(|_| direction == Direction::Ingress) else {
            return peers.has_address(end.address) || end.pod.is_some_and(is_selected);
        };

        // A node connects to pods from its address on the bridge.
        let node = &self.nodes[node];
        let range = self.settings().range;
        let prefix = self
            .settings()
            .families
            .prefix()
            .filter(|_| end.address.is_ipv6());
        match node
            .bridge
            .filter(|bridge| self.bridges.contains_key(bridge))
        {
            Some(bridge) => {
                let mut addresses = node
                    .of_family(prefix.is_some())
                    .into_iter()
                    .chain([in_family(bridge, prefix)]);
                addresses.any(|address| peers.has_address(address))
            }
            // That address is unknown, so it can be any in the pod range.
            None => {
                peers.has_subnet(prefix.map_or_else(|| range.into(), |prefix| prefix.cidr(range)))
            }
        }
    }
}

/// Returns the namespace and the name of an end that is not an address.
pub fn pod_name(text: &str) -> (&str, &str) {
    text.split_once('/').unwrap_or(("default", text))
}

fn everything() -> Vec<Span> {
    let protocols = PROTOCOLS.map(Some).into_iter().chain([None]);
    protocols.map(|protocol| (protocol, 0..=u16::MAX)).collect()
}

fn overlaps((protocol, range): &Span, others: &[Span]) -> bool {
    others.iter().any(|(other, ports)| {
        other == protocol && ports.start() <= range.end() && range.start() <= ports.end()
    })
}

fn parse_port(text: &str, destination: Option<&Pod>) -> Result<(Protocol, u16), String> {
    let invalid = || {
        format!(
            "invalid port {text:?}: use 1 to 65535 or a name, optionally with /TCP, /UDP or /SCTP"
        )
    };
    let (port, protocol) = match text.split_once('/') {
        Some((port, protocol)) => (port, Some(Protocol::named(protocol).ok_or_else(invalid)?)),
        None => (text, None),
    };

    if !port.contains(|c: char| c.is_ascii_alphabetic()) {
        let number = port.parse().ok().filter(|number| *number != 0);
        return Ok((protocol.unwrap_or_default(), number.ok_or_else(invalid)?));
    }

    let is_meant = |named: &NamedPort| {
        named.name == port && protocol.is_none_or(|given| given == named.protocol)
    };
    let mut named = destination.into_iter().flat_map(|pod| &pod.named_ports);
    let found = named
        .find(|(named, _)| is_meant(named))
        .map(|(port, number)| (port.protocol, *number));
    found.ok_or_else(|| format!("the destination has no port named {text:?}: give its number"))
}
