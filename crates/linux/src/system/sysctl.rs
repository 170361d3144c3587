//! The few sysctls that Weft sets or reads, in the network namespace of the calling thread.
//!
//! A sysctl that does not exist (IPv6 is off, or the kernel is old) is ignored. A failed write is only a warning,
//! because the interface still works where `/proc/sys` is read-only.

use std::path::PathBuf;
use std::{fs, io};

/// Keeps routers on the container network from configuring the interface.
pub(crate) fn ignore_router_advertisements(interface: &str) {
    set("ipv6/conf", interface, "accept_ra", 0);
}

/// Keeps the kernel from generating an IPv6 link-local address for the interface.
pub(crate) fn disable_ipv6_link_local(interface: &str) {
    set("ipv6/conf", interface, "addr_gen_mode", 1);
}

/// Lets an interface receive packets from sources whose route leads over another one.
pub(crate) fn loosen_reverse_path_filter(interface: &str) {
    set("ipv4/conf", interface, "rp_filter", 2);
}

/// Makes a new namespace an IPv4 router whose interfaces can share a subnet, and each answer ARP only for their own addresses.
pub(crate) fn route_between_alike_interfaces() {
    for all in ["all", "default"] {
        for (key, value) in [("forwarding", 1), ("rp_filter", 0), ("arp_ignore", 1)] {
            set("ipv4/conf", all, key, value);
        }
        disable_ipv6(all);
    }
}

/// Turns IPv6 off on an interface.
pub(crate) fn disable_ipv6(interface: &str) {
    set("ipv6/conf", interface, "disable_ipv6", 1);
}

/// Shortens an interface's ARP timers, so that it notices within seconds when an address moves to another container. An
/// entry goes stale after about 5 s, and 2 s after its next use it is checked with one unicast ARP request.
pub(crate) fn shorten_arp_cache(interface: &str) {
    shorten_timers("ipv4/neigh", interface);
}

/// Like [`shorten_arp_cache`], for IPv6 neighbour discovery.
pub(crate) fn shorten_neighbour_cache(interface: &str) {
    shorten_timers("ipv6/neigh", interface);
}

fn shorten_timers(area: &str, interface: &str) {
    set(area, interface, "base_reachable_time_ms", 5000);
    set(area, interface, "delay_first_probe_time", 2);
    set(area, interface, "ucast_solicit", 1);
}

/// Returns whether an interface can have IPv6 addresses. The sysctl is missing if the kernel has no IPv6, and if the
/// MTU is below 1,280 bytes.
pub fn has_ipv6(interface: &str) -> bool {
    number(&format!("ipv6/conf/{interface}/disable_ipv6")) == Some(0)
}

/// Prepares a container's interface for IPv6 addresses, and returns whether it can have any.
pub(crate) fn prepare_ipv6(interface: &str, may_enable: bool) -> bool {
    if may_enable {
        set("ipv6/conf", interface, "disable_ipv6", 0);
        // Packets to the container's own address pass the loopback interface.
        set("ipv6/conf", "lo", "disable_ipv6", 0);
    }
    let has_ipv6 = has_ipv6(interface);
    if has_ipv6 {
        // Network policy knows a pod's link-local address only if that comes from the MAC address.
        set("ipv6/conf", interface, "addr_gen_mode", 0);
        // Keep the addresses while the interface is down, as IPv4 does.
        set("ipv6/conf", interface, "keep_addr_on_down", 1);
        shorten_neighbour_cache(interface);
    }
    has_ipv6
}

/// Returns the name of the sysctl that keeps IPv6 packets from being forwarded, if one does.
pub fn ipv6_forwarding_obstacle() -> Option<String> {
    (number("ipv6/conf/all/forwarding")? == 0).then(|| "net.ipv6.conf.all.forwarding".to_owned())
}

/// Returns whether IPv4 packets from this interface are forwarded.
pub(crate) fn forwards_ipv4(interface: &str) -> bool {
    number(&format!("ipv4/conf/{interface}/forwarding")).is_some_and(|value| value != 0)
}

/// Returns the name of the sysctl that keeps IPv4 packets from this interface from being forwarded, if one does.
pub fn forwarding_obstacle(interface: &str) -> Option<String> {
    if number(&format!("ipv4/conf/{interface}/forwarding"))? != 0 {
        return None;
    }
    Some(match number("ipv4/ip_forward") {
        Some(0) => "net.ipv4.ip_forward".to_owned(),
        Some(_) | None => format!("net.ipv4.conf.{}.forwarding", interface.replace('.', "/")),
    })
}

/// Returns the number of entries in the connection tracking table and its limit, or `None` without connection tracking.
pub fn conntrack_usage() -> Option<(u64, u64)> {
    let count = number("netfilter/nf_conntrack_count")?;
    Some((count, number("netfilter/nf_conntrack_max")?))
}

/// Returns the counter `InAddrErrors`, which includes the packets that were dropped because forwarding is off.
pub fn unforwarded_packets() -> Option<u64> {
    let text = fs::read_to_string("/proc/thread-self/net/snmp").ok()?;
    let mut lines = text.lines().map(str::split_whitespace);
    let mut counters = lines.next()?.zip(lines.next()?);
    counters
        .find(|(name, _)| *name == "InAddrErrors")?
        .1
        .parse()
        .ok()
}

pub(crate) fn number(path: &str) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/sys/net/{path}")).ok()?;
    text.trim().parse().ok()
}

/// Sets whether packets with addresses in 127.0.0.0/8 may be routed through an interface.
pub fn set_route_localnet(interface: &str, is_on: bool) {
    set("ipv4/conf", interface, "route_localnet", is_on.into());
}

/// Sets whether `br_netfilter` passes the packets of all bridges to netfilter, or only of those that ask for it.
pub(crate) fn set_filtering_of_all_bridges(is_on: bool) {
    for tables in ["iptables", "ip6tables", "arptables"] {
        set(
            "bridge",
            "",
            &format!("bridge-nf-call-{tables}"),
            is_on.into(),
        );
    }
}

fn set(area: &str, interface: &str, key: &str, value: u32) {
    let path = PathBuf::from("/proc/sys/net")
        .join(area)
        .join(interface)
        .join(key);

    let text = value.to_string();
    match fs::read_to_string(&path) {
        Ok(current) if current.trim() == text => return,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        Ok(_) | Err(_) => {}
    }
    if let Err(error) = fs::write(&path, text) {
        tracing::warn!(path = %path.display(), value, %error, "cannot set sysctl");
    }
}
