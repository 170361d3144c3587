//! Published ports: ports of the host that lead to a container.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;

use wire::Ipv6Prefix;

use super::rule::range_text;
use crate::object::Protocol;
use crate::ruleset::Table;

/// The most ports and ranges of one container. Each takes a rule in each address family.
pub const PUBLISHED_RANGES_MAX: usize = 1024;
/// The most ports in those ranges: as many as TCP and UDP have.
const PORTS_MAX: usize = 2 * u16::MAX as usize;

/// A range of host ports that is forwarded to an equally long range of container ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedPort {
    /// The protocol.
    pub protocol: Protocol,
    /// The host address to listen on. `0.0.0.0` or `::` means all addresses of that family, and `None` all of both
    /// families.
    pub host_address: Option<IpAddr>,
    /// The host's ports.
    pub host_ports: RangeInclusive<u16>,
    /// The container's first port.
    pub port: u16,
}

impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host_address {
            Some(IpAddr::V4(address)) => write!(f, "{address}:")?,
            Some(IpAddr::V6(address)) => write!(f, "[{address}]:")?,
            None => {}
        }

        let last = self
            .port
            .saturating_add(self.host_ports.end() - self.host_ports.start());
        let outer = range_text(&self.host_ports);
        let inner = range_text(&(self.port..=last));
        write!(f, "{outer}->{inner}/{}", self.protocol.keyword())
    }
}

/// Checks that ports are valid, and few enough for one container.
pub fn check_published(all: &[PublishedPort]) -> Result<(), String> {
    for port in all {
        let first = *port.host_ports.start();
        let last = *port.host_ports.end();
        if first == 0
            || first > last
            || port.port == 0
            || port.port.checked_add(last - first).is_none()
        {
            return Err("a published port must be from 1 to 65535".to_owned());
        }
    }
    if all.len() > PUBLISHED_RANGES_MAX {
        return Err(format!(
            "a container can publish at most {PUBLISHED_RANGES_MAX} ports or ranges: publish consecutive ports as one range"
        ));
    }
    if all.iter().map(|port| port.host_ports.len()).sum::<usize>() > PORTS_MAX {
        return Err(format!(
            "the published ranges of a container can have at most {PORTS_MAX} ports"
        ));
    }
    Ok(())
}

/// Joins consecutive ports into ranges. Docker passes each port of a range on its own, in any order.
pub fn merge_published(mut ports: Vec<PublishedPort>) -> Vec<PublishedPort> {
    ports.sort_by_key(|port| (port.protocol, port.host_address, *port.host_ports.start()));

    let mut merged = Vec::<PublishedPort>::new();
    for port in ports {
        match merged.last_mut() {
            Some(last) if last.is_continued_by(&port) => {
                last.host_ports = *last.host_ports.start()..=*port.host_ports.end();
            }
            _ => merged.push(port),
        }
    }
    merged
}

impl PublishedPort {
    /// Returns whether a connection could be meant for both.
    pub fn overlaps(&self, other: &Self) -> bool {
        let shares_address = match (self.host_address, other.host_address) {
            (Some(one), Some(other)) => {
                let has_wildcard = one.is_unspecified() || other.is_unspecified();
                one == other || one.is_ipv6() == other.is_ipv6() && has_wildcard
            }
            _ => true,
        };

        self.protocol == other.protocol
            && shares_address
            && self.host_ports.start() <= other.host_ports.end()
            && other.host_ports.start() <= self.host_ports.end()
    }

    /// Returns the container port to which this entry forwards an address and port of the host, if it does.
    pub fn target_of(&self, protocol: Protocol, bound: SocketAddr) -> Option<u16> {
        let has_address = self.host_address.is_none_or(|own| {
            own == bound.ip() || own.is_unspecified() && own.is_ipv6() == bound.is_ipv6()
        });
        let is_own =
            self.protocol == protocol && has_address && self.host_ports.contains(&bound.port());
        is_own.then(|| {
            self.port
                .saturating_add(bound.port() - self.host_ports.start())
        })
    }

    /// Returns whether `next` begins where this range ends, both on the host and in the container.
    fn is_continued_by(&self, next: &Self) -> bool {
        let follows =
            |first: u16, next: u16| usize::from(first) + self.host_ports.len() == usize::from(next);
        self.protocol == next.protocol
            && self.host_address == next.host_address
            && follows(*self.host_ports.start(), *next.host_ports.start())
            && follows(self.port, next.port)
    }

    /// Returns the DNAT rule that forwards these ports to one address of the container, unless they are published only
    /// in the other address family.
    fn rule(&self, container: IpAddr) -> Option<String> {
        let (family, bracketed) = match container {
            IpAddr::V4(address) => ("ip", address.to_string()),
            IpAddr::V6(address) => ("ip6", format!("[{address}]")),
        };
        let destination = match self.host_address {
            Some(address) if address.is_ipv6() != container.is_ipv6() => return None,
            Some(address) if !address.is_unspecified() => format!("{family} daddr {address} "),
            Some(_) | None => String::new(),
        };

        let protocol = self.protocol.keyword();
        let target = if *self.host_ports.start() == self.port {
            container.to_string()
        } else if self.host_ports.len() == 1 {
            format!("{bracketed}:{}", self.port)
        } else {
            let pairs = self.host_ports.clone().zip(self.port..=u16::MAX);
            let pairs = Vec::from_iter(pairs.map(|(outer, inner)| format!("{outer} : {inner}")));
            format!(
                "{bracketed} : {protocol} dport map {{ {} }}",
                pairs.join(", ")
            )
        };

        let ports = range_text(&self.host_ports);
        Some(format!(
            "{destination}{protocol} dport {ports} dnat {family} to {target}"
        ))
    }
}

/// The published ports of one container.
#[derive(Debug)]
pub struct Publisher<'a> {
    /// The container's address.
    pub address: Ipv4Addr,
    /// Its ports.
    pub ports: &'a [PublishedPort],
    /// Whether the container's replies to any address come back through this host.
    pub has_default_route: bool,
}

/// Returns the transaction that replaces the table `FAMILY NAME` by one that only publishes these ports.
pub fn render_published(
    name: &str,
    bridge: &str,
    prefix: Option<Ipv6Prefix>,
    publishers: &[Publisher<'_>],
) -> String {
    let mut table = Table::default();
    add_chains(&mut table, bridge, prefix, publishers);

    // Without `br_netfilter`, a reply that crosses the bridge is not translated back, so the host must be the client.
    let addresses = publishers.iter().flat_map(|publisher| {
        let ipv6 = prefix.map(|prefix| format!("ip6 daddr {}", prefix.address(publisher.address)));
        [format!("ip daddr {}", publisher.address)]
            .into_iter()
            .chain(ipv6)
    });
    table.chain(
        "published_on_bridge",
        Some("nat hook postrouting priority 96"),
        addresses.map(|to| format!("ct status dnat iifname \"{bridge}\" {to} masquerade")),
    );

    replacement(&table, name)
}

/// Returns the transaction that replaces the table `FAMILY NAME`.
pub(super) fn replacement(table: &Table, name: &str) -> String {
    let commands = table.commands(&Table::default(), name);
    format!("add table {name}\ndelete table {name}\nadd table {name}\n{commands}")
}

/// Adds the chains that translate addresses. They come after those of Docker and Podman, whose own networks take precedence.
pub(super) fn add_chains(
    table: &mut Table,
    bridge: &str,
    prefix: Option<Ipv6Prefix>,
    publishers: &[Publisher<'_>],
) {
    if publishers.is_empty() {
        return;
    }

    let mut destinations = Vec::new();
    let mut sources = Vec::new();
    for publisher in publishers {
        let ranges = merge_published(publisher.ports.to_vec());
        let derived = prefix.map(|prefix| IpAddr::V6(prefix.address(publisher.address)));
        for address in [publisher.address.into()].into_iter().chain(derived) {
            destinations.extend(ranges.iter().filter_map(|range| range.rule(address)));

            let family = if address.is_ipv6() { "ip6" } else { "ip" };
            let to = format!("{family} daddr {address}");
            sources.push(format!("{to} {family} saddr {address} masquerade"));
            sources.push(format!("{to} fib saddr type local masquerade"));
            // Only the first source NAT rule that matches a connection takes effect. This rule maps the client's
            // address to itself, so that no later rule masquerades it.
            if publisher.has_default_route {
                sources.push(format!("{to} snat {family} to {family} saddr"));
            }
        }
    }

    add_translations(table, bridge, destinations, sources);
}

/// Adds the rules for the `destinations` of connections to the host's addresses, and for the `sources` of the translated ones.
pub(super) fn add_translations(
    table: &mut Table,
    bridge: &str,
    destinations: Vec<String>,
    sources: Vec<String>,
) {
    table.chain("published", None, destinations);
    table.chain("published_sources", None, sources);

    // Packets from ::1 cannot be routed, and other machines must not reach a port that is published on 127.0.0.1.
    let local = "fib daddr type local jump published";
    table.chain(
        "published_prerouting",
        Some("nat hook prerouting priority -90"),
        ["ip daddr 127.0.0.0/8 return", "ip6 daddr ::1 return", local],
    );
    table.chain(
        "published_output",
        Some("nat hook output priority -90"),
        ["ip6 daddr ::1 return", local],
    );
    table.chain(
        "published_postrouting",
        Some("nat hook postrouting priority 98"),
        ["ct status dnat jump published_sources"],
    );

    // Connections to 127.0.0.1 need `route_localnet` on the bridge, which would also let containers use such addresses.
    table.chain(
        "loopback_guard",
        Some("filter hook prerouting priority -300"),
        ["saddr", "daddr"]
            .map(|end| format!("iifname \"{bridge}\" ip {end} 127.0.0.0/8 counter drop")),
    );
}
