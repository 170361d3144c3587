//! The origin of a daemon that replaces a running one: the successor's half of a handover.
//!
//! Slow steps come first, while the old daemon still works. Every step that can fail without touching the host comes
//! before the old daemon gives way.

use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use anyhow::Context;
use linux::socket::fd_message::{FdMessage, FdMessageReader, ReceivedFdMessage};
use linux::socket::inherited;
use node::{Node, Resumed};
use overlay::table::ForwardingTable;
use plane::{Events, Plane, Successor};
use platform::store::{Lock, Store};
use platform::{clock, random};
use wg::engine::with_stack_wiped;
use wire::LinkId;

use super::configure::{host_config, node_config};
use super::encryption;
use super::guards::LeftoverGuard;
use super::origin::{InitialPeers, Opened, Origin, ResumedState, Taken};
use crate::base::config::Config;
use crate::base::restart::WeaveNeighbours;
use crate::cluster::driver::HostPlane;
use crate::cluster::{data_plane, encrypted_paths};
use crate::host::Host;
use crate::lifecycle::handover::{Client, Opening, RestartOnlySettings, UNREADABLE};

/// Returns the socket to the old daemon, and the first handover message from it.
pub(super) fn receive_first() -> anyhow::Result<(UnixStream, ReceivedFdMessage)> {
    let channel = UnixStream::from(std::io::stdout().as_fd().try_clone_to_owned()?);
    let first =
        ReceivedFdMessage::receive(&channel).context("receiving state from the running daemon")?;
    Ok((channel, first))
}

/// A handover whose settings have been accepted.
pub(super) struct Handover<'a> {
    channel: UnixStream,
    opening: Opening,
    /// The rest of the first handover message.
    first: FdMessageReader<'a>,
}

impl<'a> Handover<'a> {
    /// Checks that no restart-only setting changes, and borrows the old daemon's listening sockets.
    pub(super) fn new(
        channel: UnixStream,
        first: &'a mut ReceivedFdMessage,
        settings: &RestartOnlySettings,
    ) -> anyhow::Result<Self> {
        let mut first = first.reader();
        let opening = settings.accept(&mut first)?;
        Ok(Self {
            channel,
            opening,
            first,
        })
    }
}

/// A handover in which the old daemon is frozen, but can still continue.
pub(super) struct Paused {
    channel: UnixStream,
    second: ReceivedFdMessage,
    successor: Successor,
    events: Events,
    former_peers: Vec<String>,
}

impl Origin for Handover<'_> {
    type Prepared = Paused;

    /// The forwarding in the kernel is the old daemon's, and must continue if the handover fails.
    fn guard_leftovers(_: &Config) -> anyhow::Result<Option<LeftoverGuard>> {
        Ok(None)
    }

    fn open_state(mut self, config: &Config) -> anyhow::Result<Opened<Paused>> {
        let mesh = &config.mesh;
        let host = &config.host;
        let Opening {
            name,
            offer,
            lock,
            passphrase,
            peers: former_peers,
        } = self.opening;

        let mut node_config = node_config(mesh, name);
        node_config.mesh.former_passphrase = passphrase;
        let (successor, events) = data_plane::succeed(config, &mut node_config, &mut self.first)?;
        if let Some(offer) = offer {
            encrypted_paths::make(&mut node_config, offer);
        }

        let mut second = request_next(&self.channel, config.host.enforces_policy)?;
        let store = Arc::new(Store::open(&host.state_dir)?);
        take_unsaved(&mut second.reader(), &store);
        encryption::remember(mesh, &store)?;

        let prepared = Paused {
            channel: self.channel,
            second,
            successor,
            events,
            former_peers,
        };
        Ok(Opened {
            lock,
            store,
            node_config,
            prepared,
        })
    }

    /// Returns when the old daemon has exited.
    fn take_host(
        mut paused: Paused,
        config: &Config,
        node_config: node::Config,
        store: &Arc<Store>,
        lock: &Lock,
    ) -> anyhow::Result<Taken> {
        let mut host = Host::new(
            host_config(config, node_config.mesh.name),
            Arc::clone(store),
        )?;
        let offer = node_config.offer;
        let mtu_bytes = node_config.mtu_bytes;
        let seed = random::bytes()?;
        let resumed = with_stack_wiped(|| resume(node_config, seed, &mut paused.second.reader()));
        let (node, table, mut resumed) = resumed.context(UNREADABLE)?;

        let (plane, client) = take_place(&paused.channel, paused.successor, &table)?;
        resumed.client = client;
        lock.sign();
        host.keep_ports(&plane)?;

        let (weave_neighbours, _) = WeaveNeighbours::open(&config.host.run_dir);
        Ok(Taken {
            node,
            plane: HostPlane {
                plane,
                events: paused.events,
                weave_neighbours,
            },
            host,
            mtu_bytes,
            offer,
            resumed,
            peers: InitialPeers::Stored {
                former: paused.former_peers,
            },
        })
    }
}

/// Takes over the changes that the old daemon could not write. In the message they come after the
/// links.
fn take_unsaved(contents: &mut FdMessageReader<'_>, store: &Store) {
    let record = &mut contents.record;
    let mut read = || {
        record.part()?;
        for _ in 0..record.take::<usize>()? {
            record.take::<LinkId>().and_then(|_| record.bytes())?;
        }
        store.batch().resume(record)
    };
    if let Some(batch) = read() {
        store.commit_eventually(&batch);
    }
}

/// Asks the old daemon for the next handover message, and waits for it. The request has two flags that release 0.5.0
/// requires to be set, and says whether this daemon enforces the rules of containers.
fn request_next(channel: &UnixStream, enforces_policy: bool) -> anyhow::Result<ReceivedFdMessage> {
    let mut request = FdMessage::default();
    request.record.put(&true).put(&true).put(&enforces_policy);
    let next = request
        .send(channel)
        .and_then(|()| ReceivedFdMessage::receive(channel));
    next.context("receiving state from the running daemon")
}

/// Restores the node and its links from the second handover message. Returns `None` if the message
/// is malformed.
fn resume(
    config: node::Config,
    seed: [u8; 32],
    contents: &mut FdMessageReader<'_>,
) -> Option<(Node, Arc<ForwardingTable>, ResumedState)> {
    let now = clock::now();
    let Resumed {
        mut node,
        links: mut wanted,
        table,
        names,
    } = Node::resume(config, contents.record.part()??, seed, now)?;

    let mut links = Vec::new();
    for _ in 0..contents.record.take::<usize>()? {
        let link = contents.record.take()?;
        let unsent = contents.record.bytes()?;
        let stream = contents.pop_fd()?;
        if wanted.extract_if(.., |wanted| *wanted == link).count() > 0 {
            links.push((link, stream, unsent.to_vec()));
        }
    }

    for link in wanted {
        let error = "it exited during a handover".to_owned();
        node.handle_input(node::Input::LinkClosed { link, error }, now);
    }
    Some((
        node,
        table,
        ResumedState {
            links,
            names,
            client: None,
        },
    ))
}

/// Takes over forwarding. From here on, the old daemon cannot continue.
fn take_place(
    channel: &UnixStream,
    mut successor: Successor,
    table: &Arc<ForwardingTable>,
) -> anyhow::Result<(Arc<Plane>, Option<Client>)> {
    // The old daemon reads the flags only from the first request, so their value does not matter
    // here.
    let mut last = request_next(channel, false)?;
    let mut last = last.reader();
    let forwarding = last
        .record
        .part()
        .flatten()
        .map(|counts| successor.resume_forwarding(table, counts));
    let log = last.pop_fd::<OwnedFd>();
    let client = last.pop_fd();
    // EOF on the channel means that the old daemon has exited.
    let _ = (&*channel).read(&mut [0]);

    inherited::complete_handover();
    let dev_null = File::options().write(true).open("/dev/null")?;
    linux::system::proc::set_output(&dev_null, &log.context(UNREADABLE)?)
        .context("taking over the log")?;
    forwarding.context(UNREADABLE)??;

    let plane = successor.replace_programs(table)?;
    tracing::info!("took over from the previous daemon");
    Ok((plane, client))
}
