//! `attach-bridge`: a veth pair that makes another bridge, usually Docker's, part of the network.

use std::collections::BTreeSet;

use host::{BRIDGE_LINK_PREFIX, Link, LinkKind};
use wire::Cidr;

use crate::netlink::{LinkProperty, Netlink, VethConfig};
use crate::network::bridge::{BridgeError, require_bridge};
use crate::system::sysctl;

/// The name prefix of the end in the other bridge.
const FAR_PREFIX: &str = "vethwebg";
/// The number of bytes that an interface name has left after either prefix.
const SUFFIX_BYTES_MAX: usize = 7;

/// Connects the bridge `other` to Weft's `bridge` with a veth pair. It is idempotent.
pub fn attach(bridge: &str, other: &str) -> Result<(), BridgeError> {
    let mut netlink = Netlink::open()?;
    let own = require_bridge(&mut netlink, bridge)?;
    let links = netlink.links()?;
    let found = links
        .iter()
        .find(|link| link.name == other && link.kind == LinkKind::Bridge && other != bridge);
    let other = found.ok_or_else(|| BridgeError::NotAttachable(other.to_owned()))?;

    // A second veth pair would form a bridging loop, so reuse the existing one even if the bridge was renamed.
    let mut ports = links.iter().filter(|link| link.master == Some(other.index));
    let suffix = match ports.find_map(|port| port.name.strip_prefix(FAR_PREFIX)) {
        Some(suffix) => suffix.to_owned(),
        None if other.name.len() <= SUFFIX_BYTES_MAX => other.name.clone(),
        None => format!("-{:x}", other.index),
    };
    let [near, far] = [BRIDGE_LINK_PREFIX, FAR_PREFIX].map(|prefix| format!("{prefix}{suffix}"));

    if netlink.link(&near)?.is_none() {
        netlink.create_veth(&VethConfig {
            name: &near,
            peer_name: &far,
            peer_netns: None,
            mtu_bytes: own.mtu_bytes,
            gso_max_bytes: own.gso_max_bytes,
        })?;
    }

    for (name, master) in [(near, own.index), (far, other.index)] {
        sysctl::ignore_router_advertisements(&name);
        let end = netlink.require_link(&name)?;
        netlink.change(
            &end,
            &[LinkProperty::Master(Some(master)), LinkProperty::Up(true)],
        )?;
    }
    Ok(())
}

/// Returns the IPv4 subnets of the bridges that [`attach`] has connected. `addresses` are by interface index.
pub(crate) fn subnets(links: &[Link], addresses: &[(u32, Cidr)]) -> BTreeSet<Cidr> {
    let ends = links
        .iter()
        .filter(|link| link.name.starts_with(FAR_PREFIX));
    let bridges: BTreeSet<u32> = ends.filter_map(|end| end.master).collect();
    let own = addresses
        .iter()
        .filter(|(index, cidr)| bridges.contains(index) && cidr.address().is_ipv4());
    own.map(|(_, cidr)| cidr.network()).collect()
}
