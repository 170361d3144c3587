//! Veth set-up: creates the interface `ethwe` in a sandbox and attaches it to the bridge.
//!
//! See `docs/protocol/docker.md` C1 and C2. The veth pair is created with its peer already inside the container, so a
//! half-created interface is never left behind; if a later step fails, it is rolled back. An interface that is down and
//! has no address counts as not yet created. All calls run in the host's namespace and are idempotent. Calls for
//! different containers may run concurrently.

mod configure;
mod pair;

use std::os::fd::AsFd;

use host::{IfaliasTag, NamespaceId};
use wire::Cidr;
use wire::ethernet::MacAddr;

use crate::container::attach_config::PORT_PREFIX;
use crate::container::namespace_id::{is_initial_netns, namespace_id, netns_cookie};
use crate::container::sandbox_reconcile::{self, Container, Containers, MissingReason};
use crate::netlink::{Link, LinkError, LinkProperty, Netlink, VethConfig};
use crate::netns::{Netns, NetnsError, run_in};
use crate::network::bridge::{BridgeError, require_bridge};
use crate::system::sysctl;
use configure::Ends;
use pair::VethPair;

pub use crate::container::attach_config::AttachConfig;
pub(crate) use pair::is_container_port;

/// The result of attaching a container: its interface, and what was changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attached {
    /// Whether the interface was created; otherwise it already existed.
    pub created: bool,
    /// Addresses that were added.
    pub added: Vec<Cidr>,
    /// Those of the requested addresses that the interface has now.
    pub addresses: Vec<Cidr>,
    /// Hardware address of the container interface.
    pub mac: MacAddr,
    /// The name of the container interface.
    pub interface: String,
    /// The name of the host's end of the veth pair, which is a bridge port.
    pub port: String,
    /// The MAC address of the host's end of the veth pair.
    pub port_mac: Option<MacAddr>,
    /// The MTU of the container interface.
    pub mtu_bytes: u32,
}

/// A container interface that exists but is still waiting for its addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placeholder {
    /// The name of the host's end of the veth pair.
    pub port: String,
    /// The MAC address of the container interface.
    pub mac: MacAddr,
    /// Whether the interface is down and has no address yet.
    pub is_bare: bool,
}

/// The result of detaching addresses from a container's interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detached {
    /// Addresses that were removed.
    pub removed: Vec<Cidr>,
    /// Whether the interface was deleted with its last address.
    pub deleted: bool,
}

/// The current state of a container interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttachmentState {
    /// The interface's MAC address.
    pub mac: MacAddr,
    /// The interface's addresses, excluding IPv6 link-local ones.
    pub addresses: Vec<Cidr>,
    /// The tag in the ifalias of the veth pair's host end, which names the container or endpoint that owns it.
    pub tag: Option<IfaliasTag>,
}

/// Why a container was not attached or detached.
#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    /// The namespace cannot be used.
    #[error(transparent)]
    Netns(#[from] NetnsError),
    /// The bridge is missing or not a bridge.
    #[error(transparent)]
    Bridge(#[from] BridgeError),
    /// The container's identifier cannot be part of an interface name.
    #[error("invalid container identifier {0:?}")]
    Id(String),
    /// The veth pair could not be created.
    #[error("could not create veth pair {host}-{guest}: {source}")]
    Create {
        /// Name of the host end.
        host: String,
        /// Weave Net's name for the other end.
        guest: String,
        /// The kernel's reason.
        source: LinkError,
    },
    /// The container has an interface of that name that Weft did not create.
    #[error("interface {0} exists in the container and is not attached to weave")]
    Foreign(String),
    /// The interface exists with another MAC address than the requested one.
    #[error("interface {0} already exists with another MAC address: delete it first")]
    MacMismatch(String),
    /// The container ended while it was being attached.
    #[error("Container {0} died")]
    Died(String),
    /// The interface is tagged as belonging to another container or endpoint, which this names.
    #[error("the namespace now belongs to {0}: try again")]
    OwnedByOther(String),
    /// The container's interface was moved to another namespace, with its address. This names its host end.
    #[error(
        "the container's interface is in another namespace (its host end is {0}): \
         detach or delete it there first"
    )]
    Moved(String),
    /// Only IPv6 addresses were requested, and the interface of this name cannot have any.
    #[error(
        "{0} cannot have an IPv6 address: leave the container's sysctl disable_ipv6 at 0, and its MTU at 1280 or more"
    )]
    Ipv6Off(String),
    /// There is no such interface in the container.
    #[error("Link not found")]
    LinkNotFound,
    /// The kernel refused a step.
    #[error(transparent)]
    Link(#[from] LinkError),
}

/// A container's network namespace, opened for attaching. It has a netlink socket inside, so that netlink requests need
/// no thread in the namespace.
#[derive(Debug)]
pub struct Sandbox {
    netns: Netns,
    id: NamespaceId,
    /// A netlink socket inside the container's namespace.
    inner: Netlink,
}

impl Sandbox {
    /// Opens a netlink socket inside a container's namespace. Rejects the host's own namespace.
    pub fn enter(netns: Netns) -> Result<Self, AttachError> {
        netns.ensure_not_host()?;
        let (cookie, is_initial, inner) = run_in(&netns, || {
            (netns_cookie(), is_initial_netns(), Netlink::open())
        })?;
        if is_initial {
            return Err(NetnsError::Host.into());
        }
        Ok(Self {
            id: namespace_id(&netns, cookie),
            inner: inner?,
            netns,
        })
    }

    /// Returns the namespace's unique id.
    pub fn id(&self) -> NamespaceId {
        self.id
    }

    /// Returns the namespace handle.
    pub fn netns(&self) -> &Netns {
        &self.netns
    }

    /// Returns the state of Weft's interface in the namespace, or `None` if there is none.
    pub fn state(&mut self, interface: &str) -> Result<Option<AttachmentState>, AttachError> {
        let Some(pair) = self.find(&mut Netlink::open()?, interface)? else {
            return Ok(None);
        };
        let addresses = self.inner.addresses(&pair.inner)?;
        let label = pair.port.label;
        Ok(pair.inner.mac.map(|mac| AttachmentState {
            mac,
            addresses,
            tag: label,
        }))
    }

    fn find(
        &mut self,
        host: &mut Netlink,
        interface: &str,
    ) -> Result<Option<VethPair>, AttachError> {
        pair::find(host, &self.netns, &mut self.inner, interface)
    }

    /// Configures the container interface according to `config`, and registers it in `containers` for reconciliation.
    ///
    /// On error, everything that this call created is removed.
    pub fn attach(
        &mut self,
        containers: &Containers,
        config: &AttachConfig,
    ) -> Result<Attached, AttachError> {
        let _changing = containers.begin_change(VethNames::host_ends(config)?);
        let mut host = Netlink::open()?;
        let bridge = require_bridge(&mut host, &config.bridge)?;
        let (pair, created) = self.find_or_create(&mut host, &bridge, config)?;

        let container = containers.get_or_register(&pair.port, &self.netns, self.id, config);
        let mut desired = container.lock();
        desired.want_multicast_route(config.multicast_route);

        let result = self.complete(&mut host, &bridge, &pair, config, created);
        match &result {
            Ok(attached) => {
                desired.add_addresses(&attached.addresses);
                desired.update_options(config);
                if config.mac.is_some() || config.tag.as_ref().is_some_and(IfaliasTag::is_managed) {
                    desired.pin_port_and_mac(&attached.port, attached.mac);
                }
            }
            Err(_) if created => {
                // Deleting one end deletes both. `configure` has already removed the rules inside.
                if let Err(error) = host.delete_link(&pair.port) {
                    let interface = &pair.port.name;
                    tracing::warn!(interface, %error, "cannot remove incomplete interface");
                }
            }
            Err(_) => {}
        }
        result
    }

    /// Recreates an interface that was deleted externally, with its full configuration.
    pub fn restore(&mut self, containers: &Containers, interface: &str) -> Result<(), AttachError> {
        for index in containers.ports_of(self.id, interface) {
            if Netlink::open()?.link_by_index(index)?.is_some() {
                continue;
            }
            let Some(lost) = containers.by_port_index(index) else {
                continue;
            };
            match lost.is_in_netns(&self.netns) {
                Some(true) => {}
                Some(false) => {
                    containers.forget(index);
                    continue;
                }
                None => continue,
            }

            let desired = lost.lock();
            // Another thread may have restored it while we waited for the lock.
            let is_lost = containers.by_port_index(index).is_some();
            if is_lost && !desired.addresses().is_empty() && lost.is_managed_by_weft() {
                self.attach(containers, desired.config())?;
                containers.forget(index);
            }
        }
        Ok(())
    }

    /// Creates the interface, if missing, for an endpoint that is waiting for an address: attached to the bridge, but
    /// down. [`attach`](Self::attach) completes it. Returns the interface, also one that was complete already.
    pub fn create_placeholder(
        &mut self,
        containers: &Containers,
        config: &AttachConfig,
    ) -> Result<Placeholder, AttachError> {
        let _changing = containers.begin_change(VethNames::host_ends(config)?);
        let mut host = Netlink::open()?;
        let bridge = require_bridge(&mut host, &config.bridge)?;
        let (pair, created) = self.find_or_create(&mut host, &bridge, config)?;
        let placeholder = Placeholder {
            port: pair.port.name.clone(),
            mac: pair.inner.mac.ok_or(AttachError::LinkNotFound)?,
            is_bare: created,
        };

        if !created {
            return Ok(placeholder);
        }
        let plugged = plug_port(&mut host, &bridge, &pair.port, config);
        if plugged.is_err() {
            host.delete_link(&pair.port)?;
        }
        Ok(plugged.map(|()| placeholder)?)
    }

    /// Removes the interface if it is still a placeholder: down and without addresses.
    pub fn remove_placeholder(&mut self, interface: &str) -> Result<(), AttachError> {
        if let Some(pair) = self.find(&mut Netlink::open()?, interface)?
            && self.is_bare(&pair)?
        {
            self.inner.delete_link(&pair.inner)?;
        }
        Ok(())
    }

    /// Returns whether an interface is only a placeholder: down and without addresses.
    fn is_bare(&mut self, pair: &VethPair) -> Result<bool, LinkError> {
        Ok(!pair.inner.up && self.inner.addresses(&pair.inner)?.is_empty())
    }

    /// Returns the veth pair, and whether it is new or still a placeholder.
    fn find_or_create(
        &mut self,
        host: &mut Netlink,
        bridge: &Link,
        config: &AttachConfig,
    ) -> Result<(VethPair, bool), AttachError> {
        let names = VethNames::of(&config.id)?;
        if let Some(pair) = self.find(host, &config.interface)? {
            reject_other_owner(&pair.port, config.tag.as_ref())?;
            let is_bare = self.is_bare(&pair)?;
            return Ok((pair, is_bare));
        }

        let links = crate::netlink::cached_links()?;
        reject_moved_interface(&links, config.tag.as_ref())?;
        let is_taken = links.iter().any(|link| link.name == names.host);
        let fallback = config
            .fallback_id
            .as_deref()
            .map(VethNames::of)
            .transpose()?;
        let pair = match fallback {
            Some(fallback) if is_taken => self.create(host, &fallback, config, bridge),
            Some(fallback) => match self.create(host, &names, config, bridge) {
                // Another container took the name just now.
                Err(AttachError::Create {
                    source: LinkError::Exists(_),
                    ..
                }) => self.create(host, &fallback, config, bridge),
                created => created,
            },
            None => self.create(host, &names, config, bridge),
        };
        Ok((pair?, true))
    }

    fn create(
        &mut self,
        host: &mut Netlink,
        names: &VethNames,
        config: &AttachConfig,
        bridge: &Link,
    ) -> Result<VethPair, AttachError> {
        let veth = VethConfig {
            name: &names.host,
            peer_name: &config.interface,
            peer_netns: Some(self.netns.as_fd()),
            mtu_bytes: bridge.mtu_bytes,
            gso_max_bytes: bridge.gso_max_bytes,
        };
        host.create_veth(&veth)
            .map_err(|source| AttachError::Create {
                host: names.host.clone(),
                guest: names.guest.clone(),
                source,
            })?;

        let port = host.require_link(&names.host)?;
        let inner = match port.peer_index {
            Some(index) => self.inner.link_by_index(index)?,
            None => None,
        };
        let inner = inner.ok_or(AttachError::LinkNotFound)?;
        Ok(VethPair { inner, port })
    }

    /// Attaches the host end to the bridge, and configures the container's end from inside its namespace.
    fn complete(
        &mut self,
        host: &mut Netlink,
        bridge: &Link,
        pair: &VethPair,
        config: &AttachConfig,
        created: bool,
    ) -> Result<Attached, AttachError> {
        plug_port(host, bridge, &pair.port, config)?;
        let mut ends = Ends {
            inner: &mut self.inner,
            link: &pair.inner,
            host,
            port: &pair.port,
            bridge_is_up: bridge.up,
        };

        let attached = run_in(&self.netns, || ends.configure(config, created))??;
        if self.netns.process_has_ended() {
            let name = config.tag.as_ref().map(IfaliasTag::called);
            return Err(AttachError::Died(name.unwrap_or(&config.id).to_owned()));
        }
        Ok(attached)
    }

    /// Returns why there is no interface to detach. A deleted interface is forgotten rather than restored, so its
    /// addresses are no longer in use.
    fn explain_missing(
        &self,
        containers: &Containers,
        interface: &str,
        own: Option<&IfaliasTag>,
    ) -> AttachError {
        let forget_deleted = || -> Result<(), AttachError> {
            let links = Netlink::open()?.links()?;
            reject_moved_interface(&links, own)?;
            for index in containers.ports_of(self.id, interface) {
                if !links.iter().any(|link| link.index == index) {
                    containers.forget(index);
                }
            }
            Ok(())
        };
        forget_deleted().err().unwrap_or(AttachError::LinkNotFound)
    }

    /// Removes addresses and those derived from them. The interface is deleted once it has no IPv4 address, and no
    /// IPv6 address that Weft assigned.
    pub fn detach(
        &mut self,
        containers: &Containers,
        interface: &str,
        label: Option<&IfaliasTag>,
        addresses: &[Cidr],
    ) -> Result<Detached, AttachError> {
        let Some(pair) = self.find(&mut Netlink::open()?, interface)? else {
            // A detach that a crash interrupted may have left the multicast filter's rules.
            run_in(&self.netns, || {
                sandbox_reconcile::remove_multicast_filter(interface)
            })?;
            return Err(self.explain_missing(containers, interface, label));
        };
        let VethPair { inner: link, port } = pair;

        // Update the desired state first, so that the reconciler does not restore the addresses.
        let container = containers.by_port_index(port.index);
        let mut desired = container.as_ref().map(Container::lock);
        let assigned = Vec::from_iter(
            desired
                .iter()
                .flat_map(|desired| desired.addresses())
                .copied(),
        );
        if let Some(desired) = &mut desired {
            desired.remove_addresses(addresses);
        }

        let mut present = self.inner.addresses(&link)?;
        let is_requested = |cidr: &&Cidr| {
            // A container may have added an IPv6 address of the same form itself.
            addresses.iter().any(|requested| {
                cidr.address() == requested.address()
                    || assigned.contains(cidr) && cidr.stands_for(requested.address())
            })
        };
        let mut removed = Vec::new();
        for cidr in present.iter().filter(is_requested) {
            if self.inner.delete_address(&link, *cidr)? {
                removed.push(*cidr);
            }
        }

        present.retain(|cidr| !removed.contains(cidr));
        let remaining = desired
            .as_ref()
            .map_or(&[][..], |desired| desired.addresses());
        let deleted = present
            .iter()
            .all(|cidr| cidr.is_ipv6() && !remaining.contains(cidr));

        if deleted {
            let remove_filters = || {
                sandbox_reconcile::remove_multicast_filter(&link.name);
                if link.name != interface {
                    // The interface had this name when it was created.
                    sandbox_reconcile::remove_multicast_filter(interface);
                }
            };
            // Each step waits for an RCU grace period, so they run together. If a crash leaves the rules behind, they
            // match only the index of the deleted interface.
            std::thread::scope(|scope| {
                let filter_thread = scope.spawn(|| run_in(&self.netns, remove_filters));
                self.inner.delete_link(&link)?;
                let joined = filter_thread.join();
                Ok::<_, AttachError>(
                    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?,
                )
            })?;
        } else if !removed.is_empty() {
            run_in(&self.netns, || {
                sandbox_reconcile::filter_multicast(&link, remaining, &present);
            })?;
        }
        Ok(Detached { removed, deleted })
    }
}

/// Recreates a container's deleted interface, whose host end had this interface index, if the container is still alive.
pub(crate) fn restore(containers: &Containers, index: u32) -> Result<(), AttachError> {
    let Some(lost) = containers.by_port_index(index) else {
        return Ok(());
    };
    let (netns, interface) = {
        let mut desired = lost.lock();
        (lost.netns(&mut desired), desired.config().interface.clone())
    };
    match netns {
        Ok(netns) => Sandbox::enter(netns)?.restore(containers, &interface),
        Err(MissingReason::Ended) => {
            containers.forget(index);
            Ok(())
        }
        Err(_) => Ok(()),
    }
}

/// The names of a veth pair, derived from a container's process id or identifier.
struct VethNames {
    host: String,
    guest: String,
}

impl VethNames {
    /// Returns the possible names of the host end.
    fn host_ends(config: &AttachConfig) -> Result<Vec<String>, AttachError> {
        let ids = std::iter::once(&config.id).chain(&config.fallback_id);
        ids.map(|id| Ok(Self::of(id)?.host)).collect()
    }

    fn of(id: &str) -> Result<Self, AttachError> {
        let short: String = id.chars().take(ID_CHARS).collect();
        if short.is_empty()
            || !short
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        {
            return Err(AttachError::Id(id.to_owned()));
        }
        Ok(Self {
            host: format!("{PORT_PREFIX}{short}"),
            guest: format!("vethwepg{short}"),
        })
    }
}

/// Fails if the port's tag names another owner, because an interface's addresses belong to that owner alone.
fn reject_other_owner(port: &Link, own: Option<&IfaliasTag>) -> Result<(), AttachError> {
    match (&port.label, own) {
        (Some(label), Some(own)) if label.ident() != own.ident() => {
            Err(AttachError::OwnedByOther(label.called().to_owned()))
        }
        _ => Ok(()),
    }
}

/// Called when the namespace has no interface. Fails if a host end with the tag `own` still exists: its interface was
/// moved elsewhere, and a second one would duplicate the address. Containers are exempt, because the old interface may
/// briefly outlive a restart.
fn reject_moved_interface(links: &[Link], own: Option<&IfaliasTag>) -> Result<(), AttachError> {
    let own = own.filter(|own| !own.is_container());
    let is_own = |link: &&Link| {
        let label = link.label.as_ref();
        label.is_some_and(|label| own.is_some_and(|own| own.ident() == label.ident()))
    };
    match links.iter().find(is_own) {
        Some(link) => Err(AttachError::Moved(link.name.clone())),
        None => Ok(()),
    }
}

/// Tags the host end, adds it to the bridge, brings it up and sets its hairpin mode, where that is not done yet.
fn plug_port(
    host: &mut Netlink,
    bridge: &Link,
    port: &Link,
    config: &AttachConfig,
) -> Result<(), LinkError> {
    sysctl::ignore_router_advertisements(&port.name);

    let mut changes = Vec::new();
    // Keep an existing tag: the allocator identifies the owner by it.
    let label = config.tag.as_ref().filter(|_| port.label.is_none());
    changes.extend(label.map(LinkProperty::IfaliasTag));
    if port.master != Some(bridge.index) || !port.up {
        changes.push(LinkProperty::Master(Some(bridge.index)));
        changes.push(LinkProperty::Up(true));
    }
    if !changes.is_empty() {
        host.change(port, &changes)?;
    }

    if port.hairpin.unwrap_or(false) != config.hairpin {
        host.set_hairpin(port, config.hairpin)?;
    }
    Ok(())
}

/// Interface names have 15 bytes; the prefix takes 8 of them.
const ID_CHARS: usize = 7;
/// The name prefix shared by all veth pairs of Weft and Weave Net.
const VETH_PREFIX: &str = "vethw";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_named_by_the_first_seven_characters() {
        let names = VethNames::of("4194304").unwrap();
        assert_eq!(
            (names.host.as_str(), names.guest.as_str()),
            ("vethwepl4194304", "vethwepg4194304")
        );
        assert_eq!(
            VethNames::of("0123456789abcdef").unwrap().host,
            "vethwepl0123456"
        );
    }

    #[test]
    fn identifiers_that_make_no_interface_name_are_refused() {
        for id in ["", "a/b", "a b", "äöü"] {
            assert!(
                matches!(VethNames::of(id), Err(AttachError::Id(_))),
                "{id:?}"
            );
        }
    }
}
