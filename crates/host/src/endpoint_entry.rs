//! One row of the [endpoint table](crate::EndpointTable): an owner with its addresses, its interfaces and its workload.

use std::collections::BTreeMap;
use std::net::IpAddr;

use wire::Cidr;
use wire::ethernet::MacAddr;

use crate::{EndpointId, IfaliasTag};

/// What this host knows about one endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The owner.
    pub id: EndpointId,
    /// The addresses that Weft gave it, oldest first, without those that are only allocated so far. A container can put
    /// others on its interface; see [`VethPeer::addresses`]. Each stands for its derived IPv6 address too.
    pub addresses: Vec<Assignment>,
    /// Its bridge ports by interface index. A restarted container has two until the kernel has removed the old one.
    pub ports: BTreeMap<u32, Port>,
    /// The Kubernetes pod that its runtime named.
    pub pod: Option<Pod>,
    /// What Docker Engine has reported on its veth pair in a Docker network since the daemon started, by Docker's id of the
    /// pair. Only a container that was taken over from Weave Net has several pairs in one entry.
    pub users: BTreeMap<String, PairUser>,
    /// The host names that each address was last given from its container's configuration.
    pub own_names: BTreeMap<IpAddr, Vec<String>>,
    /// Whether its interface was given a route for multicast, or had one when the daemon started.
    pub has_multicast_route: bool,
    /// What its interface was admitted with, if this daemon has admitted it. It ends with that interface.
    pub admission: Option<Admission>,
    /// The name of its container, if Docker Engine has reported that before the container has started.
    pub reported_name: Option<String>,
}

/// What Weft has given an interface before that came up. Unlike the [`VethPeer`], the container cannot change it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admission {
    /// The name of its bridge port.
    pub port: String,
    /// Its hardware address.
    pub mac: MacAddr,
    /// Its addresses, each with whether it is still to be assigned. One stays here until it is released by name, because the
    /// late end of a container's previous run can take all addresses from the entry for a moment.
    pub addresses: BTreeMap<Cidr, bool>,
}

/// An address of an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The address with its prefix length.
    pub cidr: Cidr,
    /// Where it is configured.
    pub placement: Placement,
}

/// Where an address is configured. An address that is assigned twice keeps the greater value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Placement {
    /// On an interface that the runtime creates itself, as with a CNI IPAM plugin.
    Delegated,
    /// On Weft's bridge, or on an interface that is attached to it.
    Interface,
}

/// The host end of a container's veth pair, as the kernel has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    /// Interface index.
    pub index: u32,
    /// Interface name.
    pub name: String,
    /// Hardware address.
    pub mac: Option<MacAddr>,
    /// The owner's id and display name.
    pub tag: IfaliasTag,
    /// Whether it is attached to Weft's bridge.
    pub is_on_bridge: bool,
    /// The other end, unless that is in the host's namespace or in one that is ending.
    pub peer: Option<VethPeer>,
}

/// The container's end of a veth pair. The container can change all of it, so policy must not rely on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VethPeer {
    /// The id (nsid) that the host has for the container's network namespace.
    pub netns_id: i32,
    /// Interface name.
    pub name: String,
    /// Hardware address.
    pub mac: MacAddr,
    /// MTU in bytes.
    pub mtu_bytes: u32,
    /// Whether it is administratively up.
    pub is_up: bool,
    /// Its addresses, excluding IPv6 link-local ones.
    pub addresses: Vec<Cidr>,
}

/// A Kubernetes pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pod {
    /// Its Kubernetes namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its UID. Old runtimes do not pass it.
    pub uid: Option<String>,
}

/// Docker Engine's report on which container uses a veth pair of a Docker network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PairUser {
    /// The container's id, under which the pair's DNS names are registered.
    pub container: String,
    /// The container's name.
    pub name: String,
    /// The address that has those names.
    pub address: IpAddr,
}

impl Entry {
    pub(crate) const fn new(id: EndpointId) -> Self {
        Self {
            id,
            addresses: Vec::new(),
            ports: BTreeMap::new(),
            pod: None,
            users: BTreeMap::new(),
            own_names: BTreeMap::new(),
            has_multicast_route: false,
            admission: None,
            reported_name: None,
        }
    }

    /// Returns the runtime's id of the container. The host and a bare namespace have none, and an endpoint in a Docker
    /// network has none until its container has started.
    pub fn container(&self) -> Option<&str> {
        match &self.id {
            EndpointId::Container(id) => Some(id),
            EndpointId::Managed(id) => Some(id.container()),
            EndpointId::Libnetwork(_) => match self.users.values().next() {
                Some(user) => Some(&user.container),
                None => self.tag()?.pair_user(),
            },
            EndpointId::Bridge
            | EndpointId::Namespace(_)
            | EndpointId::Interface(..)
            | EndpointId::Anonymous
            | EndpointId::Named(_) => None,
        }
    }

    /// Returns the name by which users know it. An endpoint in a Docker network has none until Docker Engine has reported one.
    pub fn name(&self) -> Option<String> {
        let user = self.users.values().next().map(|user| &user.name);
        if let Some(name) = user.or(self.reported_name.as_ref()) {
            return Some(name.clone());
        }
        let tag = self.tag().filter(|tag| tag.pair_user().is_none())?;
        let name = match self.id.runtime() {
            Some(_) => tag.called().to_owned(),
            None => display_name(tag),
        };
        (!name.is_empty()).then_some(name)
    }

    /// Returns the hardware address of its interface, as it was admitted or else as it is.
    pub fn mac(&self) -> Option<MacAddr> {
        let admitted = self.admission.as_ref().map(|admission| admission.mac);
        admitted.or_else(|| Some(self.port()?.peer.as_ref()?.mac))
    }

    /// Returns the addresses that are assigned to its interface, or admitted and about to be.
    pub fn interface_addresses(&self) -> impl Iterator<Item = Cidr> {
        let admitted = self
            .admission
            .iter()
            .flat_map(|admission| &admission.addresses);
        let pending = admitted.filter_map(|(cidr, is_pending)| is_pending.then_some(*cidr));
        self.placed(Placement::Interface).chain(pending)
    }

    /// Returns whether its interface was admitted with an address that it has not given up.
    pub fn was_admitted_with(&self, address: IpAddr) -> bool {
        let mut admitted = self
            .admission
            .iter()
            .flat_map(|admission| admission.addresses.keys());
        admitted.any(|cidr| cidr.address() == address)
    }

    /// Returns its newest port.
    pub fn port(&self) -> Option<&Port> {
        self.ports.values().next_back()
    }

    /// Returns the tag of its newest port, which has its display name.
    pub fn tag(&self) -> Option<&IfaliasTag> {
        self.port().map(|port| &port.tag)
    }

    /// Returns its addresses with this placement.
    pub fn placed(&self, placement: Placement) -> impl Iterator<Item = Cidr> {
        let all = self.addresses.iter();
        all.filter(move |assignment| assignment.placement == placement)
            .map(|assignment| assignment.cidr)
    }

    /// Returns whether an address is assigned to it.
    pub fn has_address(&self, address: IpAddr) -> bool {
        self.addresses
            .iter()
            .any(|assignment| assignment.cidr.address() == address)
    }

    /// Returns whether the kernel has an address on one of its interfaces.
    pub fn has_on_interface(&self, address: IpAddr) -> bool {
        let peers = self.ports.values().filter_map(|port| port.peer.as_ref());
        peers
            .flat_map(|peer| &peer.addresses)
            .any(|cidr| cidr.address() == address)
    }

    pub(crate) fn assign(&mut self, cidr: Cidr, placement: Placement) {
        let admitted = self
            .admission
            .iter_mut()
            .flat_map(|admission| &mut admission.addresses);
        for (admitted, is_pending) in admitted {
            *is_pending &= admitted.address() != cidr.address();
        }

        let mut all = self.addresses.iter_mut();
        match all.find(|assignment| assignment.cidr.address() == cidr.address()) {
            Some(known) => known.placement = placement.max(known.placement),
            None => self.addresses.push(Assignment { cidr, placement }),
        }
    }

    /// Records an admission. An interface that is not new keeps its hardware address and its other addresses.
    pub(crate) fn admit(&mut self, mut new: Admission, is_new_interface: bool) {
        for (cidr, is_pending) in &mut new.addresses {
            *is_pending &= !self.has_address(cidr.address());
        }
        match &mut self.admission {
            Some(old) if !is_new_interface && old.port == new.port => {
                old.addresses.extend(new.addresses)
            }
            Some(_) | None => self.admission = Some(new),
        }
    }

    pub(crate) fn release(&mut self, lost: &[IpAddr]) {
        self.addresses
            .retain(|assignment| !lost.contains(&assignment.cidr.address()));
        if let Some(admission) = &mut self.admission {
            admission
                .addresses
                .retain(|cidr, _| !lost.contains(&cidr.address()));
        }
    }

    /// Returns whether nothing is left of the endpoint.
    pub(crate) fn is_empty(&self) -> bool {
        self.addresses.is_empty()
            && self.ports.is_empty()
            && self.pod.is_none()
            && self.users.is_empty()
            && self.own_names.is_empty()
    }
}

/// What the name of a WireGuard client's endpoint begins with.
pub const CLIENT_PREFIX: &str = "client:";

/// Names a container by its id, and a bare namespace as the user gave it.
pub fn display_name(tag: &IfaliasTag) -> String {
    if tag.id().runtime().is_some() {
        return tag.ident().to_owned();
    }
    let called = tag.called();
    let directories = ["/run/netns/", "/var/run/netns/"];
    let name = directories.iter().find_map(|dir| called.strip_prefix(dir));
    if called.starts_with("pid:") || called.starts_with(CLIENT_PREFIX) {
        called.to_owned()
    } else {
        format!("netns:{}", name.unwrap_or(called))
    }
}
