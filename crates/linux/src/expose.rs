//! Exposing the host: its addresses on the bridge.
//!
//! `docs/protocol/docker.md` C4. Only addresses are handled here; the caller remembers which subnets are
//! exposed, and with or without masquerading, and gives all of them to [`crate::nft::apply`].

use std::net::IpAddr;

use wire::Cidr;

use crate::arp;
use crate::bridge::{BridgeError, require_bridge};
use crate::netlink::Netlink;

/// Gives the host an address on the bridge, and sends gratuitous ARP for an IPv4 one. Returns `false` if the bridge
/// already had the address, with any prefix length.
pub fn expose(bridge: &str, cidr: Cidr) -> Result<bool, BridgeError> {
    let mut netlink = Netlink::open()?;
    let link = require_bridge(&mut netlink, bridge)?;
    let present = netlink.addresses(&link)?;
    let is_new = !present.iter().any(|p| p.address() == cidr.address());
    let added = is_new && netlink.add_address(&link, cidr)?;
    if let IpAddr::V4(addr) = cidr.address() {
        arp::announce(&link, [addr]);
    }
    Ok(added)
}

/// Undoes [`expose`], as `weft hide` does: removes an address from the bridge, whatever its prefix length. Returns
/// `false` if it was not there.
pub fn hide(bridge: &str, cidr: Cidr) -> Result<bool, BridgeError> {
    let mut netlink = Netlink::open()?;
    let link = require_bridge(&mut netlink, bridge)?;
    let present = netlink.addresses(&link)?;
    let Some(present) = present.into_iter().find(|p| p.address() == cidr.address()) else {
        return Ok(false);
    };
    Ok(netlink.delete_address(&link, present)?)
}

/// Returns the host's addresses on the bridge, except IPv6 link-local ones.
pub fn exposed_addresses(bridge: &str) -> Result<Vec<Cidr>, BridgeError> {
    let mut netlink = Netlink::open()?;
    let link = require_bridge(&mut netlink, bridge)?;
    Ok(netlink.addresses(&link)?)
}
