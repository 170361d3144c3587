//! The message queue of the DNS server thread. The thread never waits for the senders.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Weak, mpsc};

use linux::container::resolver::ResolverSockets;
use linux::socket::datagrams::ServerSocket;
use names::answer::Scope;
use names::upstream::ExchangeId;
use names::zone::{LastSeen, LocalNetworks, Parts};
use names::{Hostname, Network, ZoneChange};
use parking_lot::Mutex;
use rustix::event::{EventfdFlags, eventfd};
use tokio::sync::oneshot;
use wire::PeerName;

use super::containers::{ContainerId, ContainerView};
use super::streams::Client;

/// A message other than a name change.
#[derive(Debug)]
pub(super) enum ServerCommand {
    /// This host's own names have been registered.
    Started,
    /// Resolve this client's unqualified names in this scope.
    Scope(IpAddr, Scope),
    /// These subnets belong to one named network.
    Parts(Parts),
    /// Forget the names that have been gone for too long, and reply with those that are known.
    ReviewHistory(oneshot::Sender<LastSeen>),
    /// Reply with the addresses in these subnets that have a name.
    Named(
        BTreeSet<wire::Ipv4Cidr>,
        oneshot::Sender<BTreeSet<Ipv4Addr>>,
    ),
    /// Reply with the addresses of each of these names, unless names are still arriving.
    Serving(
        Vec<Hostname>,
        oneshot::Sender<Vec<BTreeMap<Ipv4Addr, PeerName>>>,
    ),
    /// Start listening on this socket.
    Listen(ServerSocket),
    /// Stop listening on this address.
    Close(SocketAddr),
    /// A message about the sockets inside containers.
    Container(ContainerCommand),
    /// Use these upstream resolvers.
    Servers(Vec<SocketAddr>),
    /// A query arrived over TCP.
    Query {
        /// The client.
        from: Client,
        /// The DNS query.
        message: Vec<u8>,
        /// The channel for the response. It is dropped if the query must not be answered.
        reply: oneshot::Sender<Vec<u8>>,
    },
    /// A TCP exchange with an upstream resolver ended.
    Exchanged(ExchangeId, Option<Vec<u8>>),
    /// Network policy has decided whether the response that waits under this number may be sent.
    Released(u64, bool),
    /// Stop reading queries, respond to those that have been read, and then drop this sender.
    Drain(mpsc::Sender<()>),
}

/// A message about the sockets inside containers.
#[derive(Debug)]
pub(super) enum ContainerCommand {
    /// Start listening on these sockets inside a container.
    Enter(ContainerId, ResolverSockets, ContainerView),
    /// Replace what is known of that container.
    Update(ContainerId, ContainerView),
    /// Close that container's sockets.
    Leave(ContainerId),
    /// Docker's resolver in a container has this response for the TCP client that waits under this number.
    Relayed(ContainerId, u64, Vec<u8>),
    /// These are the names on the networks of other drivers.
    LocalNetworks(LocalNetworks),
    /// Reply with all containers, and with whether all names have arrived.
    Plans(oneshot::Sender<(Vec<Plan>, bool)>),
    /// Reply with the names to withhold from Docker's resolver, for a client with these networks and search domains.
    Withheld(
        Vec<Network>,
        Option<Vec<String>>,
        oneshot::Sender<Option<Vec<Vec<u8>>>>,
    ),
}

/// A container whose fallback is to be prepared.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) id: ContainerId,
    pub(super) sockets: Weak<ResolverSockets>,
    pub(super) view: ContainerView,
}

/// The pending messages. Changes are bounded by the number of live names; queries and exchanges are limited by their
/// senders.
#[derive(Debug, Default)]
struct Waiting {
    changes: VecDeque<ZoneChange>,
    commands: Vec<ServerCommand>,
}

/// A message queue with an eventfd that wakes the server thread.
#[derive(Debug)]
pub(super) struct Feed {
    waiting: Mutex<Waiting>,
    has_messages: AtomicBool,
    wakeup: OwnedFd,
}

impl Feed {
    pub(super) fn new() -> io::Result<Self> {
        let wakeup = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Self {
            waiting: Mutex::default(),
            has_messages: AtomicBool::new(false),
            wakeup,
        })
    }

    /// Queues name changes. The server thread applies them ahead of its next batch of queries, a limited number at a time.
    pub(super) fn send_changes(&self, changes: Vec<ZoneChange>) {
        self.put(|waiting| waiting.changes.extend(changes));
    }

    pub(super) fn send(&self, command: ServerCommand) {
        self.put(|waiting| waiting.commands.push(command));
    }

    pub(super) fn send_about_container(&self, command: ContainerCommand) {
        self.send(ServerCommand::Container(command));
    }

    fn put(&self, update: impl FnOnce(&mut Waiting)) {
        let mut waiting = self.waiting.lock();
        update(&mut waiting);
        drop(waiting);

        self.has_messages.store(true, Ordering::Release);
        // The write fails only if the counter is full, and then the eventfd is already readable.
        let _ = rustix::io::write(&self.wakeup, &1_u64.to_ne_bytes());
    }

    /// Takes all pending messages. `changes` and `commands` must be empty. Senders hold the lock only to move memory.
    pub(super) fn take(
        &self,
        changes: &mut VecDeque<ZoneChange>,
        commands: &mut Vec<ServerCommand>,
    ) {
        if !self.has_messages.load(Ordering::Acquire) {
            return;
        }

        let mut waiting = self.waiting.lock();
        self.has_messages.store(false, Ordering::Release);
        std::mem::swap(&mut waiting.changes, changes);
        std::mem::swap(&mut waiting.commands, commands);
    }

    /// Resets the eventfd. A subsequent `take` misses nothing, because senders signal after they have queued a message.
    pub(super) fn reset_wakeup(&self) {
        // An error means that the eventfd was not signalled.
        let _ = rustix::io::read(&self.wakeup, &mut [0; 8]);
    }
}

impl AsFd for Feed {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.wakeup.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use names::{AddressRecord, Hostname, ZoneChange};
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    use super::*;

    fn is_signalled(feed: &Feed) -> bool {
        let mut poll_fds = [PollFd::new(feed, PollFlags::IN)];
        poll(&mut poll_fds, Some(&Timespec::default())).expect("polled") == 1
    }

    #[test]
    fn no_wakeup_is_lost_between_reset_and_take() {
        let feed = Feed::new().expect("a bell");
        let change = || {
            let hostname = Hostname::parse("a.weave.local").expect("a name");
            let address = [10, 32, 0, 1].into();
            vec![ZoneChange::Added(AddressRecord {
                hostname,
                address,
                origin: PeerName::UNKNOWN,
                is_external: false,
            })]
        };
        let (mut changes, mut commands) = (VecDeque::new(), Vec::new());
        feed.send_changes(change());
        assert!(is_signalled(&feed));
        feed.reset_wakeup();
        assert!(!is_signalled(&feed));
        feed.send_changes(change());
        feed.take(&mut changes, &mut commands);
        assert_eq!((changes.len(), is_signalled(&feed)), (2, true));
        feed.reset_wakeup();
        changes.clear();
        feed.take(&mut changes, &mut commands);
        assert!(changes.is_empty() && !is_signalled(&feed));
    }
}
