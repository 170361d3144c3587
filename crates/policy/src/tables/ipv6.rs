//! The rules that IPv6 needs beyond those of IPv4: for neighbour discovery and for link-local addresses.
//!
//! Policies know a pod by its global address. So an isolated pod uses link-local addresses for neighbour discovery alone.

use std::net::Ipv6Addr;

use super::DROP;
use crate::local::LocalPod;
use crate::spec::Direction;

/// Unlike ARP, solicitations and advertisements pass the IP hooks. Their hop limit shows that they were not routed.
pub(super) const NEIGHBOUR_DISCOVERY: &str = "icmpv6 type { 135, 136 } ip6 hoplimit 255 accept";

/// Matches link-local and multicast destinations.
const TO_LINK_OR_GROUP: &str = "ip6 daddr fe00::/7 ";

/// Returns the rules for packets that are not addressed to one global address. `verdict` is that for multicast.
pub(super) fn to_many(verdict: &str) -> [String; 3] {
    [
        format!("ip6 daddr fe80::/10 {DROP}"),
        // Every socket receives some multicast groups of the narrowest scopes without joining them, so those scopes
        // are treated as broadcasts.
        format!("ip6 daddr & ff0c:: == ff00:: {DROP}"),
        format!("ip6 daddr ff00::/8 {verdict}"),
    ]
}

/// Returns the rules that accept what a pod may send. `frame` matches its MAC address.
///
/// They name what is allowed, so a packet whose headers cannot be parsed is dropped, as are router advertisements and
/// redirects. nftables finds the transport header behind any extension headers.
pub(super) fn sender_rules(pod: &LocalPod, global: &[Ipv6Addr], frame: &str) -> Vec<String> {
    let link_local = pod.interface.mac.map(|mac| mac.link_local());
    let all = Vec::from_iter(global.iter().copied().chain(link_local));
    let mut for_traffic = Vec::from_iter(global.iter().map(|address| (*address, "")));
    if !pod.is_isolated(Direction::Egress) {
        // With any other destination, the host or kube-proxy would masquerade the packet, and so lend it the host's address.
        for_traffic.extend(link_local.map(|address| (address, TO_LINK_OR_GROUP)));
    }

    let mut rules = Vec::new();
    let mut accept = |source: &Ipv6Addr, condition: &str| {
        rules.push(format!(
            "{frame}ether type ip6 ip6 saddr {source} {condition} accept"
        ));
    };

    // Ordinary traffic is everything except the ICMPv6 messages of neighbour discovery, types 133 to 137.
    for (source, destination) in &for_traffic {
        for condition in [
            "meta l4proto != 58",
            "frag frag-off != 0",
            "icmpv6 type != 133-137",
        ] {
            accept(source, &format!("{destination}{condition}"));
        }
    }

    // A pod may send neighbour solicitations (135), and advertisements (136) for its own addresses.
    for source in &all {
        accept(source, "icmpv6 type 135");
        for target in &all {
            // nftables 1.0.6 has no name for the target of an advertisement.
            accept(
                source,
                &format!("icmpv6 type 136 @th,64,128 {:#x}", target.to_bits()),
            );
        }
    }

    // Every kernel sends listener reports and duplicate address detection, which are no reason for a log line.
    rules.extend(
        ["::", "fe80::/10"].map(|source| format!("ether type ip6 ip6 saddr {source} {DROP}")),
    );
    rules
}

/// Returns the rules that let link-local senders take part in neighbour discovery and nothing else.
pub(super) fn without_link_local_traffic() -> Vec<String> {
    vec![
        format!("ether type ip6 {NEIGHBOUR_DISCOVERY}"),
        format!("ether type ip6 ip6 saddr fe80::/10 {DROP}"),
    ]
}

/// Returns the first rules for packets to a pod with ingress isolation. An `ipBlock` such as `::/0` with exceptions
/// would otherwise admit the excepted pods by their link-local addresses.
pub(super) fn receiver_rules(global: &[Ipv6Addr]) -> impl Iterator<Item = String> {
    let own = global
        .iter()
        .map(|address| format!("ether type ip6 ip6 daddr {address} accept"));
    without_link_local_traffic().into_iter().chain(own)
}
