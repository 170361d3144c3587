//! Keeps named networks apart from each other and from the shared network, which all use one bridge (docs/internals/networks.md).
//!
//! The port of a member is in a link group whose number is the address of the network's subnet. The rules refer to groups, so
//! they do not change when a container starts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use wire::{Cidr, Ipv4Cidr, Ipv6Prefix};

use super::keeper;
use super::nft::{NftError, begin_replacement};
use super::tables::{NETWORK_PORTS, NETWORK_ROUTES};
use crate::netlink::{LinkError, LinkProperty, Netlink, cached_links};

/// What the rules are made from.
#[derive(Debug, Default)]
pub struct Plan {
    /// The subnets of all hosts' networks.
    pub subnets: BTreeMap<Ipv4Cidr, Reach>,
    /// The subnets that may have members on this host.
    pub local: BTreeSet<Ipv4Cidr>,
    /// The ports that were given an address of a local subnet, each with that subnet.
    pub members: Vec<(String, Ipv4Cidr)>,
    /// Whether the host can route into a network, because it has an address on the bridge.
    pub may_route: bool,
    /// The prefix of the IPv6 addresses.
    pub prefix: Option<Ipv6Prefix>,
}

/// Whom the members of a subnet reach, besides each other.
#[derive(Debug, Default)]
pub struct Reach {
    /// The other subnets of the same network.
    pub parts: BTreeSet<Ipv4Cidr>,
    /// The addresses in those subnets that other hosts use for another network.
    pub foreign: BTreeSet<Ipv4Cidr>,
}

/// Loads the rules, unless they are in place. Without subnets, the tables are removed.
pub fn apply(bridge: &str, mut plan: Plan) -> Result<(), NftError> {
    if !plan.members.is_empty() {
        let links = cached_links().map_err(|error| NftError::Io(std::io::Error::other(error)))?;
        let confined = links.iter().filter(|link| link.group != 0);
        let confined = BTreeSet::from_iter(confined.map(|link| link.name.as_str()));
        let existing = BTreeSet::from_iter(links.iter().map(|link| link.name.as_str()));
        plan.members.retain(|(port, _)| {
            existing.contains(port.as_str()) && !confined.contains(port.as_str())
        });
    }

    let has_subnets = !plan.subnets.is_empty();
    let ports = has_subnets.then(|| plan.render_ports());
    let routes = (has_subnets && plan.may_route).then(|| plan.render_routes(bridge));
    for (table, script) in [(NETWORK_PORTS, ports), (NETWORK_ROUTES, routes)] {
        let Some(script) = script else {
            keeper::remove(&[table]).map_err(NftError::Io)?;
            continue;
        };
        keeper::declare(table, script);
        if keeper::state(table) != host::Rules::InPlace {
            keeper::load(table, "")?;
        }
    }
    Ok(())
}

/// Makes a port of the bridge a member of the network with this subnet, and of no other.
pub fn confine(port: &str, subnet: Ipv4Cidr) -> Result<(), LinkError> {
    let mut netlink = Netlink::open()?;
    let port = netlink.require_link(port)?;
    netlink.change(&port, &[LinkProperty::Group(group_of(subnet))])
}

const fn group_of(subnet: Ipv4Cidr) -> u32 {
    subnet.address().to_bits()
}

impl Plan {
    /// Renders the table that checks the source of each frame from a container, or bridged to one. For a confined port it must
    /// be in the port's network. For any other, it must be in no network in which the port has no address.
    fn render_ports(&self) -> String {
        let mut text = begin_replacement(NETWORK_PORTS.name);
        let by_group = BTreeMap::from_iter(self.local.iter().map(|own| (group_of(*own), *own)));
        for (group, subnet) in &by_group {
            let _ = writeln!(text, "\tchain network_{group:08x} {{");
            if let Some(reach) = self.subnets.get(subnet) {
                text += &self.render_sources(&reach.foreign, "drop");
            }
            text += &self.render_sources(&self.whole(*subnet), "accept");
            if self.prefix.is_some() {
                // The kernel confirms a known neighbour from its link-local address.
                text += "\t\tmeta protocol ip6 ip6 saddr fe80::/10 icmpv6 type nd-neighbor-solicit accept\n";
            }
            text += "\t}\n";
        }
        let all = BTreeSet::from_iter(self.subnets.keys().copied());
        let _ = writeln!(
            text,
            "\tchain shared {{\n{}\t}}",
            self.render_sources(&all, "drop")
        );

        let groups = Vec::from_iter(by_group.keys().map(u32::to_string));
        let jump = |group: &u32| format!("{group} : jump network_{group:08x}");
        let jumps = Vec::from_iter(by_group.keys().map(jump));
        for (hook, side) in [("prerouting", "iif"), ("forward", "oif")] {
            let _ = writeln!(text, "\tchain {hook} {{");
            let _ = writeln!(
                text,
                "\t\ttype filter hook {hook} priority -250; policy accept;"
            );
            if hook == "forward" {
                // `br_netfilter` bridges a packet that a container sent to the host, if NAT leads it back to the bridge, as for a
                // published port. Its source is not translated yet. A tunnel's frames must never match.
                for prefix in host::BRIDGE_PORT_PREFIXES {
                    let _ = writeln!(text, "\t\tmeta pkttype host iifname \"{prefix}*\" accept");
                }
            }
            if !groups.is_empty() {
                let _ = writeln!(text, "\t\t{side}group vmap {{ {} }}", jumps.join(", "));
                let _ = writeln!(text, "\t\t{side}group {{ {} }} drop", groups.join(", "));
            }
            for (port, subnet) in &self.members {
                let group = group_of(*subnet);
                let _ = writeln!(text, "\t\t{side}name \"{port}\" jump network_{group:08x}");
            }
            let prefixes = host::BRIDGE_PORT_PREFIXES.into_iter();
            for prefix in prefixes.chain([host::BRIDGE_LINK_PREFIX]) {
                let _ = writeln!(text, "\t\t{side}name \"{prefix}*\" jump shared");
            }
            text += "\t}\n";
        }
        text + "}\n"
    }

    /// Renders the rules that give a verdict on the frames with a source in these subnets.
    fn render_sources(&self, subnets: &BTreeSet<Ipv4Cidr>, verdict: &str) -> String {
        if subnets.is_empty() {
            return String::new();
        }

        let ipv4 = render_set(subnets, Cidr::from);
        let mut text = format!(
            "\t\tmeta protocol ip ip saddr {ipv4} {verdict}\n\t\tmeta protocol arp arp saddr ip {ipv4} {verdict}\n"
        );
        if let Some(prefix) = self.prefix {
            let ipv6 = render_set(subnets, |subnet| prefix.cidr(subnet));
            let _ = writeln!(text, "\t\tmeta protocol ip6 ip6 saddr {ipv6} {verdict}");
        }
        text
    }

    /// Renders the table that keeps the host from routing between networks. Published ports and replies pass.
    fn render_routes(&self, bridge: &str) -> String {
        let mut text = begin_replacement(NETWORK_ROUTES.name);
        text += "\tchain forward {\n\
            \t\ttype filter hook forward priority -10; policy accept;\n\
            \t\tct state established,related accept\n\
            \t\tct status dnat accept\n\
            \t\tmeta iifkind \"bridge\" jump from_bridge\n\
            \t}\n\
            \tchain from_bridge {\n";
        // A member whose gateway is this host must not reach the shared network through it either.
        let back = format!("oifname \"{bridge}\" meta pkttype host");
        for &subnet in self.subnets.keys() {
            let whole = self.whole(subnet);
            let ipv4 = render_set(&whole, Cidr::from);
            let _ = writeln!(text, "\t\tip daddr {subnet} ip saddr != {ipv4} drop");
            let _ = writeln!(text, "\t\t{back} ip saddr {subnet} ip daddr != {ipv4} drop");
            if let Some(prefix) = self.prefix {
                let ipv6 = render_set(&whole, |part| prefix.cidr(part));
                let subnet = prefix.cidr(subnet);
                let _ = writeln!(
                    text,
                    "\t\tip6 daddr {subnet} ip6 saddr != {ipv6} ip6 saddr != fe80::/10 drop"
                );
                let _ = writeln!(
                    text,
                    "\t\t{back} ip6 saddr {subnet} ip6 daddr != {ipv6} ip6 daddr != fe80::/10 drop"
                );
            }
        }
        text + "\t}\n}\n"
    }

    /// Returns all subnets of the network that has this one.
    fn whole(&self, subnet: Ipv4Cidr) -> BTreeSet<Ipv4Cidr> {
        let reach = self.subnets.get(&subnet).into_iter();
        let parts = reach.flat_map(|reach| &reach.parts).copied();
        parts.chain([subnet]).collect()
    }
}

/// Renders subnets as an anonymous set, which `nft` turns into a comparison if it has one element. A subnet that lies in another
/// is left out, because the intervals of a set must not overlap.
fn render_set(subnets: &BTreeSet<Ipv4Cidr>, in_family: impl Fn(Ipv4Cidr) -> Cidr) -> String {
    let mut subnets = Vec::from_iter(subnets.iter().copied().map(in_family));
    subnets.sort_by_key(|subnet| (subnet.address(), subnet.prefix_len()));
    subnets.dedup_by(|later, earlier| earlier.contains(later.address()));
    let elements = Vec::from_iter(subnets.iter().map(Cidr::to_string));
    format!("{{ {} }}", elements.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_has_no_subnet_that_lies_in_another() {
        let subnets = [
            "10.33.1.0/24",
            "10.33.0.0/24",
            "10.33.0.0/22",
            "10.34.0.0/24",
        ];
        let subnets = subnets.map(|subnet| subnet.parse().expect("a subnet"));
        let set = render_set(&subnets.into(), Cidr::from);
        assert_eq!(set, "{ 10.33.0.0/22, 10.34.0.0/24 }");
    }
}
