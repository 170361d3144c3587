//! Keeps named networks apart from each other and from the shared network, which all use one bridge (docs/internals/networks.md).
//!
//! The port of a member is in a link group whose number is the address of the network's subnet. The rules refer to groups, so
//! they do not change when a container starts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::Ipv4Addr;

use parking_lot::Mutex;
use wire::{Cidr, Ipv4Cidr, Ipv6Prefix};

use super::keeper;
use super::nft::{NftError, begin_replacement};
use super::tables::{NETWORK_PORTS, NETWORK_ROUTES};
use crate::netlink::{LinkError, LinkProperty, Netlink, cached_links};

/// Matches the frames that have an [`entrance_mac`].
const FROM_ENTRANCE: &str = "ether saddr & ff:ff:00:00:00:00 == ee:77:00:00:00:00";

/// See [`undivided_networks`].
static UNDIVIDED: Mutex<BTreeMap<u32, Ipv4Cidr>> = Mutex::new(BTreeMap::new());

/// What the rules are made from.
#[derive(Debug, Default)]
pub struct Plan {
    /// The subnets of all hosts' networks.
    pub subnets: BTreeMap<Ipv4Cidr, Reach>,
    /// The subnets that lie outside Weft's range. A LAN or a bridge of this host may have the same addresses.
    pub outside: BTreeSet<Ipv4Cidr>,
    /// The subnets that may have members on this host.
    pub local: BTreeSet<Ipv4Cidr>,
    /// The ports that were given an address of a local subnet, each with that subnet.
    pub members: Vec<(String, Ipv4Cidr)>,
    /// Whether the host can route into a network, because it has an address on the bridge.
    pub may_route: bool,
    /// The host's addresses on the bridge. It routes only for the subnets in which it has one.
    pub host_addresses: Vec<Cidr>,
    /// The prefix of the IPv6 addresses.
    pub prefix: Option<Ipv6Prefix>,
    /// The subnets in which the host has an address for published ports or for its own programs.
    pub held: BTreeMap<Ipv4Cidr, Hold>,
    /// The local subnets whose members get connections from the ports that other hosts publish.
    pub entered: BTreeSet<Ipv4Cidr>,
}

/// What else the host's address in a held subnet is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hold {
    /// Nothing. The network may be an internal one, so its members reach neither the host nor anything behind it.
    Guest,
    /// It is also a gateway, or exposed by its address.
    Shared,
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

    let mut undivided = plan.by_group();
    undivided.retain(|_, subnet| {
        let reach = plan.subnets.get(subnet);
        reach.is_some_and(|reach| reach.foreign.is_empty())
    });
    *UNDIVIDED.lock() = undivided;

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

/// Returns the subnet of each link group whose ports may exchange frames with that whole subnet, as of the last [`apply`].
pub(crate) fn undivided_networks() -> BTreeMap<u32, Ipv4Cidr> {
    UNDIVIDED.lock().clone()
}

/// Returns whether the tables were as declared when they were last loaded or checked.
pub fn is_in_place() -> bool {
    use host::Rules::{InPlace, Unseen};
    keeper::state(NETWORK_PORTS) == InPlace
        && matches!(keeper::state(NETWORK_ROUTES), InPlace | Unseen)
}

/// Makes a port of the bridge a member of the network with this subnet, and of no other.
pub fn confine(port: &str, subnet: Ipv4Cidr) -> Result<(), LinkError> {
    let mut netlink = Netlink::open()?;
    let port = netlink.require_link(port)?;
    netlink.change(&port, &[LinkProperty::Group(group_of(subnet))])
}

/// Returns the source of the frames in which the host that has this address passes other machines' packets into its network.
pub(crate) fn entrance_mac(address: Ipv4Addr) -> String {
    let [a, b, c, d] = address.octets();
    format!("ee:77:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
}

const fn group_of(subnet: Ipv4Cidr) -> u32 {
    subnet.address().to_bits()
}

impl Plan {
    fn by_group(&self) -> BTreeMap<u32, Ipv4Cidr> {
        BTreeMap::from_iter(self.local.iter().map(|own| (group_of(*own), *own)))
    }

    /// Renders the table that checks the source of each frame from a container, or bridged to one. For a confined port it must
    /// be in the port's network. For any other, it must be in no network in which the port has no address.
    fn render_ports(&self) -> String {
        let mut text = begin_replacement(NETWORK_PORTS.name);
        let by_group = self.by_group();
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
        text += &self.render_entrances(&all);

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
                if !self.entered.is_empty() {
                    let _ = writeln!(text, "\t\t{FROM_ENTRANCE} jump entered");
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
            if hook == "prerouting" {
                for to in self.matches("daddr", &all) {
                    let _ = writeln!(text, "\t\t{FROM_ENTRANCE} {to} jump posing");
                }
            }
            for prefix in local_port_prefixes() {
                let _ = writeln!(text, "\t\t{side}name \"{prefix}*\" jump shared");
            }
            text += "\t}\n";
        }
        text + "}\n"
    }

    /// Renders the chains that mark the frames of this host's published ports, admit those of others, and keep a container from
    /// sending such frames (docs/internals/access.md#isolation).
    fn render_entrances(&self, all: &BTreeSet<Ipv4Cidr>) -> String {
        let mut text = "\tchain posing {\n".to_owned();
        text.extend(
            local_port_prefixes().map(|prefix| format!("\t\tiifname \"{prefix}*\" drop\n")),
        );
        text += "\t}\n";
        text += &self.render_entered(all, |subnet| format!("oifgroup {} ", group_of(subnet)));
        if self.held.is_empty() {
            return text;
        }

        text += "\tchain output {\n\t\ttype filter hook output priority -250; policy accept;\n";
        for own in self.host_addresses.iter().filter_map(|own| own.ipv4()) {
            let subnet = Cidr::from(own).network().ipv4();
            let Some(subnet) = subnet.filter(|subnet| self.held.contains_key(subnet)) else {
                continue;
            };
            let mac = entrance_mac(own.address());
            let foreign = self.matches("saddr !=", &[subnet].into());
            for (to, from) in self.matches("daddr", &[subnet].into()).iter().zip(foreign) {
                let _ = writeln!(text, "\t\t{to} {from} ether saddr set {mac}");
            }
        }
        text + "\t}\n"
    }

    /// Renders the chain that accepts the packets for entered subnets from outside `all` networks. A member can give a frame any
    /// MAC address, but no such source.
    fn render_entered(
        &self,
        all: &BTreeSet<Ipv4Cidr>,
        to_member: impl Fn(Ipv4Cidr) -> String,
    ) -> String {
        if self.entered.is_empty() {
            return String::new();
        }
        let mut text = "\tchain entered {\n".to_owned();
        for from in self.matches("saddr", all) {
            let _ = writeln!(text, "\t\t{from} return");
        }
        for &subnet in &self.entered {
            for to in self.matches("daddr", &[subnet].into()) {
                let _ = writeln!(text, "\t\t{}{to} accept", to_member(subnet));
            }
        }
        text + "\t}\n"
    }

    /// Returns for each IP version the match of an address field with these subnets.
    fn matches(&self, field: &str, subnets: &BTreeSet<Ipv4Cidr>) -> Vec<String> {
        let ipv4 = format!(
            "meta protocol ip ip {field} {}",
            render_set(subnets, Cidr::from)
        );
        let ipv6 = self
            .prefix
            .map(|prefix| render_set(subnets, |subnet| prefix.cidr(subnet)));
        let ipv6 = ipv6.map(|set| format!("meta protocol ip6 ip6 {field} {set}"));
        [ipv4].into_iter().chain(ipv6).collect()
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
        text += &self.render_entered(&self.subnets.keys().copied().collect(), |_| String::new());
        text += &self.render_guests(bridge);
        if !self.entered.is_empty() {
            // A client may have this host's own address, which `br_netfilter` would masquerade. Only the first translation counts.
            text += "\tchain postrouting {\n\t\ttype nat hook postrouting priority 95; policy accept;\n";
            for (version, family) in [("ipv4", "ip"), ("ipv6", "ip6")] {
                let bridged =
                    format!("iif 0 oifname \"{bridge}\" meta nfproto {version} @ll,48,16 0xee77");
                let _ = writeln!(
                    text,
                    "\t\t{bridged} ct status & dnat == 0 snat {family} to {family} saddr"
                );
            }
            text += "\t}\n";
        }
        text += "\tchain forward {\n\
            \t\ttype filter hook forward priority -10; policy accept;\n";
        text += &self.render_closed(bridge);
        text += "\t\tct state established,related accept\n\
            \t\tct status dnat accept\n\
            \t\tmeta iifkind \"bridge\" jump from_bridge\n\
            \t}\n\
            \tchain from_bridge {\n";
        if !self.entered.is_empty() {
            // These are bridged frames, which `br_netfilter` shows to this chain.
            let _ = writeln!(
                text,
                "\t\tiifname \"{bridge}\" oifname \"{bridge}\" {FROM_ENTRANCE} jump entered"
            );
        }
        // A member whose gateway is this host must not reach the shared network through it either.
        let back = format!("oifname \"{bridge}\" meta pkttype host");
        for &subnet in self.subnets.keys() {
            let whole = self.whole(subnet);
            let ipv4 = render_set(&whole, Cidr::from);
            let inward = match self.outside.contains(&subnet) {
                true => format!("oifname \"{bridge}\" ip daddr {subnet}"),
                false => format!("ip daddr {subnet}"),
            };
            let _ = writeln!(text, "\t\t{inward} ip saddr != {ipv4} drop");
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

    /// Renders the chains that keep the members of a network in which the host is a guest from connecting to it, or to its published ports.
    fn render_guests(&self, bridge: &str) -> String {
        let guests = self.held.iter().filter(|(_, hold)| **hold == Hold::Guest);
        let guests = BTreeSet::from_iter(guests.map(|(subnet, _)| *subnet));
        if guests.is_empty() {
            return String::new();
        }

        let mut text =
            "\tchain input {\n\t\ttype filter hook input priority -10; policy accept;\n".to_owned();
        for subnet in &guests {
            // The source of Weft's own probes of the firewall.
            let _ = writeln!(text, "\t\tip saddr {} accept", subnet.address());
        }
        let from_guests = self.matches("saddr", &guests).into_iter();
        let drops = Vec::from_iter(
            from_guests.map(|from| format!("iifname \"{bridge}\" {from} ct state new drop\n")),
        );
        text.extend(drops.iter().map(|drop| format!("\t\t{drop}")));
        text +=
            "\t}\n\tchain guests {\n\t\ttype filter hook forward priority -11; policy accept;\n";
        text.extend(
            drops
                .iter()
                .map(|drop| format!("\t\tct status dnat {drop}")),
        );
        text + "\t}\n"
    }

    /// Renders the rules that keep a network without a gateway, such as an internal one, from using that of another.
    fn render_closed(&self, bridge: &str) -> String {
        let has_gateway = |subnet: &Ipv4Cidr| {
            let mut addresses = self.host_addresses.iter();
            addresses.any(|own| Cidr::from(*subnet).contains(own.address()))
                && self.held.get(subnet) != Some(&Hold::Guest)
        };
        let subnets = self.subnets.keys().copied();
        let closed = BTreeSet::from_iter(subnets.filter(|subnet| !has_gateway(subnet)));
        if closed.is_empty() {
            return String::new();
        }

        let leaving = format!("iifname \"{bridge}\" oifname != \"{bridge}\"");
        let mut text = String::new();
        if !self.held.is_empty() {
            text += "\t\tct status dnat ct direction reply accept\n";
        }
        for from in self.matches("saddr", &closed) {
            let _ = writeln!(text, "\t\t{leaving} {from} drop");
        }
        text
    }

    /// Returns all subnets of the network that has this one.
    fn whole(&self, subnet: Ipv4Cidr) -> BTreeSet<Ipv4Cidr> {
        let reach = self.subnets.get(&subnet).into_iter();
        let parts = reach.flat_map(|reach| &reach.parts).copied();
        parts.chain([subnet]).collect()
    }
}

/// Returns how the names begin of the bridge's ports that lead to no tunnel.
fn local_port_prefixes() -> impl Iterator<Item = &'static str> {
    let prefixes = host::BRIDGE_PORT_PREFIXES.into_iter();
    prefixes.chain([host::BRIDGE_LINK_PREFIX])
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
