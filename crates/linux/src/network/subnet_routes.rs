//! The host's routes to the subnets of named networks, beyond those that the kernel adds with an address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use wire::Cidr;

use crate::netlink::{LinkError, Netlink, Unreachable};

/// Marks exactly these IPv4 subnets as in use. Docker and Podman give a new bridge the first subnet that overlaps no route, and a
/// network has no other route until the host is its gateway.
pub fn reserve(subnets: &BTreeSet<Cidr>) -> Result<(), LinkError> {
    let mut netlink = Netlink::open()?;
    let present = BTreeSet::from_iter(netlink.unreachable_routes(Unreachable::Reserved)?);
    for subnet in present.difference(subnets) {
        netlink.delete_unreachable_route(Unreachable::Reserved, *subnet)?;
    }
    for subnet in subnets.difference(&present) {
        netlink.add_unreachable_route(Unreachable::Reserved, *subnet)?;
    }
    Ok(())
}

/// Lowers the MTU of the route to a subnet in which the host has the address `own`. A container's interface would drop larger
/// packets without an ICMP error. The kernel removes the route with the address.
pub fn limit_mtu(bridge: &str, subnet: Cidr, own: IpAddr, mtu_bytes: u32) -> Result<(), LinkError> {
    let mut netlink = Netlink::open()?;
    let link = netlink.require_link(bridge)?;
    if mtu_bytes < link.mtu_bytes {
        netlink.replace_prefix_route(&link, subnet, own, mtu_bytes)?;
    }
    Ok(())
}
