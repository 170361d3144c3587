//! The start of a daemon that takes the place of one that runs: the successor's half of `handover`.
//!
//! Whatever takes time comes first, while the other one still works; and whatever can be tried without touching the host,
//! before the other one gives way.

use std::fs::File;
use std::io::Read;
use std::net::TcpStream;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use anyhow::Context;
use linux::inherited;
use linux::parcel::{Arrived, Contents, Parcel};
use mesh::DirectPeer;
use names::Change;
use node::{Node, Resumed};
use overlay::table::ForwardingTable;
use plane::{Events, Plane, Successor};
use wg::engine::without_traces;
use wire::LinkId;

use super::{
    Clients, HostSide, Origin, Resources, Sockets, add_services, encryption, engine, host_config,
    node_config, ports_of,
};
use crate::base::clock;
use crate::base::config::{Config, MeshOptions};
use crate::base::random;
use crate::base::restart::WeaveNeighbours;
use crate::base::store::Store;
use crate::base::task::Tasks;
use crate::cluster::data_plane;
use crate::cluster::driver::HostPlane;
use crate::cluster::encrypted_paths;
use crate::cluster::links::Links;
use crate::cluster::resolve;
use crate::dns;
use crate::host::{Host, HostHandle};
use crate::http::DaemonInfo;
use crate::lifecycle::handover::{Client, Opening, RestartOnlySettings, UNREADABLE};

/// What is left to be done once the other one is gone.
pub(super) struct ResumedState {
    /// Each with what is still to be written to it.
    links: Vec<(LinkId, TcpStream, Vec<u8>)>,
    names: Vec<Change>,
    /// Those that it was configured with.
    former_peers: Vec<String>,
    client: Option<Client>,
}

/// Returns when the other one is gone, and frames are ours to forward.
pub(super) async fn begin(
    config: &mut Config,
    settings: &RestartOnlySettings,
    tasks: &Tasks,
) -> anyhow::Result<Resources> {
    let of_docker = (config.proxy.take(), config.plugin.take());
    let Config {
        mesh,
        host,
        http,
        ipam,
        dns,
        ..
    } = &*config;
    let channel = UnixStream::from(std::io::stdout().as_fd().try_clone_to_owned()?);
    let mut first =
        Arrived::receive(&channel).context("receiving state from the running daemon")?;
    let mut first = first.contents();
    let Opening {
        name,
        offer,
        lock,
        peers,
    } = settings.accept(&mut first)?;
    let docker = engine(host, tasks)?;
    let sockets = Sockets::bind(mesh, host, http).await?;
    let dns_sockets = dns::Sockets::of(dns.as_ref())?;
    let given = (ipam.as_ref(), dns.is_some());
    let clients = Clients::bind(sockets.http, docker.as_ref(), of_docker, given).await?;
    let mut node_config = node_config(mesh, name);
    let (successor, events) = data_plane::succeed(mesh, host, &mut node_config, &mut first)?;
    offer
        .into_iter()
        .for_each(|offer| encrypted_paths::make(&mut node_config, offer));
    let info = DaemonInfo::new(config, node_config.mtu_bytes);

    let mut second = ask(&channel)?;
    let store = Arc::new(Store::open(&host.state_dir)?);
    take_unsaved(&mut second.contents(), &store);
    encryption::remember(mesh, &store)?;
    add_services(&mut node_config, config, &store)?;
    let mut host_side = Host::new(host_config(config, name), store.clone())?;
    let seed = random::bytes()?;
    let resumed = without_traces(|| resume(node_config, seed, &mut second.contents(), peers));
    let (node, table, mut succession) = resumed.context(UNREADABLE)?;

    let (plane, client) = take_place(&channel, successor, &table)?;
    succession.client = client;
    lock.sign();
    host_side.keep_ports(ports_of(&plane))?;
    let plane = host_plane(plane, events, config);
    let side = HostSide {
        node,
        plane,
        host: HostHandle::start(host_side, tasks)?,
        info,
        offer,
    };
    let (listeners, origin) = (sockets.mesh, Origin::Handover(succession));
    Ok(Resources {
        lock,
        store,
        docker,
        listeners,
        dns_sockets,
        clients,
        side,
        origin,
    })
}

impl ResumedState {
    /// Goes on with the links. Returns the names that live.
    pub(super) fn resume(&mut self, links: &mut Links) -> anyhow::Result<Vec<Change>> {
        for (link, stream, unsent) in self.links.drain(..) {
            links.resume(link, tokio::net::TcpStream::from_std(stream)?, unsent)?;
        }
        Ok(std::mem::take(&mut self.names))
    }

    /// The peers to dial: those remembered, and what has changed in the configuration. And who waits to hear that all is there.
    pub(super) async fn finish(
        self,
        mesh: &MeshOptions,
        store: &Store,
    ) -> anyhow::Result<(Vec<DirectPeer>, Option<Client>)> {
        let texts = super::peers::updated(&self.former_peers, mesh, store)?;
        let (mut peers, errors) = resolve::resolve_all(&texts).await;
        for error in errors {
            tracing::warn!(%error, "cannot resolve peer, will retry");
            peers.extend(error.later());
        }
        Ok((peers, self.client))
    }
}

/// Takes over the changes that the other daemon could not write. They follow the links, and release 0.1.0 sends none.
fn take_unsaved(contents: &mut Contents<'_>, store: &Store) {
    let record = &mut contents.record;
    let mut read = || {
        record.part()?;
        for _ in 0..record.take::<usize>()? {
            record.take::<LinkId>().and_then(|_| record.bytes())?;
        }
        store.batch().resume(record)
    };
    if let Some(batch) = read() {
        // The store has logged a failure.
        let _ = store.commit_eventually(&batch);
    }
}

/// Says that we are ready for the next parcel, and waits for it.
fn ask(channel: &UnixStream) -> anyhow::Result<Arrived> {
    let next = Parcel::default()
        .send(channel)
        .and_then(|()| Arrived::receive(channel));
    next.context("receiving state from the running daemon")
}

fn resume(
    config: node::Config,
    seed: [u8; 32],
    contents: &mut Contents<'_>,
    former_peers: Vec<String>,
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
        let (link, unsent) = (contents.record.take()?, contents.record.bytes()?);
        let stream = contents.descriptor()?;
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
            former_peers,
            client: None,
        },
    ))
}

/// From here on the other one cannot go on.
fn take_place(
    channel: &UnixStream,
    mut successor: Successor,
    table: &Arc<ForwardingTable>,
) -> anyhow::Result<(Arc<Plane>, Option<Client>)> {
    let mut last = ask(channel)?;
    let mut last = last.contents();
    let went_on = last
        .record
        .part()
        .flatten()
        .map(|counts| successor.go_on(table, counts));
    let (log, client) = (last.descriptor::<OwnedFd>(), last.descriptor());
    // The end of the channel is that of its process.
    let _ = (&*channel).read(&mut [0]);
    inherited::take_possession();
    let nowhere = File::options().write(true).open("/dev/null")?;
    linux::proc::set_output(&nowhere, &log.context(UNREADABLE)?).context("taking over the log")?;
    went_on.context(UNREADABLE)??;
    let plane = successor.take_place(table)?;
    tracing::info!("took over from the previous daemon");
    Ok((plane, client))
}

fn host_plane(plane: Arc<Plane>, events: Events, config: &Config) -> HostPlane {
    let (weave_neighbours, _) = WeaveNeighbours::open(&config.host.run_dir);
    HostPlane {
        plane,
        events,
        weave_neighbours,
    }
}
