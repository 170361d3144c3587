//! Finding the interface of ours in a namespace, whatever its container calls it.

use std::os::fd::AsFd;

use host::DEFAULT_INTERFACE;

use super::{AttachError, VETH_PREFIX};
use crate::attach_config::PORT_PREFIX;
use crate::netlink::{Link, LinkError, LinkKind, Netlink, cached_links};
use crate::netns::Netns;

/// Both ends of an attachment.
#[derive(Debug)]
pub(crate) struct Pair {
    /// The container's end.
    pub(crate) inner: Link,
    /// The host's end.
    pub(crate) port: Link,
}

/// Whether a link of the host is its end of a container's interface that Weft or the original made.
pub(crate) fn is_container_port(link: &Link) -> bool {
    link.kind == LinkKind::Veth && (link.label.is_some() || link.name.starts_with(VETH_PREFIX))
}

/// Our interface in a namespace that was made under that name, whatever the container calls it now. The
/// other ends are looked for among the host's links, since a container may make any number of its own.
pub(super) fn find(
    host: &mut Netlink,
    netns: &Netns,
    inner: &mut Netlink,
    interface: &str,
) -> Result<Option<Pair>, AttachError> {
    let named = inner.link(interface)?;
    let netns_id = host.netns_id(netns.as_fd())?;
    if let Some(link) = &named
        && let Some(pair) = end_of(host, netns_id, link)?
        && is_meant(&pair.port, interface).unwrap_or(true)
    {
        return Ok(Some(pair));
    }
    // Where no link leads there is none of ours.
    if let Some(netns_id) = netns_id {
        for port in cached_links()? {
            let leads_there = is_container_port(&port) && port.peer_netns_id == Some(netns_id);
            if !leads_there || !is_meant(&port, interface).unwrap_or(false) {
                continue;
            }
            let far = port.peer_index.map(|index| inner.link_by_index(index));
            let inner = far.transpose()?.flatten();
            if let Some(inner) = inner.filter(|inner| inner.is_paired_with(&port)) {
                return Ok(Some(Pair { inner, port }));
            }
        }
    }
    if named.is_some() {
        Err(AttachError::Foreign(interface.to_owned()))
    } else {
        Ok(None)
    }
}

/// Whether a host end belongs to the interface of that name, as far as it says so: the original's do not,
/// but those it attached itself, not by its network plugin, are called `ethwe`.
fn is_meant(port: &Link, interface: &str) -> Option<bool> {
    match &port.label {
        Some(label) => Some(label.is_on(interface)),
        None if port.name.starts_with(PORT_PREFIX) && interface == DEFAULT_INTERFACE => Some(true),
        None => None,
    }
}

/// The pair of an interface in the namespace that the host numbers so, if its other end is ours.
fn end_of(
    host: &mut Netlink,
    netns_id: Option<i32>,
    inner: &Link,
) -> Result<Option<Pair>, LinkError> {
    let index = inner.peer_index.filter(|_| inner.kind == LinkKind::Veth);
    let Some((index, netns_id)) = index.zip(netns_id) else {
        return Ok(None);
    };
    let port = host.link_by_index(index)?.filter(is_container_port);
    let ends = (Some(inner.index), Some(netns_id));
    let port = port.filter(|port| (port.peer_index, port.peer_netns_id) == ends);
    Ok(port.map(|port| Pair {
        inner: inner.clone(),
        port,
    }))
}
