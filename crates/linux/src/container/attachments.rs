//! Attachment discovery: finds attached containers by following each bridge port to its veth peer.
//!
//! Used by `ps`, by `reset`, and by a daemon that starts with containers already attached. Nothing is stored on disk:
//! the kernel has all the state, including each owner ([`host::IfaliasTag`]).

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::AsFd;

use host::{EndpointId, IfaliasTag, ManagedId, NamespaceId};
use wire::Cidr;
use wire::ethernet::MacAddr;

use crate::container::attach::{AttachError, is_container_port};
use crate::container::namespace_id::{namespace_id, netns_cookie};
use crate::netlink::{Link, LinkError, LinkProperty, Netlink, Route};
use crate::netns::{Netns, namespaces, run_in};
use crate::network::bridge::{BridgeError, bridge_state};

/// A container interface that is attached to the bridge.
#[derive(Debug)]
pub struct Attachment {
    /// The host's end of the veth pair, which is a bridge port.
    pub port: Link,
    /// The container's namespace.
    pub netns: Netns,
    /// The namespace's unique id.
    pub id: NamespaceId,
    /// A process in that namespace; `None` if none is known, as when only a name in `/run/netns` keeps it alive.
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

impl Attachment {
    /// Reads the container's end of the veth pair whose host end is `port`. Returns `None` if that end is not in
    /// `netns`.
    pub fn read(port: Link, netns: Netns) -> Result<Option<Self>, LinkError> {
        let Ok((netlink, cookie)) = run_in(&netns, || (Netlink::open(), netns_cookie())) else {
            return Ok(None);
        };
        let mut netlink = netlink?;

        let peer = match port.peer_index {
            Some(index) => netlink.link_by_index(index)?,
            None => None,
        };
        let Some(link) = peer.filter(|link| link.is_paired_with(&port)) else {
            return Ok(None);
        };
        let Some(mac) = link.mac else {
            return Ok(None);
        };

        Ok(Some(Self {
            port,
            id: namespace_id(&netns, cookie),
            netns,
            pid: None,
            mac,
            addresses: netlink.addresses(&link)?,
            multicast_route: netlink.has_route(&link, Cidr::MULTICAST_V4)?,
            mtu_bytes: link.mtu_bytes,
            is_up: link.up,
            interface: link.name,
        }))
    }

    /// Returns the port's ifalias tag, or one that names the namespace if the port was never tagged.
    pub fn tag(&self) -> IfaliasTag {
        self.port.label.clone().unwrap_or_else(|| {
            let name = match self.pid {
                Some(pid) => format!("pid:{pid}"),
                None => self.netns.label().to_owned(),
            };
            IfaliasTag::new(&EndpointId::Namespace(self.id), &name)
        })
    }

    /// Sets the MTU of both ends of the veth pair.
    pub fn set_mtu(&mut self, bytes: u32) -> Result<(), AttachError> {
        let mut inner = run_in(&self.netns, Netlink::open)??;
        let link = inner.require_link(&self.interface)?;
        inner.change(&link, &[LinkProperty::Mtu(bytes)])?;
        self.mtu_bytes = bytes;

        Netlink::open()?.change(&self.port, &[LinkProperty::Mtu(bytes)])?;
        self.port.mtu_bytes = bytes;
        Ok(())
    }

    /// Lists the routes in the container, of all interfaces and tables. Those of IPv6 count only if this interface has an
    /// IPv6 address.
    pub fn routes(&self) -> Result<Vec<Route>, AttachError> {
        let mut netlink = run_in(&self.netns, Netlink::open)??;
        let mut routes = netlink.routes_of_all_tables(false)?;
        if self.addresses.iter().any(Cidr::is_ipv6) {
            routes.extend(netlink.routes_of_all_tables(true)?);
        }
        Ok(routes)
    }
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
    let mut ports_by_nsid: BTreeMap<i32, Vec<Link>> = BTreeMap::new();
    for port in ports.into_iter().filter(is_container_port) {
        if let Some(id) = port.peer_netns_id {
            ports_by_nsid.entry(id).or_default().push(port);
        }
    }

    let mut found = Vec::new();
    for (pid, netns) in namespaces() {
        let id = host.netns_id(netns.as_fd())?;
        for port in id
            .and_then(|id| ports_by_nsid.remove(&id))
            .unwrap_or_default()
        {
            // Several ports may lead to one namespace; each attachment gets a handle.
            let Some(netns) = netns.locator().reopen() else {
                continue;
            };
            let name = port.name.clone();
            match Attachment::read(port, netns) {
                Ok(Some(attachment)) => found.push(Attachment { pid, ..attachment }),
                // The container exited during the scan.
                Ok(None) => {}
                Err(error) => tracing::debug!(port = name, %error, "container not readable"),
            }
        }
    }

    found.sort_by(|a, b| a.port.name.cmp(&b.port.name));
    Ok(found)
}

/// Reads an endpoint's interface while no daemon runs. Returns `None` unless it is in `netns`.
pub fn find_offline(owner: &ManagedId, netns: Netns) -> Result<Option<Attachment>, LinkError> {
    match tagged_port(&mut Netlink::open()?, owner)? {
        Some(port) => Attachment::read(port, netns),
        None => Ok(None),
    }
}

fn tagged_port(host: &mut Netlink, owner: &ManagedId) -> Result<Option<Link>, LinkError> {
    let ident = owner.to_string();
    let is_owned = |port: &Link| port.label.as_ref().is_some_and(|tag| tag.ident() == ident);
    Ok(host.links()?.into_iter().find(is_owned))
}

/// Deletes an endpoint's interface while no daemon runs, with its multicast filter if the namespace can be found.
pub fn delete_offline(owner: &ManagedId) -> Result<(), LinkError> {
    let mut host = Netlink::open()?;
    let Some(port) = tagged_port(&mut host, owner)? else {
        return Ok(());
    };

    for (_, netns) in namespaces() {
        if port.peer_netns_id.is_some() && host.netns_id(netns.as_fd())? == port.peer_netns_id {
            // The multicast filter matches the interface by its index, so it does no harm if it cannot be removed.
            let _ = run_in(&netns, || {
                crate::container::sandbox_reconcile::remove_multicast_filter(owner.interface())
            });
        }
    }
    host.delete_link(&port).map(drop)
}

/// Deletes the interfaces of those `owners` whose namespace no longer has a process or a name. The kernel would delete
/// them too, but can take long. Returns the owners that have no interface left.
pub fn remove_orphaned(
    mut owners: BTreeSet<EndpointId>,
) -> Result<BTreeSet<EndpointId>, LinkError> {
    let mut host = Netlink::open()?;
    let mut ports = crate::netlink::cached_links()?;
    ports.retain(|port| {
        port.label
            .as_ref()
            .is_some_and(|tag| owners.contains(&tag.id()))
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
            owners.remove(&tag.id());
        }
    }
    Ok(owners)
}
