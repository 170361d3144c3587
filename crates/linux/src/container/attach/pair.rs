//! Finds the veth pair of a container's Weft interface, even if the container has renamed the interface.

use std::os::fd::AsFd;

use host::DEFAULT_INTERFACE;

use super::{AttachError, VETH_PREFIX};
use crate::container::attach_config::PORT_PREFIX;
use crate::netlink::{Link, LinkError, LinkKind, Netlink, cached_links};
use crate::netns::Netns;

/// Both ends of the veth pair that attaches a container.
#[derive(Debug)]
pub(crate) struct VethPair {
    /// The container's end.
    pub(crate) inner: Link,
    /// The host's end, which is a bridge port.
    pub(crate) port: Link,
}

/// Returns whether a link is the host end of a container interface that Weft or Weave Net created.
pub(crate) fn is_container_port(link: &Link) -> bool {
    link.kind == LinkKind::Veth && (link.label.is_some() || link.name.starts_with(VETH_PREFIX))
}

/// Finds the Weft interface that was created in a namespace under the name `interface`, whatever its name is now. The
/// search goes through the host's links, because a container may create any number of its own.
pub(super) fn find(
    host: &mut Netlink,
    netns: &Netns,
    inner: &mut Netlink,
    interface: &str,
) -> Result<Option<VethPair>, AttachError> {
    let named = inner.link(interface)?;
    let netns_id = host.netns_id(netns.as_fd())?;
    if let Some(link) = &named
        && let Some(pair) = pair_of(host, netns_id, link)?
        && leads_to_interface(&pair.port, interface).unwrap_or(true)
    {
        return Ok(Some(pair));
    }

    // A namespace without an nsid is the far end of none of the host's links.
    if let Some(netns_id) = netns_id {
        for port in cached_links()? {
            let leads_to_netns = is_container_port(&port) && port.peer_netns_id == Some(netns_id);
            if !leads_to_netns || !leads_to_interface(&port, interface).unwrap_or(false) {
                continue;
            }
            let inner = match port.peer_index {
                Some(index) => inner.link_by_index(index)?,
                None => None,
            };
            if let Some(inner) = inner.filter(|inner| inner.is_paired_with(&port)) {
                return Ok(Some(VethPair { inner, port }));
            }
        }
    }

    if named.is_some() {
        Err(AttachError::Foreign(interface.to_owned()))
    } else {
        Ok(None)
    }
}

/// Returns whether a host end belongs to the interface of that name, or `None` if it does not say. Weave Net's have no
/// tag, but those that it attached without its network plugin always lead to `ethwe`.
fn leads_to_interface(port: &Link, interface: &str) -> Option<bool> {
    match &port.label {
        Some(label) => Some(label.is_on(interface)),
        None if port.name.starts_with(PORT_PREFIX) && interface == DEFAULT_INTERFACE => Some(true),
        None => None,
    }
}

/// Returns the pair of an interface in the namespace with this nsid, if its other end is one of our container ports.
fn pair_of(
    host: &mut Netlink,
    netns_id: Option<i32>,
    inner: &Link,
) -> Result<Option<VethPair>, LinkError> {
    let index = inner.peer_index.filter(|_| inner.kind == LinkKind::Veth);
    let (Some(index), Some(netns_id)) = (index, netns_id) else {
        return Ok(None);
    };

    let port = host.link_by_index(index)?.filter(is_container_port);
    let port = port.filter(|port| {
        port.peer_index == Some(inner.index) && port.peer_netns_id == Some(netns_id)
    });
    Ok(port.map(|port| VethPair {
        inner: inner.clone(),
        port,
    }))
}
