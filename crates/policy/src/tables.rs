//! The layout of the two tables, and the chains of each pod (docs/internals/network-policy.md).

mod ipv6;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use wire::{Cidr, Ipv6Prefix};

use crate::blocked::{LOG_GROUP, PACKETS_PER_SECOND_MAX, forged_prefix, isolated_prefix};
use crate::local::{Interface, LocalPod};
use crate::ruleset::{
    Chain, Element, Name, Ruleset, Set, SetKind, Table, ipv6_name, name_of, quoted,
};
use crate::settings::Settings;
use crate::spec::{Direction, addresses_of};

const ESTABLISHED: &str = "ct state established,related accept";
/// Every socket receives this group without joining it, so it is treated as a broadcast, except for IGMP.
const ALL_HOSTS: &str = "ip daddr 224.0.0.1 ip protocol != 2 counter drop";
const DROP: &str = "counter drop";

/// Returns the ruleset in which isolated pods get no new connections. It needs nothing from the API server.
pub fn closed<'a>(
    settings: &Settings,
    pods: impl Iterator<Item = &'a LocalPod> + Clone,
    has_bridge_netfilter: bool,
) -> Ruleset {
    let mut layout = Layout::new(settings, has_bridge_netfilter);
    for pod in pods.clone() {
        layout.add_pod(pod, &pod.addresses_among(pods.clone()), |_| Vec::new());
    }
    layout.ruleset
}

/// A ruleset under construction.
pub(crate) struct Layout {
    pub(crate) ruleset: Ruleset,
    has_bridge_netfilter: bool,
    prefix: Option<Ipv6Prefix>,
    /// The keys of each verdict map. A key must not have two chains.
    keys: BTreeSet<(String, String)>,
}

impl Layout {
    /// Returns the parts that exist without any pod.
    pub(crate) fn new(settings: &Settings, has_bridge_netfilter: bool) -> Self {
        let (mut inet, mut bridge) = (Table::default(), Table::default());
        let verdict = if settings.allows_multicast {
            "accept"
        } else {
            DROP
        };
        let multicast = format!("ip daddr 224.0.0.0/4 {verdict}");
        let to_many = ["ip daddr @broadcasts counter drop", ALL_HOSTS, &multicast];
        let prefix = settings.families.prefix();
        let to_many_ipv6 = Vec::from_iter(prefix.into_iter().flat_map(|_| ipv6::to_many(verdict)));
        let rules = to_many.iter().map(|rule| ("ip", *rule));
        let rules = rules.chain(to_many_ipv6.iter().map(|rule| ("ip6", rule.as_str())));
        inet.chain("to_many", None, rules.clone().map(|(_, rule)| rule));
        bridge.chain(
            "to_many",
            None,
            rules.map(|(family, rule)| format!("ether type {family} {rule}")),
        );
        for direction in Direction::BOTH.into_iter().filter(|_| prefix.is_some()) {
            let (kind, elements) = (SetKind::ChainsByIpv6Address, Arc::default());
            inet.sets
                .insert(ipv6_name(&direction.to_string()), Set { kind, elements });
        }
        add_base_chains(&mut inet, &mut bridge, settings);
        for (table, maps, kind) in [
            (&mut inet, ["egress", "ingress"], SetKind::ChainsByAddress),
            (&mut bridge, ["from_pod", "to_pod"], SetKind::ChainsByPort),
        ] {
            let elements = Arc::default;
            table.sets.extend(maps.map(|name| {
                (
                    name.into(),
                    Set {
                        kind,
                        elements: elements(),
                    },
                )
            }));
            let elements = Arc::new([Element::Address(Ipv4Addr::BROADCAST)].into());
            table.sets.insert(
                "broadcasts".into(),
                Set {
                    kind: SetKind::Addresses,
                    elements,
                },
            );
        }
        Self {
            ruleset: Ruleset { inet, bridge },
            has_bridge_netfilter,
            prefix,
            keys: BTreeSet::new(),
        }
    }

    /// Adds the chains of a pod's interface. `own` has the addresses of all its interfaces, and `calls` returns the rules that
    /// call the chains of its policies.
    pub(crate) fn add_pod(
        &mut self,
        pod: &LocalPod,
        own: &BTreeSet<Ipv4Addr>,
        calls: impl Fn(Direction) -> Vec<String>,
    ) {
        let Interface {
            port, addresses, ..
        } = &pod.interface;
        for cidr in addresses.iter().filter(|cidr| cidr.prefix_len() < 31) {
            let broadcast = Element::Address(Ipv4Addr::from(*addresses_of(*cidr).end() as u32));
            self.ruleset.inet.insert("broadcasts", broadcast.clone());
            self.ruleset.bridge.insert("broadcasts", broadcast);
        }
        let derived = self
            .prefix
            .map(|prefix| Vec::from_iter(own.iter().map(|it| prefix.address(*it))));
        let derived = derived.as_deref();
        let identity = (pod.interface.pod.as_ref().map(|it| &it.uid), port);
        let name = |prefix: &str| name_of(prefix, &identity);
        for &direction in pod.isolation.keys() {
            let chain = name(&format!("{direction}_pod"));
            let rules = policy_rules(pod, (own, derived), direction, calls(direction));
            self.ruleset.inet.own_chain(&chain, rules);
            for cidr in addresses {
                self.map(
                    false,
                    &direction.to_string(),
                    cidr.address().to_string(),
                    &chain,
                );
                if let Some(address) = self.prefix.map(|it| it.address(cidr.address())) {
                    self.map(
                        false,
                        &ipv6_name(&direction.to_string()),
                        address.to_string(),
                        &chain,
                    );
                }
            }
        }
        // Without br_netfilter, bridged packets would pass no policy.
        let (from, to) = if self.has_bridge_netfilter || pod.isolation.is_empty() {
            (
                if pod.is_exempt {
                    pod.is_isolated(Direction::Egress).then(|| match derived {
                        Some(_) => ipv6::without_link_local_traffic(),
                        None => vec![format!("ether type ip6 {DROP}")],
                    })
                } else {
                    Some(sender_rules(pod, own, derived))
                },
                pod.is_isolated(Direction::Ingress)
                    .then(|| receiver_rules(pod, own, derived)),
            )
        } else {
            (Some(vec![DROP.to_owned()]), Some(vec![DROP.to_owned()]))
        };
        for (map, rules) in [("from_pod", from), ("to_pod", to)] {
            if let Some(rules) = rules {
                let chain = name(map);
                self.ruleset.bridge.own_chain(&chain, rules);
                self.map(true, map, quoted(port), &chain);
            }
        }
    }

    fn map(&mut self, is_of_bridge: bool, map: &str, key: String, chain: &Name) {
        let Ruleset { inet, bridge } = &mut self.ruleset;
        if self.keys.insert((map.to_owned(), key.clone())) {
            let table = if is_of_bridge { bridge } else { inet };
            table.insert(map, Element::Goto(Arc::new((key, Arc::clone(chain)))));
        }
    }
}

/// Each direction has base chains of its own, because `accept` ends only one base chain.
fn add_base_chains(inet: &mut Table, bridge: &mut Table, settings: &Settings) {
    let (name, range) = (&settings.bridge, Cidr::from(settings.range).network());
    let forged = |family, range: Cidr| {
        format!("iifname != \"{name}\" oifname \"{name}\" {family} saddr {range} {DROP}")
    };
    let ipv6_range = settings
        .families
        .prefix()
        .map(|it| it.cidr(settings.range).network());
    let forged = [forged("ip", range)]
        .into_iter()
        .chain(ipv6_range.map(|it| forged("ip6", it)));
    // Returns the rules that lead new connections to the chains of their pods.
    let dispatch = |condition: &str, field: &str, map: &str| {
        let ipv4 = [
            ESTABLISHED.to_owned(),
            format!("{condition}ip {field} vmap @{map}"),
        ];
        let ipv6 = [
            ipv6::NEIGHBOUR_DISCOVERY.to_owned(),
            format!("{condition}ip6 {field} vmap @{}", ipv6_name(map)),
        ];
        ipv4.into_iter()
            .chain(ipv6.into_iter().filter(|_| ipv6_range.is_some()))
    };
    let egress = || dispatch("", "saddr", "egress");
    inet.chain(
        "egress_forward",
        Some("forward priority -6"),
        forged.chain(egress()),
    );
    inet.chain(
        "ingress_forward",
        Some("forward priority -5"),
        dispatch("", "daddr", "ingress"),
    );
    // IPVS sends the packets of Services through the output hook, with their sender's address.
    let relayed = format!("oifname \"{name}\" fib saddr type != local ");
    inet.chain("egress_output", Some("output priority -6"), egress());
    inet.chain(
        "ingress_output",
        Some("output priority -5"),
        dispatch(&relayed, "daddr", "ingress"),
    );
    bridge.chain(
        "prerouting",
        Some("prerouting priority -300"),
        ["iifname vmap @from_pod"],
    );
    bridge.chain(
        "postrouting",
        Some("postrouting priority 0"),
        ["oifname vmap @to_pod"],
    );
}

/// Returns the rules for the new connections of an isolated pod.
fn policy_rules(
    pod: &LocalPod,
    (addresses, derived): (&BTreeSet<Ipv4Addr>, Option<&[Ipv6Addr]>),
    direction: Direction,
    calls: Vec<String>,
) -> Vec<String> {
    let (other_end, to_many) = match direction {
        Direction::Ingress => ("saddr", None),
        Direction::Egress => ("daddr", Some("jump to_many".to_owned())),
    };
    // A pod always reaches itself, also through a Service.
    let itself = addresses
        .iter()
        .map(|address| format!("ip {other_end} {address} accept"));
    let itself = itself.chain(
        derived
            .into_iter()
            .flatten()
            .map(|address| format!("ip6 {other_end} {address} accept")),
    );
    let log = format!(
        "limit rate {PACKETS_PER_SECOND_MAX}/second burst {PACKETS_PER_SECOND_MAX} packets log prefix {} group {LOG_GROUP}",
        quoted(&isolated_prefix(direction))
    );
    let drop = format!("{DROP} comment {}", quoted(&pod.name()));
    itself
        .chain(to_many)
        .chain(calls)
        .chain([log, drop])
        .collect()
}

/// Returns the rules that let a pod send only with its own addresses. `ether type` does not match behind a VLAN tag.
fn sender_rules(
    pod: &LocalPod,
    addresses: &BTreeSet<Ipv4Addr>,
    derived: Option<&[Ipv6Addr]>,
) -> Vec<String> {
    let Interface { port, mac, .. } = &pod.interface;
    let own = |field: &str| mac.map(|mac| format!("{field} {mac} ")).unwrap_or_default();
    let (frame, arp) = (own("ether saddr"), own("arp saddr ether"));
    let mut rules = Vec::new();
    for address in addresses {
        rules.push(format!("{frame}ether type ip ip saddr {address} accept"));
        rules.push(format!(
            "{frame}ether type arp {arp}arp saddr ip {address} accept"
        ));
    }
    let verdict = if pod.is_isolated(Direction::Egress) {
        "drop"
    } else {
        "accept"
    };
    match derived {
        Some(derived) => rules.extend(ipv6::sender_rules(pod, derived, &frame)),
        None => rules.push(format!("{frame}ether type ip6 {verdict}")),
    }
    rules.push(format!(
        "limit rate 1/minute burst 1 packets log prefix {} group {LOG_GROUP}",
        quoted(&forged_prefix(port))
    ));
    rules.push(format!("{DROP} comment {}", quoted(&pod.name())));
    rules
}

/// Returns the rules that give a pod with ingress isolation only the packets that its policies have seen.
fn receiver_rules(
    pod: &LocalPod,
    addresses: &BTreeSet<Ipv4Addr>,
    derived: Option<&[Ipv6Addr]>,
) -> Vec<String> {
    let own = addresses
        .iter()
        .map(|address| format!("ether type ip ip daddr {address} accept"));
    let own = own.chain(derived.into_iter().flat_map(ipv6::receiver_rules));
    let others = ["ether type ip accept"]
        .into_iter()
        .chain(derived.map(|_| "ether type ip6 accept"));
    let others = others.filter(|_| pod.is_exempt);
    let rest = ["ether type arp accept", "jump to_many"]
        .into_iter()
        .chain(others);
    let drop = format!("{DROP} comment {}", quoted(&pod.name()));
    own.chain(rest.map(str::to_owned)).chain([drop]).collect()
}

impl Table {
    fn chain(
        &mut self,
        name: &str,
        hook: Option<&'static str>,
        rules: impl IntoIterator<Item = impl ToString>,
    ) {
        let rules = Arc::new(rules.into_iter().map(|it| it.to_string()).collect());
        self.chains.insert(name.into(), Chain { hook, rules });
    }

    fn own_chain(&mut self, name: &Name, rules: Vec<String>) {
        let rules = Arc::new(rules);
        self.chains
            .insert(Arc::clone(name), Chain { hook: None, rules });
    }

    fn insert(&mut self, set: &str, element: Element) {
        let set = self.sets.get_mut(set).expect("`Layout::new` declares it");
        Arc::make_mut(&mut set.elements).insert(element);
    }
}
