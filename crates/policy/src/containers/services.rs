//! Ports of the host that lead to the containers of a service, on any host (docs/internals/access.md).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::published::{add_translations, replacement};
use crate::object::Protocol;
use crate::ruleset::Table;

/// A published port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forwarding {
    /// The protocol.
    pub protocol: Protocol,
    /// `0.0.0.0` or `::` means all addresses of that family, and `None` those of both.
    pub host_address: Option<IpAddr>,
    /// The host's port.
    pub host_port: u16,
    /// The containers that take turns with new connections.
    pub servers: Vec<SocketAddr>,
}

/// Returns the transaction that replaces the table `FAMILY NAME`. A port is found by its hash, so their number costs nothing.
pub fn render(name: &str, bridge: &str, all: &[Forwarding]) -> String {
    let mut table = Table::default();
    let mut chains = BTreeMap::new();
    let mut maps = BTreeMap::<_, Vec<_>>::new();
    for port in all.iter().filter(|port| !port.servers.is_empty()) {
        let next = chains.len();
        let number = chains.entry((port.protocol, &port.servers)).or_insert(next);
        let (selector, address) = match port.host_address {
            None => ("", None),
            Some(IpAddr::V4(any)) if any.is_unspecified() => ("meta nfproto ipv4 ", None),
            Some(IpAddr::V6(any)) if any.is_unspecified() => ("meta nfproto ipv6 ", None),
            Some(address @ IpAddr::V4(_)) => ("ip daddr . ", Some(address)),
            Some(address @ IpAddr::V6(_)) => ("ip6 daddr . ", Some(address)),
        };
        maps.entry(selector).or_default().push(format!(
            "{}{} . {} : goto service_{number}",
            address.map_or_default(|address| format!("{address} . ")),
            port.protocol.keyword(),
            port.host_port
        ));
    }
    for ((protocol, servers), number) in chains {
        table.chain(&format!("service_{number}"), None, turns(protocol, servers));
    }

    let destinations = maps.iter().map(|(selector, elements)| {
        let elements = elements.join(", ");
        format!("{selector}meta l4proto . th dport vmap {{ {elements} }}")
    });
    add_translations(
        &mut table,
        bridge,
        destinations.collect(),
        sources(bridge, all),
    );
    add_retries(&mut table, bridge, all);
    replacement(&table, name)
}

/// Drops the refusal of a TCP connection if the port has another container, as when one has just got its stop signal. Conntrack
/// has already forgotten the connection, so the client's next SYN takes the next turn.
fn add_retries(table: &mut Table, bridge: &str, all: &[Forwarding]) {
    let has_replicas = |port: &&Forwarding| {
        let of_family = |is_ipv6| {
            port.servers
                .iter()
                .filter(|one| one.is_ipv6() == is_ipv6)
                .count()
        };
        port.protocol == Protocol::Tcp && of_family(false).max(of_family(true)) > 1
    };
    let ports = BTreeSet::from_iter(all.iter().filter(has_replicas).map(|port| port.host_port));
    if ports.is_empty() {
        return;
    }
    let ports = Vec::from_iter(ports.iter().map(u16::to_string)).join(", ");
    let refusal = "tcp flags & rst == rst tcp sequence 0 ct direction reply ct status dnat ct status & assured == 0";
    let rule = format!("{refusal} iifname \"{bridge}\" ct original proto-dst {{ {ports} }} drop");
    table.chain(
        "retries",
        Some("filter hook prerouting priority -150"),
        [rule],
    );
}

/// Returns the rules that give each server of a family its turn: the first takes one of N connections, the second one of the other N - 1.
fn turns(protocol: Protocol, servers: &[SocketAddr]) -> Vec<String> {
    let rule = |(index, server): (usize, &SocketAddr)| {
        let rest = servers[index..].iter();
        let count = rest
            .filter(|other| other.is_ipv6() == server.is_ipv6())
            .count();
        let (version, family) = if server.is_ipv6() {
            ("ipv6", "ip6")
        } else {
            ("ipv4", "ip")
        };
        let turn = (count > 1).then(|| format!("numgen inc mod {count} 0 "));
        format!(
            "meta nfproto {version} meta l4proto {} {}dnat {family} to {server}",
            protocol.keyword(),
            turn.unwrap_or_default()
        )
    };
    servers.iter().enumerate().map(rule).collect()
}

/// Returns the rules that masquerade the host and the containers, whose replies would take another way, and no other client.
fn sources(bridge: &str, all: &[Forwarding]) -> Vec<String> {
    let servers = BTreeSet::from_iter(
        all.iter()
            .flat_map(|port| &port.servers)
            .map(SocketAddr::ip),
    );
    let mut rules = Vec::new();
    for (family, is_ipv6) in [("ip", false), ("ip6", true)] {
        let of_family = servers.iter().filter(|server| server.is_ipv6() == is_ipv6);
        let addresses = Vec::from_iter(of_family.map(IpAddr::to_string));
        if addresses.is_empty() {
            continue;
        }
        let to = format!("{family} daddr {{ {} }}", addresses.join(", "));
        // A packet has no input interface here if it is the host's own, or if `br_netfilter` has bridged it.
        rules.push(format!("iif 0 {to} masquerade"));
        rules.push(format!("iifname \"{bridge}\" {to} masquerade"));
        rules.push(format!("{to} snat {family} to {family} saddr"));
    }
    rules
}
