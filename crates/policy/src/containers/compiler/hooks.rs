//! The chains that belong to no single container: where packets meet the rules, and which addresses are public.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use super::{Member, Settings};
use crate::chain::block_set;
use crate::containers::internet::Internet;
use crate::ruleset::{Element, Ruleset, Set, SetKind, Table};
use crate::spec::Direction;
use crate::tables::{DROP, add_forward_chains, add_verdict_maps, dispatch};

/// The prefix of the maps and chains for containers that have two lists of rules in a direction.
pub(super) const SECOND_STAGE: &str = "second_";

/// Returns the chain that accepts a connection if its other end is on the internet.
pub(super) const fn public_chain(direction: Direction) -> &'static str {
    match direction {
        Direction::Ingress => "from_internet",
        Direction::Egress => "to_internet",
    }
}

/// Adds the chains and maps that exist whichever containers there are.
pub(super) fn add(
    inet: &mut Table,
    settings: &Settings,
    internet: &Internet,
    dns_addresses: &[SocketAddr],
) {
    let name = &settings.bridge;
    let prefix = settings.families.prefix();

    add_source_guard(inet, name);
    add_forward_chains(inet, Vec::new(), prefix.is_some());
    inet.chain(
        "egress_input",
        Some("filter hook input priority -6"),
        input_rules(settings, dns_addresses, "egress"),
    );
    add_verdict_maps(inet, SECOND_STAGE, prefix.is_some());

    // The bridge hands frames for the reserved addresses 01:80:c2:00:00:0x to the host on the port itself, past all its hooks.
    inet.chain(
        "port_guard",
        Some("filter hook prerouting priority -300"),
        ["vethwepl*", "vethwl*"].map(|ports| format!("iifname \"{ports}\" {DROP}")),
    );

    // These two chains accept a connection whose other end is on the internet.
    let mut from = Vec::new();
    let mut to = Vec::new();
    for (family, is_ipv6) in [("ip", false)]
        .into_iter()
        .chain(prefix.map(|_| ("ip6", true)))
    {
        let (set, content) = block_set(internet.ranges(is_ipv6), is_ipv6);
        from.push(format!(
            "iifname != \"{name}\" {family} saddr @{set} accept"
        ));
        to.push(format!(
            "oifname != \"{name}\" {family} daddr @{set} fib daddr type unicast accept"
        ));
        inet.sets.insert(set, content);
    }
    inet.chain(public_chain(Direction::Ingress), None, from);
    inet.chain(public_chain(Direction::Egress), None, to);
}

/// Returns the rules that lead a container's connections with its host to the chains in a verdict map.
fn input_rules(settings: &Settings, dns_addresses: &[SocketAddr], map: &str) -> Vec<String> {
    let mut rules = vec![format!("iifname != \"{}\" accept", settings.bridge)];
    for address in dns_addresses {
        let family = if address.is_ipv6() { "ip6" } else { "ip" };
        rules.push(format!(
            "{family} daddr {} meta l4proto {{ tcp, udp }} th dport {} accept",
            address.ip(),
            address.port()
        ));
    }
    rules.extend(dispatch(
        "",
        "saddr",
        map,
        settings.families.prefix().is_some(),
    ));
    rules
}

/// Adds the base chains in which a connection meets a second list of rules. `accept` ends only one base chain.
pub(super) fn add_second_stage(
    inet: &mut Table,
    settings: &Settings,
    dns_addresses: &[SocketAddr],
) {
    let has_ipv6 = settings.families.prefix().is_some();
    let egress = format!("{SECOND_STAGE}egress");
    let ingress = format!("{SECOND_STAGE}ingress");
    inet.chain(
        &format!("{egress}_input"),
        Some("filter hook input priority -4"),
        input_rules(settings, dns_addresses, &egress),
    );
    inet.chain(
        &format!("{egress}_forward"),
        Some("filter hook forward priority -4"),
        dispatch("", "saddr", &egress, has_ipv6),
    );
    inet.chain(
        &format!("{ingress}_forward"),
        Some("filter hook forward priority -3"),
        dispatch("", "daddr", &ingress, has_ipv6),
    );
}

/// Limits what the host routes for containers that have it as their gateway only because they have rules. The gateway
/// must not open new paths: the host routes them neither into other subnets of the bridge, nor over IPv6 unless an
/// egress rule names an outside destination.
pub(super) fn add_gateway_guards(inet: &mut Table, settings: &Settings, members: &[&Member]) {
    let bridge = &settings.bridge;
    let guarded = members.iter().filter(|member| member.has_gateway_for_rules);
    let mut add_set = |name: &str, kind, members: &mut dyn Iterator<Item = &&Member>| {
        let addresses = members.flat_map(|member| &member.addresses);
        let elements = Arc::new(
            addresses
                .map(|cidr| Element::Address(cidr.address()))
                .collect(),
        );
        inet.sets.insert(name.into(), Set { kind, elements });
    };

    // In postrouting, a bridged packet has no input interface.
    let routed_back =
        format!("iifname \"{bridge}\" oifname \"{bridge}\" ct state new ct status & dnat == 0");
    add_set("in_own_subnet", SetKind::Addresses, &mut guarded.clone());
    let mut between_subnets = vec![format!("{routed_back} ip saddr @in_own_subnet {DROP}")];

    if let Some(prefix) = settings.families.prefix() {
        let kind = SetKind::DerivedAddresses(prefix);
        add_set("in_own_subnet_6", kind, &mut guarded.clone());
        between_subnets.push(format!("{routed_back} ip6 saddr @in_own_subnet_6 {DROP}"));

        // A rejection makes programs fall back to IPv4 at once.
        add_set(
            "ipv4_only",
            kind,
            &mut guarded.filter(|member| !member.options.names_the_outside()),
        );
        let leaving = format!("iifname \"{bridge}\" oifname != \"{bridge}\" ct state new");
        inet.chain(
            "ipv6_guard",
            Some("filter hook forward priority -2"),
            [format!(
                "{leaving} ip6 saddr @ipv4_only counter reject with icmpv6 type no-route"
            )],
        );
    }
    inet.chain(
        "subnet_guard",
        Some("filter hook postrouting priority 90"),
        between_subnets,
    );
}

/// Drops all that containers with egress rules send on their other networks, whether those are bridged or routed.
pub(super) fn add_cut_off_links(ruleset: &mut Ruleset, members: &[&Member]) {
    let indexes = BTreeSet::from_iter(members.iter().flat_map(|member| &member.cut_off_links));
    if indexes.is_empty() {
        return;
    }
    for table in [&mut ruleset.inet, &mut ruleset.bridge] {
        let rules = indexes.iter().map(|index| format!("iif {index} {DROP}"));
        table.chain(
            "other_networks",
            Some("filter hook prerouting priority -301"),
            rules,
        );
    }
}

/// Blocks spoofed packets: those that arrive on another interface with a source address from the bridge's subnets,
/// and would be routed to the bridge. The check uses the routing table, because an address with a DNS name need not
/// be in the allocator's range.
///
/// Only recent kernels allow `fib … oifname` in the forward hook, so the chain is in prerouting, behind all DNAT. There it also
/// sees frames that merely cross another bridge, which must pass. So it gives packets the type "for another host": the kernel
/// bridges those, and never routes them. `br_netfilter` resets the type of a packet whose destination was translated.
fn add_source_guard(inet: &mut Table, bridge: &str) {
    let forged = format!(
        "iifname != \"{bridge}\" fib saddr oifname \"{bridge}\" fib daddr oifname \"{bridge}\""
    );
    inet.chain(
        "source_guard",
        Some("filter hook prerouting priority -6"),
        [
            format!("ct status snat,dnat {forged} {DROP}"),
            format!("{forged} counter meta pkttype set other"),
        ],
    );
}
