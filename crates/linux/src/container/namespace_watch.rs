//! Detects the end of a network namespace in which Weft has no interface, without keeping it alive.
//!
//! The nsid that the host assigns to a namespace lasts exactly as long as the namespace, even if this process cannot
//! see it in `/proc` or `/run/netns`. An nsid can be reused, so a namespace that is found under it is compared by its
//! unique id.

use std::os::fd::AsFd;

use host::NamespaceId;

use crate::container::attach::{AttachError, Sandbox};
use crate::container::namespace_id::boot_id;
use crate::netlink::Netlink;
use crate::netns::{Netns, namespaces};

/// A network namespace whose end is to be detected. This does not keep the namespace alive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchedNetns {
    /// The namespace's unique id, which tells it from a later one with the same nsid.
    pub id: NamespaceId,
    /// The nsid that the host's namespace has assigned to it, as `ip netns list-id` shows.
    pub nsid: i32,
    /// The path or name by which the namespace was opened. It is tried before all namespaces are searched.
    pub path: String,
}

impl WatchedNetns {
    /// Starts to watch a namespace. Rejects the host's own.
    pub fn new(netns: Netns) -> Result<Self, AttachError> {
        let sandbox = Sandbox::enter(netns)?;
        Ok(Self {
            id: sandbox.id(),
            nsid: Netlink::open()?.assign_netns_id(sandbox.netns().as_fd())?,
            path: sandbox.netns().label().to_owned(),
        })
    }

    /// Returns whether the namespace has certainly ended.
    pub fn has_ended(&self) -> Result<bool, AttachError> {
        let mut host = Netlink::open()?;
        if self.id.boot() != boot_id() || !host.has_netns(self.nsid)? {
            return Ok(true);
        }

        // The nsid exists, but may have been reused. Find its namespace and compare the unique ids.
        let mut has_nsid = |netns: &Netns| {
            let nsid = host.netns_id(netns.as_fd());
            nsid.is_ok_and(|nsid| nsid == Some(self.nsid))
        };
        let at_path = Netns::open(&self.path).ok().filter(&mut has_nsid);
        let found = at_path.or_else(|| {
            let mut all = namespaces().into_iter().map(|(_, netns)| netns);
            all.find(has_nsid)
        });
        let Some(found) = found else {
            return Ok(false);
        };

        let id = Sandbox::enter(found)?.id();
        // Reading the cookie can fail, and an id of the other kind proves nothing.
        Ok(std::mem::discriminant(&id) == std::mem::discriminant(&self.id) && id != self.id)
    }
}
