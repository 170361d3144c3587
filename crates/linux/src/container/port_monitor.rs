//! Follows the containers' bridge ports, and the other end (the peer) of each veth pair, from the host's network namespace.
//!
//! The peers are read with `IFLA_TARGET_NETNSID`, and only when `NETLINK_LISTEN_ALL_NSID` has reported a change in their
//! namespace. The kernel queues a notification before the change returns to its caller, so a poll is as current as a dump.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::AsFd;

use host::{IfaliasTag, Port, TableEvent, VethPeer};

use crate::container::attach::is_container_port;
use crate::container::attachments::Attachment;
use crate::container::sandbox_reconcile::{Containers, MANY_ADDRESSES};
use crate::netlink::{Link, LinkError, LinkKind, Netlink, Watch, cached_links};
use crate::netns::{NetnsLocator, namespaces};

/// How many batches of notifications one poll reads before it treats every peer as changed.
const BATCHES_MAX: usize = 16;

/// Reports changes of the containers' bridge ports, by comparing them with their last reported state.
#[derive(Debug)]
pub struct PortMonitor {
    bridge: String,
    containers: Containers,
    /// The netlink subscription to changes in other namespaces. It is absent without `CAP_NET_BROADCAST`, and every
    /// veth peer then counts as changed.
    watch: Option<Watch>,
    ports: BTreeMap<u32, PortState>,
    has_bridge: bool,
}

/// What the last poll found out about one port.
#[derive(Debug)]
struct PortState {
    link: Link,
    /// Absent while the port has no tag and its namespace cannot be found.
    port: Option<Port>,
    /// Whether the container's end may have changed since it was read.
    is_stale: bool,
    /// Whether the container's end had more than [`MANY_ADDRESSES`] addresses when they were last read.
    has_many_addresses: bool,
    /// The process or name by which the container's namespace was last found.
    netns_locator: Option<NetnsLocator>,
}

/// Which of the peers that may have changed a poll reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// All of them.
    Exact,
    /// Only those with a notification and few addresses, so that a container cannot keep the daemon busy.
    Cheap,
}

impl PortMonitor {
    /// Subscribes to the changes in the calling thread's namespace. The first poll reports every port.
    pub fn new(bridge: String, containers: Containers) -> Self {
        Self {
            bridge,
            containers,
            watch: Watch::links().ok().filter(Watch::covers_other_namespaces),
            ports: BTreeMap::new(),
            has_bridge: false,
        }
    }

    /// Returns whether the bridge existed at the last poll.
    pub const fn has_bridge(&self) -> bool {
        self.has_bridge
    }

    /// Returns what has changed since the last poll.
    pub fn poll(&mut self, reading: Reading) -> Result<Vec<TableEvent>, LinkError> {
        self.mark_stale(reading);
        let mut netlink = Netlink::open()?;
        let links = cached_links()?;
        let is_bridge = |link: &&Link| link.name == self.bridge && link.kind == LinkKind::Bridge;
        let bridge = links.iter().find(is_bridge).map(|link| link.index);
        self.has_bridge = bridge.is_some();

        let mut events = Vec::new();
        let mut present = BTreeSet::new();
        for link in links.into_iter().filter(is_container_port) {
            present.insert(link.index);
            let state = self.ports.get(&link.index);
            if state.is_none_or(|state| state.link != link || state.is_due(reading)) {
                events.extend(self.read(&mut netlink, link, bridge, reading));
            }
        }

        let gone = self
            .ports
            .extract_if(.., |index, _| !present.contains(index));
        events.extend(gone.map(|(index, _)| TableEvent::PortRemoved(index)));
        Ok(events)
    }

    /// Marks the ports whose container's end may have changed, according to the netlink notifications.
    fn mark_stale(&mut self, reading: Reading) {
        let changed = match &self.watch {
            Some(watch) => changed_namespaces(watch),
            None if reading == Reading::Cheap => return,
            None => None,
        };
        for state in self.ports.values_mut() {
            let netns_id = state.link.peer_netns_id;
            state.is_stale |= match &changed {
                Some(changed) => netns_id.is_some_and(|id| changed.contains(&id)),
                None => true,
            };
        }
    }

    /// Reads one port, and returns an event if it has changed.
    fn read(
        &mut self,
        netlink: &mut Netlink,
        link: Link,
        bridge: Option<u32>,
        reading: Reading,
    ) -> Option<TableEvent> {
        let index = link.index;
        // The host end has no notification when its peer moves, so the list of links can name the former namespace.
        let link = netlink.link_by_index(index).ok().flatten().unwrap_or(link);

        let old = self.ports.remove(&index);
        let before = old.as_ref().and_then(|old| old.port.clone());
        let had_many_addresses = old.as_ref().is_some_and(|old| old.has_many_addresses);
        // What was learned about one namespace says nothing about the next.
        let old = old.filter(|old| old.link.peer_netns_id == link.peer_netns_id);
        let (known, netns_locator) = match old {
            Some(old) => (old.port, old.netns_locator),
            None => (None, None),
        };
        let (known_tag, known_peer) = match known {
            Some(port) => (Some(port.tag), port.peer),
            None => (None, None),
        };

        let (peer, is_stale) = if had_many_addresses && reading == Reading::Cheap {
            (known_peer, true)
        } else {
            match read_peer(netlink, &link) {
                Ok(peer) => (peer, false),
                // After an error the namespace is ending, or the next poll succeeds.
                Err(_) => (None, true),
            }
        };

        let is_on_bridge = bridge.is_some() && link.master == bridge;
        let needs_tag = link.label.is_none() && is_on_bridge && peer.is_some();
        let may_guess = needs_tag && reading == Reading::Exact;
        let mut tag = link.label.clone().or(known_tag);
        if tag.is_none() && may_guess {
            tag = guess_tag(netlink, &link);
        }

        let has_many_addresses = peer.as_ref().map_or(had_many_addresses, |peer| {
            peer.addresses.len() > MANY_ADDRESSES
        });
        let port = tag.map(|tag| Port {
            index,
            name: link.name.clone(),
            mac: link.mac,
            tag,
            is_on_bridge,
            peer,
        });
        let event = (port != before).then(|| {
            port.clone()
                .map_or(TableEvent::PortRemoved(index), TableEvent::Port)
        });

        let state = PortState {
            is_stale: is_stale || (needs_tag && port.is_none()),
            has_many_addresses,
            link,
            port,
            netns_locator,
        };
        self.ports.insert(index, state);
        event
    }

    /// Returns those of the ports whose container has not ended. The kernel can take seconds to remove the interface of
    /// one that has, and minutes if it has left TCP connections behind.
    ///
    /// A namespace must have a process or a name under `/run/netns`. The namespace of a container runtime's endpoint
    /// only has to exist, because a daemon in a container sees neither the host's processes nor those names.
    pub fn living(&mut self, mut ports: BTreeSet<u32>) -> Result<BTreeSet<u32>, LinkError> {
        let mut netlink = Netlink::open()?;
        let mut locators_by_nsid = None;
        for (index, state) in &mut self.ports {
            let Some(port) = &state.port else {
                continue;
            };
            if !ports.contains(index) {
                continue;
            }

            let known = state.netns_locator.take().filter(NetnsLocator::is_valid);
            let attached_by = || self.containers.locator_of(*index);
            state.netns_locator = known.or_else(|| attached_by().filter(NetnsLocator::is_valid));
            let is_alive = match &port.peer {
                None => false,
                Some(_) if state.netns_locator.is_some() => true,
                // The kernel answers this by searching all namespaces, so it comes second.
                Some(peer) if port.tag.is_managed() => netlink.has_netns(peer.netns_id)?,
                Some(peer) => {
                    let all =
                        locators_by_nsid.get_or_insert_with(|| find_netns_locators(&mut netlink));
                    state.netns_locator = all.get(&peer.netns_id).cloned();
                    state.netns_locator.is_some()
                }
            };
            if !is_alive {
                ports.remove(index);
            }
        }
        Ok(ports)
    }
}

impl PortState {
    fn is_due(&self, reading: Reading) -> bool {
        self.is_stale && (reading == Reading::Exact || !self.has_many_addresses)
    }
}

/// Returns the ids of the namespaces in which a link or an address has changed, or `None` if that may be any.
fn changed_namespaces(watch: &Watch) -> Option<BTreeSet<i32>> {
    let mut changed = BTreeSet::new();
    let mut is_complete = true;
    for _ in 0..BATCHES_MAX {
        let notifications = watch.drain().ok()?;
        if notifications.is_empty() {
            return is_complete.then_some(changed);
        }
        is_complete &= !notifications.overflowed;
        changed.extend(notifications.other_netns_ids);
    }
    None
}

fn read_peer(netlink: &mut Netlink, port: &Link) -> Result<Option<VethPeer>, LinkError> {
    Ok(netlink.veth_peer(port)?.and_then(|(link, addresses)| {
        Some(VethPeer {
            netns_id: port.peer_netns_id?,
            mac: link.mac?,
            name: link.name,
            mtu_bytes: link.mtu_bytes,
            is_up: link.up,
            addresses,
        })
    }))
}

/// Returns a process or a name for each namespace that has one, by its id. Opens the namespaces without entering them.
fn find_netns_locators(netlink: &mut Netlink) -> BTreeMap<i32, NetnsLocator> {
    let all = namespaces().into_iter();
    all.filter_map(|(_, netns)| Some((netlink.netns_id(netns.as_fd()).ok()??, netns.locator())))
        .collect()
}

/// Returns a tag for a port that another program has attached, such as Weave Net's `weaveutil`. The id in it can be read
/// only inside the namespace.
fn guess_tag(netlink: &mut Netlink, port: &Link) -> Option<IfaliasTag> {
    let mut all = namespaces().into_iter();
    let (pid, netns) = all.find(|(_, netns)| {
        let id = netlink.netns_id(netns.as_fd());
        id.is_ok_and(|id| id == port.peer_netns_id)
    })?;
    let attachment = Attachment::read(port.clone(), netns).ok()??;
    Some(Attachment { pid, ..attachment }.tag())
}
