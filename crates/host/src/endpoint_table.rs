//! The endpoint table: which container has which address and which bridge port on this host. Performs no I/O.
//!
//! ```text
//!  workers, garbage collector, port monitor ── TableEvent ──► apply ──► EntryChange ──► subscribers
//!  kernel, allocator, records ── at a start ──► restore ──────┘
//! ```
//!
//! The table is a derived index, and nothing of it is stored. A decision that must not rest on a stale copy, such as
//! releasing an address, asks the kernel instead.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use wire::Cidr;

use crate::EndpointId;
use crate::endpoint_entry::{Admission, Entry, PairUser, Placement, Pod, Port};

/// The most addresses that [`EndpointTable::restore`] takes over from one interface.
const RESTORED_ADDRESSES_MAX: usize = 256;

/// The endpoints of this host, indexed by id, address, port and container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndpointTable {
    entries: BTreeMap<EndpointId, Arc<Entry>>,
    by_address: Index<IpAddr>,
    by_port: BTreeMap<u32, EndpointId>,
    by_container: Index<String>,
}

type Index<K> = BTreeMap<K, BTreeSet<EndpointId>>;

/// A fact for the table. Applying one twice changes nothing the second time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableEvent {
    /// An endpoint has these addresses, in addition to those that it had.
    Assigned(EndpointId, Vec<Cidr>, Placement),
    /// An interface is about to be configured.
    Admitted {
        /// Its endpoint.
        id: EndpointId,
        /// What it gets.
        admission: Admission,
        /// Whether it has had no address so far.
        is_new_interface: bool,
    },
    /// Docker Engine has named the container of an endpoint.
    Named(EndpointId, String),
    /// An endpoint has lost these addresses.
    Released(EndpointId, Vec<IpAddr>),
    /// An endpoint has lost all its addresses.
    ReleasedAll(EndpointId),
    /// A port is new or has changed. Its tag names its endpoint.
    Port(Port),
    /// The port with this interface index is gone.
    PortRemoved(u32),
    /// An endpoint's interface was given a route for multicast, or was created without one.
    MulticastRoute(EndpointId, bool),
    /// An endpoint's record names this pod, or none.
    Pod(EndpointId, Option<Pod>),
    /// The veth pair that has this id in a Docker network has this user, or was deleted.
    User(EndpointId, String, Option<PairUser>),
    /// An address of an endpoint was given these host names, or has lost all its names.
    OwnNames(EndpointId, IpAddr, Option<Vec<String>>),
    /// An owner has lost all its DNS names. A container's include those of its endpoints in Docker networks.
    NamesRemoved(EndpointId),
}

/// An entry before and after an event. At least one side is present, and they differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryChange {
    /// The endpoint.
    pub id: EndpointId,
    /// Absent if the entry is new.
    pub before: Option<Arc<Entry>>,
    /// Absent if the entry was removed.
    pub after: Option<Arc<Entry>>,
}

/// What the allocator holds for one owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Allocation {
    /// The owner.
    pub id: EndpointId,
    /// Its addresses.
    pub cidrs: Vec<Cidr>,
    /// Whether they are released when the owner ends.
    pub ends_with_owner: bool,
}

impl EndpointTable {
    /// Applies an event, and returns the entries that it has changed. Nothing else changes the table.
    pub fn apply(&mut self, event: TableEvent) -> Vec<EntryChange> {
        let change = match event {
            TableEvent::Assigned(id, cidrs, placement) => self.update(id, |entry| {
                for cidr in cidrs {
                    entry.assign(cidr, placement);
                }
            }),
            TableEvent::Admitted {
                id,
                admission,
                is_new_interface,
            } => self.update(id, |entry| entry.admit(admission, is_new_interface)),
            TableEvent::Named(id, name) => {
                self.update(id, |entry| entry.reported_name = Some(name))
            }
            TableEvent::Released(id, lost) => self.update(id, |entry| entry.release(&lost)),
            TableEvent::ReleasedAll(id) => self.update(id, |entry| entry.addresses.clear()),
            TableEvent::Port(port) => return self.set_port(port),
            TableEvent::PortRemoved(index) => self.remove_port(index),
            TableEvent::MulticastRoute(id, is_routed) => {
                self.update(id, |entry| entry.has_multicast_route = is_routed)
            }
            TableEvent::Pod(id, pod) => self.update(id, |entry| entry.pod = pod),
            TableEvent::User(id, pair, user) => self.update(id, |entry| match user {
                Some(user) => drop(entry.users.insert(pair, user)),
                None => drop(entry.users.remove(&pair)),
            }),
            TableEvent::OwnNames(id, address, names) => self.update(id, |entry| match names {
                Some(names) => drop(entry.own_names.insert(address, names)),
                None => drop(entry.own_names.remove(&address)),
            }),
            TableEvent::NamesRemoved(id) => return self.remove_names(id),
        };
        Vec::from_iter(change)
    }

    /// Returns the events that give the entries their addresses at a start. The ports must be in the table already.
    /// `in_use` has the addresses on the bridge and on the interfaces of living containers.
    pub fn restore(
        &self,
        allocations: Vec<Allocation>,
        in_use: Vec<(EndpointId, Vec<Cidr>)>,
    ) -> Vec<TableEvent> {
        let allocated = allocations.into_iter().filter_map(|allocation| {
            let placement = self.placement_of(&allocation)?;
            Some(TableEvent::Assigned(
                allocation.id,
                allocation.cidrs,
                placement,
            ))
        });

        // The allocator may be off, and it does not hold addresses outside its range.
        let in_use = in_use.into_iter().map(|(id, mut cidrs)| {
            // An IPv6 address has no entry of its own.
            cidrs.retain(|cidr| cidr.address().is_ipv4());
            cidrs.truncate(RESTORED_ADDRESSES_MAX);
            TableEvent::Assigned(id, cidrs, Placement::Interface)
        });
        allocated.chain(in_use).collect()
    }

    /// Returns where allocated addresses are, as far as their owner's kind tells. For the other kinds, only the kernel
    /// tells an address in use from one that was claimed for later.
    fn placement_of(&self, allocation: &Allocation) -> Option<Placement> {
        match &allocation.id {
            EndpointId::Managed(_) if allocation.ends_with_owner => Some(Placement::Interface),
            EndpointId::Managed(_) => Some(Placement::Delegated),
            // Without a port it is a gateway or an auxiliary address, or Docker has yet to ask for the pair.
            EndpointId::Libnetwork(_) => {
                let port = self.get(&allocation.id)?.port();
                port.map(|_| Placement::Interface)
            }
            EndpointId::Anonymous
            | EndpointId::Bridge
            | EndpointId::Namespace(_)
            | EndpointId::Interface(..)
            | EndpointId::Named(_)
            | EndpointId::Container(_) => None,
        }
    }

    /// Returns all entries in the order of their ids.
    pub fn entries(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.entries.values()
    }

    /// Returns the entry of an endpoint.
    pub fn get(&self, id: &EndpointId) -> Option<&Arc<Entry>> {
        self.entries.get(id)
    }

    /// Returns the entries to which an address is assigned. Only an address outside the allocator's range can have several
    /// for longer than a moment.
    pub fn with_address(&self, address: IpAddr) -> impl Iterator<Item = &Arc<Entry>> {
        self.resolve(self.by_address.get(&address))
    }

    /// Returns the entry of the port with this interface index.
    pub fn with_port(&self, index: u32) -> Option<&Arc<Entry>> {
        self.get(self.by_port.get(&index)?)
    }

    /// Returns the entries of a container, in all networks.
    pub fn of_container(&self, container: &str) -> impl Iterator<Item = &Arc<Entry>> {
        self.resolve(self.by_container.get(container))
    }

    fn resolve<'a>(
        &'a self,
        ids: Option<&'a BTreeSet<EndpointId>>,
    ) -> impl Iterator<Item = &'a Arc<Entry>> {
        ids.into_iter().flatten().filter_map(|id| self.get(id))
    }

    fn set_port(&mut self, port: Port) -> Vec<EntryChange> {
        let id = port.tag.id();
        let has_new_owner = self
            .with_port(port.index)
            .is_some_and(|entry| entry.id != id);
        let left = has_new_owner.then(|| self.remove_port(port.index));
        let joined = self.update(id, |entry| drop(entry.ports.insert(port.index, port)));
        left.flatten().into_iter().chain(joined).collect()
    }

    fn remove_port(&mut self, index: u32) -> Option<EntryChange> {
        let id = self.by_port.get(&index)?.clone();
        self.update(id, |entry| drop(entry.ports.remove(&index)))
    }

    fn remove_names(&mut self, id: EndpointId) -> Vec<EntryChange> {
        let container = id.to_string();
        let pairs = self
            .of_container(&container)
            .filter(|entry| entry.id.is_libnetwork());
        let mut ids = Vec::from_iter(pairs.map(|entry| entry.id.clone()));
        // The names of a pair belong to its container.
        if !id.is_libnetwork() {
            ids.push(id);
        }
        let clear = |id| self.update(id, |entry| entry.own_names.clear());
        ids.into_iter().filter_map(clear).collect()
    }

    fn update(&mut self, id: EndpointId, edit: impl FnOnce(&mut Entry)) -> Option<EntryChange> {
        let before = self.entries.get(&id).cloned();
        let mut entry = match &before {
            Some(entry) => Entry::clone(entry),
            None => Entry::new(id.clone()),
        };

        edit(&mut entry);

        // The reconciler restores a deleted interface with its route, for as long as that has addresses.
        entry.has_multicast_route &=
            !entry.ports.is_empty() || entry.placed(Placement::Interface).count() > 0;
        let ports = &entry.ports;
        entry
            .admission
            .take_if(|admission| ports.values().all(|port| port.name != admission.port));

        let after = (!entry.is_empty()).then(|| Arc::new(entry));
        if before == after {
            return None;
        }

        if let Some(entry) = &before {
            self.remove(entry);
        }
        if let Some(entry) = &after {
            self.insert(entry);
        }
        Some(EntryChange { id, before, after })
    }

    fn insert(&mut self, entry: &Arc<Entry>) {
        let id = || entry.id.clone();
        for assignment in &entry.addresses {
            let owners = self
                .by_address
                .entry(assignment.cidr.address())
                .or_default();
            owners.insert(id());
        }
        let ports = entry.ports.keys().map(|index| (*index, id()));
        self.by_port.extend(ports);
        if let Some(container) = entry.container() {
            let endpoints = self.by_container.entry(container.to_owned()).or_default();
            endpoints.insert(id());
        }
        self.entries.insert(id(), Arc::clone(entry));
    }

    fn remove(&mut self, entry: &Entry) {
        for assignment in &entry.addresses {
            unindex(&mut self.by_address, &assignment.cidr.address(), &entry.id);
        }
        for index in entry.ports.keys() {
            self.by_port.remove(index);
        }
        if let Some(container) = entry.container() {
            unindex(&mut self.by_container, &container.to_owned(), &entry.id);
        }
        self.entries.remove(&entry.id);
    }
}

fn unindex<K: Ord>(index: &mut Index<K>, key: &K, id: &EndpointId) {
    if let Some(ids) = index.get_mut(key) {
        ids.remove(id);
        if ids.is_empty() {
            index.remove(key);
        }
    }
}

impl EntryChange {
    /// Returns the addresses that the endpoint has gained.
    pub fn added(&self) -> Vec<IpAddr> {
        difference(self.after.as_deref(), self.before.as_deref())
    }

    /// Returns the addresses that the endpoint has lost, in ascending order.
    pub fn removed(&self) -> Vec<IpAddr> {
        let mut removed = difference(self.before.as_deref(), self.after.as_deref());
        removed.sort_unstable();
        removed
    }
}

/// Returns the addresses of `entry` that `other` lacks.
fn difference(entry: Option<&Entry>, other: Option<&Entry>) -> Vec<IpAddr> {
    let assignments = entry.into_iter().flat_map(|entry| &entry.addresses);
    let addresses = assignments.map(|assignment| assignment.cidr.address());
    addresses
        .filter(|address| other.is_none_or(|other| !other.has_address(*address)))
        .collect()
}

#[cfg(test)]
mod tests;
