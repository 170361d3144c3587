//! The chains that exist without any container: where packets meet the rules, and which addresses are public.

use std::net::{IpAddr, SocketAddr};

use super::Settings;
use crate::chain::block_set;
use crate::containers::internet::Internet;
use crate::ruleset::Table;
use crate::spec::Direction;
use crate::tables::{DROP, add_forward_chains, dispatch};

/// Returns the chain that accepts a connection if its other end is on the internet.
pub(super) const fn public_chain(direction: Direction) -> &'static str {
    match direction {
        Direction::Ingress => "from_internet",
        Direction::Egress => "to_internet",
    }
}

pub(super) fn add(
    inet: &mut Table,
    settings: &Settings,
    internet: &Internet,
    dns_addresses: &[SocketAddr],
) {
    let (name, prefix) = (&settings.bridge, settings.families.prefix());
    add_source_guard(inet, name);
    add_forward_chains(inet, Vec::new(), prefix.is_some());
    let dns = dns_addresses.iter().map(|address| {
        let family = if address.is_ipv6() { "ip6" } else { "ip" };
        let (ip, port): (IpAddr, u16) = (address.ip(), address.port());
        format!("{family} daddr {ip} meta l4proto {{ tcp, udp }} th dport {port} accept")
    });
    let input = [format!("iifname != \"{name}\" accept")]
        .into_iter()
        .chain(dns);
    inet.chain(
        "egress_input",
        Some("filter hook input priority -6"),
        input.chain(dispatch("", "saddr", "egress", prefix.is_some())),
    );
    // The bridge hands frames for the reserved addresses 01:80:c2:00:00:0x to the host on the port itself, past all its hooks.
    inet.chain(
        "port_guard",
        Some("filter hook prerouting priority -300"),
        ["vethwepl*", "vethwl*"].map(|ports| format!("iifname \"{ports}\" {DROP}")),
    );
    let (mut from, mut to) = (Vec::new(), Vec::new());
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

/// Keeps packets that claim to come from the bridge from being routed to it. The routes decide, because a named address need not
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
