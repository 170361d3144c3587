//! The DNS server: resolves container names, and forwards other queries to upstream resolvers (docs/protocol/dns.md).
//!
//! ```text
//!   containers ── UDP ──► thread "dns" ◄── name changes ── driver
//!       │                 zone, upstream ◄─► upstream resolvers, UDP
//!       └──────── TCP ──► task "dns streams" ◄─────────────► upstream resolvers, TCP
//!                         thread "dns place": watches listen addresses and resolv.conf
//! ```
//!
//! One thread owns all the state that a response depends on, so no query waits for a lock, a task or the control plane.

mod containers;
mod deferred;
mod fallback;
mod feed;
mod history;
mod listen_address;
mod options;
mod scopes;
mod screen;
mod server;
mod streams;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context;
use linux::container::resolver::ResolverSockets;
use linux::socket::datagrams::ServerSocket;
use names::answer::{Responder, Scope};
use names::upstream::ServerHealth;
use names::zone::{LocalNetworks, Zone};
use names::{Hostname, ZoneChange};
use parking_lot::Mutex;
use platform::task::{Task, Tasks};
use platform::{clock, random};
use report::health::advice::Advice;
use report::health::{self, Kind};
use tokio::sync::{Notify, mpsc, oneshot};
use wire::{Ipv4Cidr, Ipv6Prefix, PeerName};

pub use containers::{ContainerId, ContainerView};
use feed::{ContainerCommand, Feed, ServerCommand};
pub use options::DnsOptions;
pub use screen::{Hooks, LookupObserver, Release, Screen};
use streams::ListenerChange;

/// The capacity of the queue of listener changes for the TCP task.
const LISTENER_CHANGES_MAX: usize = 2 * listen_address::EXPOSED_MAX + 8;
/// How often, and at what interval, an attachment polls for the server to listen on a new address.
const LISTEN_POLLS: u32 = 500;
const LISTEN_POLL_PERIOD: Duration = Duration::from_millis(10);
/// How long a handover waits for the server thread, which may be short of CPU time.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The UDP and TCP sockets of one listen address.
#[derive(Debug)]
pub struct Sockets {
    datagrams: ServerSocket,
    streams: std::net::TcpListener,
}

impl Sockets {
    /// Binds both sockets to an address.
    fn bind(address: SocketAddr) -> anyhow::Result<Self> {
        let remedy = Advice::Set("dns-listen-address", "ADDRESS:PORT");
        let explain =
            |error: anyhow::Error| platform::net::bind_error(error, address.port(), remedy);

        let datagrams = ServerSocket::bind(address).map_err(|error| explain(error.into()))?;
        let streams = listener(datagrams.local_address()).map_err(explain)?;
        Ok(Self { datagrams, streams })
    }

    /// Binds the configured listen address, if there is one. Fails if it is in use, and returns `None` if no interface
    /// has it yet.
    pub fn of(options: Option<&DnsOptions>) -> anyhow::Result<Option<Self>> {
        let Some(address) = options.and_then(|options| options.listen) else {
            return Ok(None);
        };
        match Self::bind(address) {
            Ok(sockets) => Ok(Some(sockets)),
            Err(error) if is_absent(&error) => Ok(None),
            Err(error) => Err(error.context("Unable to start dns server")),
        }
    }

    const fn address(&self) -> SocketAddr {
        self.datagrams.local_address()
    }
}

/// Opens the TCP listener, or takes the one inherited from the previous daemon.
fn listener(address: SocketAddr) -> anyhow::Result<std::net::TcpListener> {
    let inherited = linux::socket::inherited::take_tcp(address);
    let listener = match inherited {
        Some(socket) => socket.into(),
        None => std::net::TcpListener::bind(address).with_context(|| format!("TCP {address}"))?,
    };
    listener.set_nonblocking(true).context("TCP")?;
    Ok(listener)
}

/// Returns whether a bind failed because no interface has the address.
fn is_absent(error: &anyhow::Error) -> bool {
    let mut causes = error
        .chain()
        .filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes.any(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

/// The state that the DNS server publishes to other threads.
#[derive(Debug, Clone, Default)]
struct PublishedState {
    /// The listen address; `None` while the server cannot listen.
    address: Option<SocketAddr>,
    /// The address that containers use if the server listens on all addresses.
    container_address: Option<IpAddr>,
    /// The server's addresses in the Weft network, beginning with the preferred one.
    network: Vec<IpAddr>,
    /// The addresses of Weft's bridge on which the server has tried to listen.
    tried: Vec<IpAddr>,
    /// The upstream resolvers and their health.
    upstream: Vec<(SocketAddr, ServerHealth)>,
    /// The upstream resolvers that are considered dead.
    dead: Vec<SocketAddr>,
    /// Why the server cannot listen.
    listen_error: Option<String>,
    /// Why there is no upstream resolver.
    no_upstream: Option<String>,
    /// Why systemd-resolved does not send queries to the server.
    host_resolver_error: Option<String>,
}

type Shared = Arc<Mutex<PublishedState>>;

/// The state of the DNS server.
#[derive(Debug, Clone, Default)]
pub struct ServerStatus {
    /// The address that containers use; `None` while the server cannot listen.
    pub address: Option<SocketAddr>,
    /// The TTL of responses.
    pub ttl_secs: u32,
    /// The upstream resolvers in use.
    pub upstream: Vec<String>,
    /// Queries answered from the name table.
    pub answered: u64,
    /// Queries forwarded to an upstream resolver.
    pub forwarded: u64,
    /// Queries that wait for an upstream resolver.
    pub waiting: u64,
}

/// The query counters.
#[derive(Debug, Default)]
struct QueryCounters {
    /// Queries answered from the name table.
    answered: AtomicU64,
    /// Queries forwarded to an upstream resolver.
    forwarded: AtomicU64,
    /// Queries that wait for an upstream resolver.
    waiting: AtomicU64,
}

fn update_published(published: &Shared, change: impl FnOnce(&mut PublishedState)) {
    change(&mut published.lock());
}

/// A handle to the DNS server, for sending it name changes and reading its status.
#[derive(Debug, Clone)]
pub struct Dns {
    options: Arc<DnsOptions>,
    ipv6_prefix: Option<Ipv6Prefix>,
    feed: Arc<Feed>,
    listener_changes: mpsc::Sender<ListenerChange>,
    published: Shared,
    counters: Arc<QueryCounters>,
    fallback: fallback::Stopper,
    /// The tasks for TCP, the file of names and the fallbacks, which stop when the last handle is dropped.
    _tasks: Arc<[Task; 3]>,
}

/// A callback for every DNS name that is added or removed. It is called in order, before the reply to the request that
/// caused the change, and must not block.
pub type NamesReader = Box<dyn FnMut(Vec<ZoneChange>) + Send>;

/// The initial state of the server.
pub struct Initial {
    /// This host's peer name.
    pub us: PeerName,
    /// The names received in a handover. Without a handover, no query gets NXDOMAIN before [`Dns::mark_started`].
    pub known: Option<Vec<ZoneChange>>,
    /// The directory of durable state.
    pub state_dir: PathBuf,
    /// What network policy and flows do with queries.
    pub hooks: Hooks,
    /// Whether this host may have Compose containers that get their scopes before [`Dns::mark_started`].
    pub has_projects: bool,
    /// The scopes that are known from the start.
    pub scopes: Vec<(IpAddr, Scope)>,
}

/// Starts the server, unless DNS is disabled. Also returns the callback for name changes.
///
/// `bridges` names Docker's bridge and Weft's. Containers can reach the addresses of both.
pub fn start(
    options: Option<DnsOptions>,
    sockets: Option<Sockets>,
    initial: Initial,
    bridges: [String; 2],
    ipv6_prefix: Option<Ipv6Prefix>,
    tasks: &Tasks,
) -> anyhow::Result<(Option<Dns>, NamesReader)> {
    let Some(options) = options else {
        return Ok((None, Box::new(drop)));
    };
    let dns = Dns::start(options, sockets, initial, (bridges, ipv6_prefix), tasks)?;

    let feed = Arc::clone(&dns.feed);
    Ok((
        Some(dns),
        Box::new(move |changes| feed.send_changes(changes)),
    ))
}

impl Dns {
    fn start(
        options: DnsOptions,
        sockets: Option<Sockets>,
        Initial {
            us,
            known,
            state_dir,
            hooks,
            has_projects,
            scopes,
        }: Initial,
        (bridges, ipv6_prefix): ([String; 2], Option<Ipv6Prefix>),
        tasks: &Tasks,
    ) -> anyhow::Result<Self> {
        let feed = Arc::new(Feed::new().context("starting the DNS server")?);
        let history = history::HistoryFile::new(&state_dir);
        let mut zone = Zone::new(options.domain.clone())
            .with_history(&history.read(), clock::unix_time())
            .with_ipv6_prefix(ipv6_prefix)
            .on_host(us);
        zone.set_starting(known.is_none());
        feed.send_changes(known.unwrap_or_default());

        let published = Shared::default();
        let options = Arc::new(options);
        let (jobs, job_receiver) = mpsc::channel(streams::JOBS_MAX);
        let (listener_changes, listener_change_receiver) = mpsc::channel(LISTENER_CHANGES_MAX);
        let upstream_timeout = options.fallback_timeout;
        let streams = streams::Streams::new(Arc::clone(&feed), upstream_timeout);
        let streams = tasks.keep(
            "dns streams",
            streams.run(listener_change_receiver, job_receiver),
        );

        let new_name = Arc::new(Notify::new());
        let history = history.keep_current(Arc::clone(&feed), Arc::clone(&new_name));
        let history = tasks.spawn("dns history", history);

        let fallback_outdated = Arc::new(Notify::new());
        let (fallback, fallbacks) = fallback::start(&feed, &fallback_outdated, tasks);

        let server = server::Config {
            zone,
            new_name,
            fallback_outdated,
            responder: Responder::new(options.ttl_secs, random::bytes()?)
                .with_single_addresses(options.answers_one_address),
            scopes: scopes::Scopes::new(has_projects, scopes),
            upstream_timeout,
            hooks,
            seed: random::bytes()?,
        };

        let dns = Self {
            options,
            ipv6_prefix,
            feed,
            listener_changes,
            published,
            counters: Arc::default(),
            fallback,
            _tasks: Arc::new([streams, history, fallbacks]),
        };

        server::start(server, &dns, jobs, tasks)?;
        listen_address::AddressWatcher::new(&dns, bridges).start(sockets, tasks)?;
        Ok(dns)
    }

    /// Tells the server which subnets belong to one named network.
    pub fn set_parts(&self, parts: names::zone::Parts) {
        self.feed.send(ServerCommand::Parts(parts));
    }

    /// Returns the addresses that clients get for each name, with their hosts, unless names are still arriving after the start.
    pub async fn serving(&self, names: Vec<Hostname>) -> Option<Vec<BTreeMap<Ipv4Addr, PeerName>>> {
        let (reply, response) = oneshot::channel();
        self.feed.send(ServerCommand::Serving(names, reply));
        response.await.ok()
    }

    /// Returns the addresses in these subnets that have a name.
    pub async fn named_addresses(&self, subnets: BTreeSet<Ipv4Cidr>) -> BTreeSet<Ipv4Addr> {
        let (reply, response) = oneshot::channel();
        self.feed.send(ServerCommand::Named(subnets, reply));
        response.await.unwrap_or_default()
    }

    /// Also answers at these sockets, which may be in another namespace. It knows their clients by their addresses.
    pub async fn listen(&self, sockets: ResolverSockets) {
        self.feed.send(ServerCommand::Listen(sockets.datagrams));
        let change = ListenerChange::Open(sockets.streams);
        // It fails only if the daemon is stopping.
        let _ = self.listener_changes.send(change).await;
    }

    /// Closes the sockets of [`listen`](Self::listen).
    pub async fn stop_listening(&self, address: SocketAddr) {
        self.feed.send(ServerCommand::Close(address));
        let _ = self
            .listener_changes
            .send(ListenerChange::Close(address))
            .await;
    }

    /// Tells the server that this host's own names have been registered.
    pub fn mark_started(&self) {
        self.feed.send(ServerCommand::Started);
    }

    /// Stops reading UDP queries for good, and blocks until those that were read have their responses. Later queries
    /// stay in the sockets for the next daemon.
    pub fn stop_for_handover(&self) {
        let (done, finished) = std::sync::mpsc::channel();
        self.feed.send(ServerCommand::Drain(done));
        // The handover continues after a timeout too.
        let _ = finished.recv_timeout(DRAIN_TIMEOUT);
    }

    /// Sets the scope in which a client's unqualified names are resolved.
    pub fn set_scope(&self, client: IpAddr, scope: Scope) {
        self.feed.send(ServerCommand::Scope(client, scope));
    }

    /// Answers at these sockets inside a container, until [`leave_container`](Self::leave_container).
    pub fn enter_container(&self, id: ContainerId, sockets: ResolverSockets, view: ContainerView) {
        self.feed
            .send_about_container(ContainerCommand::Enter(id, sockets, view));
    }

    /// Replaces what the server knows of a container in which it listens.
    pub fn update_container(&self, id: ContainerId, view: ContainerView) {
        self.feed
            .send_about_container(ContainerCommand::Update(id, view));
    }

    /// Closes the sockets inside a container.
    pub fn leave_container(&self, id: ContainerId) {
        self.feed.send_about_container(ContainerCommand::Leave(id));
    }

    /// Tells the server which names Docker's resolver has on the networks of other drivers.
    pub fn set_local_networks(&self, local: LocalNetworks) {
        self.feed
            .send_about_container(ContainerCommand::LocalNetworks(local));
    }

    /// Leaves the queries inside containers to Docker's resolver, because the daemon is stopping.
    pub async fn start_fallbacks(&self) {
        self.fallback.start_all().await;
    }

    /// Sets why container names do not resolve on the host, although they should.
    pub fn set_host_resolver_error(&self, error: Option<String>) {
        update_published(&self.published, |published| {
            published.host_resolver_error = error
        });
    }

    /// Returns the DNS domain of containers.
    pub fn domain(&self) -> &Hostname {
        &self.options.domain
    }

    /// Returns whether the names of this host's containers get AAAA records.
    pub fn has_aaaa(&self) -> bool {
        self.options.has_aaaa
    }

    /// Returns the state of the server for the status.
    pub fn status(&self) -> ServerStatus {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        ServerStatus {
            address: self.address(),
            ttl_secs: self.options.ttl_secs,
            upstream: self.upstream(),
            answered: read(&self.counters.answered),
            forwarded: read(&self.counters.forwarded),
            waiting: read(&self.counters.waiting),
        }
    }

    /// Returns the address that containers use, or `None` while the server cannot listen.
    pub fn address(&self) -> Option<SocketAddr> {
        let published = self.published();
        let address = published.address?;
        let container_address = published
            .container_address
            .filter(|_| address.ip().is_unspecified());
        Some(SocketAddr::new(
            container_address.unwrap_or_else(|| address.ip()),
            address.port(),
        ))
    }

    /// Returns whether the server listens only on an explicitly configured address.
    pub fn is_fixed(&self) -> bool {
        self.options.listen.is_some()
    }

    /// Returns the server's address in the Weft network, or `None` unless this host is exposed there.
    pub fn network_address(&self) -> Option<IpAddr> {
        self.published().network.first().copied()
    }

    /// Returns the server's address for containers whose gateway is this host. If the host was exposed just now, it waits
    /// until the server listens there.
    pub async fn address_through_gateway(&self, gateway: IpAddr) -> Option<IpAddr> {
        if let Some(fixed) = self.options.listen {
            let is_wildcard = fixed.ip().is_unspecified();
            if fixed.port() != listen_address::PORT || fixed.ip().is_loopback() {
                return None;
            } else if !is_wildcard {
                return Some(fixed.ip()).filter(IpAddr::is_ipv4);
            }
        }

        for _ in 0..LISTEN_POLLS {
            let published = self.published();
            if published.network.contains(&gateway) {
                return Some(gateway);
            } else if published.tried.contains(&gateway)
                || published.tried.len() >= listen_address::EXPOSED_MAX
            {
                break;
            }
            tokio::time::sleep(LISTEN_POLL_PERIOD).await;
        }
        self.network_address()
    }

    /// Returns why the server cannot listen on some of its addresses.
    pub fn listen_error(&self) -> Option<String> {
        self.published().listen_error
    }

    /// Returns the upstream resolvers in use.
    fn upstream(&self) -> Vec<String> {
        self.published()
            .upstream
            .into_iter()
            .filter(|(_, health)| *health != ServerHealth::ForwardingLoop)
            .map(|(address, _)| format_resolver(address))
            .collect()
    }

    /// Returns the upstream resolvers that have not responded lately.
    pub fn unresponsive_upstream(&self) -> Vec<String> {
        self.published()
            .upstream
            .into_iter()
            .filter(|(_, health)| *health == ServerHealth::Unresponsive)
            .map(|(address, _)| format_resolver(address))
            .collect()
    }

    /// Returns the addresses at which containers may reach the server, beginning with those in the Weft network.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let Some(main) = self.address() else {
            return Vec::new();
        };
        let network = self.published().network.into_iter();
        let network = network.map(|ip| SocketAddr::new(ip, main.port()));
        network.chain([main]).collect()
    }

    /// Returns the server's health conditions.
    pub fn conditions(&self) -> Vec<health::Condition> {
        let published = self.published();
        let file = self.options.resolv_conf.display();
        let mut conditions = Vec::new();
        let mut report =
            |kind, message: String| conditions.push(health::Condition::new(kind, message));

        if let Some(error) = published.listen_error {
            report(Kind::NamesNotAnswered, error);
        }

        for (address, health) in published.upstream {
            if health == ServerHealth::ForwardingLoop {
                let server = format_resolver(address);
                let message = format!(
                    "upstream resolver {server} in {file} forwards queries back to Weft and answers none"
                );
                report(Kind::ResolverLoop, message);
            }
        }

        for address in &published.dead {
            let server = format_resolver(*address);
            let effect = if published.dead.len() < self.upstream().len() {
                "queries go to the other resolvers"
            } else {
                "only container names resolve"
            };
            let message =
                format!("upstream resolver {server} in {file} does not respond, so {effect}");
            report(Kind::ResolverDead, message);
        }

        if let Some(error) = published.no_upstream {
            report(Kind::NoUpstreamResolver, error);
        }
        if let Some(error) = published.host_resolver_error {
            report(Kind::NamesNotOnHost, error);
        }
        conditions
    }

    fn published(&self) -> PublishedState {
        self.published.lock().clone()
    }
}

/// Formats a resolver address as in `resolv.conf`, without the default port.
fn format_resolver(server: SocketAddr) -> String {
    if server.port() == listen_address::PORT {
        server.ip().to_string()
    } else {
        server.to_string()
    }
}
