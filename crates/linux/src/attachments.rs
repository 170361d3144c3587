//! Attachment discovery: finds attached containers by following each bridge port to its veth peer.
//!
//! Used by `ps`, by `reset`, and by a daemon that starts with containers already attached. Nothing is stored on disk:
//! the kernel has all the state, including each owner ([`host::IfaliasTag`]).

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::AsFd;

use host::NamespaceId;
use wire::Cidr;
use wire::ethernet::MacAddr;

use crate::attach::is_ours;
use crate::bridge::{BridgeError, bridge_state};
use crate::namespace_id::{namespace_id, netns_cookie};
use crate::netlink::{Link, LinkError, Netlink};
use crate::netns::{Netns, namespaces, run_in};

/// A container interface that is attached to the bridge.
#[derive(Debug)]
pub struct Attachment {
    /// The bridge port.
    pub port: Link,
    /// The container's namespace.
    pub netns: Netns,
    /// The namespace's unique id.
    pub id: NamespaceId,
    /// A process in that namespace; `None` if only a name keeps it alive.
    pub pid: Option<u32>,
    /// Interface name inside the container.
    pub interface: String,
    /// Hardware address of the container interface.
    pub mac: MacAddr,
    /// The interface's addresses, excluding IPv6 link-local ones.
    pub addresses: Vec<Cidr>,
    /// Whether multicast is routed through the interface.
    pub multicast_route: bool,
    /// The MTU of the container interface.
    pub mtu_bytes: u32,
    /// Whether the container interface is up.
    pub is_up: bool,
}

/// Returns all container interfaces that are attached to the bridge, sorted by port name.
///
/// Searches the namespaces of processes (the lowest process id wins) and those under `/run/netns`. Any other namespace
/// is not found.
pub fn find_attachments(bridge: &str) -> Result<Vec<Attachment>, BridgeError> {
    let mut host = Netlink::open()?;
    let ports = match bridge_state(bridge)? {
        Some(state) => state.ports,
        None => return Err(BridgeError::NoBridge(bridge.to_owned())),
    };
    // Ports by the id of their peer's namespace, where the peers are then checked.
    let mut leading: BTreeMap<i32, Vec<Link>> = BTreeMap::new();
    for port in ports.into_iter().filter(is_ours) {
        if let Some(id) = port.peer_netns_id {
            leading.entry(id).or_default().push(port);
        }
    }
    let mut found = Vec::new();
    for (pid, netns) in namespaces() {
        let id = host.netns_id(netns.as_fd())?;
        for port in id.and_then(|id| leading.remove(&id)).unwrap_or_default() {
            match inspect(&netns, &port) {
                Ok(Some(inside)) => {
                    // Several ports may lead to one namespace; each attachment gets a handle.
                    let Some(netns) = netns.way().follow() else {
                        continue;
                    };
                    found.push(Attachment {
                        port,
                        id: namespace_id(&netns, inside.cookie),
                        netns,
                        pid,
                        interface: inside.interface,
                        mac: inside.mac,
                        addresses: inside.addresses,
                        multicast_route: inside.multicast_route,
                        mtu_bytes: inside.mtu_bytes,
                        is_up: inside.is_up,
                    });
                }
                // The container exited during the scan.
                Ok(None) => {}
                Err(error) => tracing::debug!(port = port.name, %error, "container not readable"),
            }
        }
    }
    found.sort_by(|a, b| a.port.name.cmp(&b.port.name));
    Ok(found)
}

/// Deletes the interfaces of these owners whose namespace has no process and no name any more, which the kernel can take
/// long to do. Returns the owners that have no interface left.
pub fn remove_vacated(mut owners: BTreeSet<String>) -> Result<BTreeSet<String>, LinkError> {
    let mut host = Netlink::open()?;
    let mut ports = crate::netlink::cached_links()?;
    ports.retain(|port| {
        port.label
            .as_ref()
            .is_some_and(|tag| owners.contains(tag.ident()))
    });
    if ports.is_empty() {
        return Ok(owners);
    }
    let mut in_use = BTreeSet::new();
    for (_, netns) in namespaces() {
        in_use.extend(host.netns_id(netns.as_fd())?);
    }
    for port in ports {
        if port.peer_netns_id.is_some_and(|id| !in_use.contains(&id)) {
            host.delete_link(&port)?;
        } else if let Some(tag) = &port.label {
            owners.remove(tag.ident());
        }
    }
    Ok(owners)
}

/// The state of an interface, read from inside its namespace.
struct Inside {
    cookie: Option<u64>,
    interface: String,
    mac: MacAddr,
    addresses: Vec<Cidr>,
    multicast_route: bool,
    mtu_bytes: u32,
    is_up: bool,
}

fn inspect(netns: &Netns, port: &Link) -> Result<Option<Inside>, BridgeError> {
    let read = || -> Result<Option<Inside>, LinkError> {
        let mut netlink = Netlink::open()?;
        let far = port.peer_index.map(|index| netlink.link_by_index(index));
        let far = far.transpose()?.flatten();
        let Some(link) = far.filter(|link| link.is_paired_with(port)) else {
            return Ok(None);
        };
        let addresses = netlink.addresses(&link)?;
        let multicast_route = netlink.has_route(&link, Cidr::MULTICAST_V4)?;
        Ok(link.mac.map(|mac| Inside {
            cookie: netns_cookie(),
            mtu_bytes: link.mtu_bytes,
            is_up: link.up,
            interface: link.name,
            mac,
            addresses,
            multicast_route,
        }))
    };
    match run_in(netns, read) {
        Ok(result) => Ok(result?),
        Err(_) => Ok(None),
    }
}
