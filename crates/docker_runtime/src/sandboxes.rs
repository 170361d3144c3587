//! Keeps Weft's DNS server and nftables table in each container of a named network
//! (docs/internals/dns.md#the-server-inside-a-container). Docker calls a container's network namespace its sandbox.
//!
//! ```text
//!   Join, DeleteEndpoint ─┐
//!   a container's pass ───┼─► Wanted (stored) ─► apply ─► sockets and table (`installed`)
//!   a daemon's start ─────┘                        ▲
//!                             the namespace appears (Docker before 28)
//! ```

mod installed;
mod routes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use daemon::runtime::{ContainerId, ContainerView, Daemon, Endpoints, Resolver};
use docker::container::Container;
use docker::order::seating::Seating;
use linux::container::libnetwork_veth::LibnetworkVeth;
use linux::container::resolver::ResolverSockets;
use linux::netns::{MountWatch, Netns, NetnsInode};
use parking_lot::Mutex;
use platform::clock;
use platform::store::{Store, StoreError};
use platform::task::{self, Task};
use serde::{Deserialize, Serialize};
use tokio::net::UnixStream;
use tokio::sync::Notify;
use wire::Ipv4Cidr;

use crate::name_order::{self, NameOrder};
use crate::view::EngineView;
use docker_engine::process;
use installed::Installed;
pub(crate) use routes::Interface;

/// The name of the record with the [`Wanted`] state of each sandbox, by its path.
const RECORD: &str = "docker_sandboxes";
/// How long the namespace of a starting container is waited for. After that, the container's first pass finds it.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(120);
/// The longest wait for a change of the mounts, after which a start that has failed is noticed.
const ARRIVAL_CHECK_PERIOD: Duration = Duration::from_millis(200);

/// A container's endpoint in a named network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Member {
    endpoint: String,
    /// The network's name.
    network: String,
    address: Ipv4Addr,
    prefix_len: u8,
    #[serde(default)]
    interface: Interface,
    /// When it has joined, until a later description of the container tells the network's place in the order of names.
    #[serde(skip)]
    undescribed_since: Option<Instant>,
}

/// What a sandbox is to have.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Wanted {
    /// Its endpoints, in the order of their lines in `/etc/hosts`.
    members: Vec<Member>,
    /// The container's ports that are published, by protocol. After a restart the table keeps its rules until the
    /// container's first pass, because replacing rules is slow and would delay the DNS of other containers.
    #[serde(skip)]
    ports: BTreeMap<String, BTreeSet<u16>>,
    /// Whether the container is out of DNS for now.
    is_suspended: bool,
    /// The names of the container's networks that have a way out, in their order. It is empty while the Engine boots.
    network_order: Vec<String>,
    /// Whether Weft has changed its routes.
    is_routed: bool,
    /// The id of the container and the search domains in its `resolv.conf`, once they are known.
    container: Option<String>,
    search_domains: Option<Vec<String>>,
}

impl Wanted {
    fn has(&self, endpoint: &str) -> bool {
        self.members.iter().any(|known| known.endpoint == endpoint)
    }

    fn add(&mut self, members: Vec<Member>, ports: impl IntoIterator<Item = (String, u16)>) {
        for member in members {
            if !self.has(&member.endpoint) {
                self.members.push(member);
            }
        }
        for (protocol, port) in ports {
            self.ports.entry(protocol).or_default().insert(port);
        }
    }
}

struct Sandbox {
    id: ContainerId,
    wanted: Wanted,
    /// A process in the sandbox, for a daemon that cannot see Docker's mounts.
    pid: Option<u32>,
    /// Whether `wanted` has been applied.
    is_current: bool,
    /// Whether Docker has shown since the last sweep that the sandbox is in use.
    is_confirmed: bool,
    /// Its lock is held while the sandbox is changed, and is taken before that of all sandboxes.
    installed: Arc<Mutex<Installed>>,
}

/// What has become of a sandbox.
#[derive(PartialEq, Eq)]
enum Outcome {
    Done,
    /// Its namespace does not exist yet, or not any more.
    Absent,
}

/// The sandboxes of this host's containers on named networks.
pub(crate) struct Sandboxes {
    dns: Option<Resolver>,
    endpoints: Endpoints,
    view: Arc<EngineView>,
    /// Its lock is taken after that of all sandboxes.
    order: NameOrder,
    /// The sandboxes by the paths of their namespaces.
    all: Mutex<BTreeMap<String, Sandbox>>,
    /// The sockets from the previous daemon, until they are in use again.
    inherited: Mutex<BTreeMap<NetnsInode, ResolverSockets>>,
    has_swept: AtomicBool,
    engine_socket: Option<PathBuf>,
    /// The Engine's process at the last `Join`. The Engine may have mounts that this process does not see.
    engine_pid: Mutex<Option<u32>>,
    last_id: AtomicU64,
    /// Is notified when the record is outdated.
    changed: Notify,
}

impl Sandboxes {
    /// Resumes serving the stored sandboxes, which needs no request to the Engine. The task keeps the record current.
    pub(crate) fn start(
        daemon: &Daemon,
        view: &Arc<EngineView>,
    ) -> Result<(Arc<Self>, Task), StoreError> {
        let stored: BTreeMap<String, Wanted> = daemon.store.get(RECORD)?.unwrap_or_default();
        let this = Arc::new(Self {
            dns: daemon.dns.clone(),
            endpoints: daemon.endpoints.clone(),
            view: Arc::clone(view),
            order: NameOrder::load(daemon)?,
            all: Mutex::default(),
            inherited: Mutex::new(ResolverSockets::inherited()),
            has_swept: AtomicBool::new(false),
            engine_socket: view
                .engine()
                .socket()
                .map(|socket| socket.path().to_owned()),
            engine_pid: Mutex::default(),
            last_id: AtomicU64::new(0),
            changed: Notify::new(),
        });
        let paths = Vec::from_iter(stored.keys().cloned());
        for (path, wanted) in stored {
            this.change(&path, |sandbox| sandbox.wanted = wanted);
        }

        let work = Arc::clone(&this).restore_and_save(paths, Arc::clone(&daemon.store));
        Ok((this, daemon.tasks.spawn("Docker sandboxes", work)))
    }

    async fn restore_and_save(self: Arc<Self>, paths: Vec<String>, store: Arc<Store>) {
        let has_stored = !paths.is_empty();
        let this = Arc::clone(&self);
        task::run_blocking(move || {
            for path in paths {
                this.drop_deleted_members(&path);
                report(this.apply_or_wait(&path));
            }
        })
        .await;

        // The record is written here, so that no start of a container waits for the disk.
        let mut saved = (!has_stored).then(BTreeMap::new);
        let mut saved_seats = self.order.seating.lock().lasting();
        loop {
            self.changed.notified().await;
            let seats = self.order.seating.lock().lasting();
            if saved_seats != seats {
                saved_seats = seats.clone();
                let store = Arc::clone(&store);
                task::run_blocking(move || store.put_eventually(name_order::RECORD, &seats)).await;
            }

            let wanted = self.wanted();
            if saved.as_ref() != Some(&wanted) {
                saved = Some(wanted.clone());
                let store = Arc::clone(&store);
                task::run_blocking(move || store.put_eventually(RECORD, &wanted)).await;
            }
        }
    }

    fn wanted(&self) -> BTreeMap<String, Wanted> {
        let all = self.all.lock();
        let wanted = all
            .iter()
            .map(|(path, sandbox)| (path.clone(), sandbox.wanted.clone()));
        wanted.collect()
    }

    /// Prepares the sandbox at `path` for an endpoint in the network of this name. `ports` are the container's published
    /// ones, each with its protocol.
    pub(crate) async fn join(
        self: &Arc<Self>,
        path: String,
        (endpoint, network): (&str, String),
        ports: Vec<(String, u16)>,
    ) -> Result<(), String> {
        let member = self.member(endpoint, network).await;
        let mut member = member.ok_or("the container's interface is gone")?;
        member.undescribed_since = self.view.answers().await.then(clock::now);
        self.change(&path, |sandbox| sandbox.wanted.add(vec![member], ports));
        let engine_pid = self.find_engine().await;
        *self.engine_pid.lock() = engine_pid;

        let this = Arc::clone(self);
        let applied = task::run_blocking(move || this.apply_or_wait(&path)).await;
        applied.map_err(|error| format!("{error:#}"))
    }

    fn path_of(&self, endpoint: &str) -> Option<String> {
        let all = self.all.lock();
        let found = all.iter().find(|(_, sandbox)| sandbox.wanted.has(endpoint));
        found.map(|(path, _)| path.clone())
    }

    /// Forgets an endpoint. With a sandbox's last one, Docker's resolver answers there again, and Docker's route returns.
    pub(crate) async fn leave(self: &Arc<Self>, endpoint: &str) {
        let Some(path) = self.path_of(endpoint) else {
            return;
        };
        let (this, endpoint) = (Arc::clone(self), endpoint.to_owned());
        task::run_blocking(move || {
            this.remove_members(&path, &[endpoint]);
            report(this.apply(&path));
        })
        .await;
    }

    /// Corrects a sandbox by the description of its running container. `networks` has the names of its named networks,
    /// by the ids of its endpoints.
    pub(crate) async fn reconcile(
        self: &Arc<Self>,
        container: &Container,
        networks: BTreeMap<String, String>,
        is_suspended: bool,
    ) {
        let path = container.sandbox_path.clone();
        let is_settled = match self.all.lock().get_mut(&path) {
            None => networks.is_empty(),
            Some(sandbox) => {
                sandbox.is_confirmed = true;
                sandbox.is_current
                    && (container.ports.is_empty() || !sandbox.wanted.ports.is_empty())
                    && sandbox.wanted.is_suspended == is_suspended
                    && sandbox.wanted.members.len() == networks.len()
                    && networks.keys().all(|endpoint| sandbox.wanted.has(endpoint))
            }
        };
        if is_settled || path.is_empty() {
            return;
        }

        let mut members = Vec::new();
        for (endpoint, network) in networks {
            members.extend(self.member(&endpoint, network).await);
        }
        let pid = process::visible_pid(container).await;
        let ports = container.ports.iter();
        let ports = ports.map(|binding| (binding.protocol.clone(), binding.port));
        self.change(&path, |sandbox| {
            sandbox.wanted.add(members, ports);
            sandbox.wanted.is_suspended = is_suspended;
            sandbox.wanted.container = Some(container.id.clone());
            sandbox.pid = pid;
        });

        // The description may be outdated by now, so the kernel decides which endpoints are gone.
        let this = Arc::clone(self);
        task::run_blocking(move || {
            this.drop_deleted_members(&path);
            report(this.apply(&path));
        })
        .await;
    }

    /// Takes the order of a container's names from a description that was requested at `asked`. It need not be running.
    pub(crate) async fn describe(&self, container: &Container, asked: Instant) {
        let seats = name_order::seats(&self.view, container).await;
        let path = &container.sandbox_path;
        let lacks_domains = |sandbox: &Sandbox| sandbox.wanted.search_domains.is_none();
        let mut domains = None;
        if self.all.lock().get(path).is_some_and(lacks_domains) {
            domains = name_order::search_domains(container).await;
        }

        if self
            .order
            .seating
            .lock()
            .describe(&container.id, seats, asked)
        {
            self.order.publish_local_names();
            self.changed.notify_one();
        }
        if let Some(sandbox) = self.all.lock().get_mut(path) {
            let wanted = &mut sandbox.wanted;
            wanted.container = Some(container.id.clone());
            wanted.search_domains = wanted.search_domains.take().or(domains);
            for member in &mut wanted.members {
                member.undescribed_since.take_if(|since| *since <= asked);
            }
            self.publish(sandbox);
        }
    }

    /// Applies news about one container's networks, or about those of all.
    pub(crate) fn reseat(&self, container: Option<&str>, change: impl FnOnce(&mut Seating)) {
        change(&mut self.order.seating.lock());
        self.order.publish_local_names();
        self.changed.notify_one();
        for sandbox in self.all.lock().values() {
            if container.is_none() || sandbox.wanted.container.as_deref() == container {
                self.publish(sandbox);
            }
        }
    }

    /// Stops waiting for descriptions, because the Engine has ended.
    pub(crate) fn expect_boot(&self) {
        for member in self
            .all
            .lock()
            .values_mut()
            .flat_map(|sandbox| &mut sandbox.wanted.members)
        {
            member.undescribed_since = None;
        }
        self.reseat(None, Seating::expect_boot);
    }

    fn dns_view(&self, wanted: &Wanted) -> ContainerView {
        let members = wanted.members.iter();
        let named = members.clone().filter_map(|member| {
            Some((
                member.network.as_str(),
                Ipv4Cidr::new(member.address, member.prefix_len)?,
            ))
        });
        let is_outdated = members
            .clone()
            .any(|member| member.undescribed_since.is_some());
        ContainerView {
            scope: self
                .order
                .scope(wanted.container.as_deref(), named.collect(), is_outdated),
            search_domains: wanted.search_domains.clone(),
            addresses: members.map(|member| member.address).collect(),
            is_suspended: wanted.is_suspended,
        }
    }

    /// Passes what is known of a sandbox to the DNS server. The lock of all sandboxes keeps these updates in order.
    fn publish(&self, sandbox: &Sandbox) {
        if let Some(dns) = &self.dns {
            dns.update_container(sandbox.id, self.dns_view(&sandbox.wanted));
        }
    }

    /// Finds the container of a sandbox that starts while the Engine boots, if a stored order is meant for it. Blocks.
    fn recognise(&self, netns: &Netns, wanted: &Wanted) -> Option<String> {
        let is_unknown =
            |member: &&Member| wanted.container.is_none() && member.undescribed_since.is_none();
        let member = wanted.members.last().filter(is_unknown)?;
        let candidates = self.order.seating.lock().with_order_on(&member.network);
        process::container_in(netns, &candidates)
    }

    /// Examines the sandboxes that Docker has not shown since the last call. Their sockets would keep the namespace of a
    /// container alive whose end Weft has missed.
    pub(crate) async fn sweep(self: &Arc<Self>) {
        // A namespace that only its container's first pass finds has its inherited sockets back by the second sweep.
        if self.has_swept.swap(true, Ordering::Relaxed) {
            self.inherited.lock().clear();
        }

        let mut suspects = Vec::new();
        for (path, sandbox) in self.all.lock().iter_mut() {
            if !std::mem::take(&mut sandbox.is_confirmed) {
                suspects.push(path.clone());
            }
        }

        for path in suspects {
            let this = Arc::clone(self);
            task::run_blocking(move || {
                this.drop_deleted_members(&path);
                report(this.apply(&path));
            })
            .await;
        }
    }

    /// Returns the process that listens at the Engine's socket. The Engine must be running, or this could start it.
    async fn find_engine(&self) -> Option<u32> {
        let stream = UnixStream::connect(self.engine_socket.as_ref()?)
            .await
            .ok()?;
        stream.peer_cred().ok()?.pid()?.try_into().ok()
    }

    /// Opens the namespace at a path, as this process or the Engine sees it.
    fn open(&self, path: &str) -> Option<Netns> {
        Netns::at(Path::new(path)).ok().or_else(|| {
            let pid = (*self.engine_pid.lock())?;
            // `/var/run` is an absolute link, which would lead back to this process's root.
            let path = path
                .strip_prefix("/var")
                .filter(|rest| rest.starts_with("/run/"))
                .unwrap_or(path);
            Netns::at(Path::new(&format!("/proc/{pid}/root{path}"))).ok()
        })
    }

    async fn member(&self, endpoint: &str, network: String) -> Option<Member> {
        let cidr = self.endpoints.address_of_pair(endpoint).await?;
        Some(Member {
            endpoint: endpoint.to_owned(),
            network,
            address: cidr.address(),
            prefix_len: cidr.prefix_len(),
            interface: Interface::default(),
            undescribed_since: None,
        })
    }

    /// Changes what a sandbox is to have, and records the sandbox if it is new.
    fn change(&self, path: &str, change: impl FnOnce(&mut Sandbox)) {
        let mut all = self.all.lock();
        let sandbox = all.entry(path.to_owned()).or_insert_with(|| {
            let id = ContainerId(self.last_id.fetch_add(1, Ordering::Relaxed));
            Sandbox {
                id,
                wanted: Wanted::default(),
                pid: None,
                is_current: false,
                is_confirmed: true,
                installed: Arc::new(Mutex::new(Installed::new(id, self.dns.clone()))),
            }
        });
        change(sandbox);
        sandbox.is_current = false;
        self.changed.notify_one();
    }

    /// Forgets endpoints, and gives their route to the next network. Blocks.
    fn remove_members(&self, path: &str, endpoints: &[String]) {
        self.change(path, |sandbox| {
            let Wanted {
                members,
                network_order,
                ..
            } = &mut sandbox.wanted;
            for member in members.extract_if(.., |member| endpoints.contains(&member.endpoint)) {
                network_order.retain(|name| *name != member.network);
            }
        });
        self.route(path);
    }

    /// Forgets the endpoints whose veth pairs do not exist any more. Blocks.
    fn drop_deleted_members(&self, path: &str) {
        let members = self
            .all
            .lock()
            .get(path)
            .map(|sandbox| sandbox.wanted.members.clone());
        let is_deleted = |endpoint: &String| {
            matches!(
                LibnetworkVeth::new(endpoint).and_then(|pair| pair.tag()),
                Ok(None)
            )
        };
        let endpoints = members.into_iter().flatten().map(|member| member.endpoint);
        let deleted = Vec::from_iter(endpoints.filter(is_deleted));
        if !deleted.is_empty() {
            self.remove_members(path, &deleted);
        }
    }

    /// Like [`apply`](Self::apply), but waits in the background for a namespace that does not exist yet. Docker before
    /// version 28 creates it after the driver's last call, and then starts the program without waiting for the driver.
    fn apply_or_wait(self: &Arc<Self>, path: &str) -> anyhow::Result<()> {
        let engine_pid = *self.engine_pid.lock();
        let mounts = MountWatch::new(engine_pid)?;
        if self.apply(path)? == Outcome::Done {
            return Ok(());
        }

        // A thread of its own is not delayed by the daemon's other work, and does not delay that.
        let this = Arc::clone(self);
        let path = path.to_owned();
        let deadline = clock::now() + ARRIVAL_TIMEOUT;
        let wait = move || {
            while clock::now() < deadline {
                mounts.wait(ARRIVAL_CHECK_PERIOD);
                match this.apply(&path) {
                    Ok(Outcome::Absent) => {}
                    applied => return report(applied),
                }
            }
        };
        let thread = std::thread::Builder::new().name("sandbox".to_owned());
        Ok(thread.spawn(wait).map(drop)?)
    }

    /// Gives a sandbox what it is to have, and forgets it if it has no endpoint. Blocks.
    fn apply(&self, path: &str) -> anyhow::Result<Outcome> {
        let Some(shared) = self
            .all
            .lock()
            .get(path)
            .map(|sandbox| Arc::clone(&sandbox.installed))
        else {
            return Ok(Outcome::Done);
        };
        let mut installed = shared.lock();
        let current = self
            .all
            .lock()
            .get(path)
            .filter(|sandbox| Arc::ptr_eq(&sandbox.installed, &shared))
            .map(|sandbox| (sandbox.wanted.clone(), sandbox.pid));
        let Some((mut wanted, pid)) = current else {
            return Ok(Outcome::Done);
        };

        let netns = self.open(path).or_else(|| installed.reopen(pid));
        let outcome = match netns {
            netns if wanted.members.is_empty() => {
                installed.remove(netns.as_ref()).map(|()| Outcome::Done)
            }
            None => installed.remove(None).map(|()| Outcome::Absent),
            Some(netns) => {
                let inherited = self.inherited.lock().remove(&netns.identity());
                if let Some(id) = self.recognise(&netns, &wanted) {
                    wanted.container = Some(id.clone());
                    self.change(path, |sandbox| sandbox.wanted.container = Some(id));
                }
                installed
                    .update(&netns, &wanted, self.dns_view(&wanted), inherited)
                    .map(|()| Outcome::Done)
            }
        };

        let mut all = self.all.lock();
        if let Some(sandbox) = all.get(path) {
            self.publish(sandbox);
        }
        if let Some(sandbox) = all.get_mut(path).filter(|sandbox| sandbox.wanted == wanted) {
            sandbox.is_current = matches!(outcome, Ok(Outcome::Done));
            if wanted.members.is_empty() {
                all.remove(path);
                self.changed.notify_one();
            }
        }
        outcome
    }
}

fn report<T>(result: anyhow::Result<T>) {
    if let Err(error) = result {
        tracing::warn!("{error:#}");
    }
}
