//! A NetworkPolicy: its `spec`, checked and in one normal form.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use serde::Deserialize;
use serde_json::Value;
use wire::Cidr;

use crate::labels::PackedLabels;
use crate::limits::{BLOCKS_MAX, PORTS_MAX, SELECTORS_MAX};
use crate::object::{NamedPort, Pod, PolicyObject, Protocol};
use crate::selector::{Selector, SelectorSpec};

/// How much of a parser's message is kept, in characters.
const MESSAGE_CHARS_MAX: usize = 200;

/// The direction of a connection, as the isolated pod sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub enum Direction {
    /// Connections to the pod.
    Ingress,
    /// Connections from the pod.
    Egress,
}

impl Direction {
    /// Both directions, in the order in which a connection meets them.
    pub const BOTH: [Self; 2] = [Self::Egress, Self::Ingress];
}

impl fmt::Display for Direction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ingress => "ingress",
            Self::Egress => "egress",
        })
    }
}

/// A NetworkPolicy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// `NAMESPACE/NAME`.
    pub(crate) key: String,
    pub(crate) namespace: String,
    pub(crate) pods: Selector,
    /// The rules of each direction in which it isolates its pods.
    ingress: Option<Vec<Rule>>,
    egress: Option<Vec<Rule>>,
    /// Why the policy's rules were rejected. It then isolates its pods and allows nothing.
    pub(crate) problem: Option<String>,
    /// Whether the policy is in audit mode, in which connections are logged and not dropped. A direction of a pod is
    /// audited only if all policies that isolate it are.
    pub(crate) is_audited: bool,
}

/// Connections that a policy allows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rule {
    /// The other end; any address if absent.
    pub(crate) peers: Option<Peers>,
    /// The destination ports; every protocol if empty.
    pub(crate) ports: Vec<Ports>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Peers {
    pub(crate) pods: BTreeSet<PodPeer>,
    /// For IPv4 and for IPv6, ascending ranges of addresses that neither overlap nor touch.
    blocks: [Vec<Addresses>; 2],
}

/// A range of addresses of one family, as numbers.
pub(crate) type Addresses = RangeInclusive<u128>;

/// The selected pods of the selected namespaces.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PodPeer {
    pub(crate) namespaces: Namespaces,
    pub(crate) pods: Selector,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Namespaces {
    Named(String),
    Selected(Selector),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Ports {
    All(Protocol),
    Range(Protocol, RangeInclusive<u16>),
    Named(NamedPort),
}

impl Peers {
    pub(crate) fn of_pods(pods: PodPeer) -> Self {
        Self {
            pods: [pods].into(),
            blocks: Default::default(),
        }
    }

    /// Returns the addresses in some subnets, of which there is at most one for each family.
    pub(crate) fn of_blocks(subnets: impl IntoIterator<Item = Cidr>) -> Self {
        let mut peers = Self::default();
        for subnet in subnets {
            peers.blocks[usize::from(subnet.is_ipv6())] = vec![addresses_of(subnet)];
        }
        peers
    }

    pub(crate) fn blocks(&self, is_ipv6: bool) -> &[Addresses] {
        &self.blocks[usize::from(is_ipv6)]
    }

    pub(crate) fn has_blocks(&self) -> bool {
        self.blocks.iter().any(|blocks| !blocks.is_empty())
    }

    /// Returns whether one of the blocks contains a whole subnet.
    pub(crate) fn has_subnet(&self, subnet: Cidr) -> bool {
        self.has_block_with(subnet.is_ipv6(), &addresses_of(subnet))
    }

    /// Returns whether one of the blocks contains this address.
    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        self.has_block_with(
            address.is_ipv6(),
            &(number_of(address)..=number_of(address)),
        )
    }

    fn has_block_with(&self, is_ipv6: bool, addresses: &Addresses) -> bool {
        let blocks = self.blocks(is_ipv6);
        let at = blocks.partition_point(|block| block.end() < addresses.end());
        blocks
            .get(at)
            .is_some_and(|block| block.start() <= addresses.start())
    }
}

impl Namespaces {
    /// Returns whether a namespace is among them. No selector matches one whose labels have not arrived yet.
    pub(crate) fn contain(&self, name: &str, labels: Option<&PackedLabels>) -> bool {
        match self {
            Self::Named(own) => own == name,
            Self::Selected(selector) => labels.is_some_and(|labels| selector.matches(labels)),
        }
    }
}

impl fmt::Display for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All(protocol) => write!(f, "{protocol}"),
            Self::Range(protocol, range) if range.len() == 1 => {
                write!(f, "{}/{protocol}", range.start())
            }
            Self::Range(protocol, range) => {
                write!(f, "{}-{}/{protocol}", range.start(), range.end())
            }
            Self::Named(NamedPort { protocol, name }) => write!(f, "{name}/{protocol}"),
        }
    }
}

/// An unknown field could restrict what a rule allows, so these types refuse it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Spec {
    pod_selector: Option<SelectorSpec>,
    ingress: Option<Vec<RuleSpec>>,
    egress: Option<Vec<RuleSpec>>,
    #[serde(rename = "policyTypes")]
    _types: Option<Vec<Direction>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RuleSpec {
    #[serde(alias = "to")]
    from: Option<Vec<PeerSpec>>,
    ports: Option<Vec<PortSpec>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct PeerSpec {
    pod_selector: Option<SelectorSpec>,
    namespace_selector: Option<SelectorSpec>,
    ip_block: Option<BlockSpec>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BlockSpec {
    cidr: String,
    except: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct PortSpec {
    protocol: Option<Protocol>,
    port: Option<NumberOrName>,
    end_port: Option<u16>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "a port must be a name or a number up to 65535")]
enum NumberOrName {
    Number(u16),
    Name(String),
}

impl PolicyObject {
    /// Returns the policy. One that cannot be understood isolates its pods and allows nothing.
    pub fn policy(self) -> Policy {
        Policy {
            is_audited: self.metadata.is_audited(),
            ..Policy::new(self.metadata.namespace, &self.metadata.name, &self.spec)
        }
    }
}

impl Policy {
    pub(crate) fn new(namespace: String, name: &str, spec: &Value) -> Self {
        // The pod selector and the policy types are parsed separately from the rules, so that a policy with invalid
        // rules still isolates. If they are invalid too, the policy selects all pods of its namespace, or both
        // directions.
        let pods = SelectorSpec::deserialize(&spec["podSelector"]).unwrap_or_default();
        let has_egress = spec["egress"]
            .as_array()
            .is_some_and(|rules| !rules.is_empty());
        let types = match Option::<Vec<Direction>>::deserialize(&spec["policyTypes"]) {
            Ok(Some(types)) if !types.is_empty() => types,
            Ok(_) if !has_egress => vec![Direction::Ingress],
            Ok(_) | Err(_) => Direction::BOTH.into(),
        };

        let (rules, problem) = match parse_rules(&namespace, spec) {
            Ok(rules) => (rules, None),
            Err(why) => (
                Default::default(),
                Some(why.chars().take(MESSAGE_CHARS_MAX).collect()),
            ),
        };
        let [ingress, egress] = rules;
        Self {
            key: format!("{namespace}/{name}"),
            namespace,
            pods: pods.into(),
            ingress: types.contains(&Direction::Ingress).then_some(ingress),
            egress: types.contains(&Direction::Egress).then_some(egress),
            problem,
            is_audited: false,
        }
    }

    /// Returns a policy that has only these rules. The caller decides which interfaces it applies to.
    pub(crate) fn of_rules(key: String, direction: Direction, rules: Vec<Rule>) -> Self {
        let (ingress, egress) = match direction {
            Direction::Ingress => (Some(rules), None),
            Direction::Egress => (None, Some(rules)),
        };
        Self {
            key,
            namespace: String::new(),
            pods: Selector::default(),
            ingress,
            egress,
            problem: None,
            is_audited: false,
        }
    }

    /// Returns the rules of a direction, or `None` if the policy does not isolate in it.
    pub(crate) fn rules(&self, direction: Direction) -> Option<&[Rule]> {
        match direction {
            Direction::Ingress => self.ingress.as_deref(),
            Direction::Egress => self.egress.as_deref(),
        }
    }

    /// Returns whether it admits connections by an `ipBlock`.
    pub(crate) fn has_ingress_block(&self) -> bool {
        let mut peers = self.ingress.iter().flatten().flat_map(|rule| &rule.peers);
        peers.any(Peers::has_blocks)
    }

    pub(crate) fn isolates(&self, pod: &Pod, direction: Direction) -> bool {
        self.rules(direction).is_some()
            && pod.namespace() == self.namespace
            && self.pods.matches(&pod.labels)
    }
}

/// Returns the ingress and the egress rules.
fn parse_rules(namespace: &str, spec: &Value) -> Result<[Vec<Rule>; 2], String> {
    let spec = Option::<Spec>::deserialize(spec).map_err(|error| error.to_string())?;
    let Some(spec) = spec else {
        return Ok(Default::default());
    };

    Selector::from(spec.pod_selector.unwrap_or_default()).check_size()?;
    let both = [spec.ingress, spec.egress].map(Option::unwrap_or_default);
    check_size(&both)?;

    let [ingress, egress] = both.map(|rules| {
        let parsed = rules.into_iter().map(|rule| rule.parse(namespace));
        parsed.collect::<Result<Vec<Rule>, String>>()
    });
    Ok([ingress?, egress?])
}

fn check_size(rules: &[Vec<RuleSpec>; 2]) -> Result<(), String> {
    let rules = || rules.iter().flatten();
    let peers = || rules().flat_map(|rule| &rule.from).flatten();
    let ports = rules().map(|rule| rule.ports.as_ref().map_or(0, Vec::len).max(1));
    let blocks = peers().flat_map(|peer| &peer.ip_block);
    let blocks = blocks.map(|block| 1 + block.except.as_ref().map_or(0, Vec::len));
    let selectors = peers().filter(|peer| peer.ip_block.is_none());

    for (count, most, what) in [
        (ports.sum(), PORTS_MAX, "rules and ports"),
        (blocks.sum(), BLOCKS_MAX, "CIDRs"),
        (selectors.count(), SELECTORS_MAX, "peers with selectors"),
    ] {
        if count > most {
            return Err(format!("it has {count} {what}, and the limit is {most}"));
        }
    }
    Ok(())
}

impl RuleSpec {
    fn parse(self, namespace: &str) -> Result<Rule, String> {
        let peers = self.from.filter(|peers| !peers.is_empty());
        let ports = self.ports.into_iter().flatten().map(PortSpec::parse);
        Ok(Rule {
            peers: peers
                .map(|peers| parse_peers(peers, namespace))
                .transpose()?,
            ports: ports.collect::<Result<_, _>>()?,
        })
    }
}

fn parse_peers(specs: Vec<PeerSpec>, namespace: &str) -> Result<Peers, String> {
    let mut peers = Peers::default();
    let checked = |spec: SelectorSpec| {
        let selector = Selector::from(spec);
        selector.check_size().map(|()| selector)
    };

    for spec in specs {
        let has_selector = spec.pod_selector.is_some() || spec.namespace_selector.is_some();
        if has_selector == spec.ip_block.is_some() {
            return Err("a peer must have either selectors or an ipBlock".to_owned());
        }

        if let Some(block) = spec.ip_block {
            let (is_ipv6, ranges) = block.parse()?;
            peers.blocks[usize::from(is_ipv6)].extend(ranges);
            continue;
        }
        peers.pods.insert(PodPeer {
            namespaces: match spec.namespace_selector {
                Some(selector) => Namespaces::Selected(checked(selector)?),
                None => Namespaces::Named(namespace.to_owned()),
            },
            pods: checked(spec.pod_selector.unwrap_or_default())?,
        });
    }

    peers.blocks = peers.blocks.map(merged);
    Ok(peers)
}

impl BlockSpec {
    /// Returns whether it is of IPv6, and its addresses.
    fn parse(self) -> Result<(bool, Vec<Addresses>), String> {
        let parse = |text: &String| {
            text.parse::<Cidr>()
                .map_err(|_| format!("{text:?} is not a valid CIDR"))
        };
        let mut holes: Vec<Cidr> = self
            .except
            .iter()
            .flatten()
            .map(parse)
            .collect::<Result<_, _>>()?;
        let cidr = parse(&self.cidr)?;
        holes.retain(|hole| hole.is_ipv6() == cidr.is_ipv6());
        let holes = merged(holes.into_iter().map(addresses_of).collect());
        let whole = addresses_of(cidr);

        // `next` is the first address behind the holes so far, or `None` if they reach the end of the address space.
        let mut ranges = Vec::new();
        let mut next = Some(*whole.start());
        for hole in holes {
            let Some(start) = next else { break };
            if let Some(end) = hole.start().checked_sub(1) {
                ranges.push(start..=end.min(*whole.end()));
            }
            next = hole.end().checked_add(1).map(|after| after.max(start));
        }
        if let Some(start) = next {
            ranges.push(start..=*whole.end());
        }

        ranges.retain(|range| !range.is_empty());
        Ok((cidr.is_ipv6(), ranges))
    }
}

/// Returns the addresses of a subnet.
pub(crate) fn addresses_of(cidr: impl Into<Cidr>) -> Addresses {
    let cidr: Cidr = cidr.into();
    let all = if cidr.is_ipv6() {
        u128::MAX
    } else {
        u32::MAX.into()
    };
    let host_mask = all.unbounded_shr(cidr.prefix_len().into());
    let address = number_of(cidr.address());
    address & !host_mask..=address | host_mask
}

pub(crate) fn number_of(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// Sorts ranges, and joins those that overlap or touch.
pub(crate) fn merged(mut ranges: Vec<Addresses>) -> Vec<Addresses> {
    ranges.sort_by_key(|range| *range.start());
    ranges.dedup_by(|next, last| {
        let touches = *next.start() <= last.end().saturating_add(1);
        if touches {
            *last = *last.start()..=*last.end().max(next.end());
        }
        touches
    });
    ranges
}

impl PortSpec {
    fn parse(self) -> Result<Ports, String> {
        let protocol = self.protocol.unwrap_or_default();
        match (self.port, self.end_port) {
            (None, None) => Ok(Ports::All(protocol)),
            (Some(NumberOrName::Name(name)), None) => {
                Ok(Ports::Named(NamedPort { protocol, name }))
            }
            (Some(NumberOrName::Number(first)), last) if last.is_none_or(|last| last >= first) => {
                Ok(Ports::Range(protocol, first..=last.unwrap_or(first)))
            }
            _ => Err("an endPort needs a numeric port that is not above it".to_owned()),
        }
    }
}
