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

mod deferred;
mod feed;
mod listen_address;
mod scopes;
mod screen;
mod server;
mod streams;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context;
use linux::socket::datagrams::ServerSocket;
use names::answer::{Responder, Scope};
use names::upstream::ServerHealth;
use names::zone::Zone;
use names::{Hostname, ZoneChange};
use report::health::{self, Kind};
use tokio::sync::mpsc;
use wire::{Ipv6Prefix, PeerName};

use crate::base::config::{DnsOptions, HostOptions};
use crate::base::random;
use crate::base::task::{Task, Tasks};
use crate::cluster::driver::NamesReader;
use feed::{Feed, News};
pub(crate) use screen::{Hooks, LookupObserver, Release, Screen};

/// The capacity of the queue of listener changes for the TCP task.
const PLACES_MAX: usize = 2 * listen_address::EXPOSED_MAX + 8;
/// How a container's attachment waits for the server to listen on a new address.
const LISTEN_POLLS: u32 = 500;
const LISTEN_POLL_PERIOD: Duration = Duration::from_millis(10);

/// The UDP and TCP sockets of one listen address.
#[derive(Debug)]
pub struct Sockets {
    datagrams: ServerSocket,
    streams: std::net::TcpListener,
}

impl Sockets {
    /// Binds both sockets to an address.
    fn bind(address: SocketAddr) -> anyhow::Result<Self> {
        let remedy = "another --dns-listen-address, or --no-dns";
        let unbound =
            |error: anyhow::Error| crate::base::net::bind_error(error, address.port(), remedy);
        let datagrams = ServerSocket::bind(address).map_err(|error| unbound(error.into()))?;
        let streams = listener(datagrams.local_address()).map_err(unbound)?;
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

fn listener(address: SocketAddr) -> anyhow::Result<std::net::TcpListener> {
    let streams = linux::socket::inherited::take_tcp(address).map(|socket| Ok(socket.into()));
    let streams = streams.unwrap_or_else(|| std::net::TcpListener::bind(address));
    let streams = streams.with_context(|| format!("TCP {address}"))?;
    streams.set_nonblocking(true).context("TCP")?;
    Ok(streams)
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
struct Shown {
    /// The listen address; `None` while the server cannot listen.
    address: Option<SocketAddr>,
    /// The address that containers use if the server listens on all addresses.
    inside: Option<IpAddr>,
    /// The server's addresses in the Weft network, beginning with the preferred one.
    network: Vec<IpAddr>,
    /// The addresses of Weft's bridge on which the server has tried to listen.
    tried: Vec<IpAddr>,
    /// The upstream resolvers and their health.
    upstream: Vec<(SocketAddr, ServerHealth)>,
    /// Those of them that are dead.
    dead: Vec<SocketAddr>,
    /// Why the server cannot listen.
    trouble: Option<String>,
    /// Why there is no upstream resolver.
    no_upstream: Option<String>,
    /// Why systemd-resolved does not send queries to the server.
    host_resolver_error: Option<String>,
}

type Shared = Arc<Mutex<Shown>>;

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
struct Tally {
    /// Queries answered from the name table.
    answered: AtomicU64,
    /// Queries forwarded to an upstream resolver.
    forwarded: AtomicU64,
    /// Queries that wait for an upstream resolver.
    waiting: AtomicU64,
}

fn change_shown(shown: &Shared, change: impl FnOnce(&mut Shown)) {
    change(&mut shown.lock().unwrap_or_else(PoisonError::into_inner));
}

/// A handle to the DNS server, for sending it name changes and reading its status.
#[derive(Debug, Clone)]
pub struct Dns {
    options: Arc<DnsOptions>,
    ipv6_prefix: Option<Ipv6Prefix>,
    feed: Arc<Feed>,
    shown: Shared,
    tally: Arc<Tally>,
    /// The TCP task, which stops when the last handle is dropped.
    _streams: Arc<Task>,
}

/// What a server begins with.
pub(crate) struct Initial {
    /// This host's peer name.
    pub(crate) us: PeerName,
    /// The names that a handover has brought. Without one, no name is denied before [`Dns::mark_started`].
    pub(crate) known: Option<Vec<ZoneChange>>,
    pub(crate) hooks: Hooks,
    /// Whether this host lists Compose projects, whose containers get their scopes before [`Dns::mark_started`].
    pub(crate) has_projects: bool,
}

/// Starts the server, unless DNS is disabled. Also returns the callback for name changes.
pub(crate) fn start(
    options: Option<DnsOptions>,
    sockets: Option<Sockets>,
    initial: Initial,
    host: &HostOptions,
    tasks: &Tasks,
) -> anyhow::Result<(Option<Dns>, NamesReader)> {
    let Some(options) = options else {
        return Ok((None, Box::new(drop)));
    };
    // Containers can reach the addresses of both bridges.
    let bridges = [host.docker_bridge.clone(), host.bridge.clone()];
    let dns = Dns::start(
        options,
        sockets,
        initial,
        (bridges, host.families.prefix()),
        tasks,
    )?;
    let feed = Arc::clone(&dns.feed);
    Ok((Some(dns), Box::new(move |changes| feed.tell(changes))))
}

impl Dns {
    fn start(
        options: DnsOptions,
        sockets: Option<Sockets>,
        Initial {
            us,
            known,
            hooks,
            has_projects,
        }: Initial,
        (bridges, ipv6_prefix): ([String; 2], Option<Ipv6Prefix>),
        tasks: &Tasks,
    ) -> anyhow::Result<Self> {
        let feed = Arc::new(Feed::new().context("starting the DNS server")?);
        let mut zone = Zone::new(options.domain.clone())
            .with_ipv6_prefix(ipv6_prefix)
            .on_host(us);
        zone.set_starting(known.is_none());
        feed.tell(known.unwrap_or_default());

        let (shown, options) = (Shared::default(), Arc::new(options));
        let (exchanges, exchange_requests) = mpsc::channel(streams::EXCHANGES_MAX);
        let (places, new_places) = mpsc::channel(PLACES_MAX);
        let patience = options.fallback_timeout;
        let streams = streams::Streams::new(Arc::clone(&feed), patience);
        let streams = tasks.keep("dns streams", streams.run(new_places, exchange_requests));
        let server = server::Config {
            zone,
            responder: Responder::new(options.ttl_secs, random::bytes()?)
                .with_single_addresses(options.answers_one_address),
            scopes: scopes::Scopes::new(has_projects),
            patience,
            hooks,
            seed: random::bytes()?,
        };
        let dns = Self {
            options,
            ipv6_prefix,
            feed,
            shown,
            tally: Arc::default(),
            _streams: Arc::new(streams),
        };
        server::start(server, &dns, exchanges, tasks)?;
        listen_address::AddressWatcher::new(&dns, bridges, places).start(sockets, tasks)?;
        Ok(dns)
    }

    /// Tells the server that this host's own names have been registered.
    pub(crate) fn mark_started(&self) {
        self.feed.tell_news(News::Started);
    }

    /// Sets how the names that a client asks for without the domain are read.
    pub(crate) fn set_scope(&self, client: IpAddr, scope: Scope) {
        self.feed.tell_news(News::Scope(client, scope));
    }

    /// Sets why container names do not resolve on the host, although they should.
    pub(crate) fn set_host_resolver_error(&self, error: Option<String>) {
        change_shown(&self.shown, |shown| shown.host_resolver_error = error);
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
            answered: read(&self.tally.answered),
            forwarded: read(&self.tally.forwarded),
            waiting: read(&self.tally.waiting),
        }
    }

    /// Returns the address that containers use, or `None` while the server cannot listen.
    pub fn address(&self) -> Option<SocketAddr> {
        let shown = self.shown();
        let address = shown.address?;
        let inside = shown.inside.filter(|_| address.ip().is_unspecified());
        Some(SocketAddr::new(
            inside.unwrap_or_else(|| address.ip()),
            address.port(),
        ))
    }

    /// Returns whether the server listens only on an explicitly configured address.
    pub fn is_fixed(&self) -> bool {
        self.options.listen.is_some()
    }

    /// Returns the server's address in the Weft network, or `None` unless this host is exposed there.
    pub fn network_address(&self) -> Option<IpAddr> {
        self.shown().network.first().copied()
    }

    /// Returns the server's address for containers whose gateway is this host. If the host was exposed just now, it waits
    /// until the server listens there.
    pub async fn address_through_gateway(&self, gateway: IpAddr) -> Option<IpAddr> {
        if let Some(fixed) = self.options.listen {
            let is_everywhere = fixed.ip().is_unspecified();
            if fixed.port() != listen_address::PORT || fixed.ip().is_loopback() {
                return None;
            } else if !is_everywhere {
                return Some(fixed.ip()).filter(IpAddr::is_ipv4);
            }
        }
        for _ in 0..LISTEN_POLLS {
            let shown = self.shown();
            if shown.network.contains(&gateway) {
                return Some(gateway);
            } else if shown.tried.contains(&gateway)
                || shown.tried.len() >= listen_address::EXPOSED_MAX
            {
                break;
            }
            tokio::time::sleep(LISTEN_POLL_PERIOD).await;
        }
        self.network_address()
    }

    /// Returns why the server cannot listen on some of its addresses.
    pub fn listen_error(&self) -> Option<String> {
        self.shown().trouble
    }

    /// Returns the upstream resolvers in use.
    fn upstream(&self) -> Vec<String> {
        let all = self.shown().upstream.into_iter();
        let used = all.filter(|(_, condition)| *condition != ServerHealth::ForwardingLoop);
        used.map(|(address, _)| name_of(address)).collect()
    }

    /// Returns the upstream resolvers that have not responded lately.
    pub fn unresponsive_upstream(&self) -> Vec<String> {
        let all = self.shown().upstream.into_iter();
        let silent = all.filter(|(_, health)| *health == ServerHealth::Unresponsive);
        silent.map(|(address, _)| name_of(address)).collect()
    }

    /// Returns the addresses at which containers may reach the server, beginning with those in the Weft network.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let Some(main) = self.address() else {
            return Vec::new();
        };
        let network = self.shown().network.into_iter();
        let network = network.map(|ip| SocketAddr::new(ip, main.port()));
        network.chain([main]).collect()
    }

    /// Returns the server's health conditions.
    pub fn conditions(&self) -> Vec<health::Condition> {
        let shown = self.shown();
        let loops = shown.upstream.iter();
        let loops = loops.filter(|(_, condition)| *condition == ServerHealth::ForwardingLoop);
        let loops = loops.map(|(address, _)| {
            let (server, file) = (name_of(*address), self.options.resolv_conf.display());
            format!(
                "upstream resolver {server} in {file} forwards queries back to Weft and answers none"
            )
        });
        let loops = loops.map(|what| health::Condition::new(Kind::ResolverLoop, what));
        let deaf = shown.trouble.iter().cloned();
        let deaf = deaf.map(|what| health::Condition::new(Kind::NamesNotAnswered, what));
        let no_upstream = shown.no_upstream.iter().cloned();
        let no_upstream =
            no_upstream.map(|what| health::Condition::new(Kind::NoUpstreamResolver, what));
        let dead = shown.dead.iter().map(|address| {
            let (server, file) = (name_of(*address), self.options.resolv_conf.display());
            let effect = if shown.dead.len() < self.upstream().len() {
                "queries go to the other resolvers"
            } else {
                "only container names resolve"
            };
            let what =
                format!("upstream resolver {server} in {file} does not respond, so {effect}");
            health::Condition::new(Kind::ResolverDead, what)
        });
        let on_host = shown.host_resolver_error.iter().cloned();
        let on_host = on_host.map(|what| health::Condition::new(Kind::NamesNotOnHost, what));
        deaf.chain(loops)
            .chain(dead)
            .chain(no_upstream)
            .chain(on_host)
            .collect()
    }

    fn shown(&self) -> Shown {
        let shown = self.shown.lock();
        shown.unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Formats a resolver address as in `resolv.conf`, without the default port.
fn name_of(server: SocketAddr) -> String {
    if server.port() == 53 {
        server.ip().to_string()
    } else {
        server.to_string()
    }
}
