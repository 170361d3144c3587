//! The server's sockets inside containers, and the queries that wait there for Docker's resolver
//! (docs/internals/dns.md#the-server-inside-a-container).
//!
//! Each relayed query has a socket of its own, so the message passes unchanged.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use linux::container::resolver::ResolverSockets;
use linux::socket::cmsg::UdpPeer;
use names::answer::Scope;
use names::screen::{no_such_name, resolved};

/// How long a query waits for Docker's resolver, which tries up to three servers for 4 s each.
pub(super) const RELAY_TIMEOUT: Duration = Duration::from_secs(13);
/// The most UDP queries that wait for Docker's resolver. One container can have half of them.
const RELAYS_MAX: usize = 2048;

/// Identifies a container's network namespace to the server. The caller chooses it, and never reuses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ContainerId(pub u64);

/// What the server knows of a container in which it listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerView {
    /// How its queries are resolved.
    pub scope: Scope,
    /// The search domains in its `resolv.conf`, if they are known.
    pub search_domains: Option<Vec<String>>,
    /// Its addresses on those networks.
    pub addresses: Vec<Ipv4Addr>,
    /// Whether its names are out of DNS for now. Docker's resolver would still give them to its neighbours on this host.
    pub is_suspended: bool,
}

/// A container in which the server listens.
pub(super) struct Container {
    pub(super) sockets: Arc<ResolverSockets>,
    pub(super) view: ContainerView,
    /// The number of its queries in `relays`.
    relay_count: usize,
}

/// A UDP query that waits for Docker's resolver.
pub(super) struct Relay {
    pub(super) container: ContainerId,
    pub(super) client: UdpPeer,
    pub(super) query: Vec<u8>,
    pub(super) socket: UdpSocket,
    deadline: Instant,
    is_repeated: bool,
}

/// All containers in which the server listens.
#[derive(Default)]
pub(super) struct Containers {
    all: HashMap<ContainerId, Container>,
    /// The addresses of the suspended containers.
    suspended: HashMap<IpAddr, ContainerId>,
    /// The waiting queries by a rising number, and so in the order of their deadlines.
    relays: BTreeMap<u64, Relay>,
    last_relay_id: u64,
}

impl Containers {
    pub(super) fn insert(
        &mut self,
        id: ContainerId,
        sockets: ResolverSockets,
        view: ContainerView,
    ) {
        let container = Container {
            sockets: Arc::new(sockets),
            view: view.clone(),
            relay_count: 0,
        };
        self.all.insert(id, container);
        self.update(id, view);
    }

    pub(super) fn update(&mut self, id: ContainerId, view: ContainerView) {
        let Some(container) = self.all.get_mut(&id) else {
            return;
        };
        self.suspended.retain(|_, owner| *owner != id);
        if view.is_suspended {
            let addresses = view.addresses.iter();
            self.suspended
                .extend(addresses.map(|address| (IpAddr::V4(*address), id)));
        }
        container.view = view;
    }

    /// Forgets a container and its waiting queries, and returns its sockets.
    pub(super) fn remove(&mut self, id: ContainerId) -> Option<Arc<ResolverSockets>> {
        self.suspended.retain(|_, owner| *owner != id);
        self.relays.retain(|_, relay| relay.container != id);
        self.all.remove(&id).map(|container| container.sockets)
    }

    pub(super) fn get(&self, id: ContainerId) -> Option<&Container> {
        self.all.get(&id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ContainerId, &Container)> {
        self.all.iter().map(|(id, container)| (*id, container))
    }

    /// Sends a query to Docker's resolver in its container. Returns its number, and the socket of the response.
    pub(super) fn start_relay(
        &mut self,
        (id, client): (ContainerId, UdpPeer),
        query: &[u8],
        now: Instant,
    ) -> io::Result<(u64, &UdpSocket)> {
        let container = self.all.get_mut(&id).ok_or(io::ErrorKind::NotFound)?;
        if container.relay_count >= RELAYS_MAX - self.relays.len() {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        let socket = container.sockets.datagrams_to_docker()?;
        socket.send(query)?;

        container.relay_count += 1;
        self.last_relay_id += 1;
        let relay = self.relays.entry(self.last_relay_id).or_insert(Relay {
            container: id,
            client,
            query: query.to_vec(),
            socket,
            deadline: now + RELAY_TIMEOUT,
            is_repeated: false,
        });
        Ok((self.last_relay_id, &relay.socket))
    }

    /// Sends a query again that has found the resolver's port closed, but only once. Returns whether it did.
    ///
    /// The resolver has another port after each start of the Engine. The conntrack entries of earlier queries still lead
    /// to the old one, and a new socket meets such an entry if it happens to get the same source port.
    pub(super) fn repeat_relay(&mut self, number: u64) -> bool {
        let Some(relay) = self
            .relays
            .get_mut(&number)
            .filter(|relay| !relay.is_repeated)
        else {
            return false;
        };
        relay.is_repeated = true;
        self.all.get(&relay.container).is_some_and(|container| {
            let forgotten = container.sockets.forget_flow(&relay.socket);
            forgotten
                .and_then(|()| relay.socket.send(&relay.query))
                .is_ok()
        })
    }

    pub(super) fn relay(&self, number: u64) -> Option<&Relay> {
        self.relays.get(&number)
    }

    /// Ends the wait of a query.
    pub(super) fn take_relay(&mut self, number: u64) -> Option<Relay> {
        let relay = self.relays.remove(&number)?;
        if let Some(container) = self.all.get_mut(&relay.container) {
            container.relay_count -= 1;
        }
        Some(relay)
    }

    /// Takes the oldest query, if it has waited too long.
    pub(super) fn take_expired(&mut self, now: Instant) -> Option<Relay> {
        let (number, relay) = self.relays.first_key_value()?;
        let number = (relay.deadline <= now).then_some(*number)?;
        self.take_relay(number)
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.relays.values().next().map(|relay| relay.deadline)
    }

    pub(super) fn waiting(&self) -> usize {
        self.relays.len()
    }

    /// Returns the response of Docker's resolver, or NXDOMAIN if it leads to a suspended container. That container itself
    /// gets it, because its health check may depend on its own name.
    pub(super) fn screen(&self, client: ContainerId, response: Vec<u8>) -> Vec<u8> {
        if self.suspended.is_empty() {
            return response;
        }
        let addresses = resolved(&response).map(|found| found.addresses);
        let addresses = addresses.iter().flatten();
        let owners = Vec::from_iter(addresses.filter_map(|address| self.suspended.get(address)));

        if owners.is_empty() || owners.contains(&&client) {
            return response;
        }
        no_such_name(&response)
    }
}
