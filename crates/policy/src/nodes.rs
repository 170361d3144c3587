//! The two addresses of each node. A node connects to pods from its address on Weft's bridge, but users put the
//! address from the Node object's status into an `ipBlock`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The addresses of a Node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeAddresses {
    /// The IPv4 address in its status.
    pub address: Option<Ipv4Addr>,
    /// The IPv6 address in its status.
    pub ipv6_address: Option<Ipv6Addr>,
    /// Its address in the pod network, if its daemon has published that.
    pub bridge: Option<Ipv4Addr>,
}

impl NodeAddresses {
    /// Returns the address in its status that has this family.
    pub(crate) fn of_family(&self, is_ipv6: bool) -> Option<IpAddr> {
        if is_ipv6 {
            self.ipv6_address.map(IpAddr::V6)
        } else {
            self.address.map(IpAddr::V4)
        }
    }
}

/// The addresses of a node's Node, by its address on the bridge.
pub(crate) type Bridges = BTreeMap<Ipv4Addr, NodeAddresses>;

/// Returns the bridge addresses that reliably identify a Node. A Node object can still list an address that the node
/// has lost. So an address is left out if two Nodes list it, or if `is_free` says that a pod may have it.
pub(crate) fn bridges(
    nodes: &BTreeMap<String, NodeAddresses>,
    is_free: impl Fn(Ipv4Addr) -> bool,
) -> Bridges {
    // The entry of an address that two Nodes have is `None`.
    let mut claims = BTreeMap::new();
    for node in nodes.values() {
        if let Some(bridge) = node.bridge
            && is_free(bridge)
        {
            let has_address = node.address.is_some() || node.ipv6_address.is_some();
            claims
                .entry(bridge)
                .and_modify(|claim| *claim = None)
                .or_insert_with(|| has_address.then(|| node.clone()));
        }
    }

    claims
        .into_iter()
        .filter_map(|(bridge, node)| Some((bridge, node?)))
        .collect()
}
