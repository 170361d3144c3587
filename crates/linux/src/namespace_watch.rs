//! Detects the end of a network namespace in which Weft has no interface, without keeping it alive.
//!
//! The host's number for a namespace (nsid) lasts exactly as long as the namespace, even if this process cannot see it in
//! `/proc` or `/run/netns`. Numbers are reused, so a namespace that can be found under the number is compared by its id.

use std::os::fd::AsFd;

use host::NamespaceId;

use crate::attach::{AttachError, Sandbox};
use crate::namespace_id::boot_id;
use crate::netlink::Netlink;
use crate::netns::{Netns, namespaces};

/// What identifies a namespace until it ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchedNetns {
    /// Its unique id.
    pub id: NamespaceId,
    /// The host's number for it.
    pub nsid: i32,
    /// The path at which it is looked for first.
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
        let mut has_number = |netns: &Netns| {
            let number = host.netns_id(netns.as_fd());
            number.is_ok_and(|number| number == Some(self.nsid))
        };
        let at_path = Netns::open(&self.path).ok().filter(&mut has_number);
        let found = at_path.or_else(|| {
            let mut all = namespaces().into_iter().map(|(_, netns)| netns);
            all.find(has_number)
        });
        let Some(found) = found else {
            return Ok(false);
        };
        let id = Sandbox::enter(found)?.id();
        // Reading the cookie can fail, and an id of the other kind proves nothing.
        Ok(std::mem::discriminant(&id) == std::mem::discriminant(&self.id) && id != self.id)
    }
}
