//! Start-up and shutdown of a daemon.
//!
//! What can fail without touching the host comes first, so that a launch that cannot work leaves
//! nothing behind: state, peers, sockets; then name, bridge, data plane, links. One that takes the place of a daemon that runs
//! comes by the same parts in another way (`succession`).

mod encryption;
mod peers;
mod resume;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use ipam::{Ipam, IpamConfig};
use linux::inherited;
use linux::kernel::Ports;
use linux::netlink::Netlink;
use mesh::{Credentials, DirectPeer, MeshConfig};
use names::NamesConfig;
use node::Node;
use overlay::capabilities::Capability;
use overlay::offer::Offer;
use plane::Plane;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use wire::PeerName;
use wire::ethernet::MacAddr;

use crate::base::clock;
use crate::base::config;
use crate::base::config::{
    AdminGroup, Config, HostOptions, HttpOptions, IpamOptions, MeshOptions, PluginOptions,
    ProxyOptions,
};
use crate::base::notify::notify;
use crate::base::random;
use crate::base::restart::{
    WeaveNeighbours, forget_launch, forget_user_stop, is_stopped_by_user, mark_launch,
};
use crate::base::store::{self, Lock, Store};
use crate::base::task::{End, Task, Tasks};
use crate::cluster::data_plane;
use crate::cluster::driver::{Driver, HostPlane};
use crate::cluster::encrypted_paths;
use crate::cluster::links::{self, Descriptors, Links};
use crate::dns::{self, Dns};
use crate::endpoint::Attachments;
use crate::host::{self as host_side, Host, HostConfig, HostHandle};
use crate::http::names as name_routes;
use crate::http::{self, App, DaemonInfo, Services, listen};
use crate::lifecycle::directories;
use crate::lifecycle::handover::{self, HandoverState, RestartOnlySettings};
use crate::lifecycle::peer_name::{self, OwnName};
use crate::lifecycle::reset::BRIDGE;
use crate::runtime::docker::client::{Docker, DockerError};
use crate::runtime::docker::libnetwork;
use crate::runtime::docker::proxy;
use crate::status::advice;
use peers::initial_peers;
use resume::ResumedState;

/// How long a daemon that ends by itself stays to answer those who wait.
const LAST_ANSWERS: Duration = Duration::from_millis(200);

/// What the operator is told about a launch on this host that works nevertheless.
pub fn notice() -> Option<String> {
    plane::tap_name().ok().and_then(plane::name_notice)
}

/// Runs a daemon until it is told to end. Blocks.
pub fn run(config: Config) -> anyhow::Result<()> {
    tracing::info!(options = config.shown_options, "command line options");
    tracing::info!("weave  {}", env!("CARGO_PKG_VERSION"));
    inherited::take_from_manager();
    take_all_descriptors();
    run_to_its_end(serve(config))
}

/// However it ends, what the log has only counted is written.
fn run_to_its_end(daemon: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .context("starting the runtime")?;
    let result = runtime.block_on(daemon);
    runtime.shutdown_timeout(Duration::from_secs(1));
    crate::base::log::write_counts();
    result
}

/// Every peer, stranger and client takes a descriptor; the usual soft limit is for programs that use
/// `select`.
fn take_all_descriptors() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }
}

/// What a daemon has before it does anything.
struct Resources {
    lock: Lock,
    store: Arc<Store>,
    docker: Option<Docker>,
    listeners: Vec<tokio::net::TcpListener>,
    dns_sockets: Option<dns::Sockets>,
    clients: Clients,
    side: HostSide,
    origin: Origin,
}

/// Where its links come from.
enum Origin {
    /// It dials these.
    Start(Vec<DirectPeer>),
    /// The daemon before it had them.
    Handover(ResumedState),
}

impl Origin {
    /// Returns the peers to connect to, and the client that waits for a handover to finish.
    async fn finish(
        self,
        mesh: &MeshOptions,
        store: &Store,
    ) -> anyhow::Result<(Vec<DirectPeer>, Option<handover::Client>)> {
        match self {
            Self::Start(peers) => Ok((peers, None)),
            Self::Handover(succession) => succession.finish(mesh, store).await,
        }
    }
}

async fn serve(mut config: Config) -> anyhow::Result<()> {
    let signals = Signals::watch()?;
    let tasks = Tasks::default();
    let settings = RestartOnlySettings::of(&config);
    let Resources {
        lock,
        store,
        docker,
        listeners,
        dns_sockets,
        clients,
        side,
        mut origin,
    } = begin(&mut config, &settings, &tasks).await?;
    let _close = CloseState(Arc::clone(&store));
    let (mesh, host, http, dns) = (config.mesh, config.host, config.http, config.dns);
    let plane = Arc::clone(&side.plane.plane);
    let _end = EndOfFastdp(Arc::clone(&plane));
    let mut links = Links::new(mesh.listen, tasks.clone());
    let link_events = links.0.events();
    let known = match &mut origin {
        Origin::Start(_) => Vec::new(),
        Origin::Handover(succession) => succession.resume(&mut links.0)?,
    };
    let (dns, names) = dns::start(dns, (dns_sockets, known), &host, &tasks)?;
    let name = side.node.name();
    let (driver, handle) =
        Driver::new(side.node, links, Box::new(side.plane), names, store.clone());
    let _driver = tasks.apart().keep("driver", driver.run());
    let (known_peers, peers_now) = watch::channel(BTreeSet::new());
    let _accept = links::accept(listeners, link_events, peers_now, &tasks);
    let (peers, client) = origin.finish(&mesh, &store).await?;
    let _names = peers::connect(peers, &handle, &store, &tasks).await?;

    let node = handle.clone();
    host_side::follow(side.host.clone(), node, docker.clone(), known_peers, &tasks);
    let (attachments, lives) =
        Attachments::new(handle.clone(), side.host.clone(), docker, tasks.clone());
    let _lives = attachments.take_over(lives, &store, &tasks).await;
    let app = Arc::new(App::new(
        handle.clone(),
        side.host.clone(),
        Arc::clone(&plane),
        attachments,
        clients.services(dns),
        (side.info, mesh.password.clone()),
        Arc::clone(&store),
    ));
    restore_names_and_record_start(&app, (&mesh, &host), &store, &tasks).await?;
    let _servers = clients.serve(&app, (&host, &store), http.control_group.as_ref(), &tasks)?;
    host_side::watch(side.host, Arc::clone(&plane), &tasks)?;
    let (offer, password) = (side.offer, mesh.password);
    let state = HandoverState {
        settings,
        name,
        offer,
        password,
        lock: &lock,
        store: &store,
        plane: &plane,
        driver: handle,
        commands: &app.commands,
    };
    stay(&app, &host.run_dir, (state, client), signals, &tasks).await
}

/// The order matters: once the start is recorded, it looks like a continuation.
async fn restore_names_and_record_start(
    app: &App,
    (mesh, host): (&MeshOptions, &HostOptions),
    store: &Store,
    tasks: &Tasks,
) -> anyhow::Result<()> {
    let keeps_names = handover::is_successor() || !is_stopped_by_user(&host.state_dir);
    app.register_present(store, keeps_names).await;
    peers::remember_configured(mesh, store)?;
    let state_dir = host.state_dir.clone();
    if forget_user_stop(&state_dir).is_err() {
        // The mark would make the next start discard what is changed once the disk is writable again.
        tasks.detach("recording the start", async move {
            while forget_user_stop(&state_dir).is_err() {
                tokio::time::sleep(store::RETRY_PAUSE).await;
            }
        });
    }
    Ok(())
}

async fn begin(
    config: &mut Config,
    settings: &RestartOnlySettings,
    tasks: &Tasks,
) -> anyhow::Result<Resources> {
    if handover::is_successor() {
        resume::begin(config, settings, tasks).await
    } else {
        begin_alone(config, tasks).await
    }
}

/// Of a host where no daemon runs.
async fn begin_alone(config: &mut Config, tasks: &Tasks) -> anyhow::Result<Resources> {
    let of_docker = (config.proxy.take(), config.plugin.take());
    let Config {
        mesh,
        host,
        http,
        ipam,
        dns,
        ..
    } = &*config;
    let lock = Lock::take(&host.state_dir)?;
    store::create_directory(&host.run_dir)?;
    directories::shut(&host.state_dir, None, None);
    directories::shut(
        &host.run_dir,
        http.control_group.as_ref(),
        of_docker.0.as_ref(),
    );
    let store = Store::open(&host.state_dir)?;
    encryption::refuse_downgrade(mesh, &store)?;
    let peers = initial_peers(mesh, host, &store).await?;
    let docker = engine(host, tasks)?;
    let sockets = take_ports(mesh, host, http).await?;
    let mut leftovers = EndOfLeftovers(mesh.password.is_some());
    let dns_sockets = dns::Sockets::of(dns.as_ref())?;
    let given = (ipam.as_ref(), dns.is_some());
    let clients = Clients::bind(sockets.http, docker.as_ref(), of_docker, given).await?;
    let (own, store) = peer_name::take(mesh, host, store)?;
    // That may have opened the state of another peer.
    encryption::refuse_downgrade(mesh, &store)?;
    let store = Arc::new(store);
    let side = bring_up(own, config, &store, tasks)?;
    leftovers.disarm();
    let (listeners, origin) = (sockets.mesh, Origin::Start(peers));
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

/// Takes our ports, so there is no other daemon here. What the kernel forwards for one that was killed ends then, unless it may
/// go on: in clear as it did, or inside the kernel's WireGuard, which the data plane sees to.
async fn take_ports(
    mesh: &MeshOptions,
    host: &HostOptions,
    http: &HttpOptions,
) -> anyhow::Result<Sockets> {
    let sockets = Sockets::bind(mesh, host, http).await?;
    let goes_on = if mesh.password.is_some() {
        linux::wireguard::is_there()
    } else {
        !linux::ipsec::is_there() && !linux::wireguard::is_there()
    };
    if !host.fastdp || !goes_on {
        end_forwarding()?;
    }
    Ok(sockets)
}

/// Ends what the kernel forwards for a daemon that was killed.
pub fn end_forwarding() -> anyhow::Result<()> {
    plane::remove_leftovers().context("stopping the kernel forwarding left by a previous daemon")
}

/// Does that if a start with a passphrase fails: who was trusted may not be any more.
struct EndOfLeftovers(bool);

impl EndOfLeftovers {
    const fn disarm(&mut self) {
        self.0 = false;
    }
}

impl Drop for EndOfLeftovers {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.0.then(end_forwarding) {
            tracing::warn!("{error:#}");
        }
    }
}

/// Has the kernel forward nothing without us, however we end.
struct EndOfFastdp(Arc<Plane>);

impl Drop for EndOfFastdp {
    fn drop(&mut self) {
        self.0.end_fastdp();
    }
}

/// Closes the database when the daemon ends. Dropping the store would not, because threads that never end share it.
struct CloseState(Arc<Store>);

impl Drop for CloseState {
    fn drop(&mut self) {
        self.0.close();
        if self.0.unsaved().changes("") {
            tracing::warn!("changes that could not be written to the state are lost");
        }
    }
}

/// Says that all is there, also to who asked for this daemon in the place of another, and goes on until told to stop or to make
/// way in turn.
async fn stay(
    app: &App,
    run_dir: &Path,
    (state, client): (HandoverState<'_>, Option<handover::Client>),
    signals: Signals,
    tasks: &Tasks,
) -> anyhow::Result<()> {
    let door = handover::HandoverListener::open(run_dir).await?;
    inherited::close_rest();
    mark_launch(run_dir).context("recording the launch")?;
    let _troubles = tasks.spawn("troubles", app.watch());
    app.set_ready();
    notify("READY=1");
    client.into_iter().for_each(|client| client.answer(Ok(())));
    tokio::select! {
        stopped = signals.until_stopped(tasks) => stopped?,
        error = door.serve(&state) => return Err(error),
    }
    notify("STOPPING=1");
    forget_launch(run_dir);
    Ok(())
}

/// The engine whose containers join, unless Docker is not used.
fn engine(host: &HostOptions, tasks: &Tasks) -> Result<Option<Docker>, DockerError> {
    let address = host.docker_address.as_deref();
    address
        .map(|address| Docker::new(address, tasks.clone()))
        .transpose()
}

/// Sockets of whoever wants something of us: people, programs, clients of Docker, and Docker itself.
struct Clients {
    http: Vec<(listen::Listener, Scope)>,
    proxy: Option<proxy::Bound>,
    plugin: Option<libnetwork::Bound>,
}

impl Clients {
    /// Binds what Docker's sides are to have, for containers that get addresses of `ipam` and perhaps names.
    async fn bind(
        http: Vec<(listen::Listener, Scope)>,
        docker: Option<&Docker>,
        (proxy, plugin): (Option<ProxyOptions>, Option<PluginOptions>),
        (ipam, has_names): (Option<&IpamOptions>, bool),
    ) -> anyhow::Result<Self> {
        let default = ipam.map(|ipam| ipam.default_subnet);
        let default = default.map(|subnet| subnet.cidr(subnet.base()));
        Ok(Self {
            http,
            proxy: proxy::Bound::new(proxy, docker).await?,
            plugin: libnetwork::Bound::new(plugin, docker, default, has_names).await?,
        })
    }

    /// What those who ask are told of.
    fn services(&self, dns: Option<Dns>) -> Services {
        Services {
            dns,
            proxy: self.proxy.as_ref().map(proxy::Bound::addresses),
            proxy_ports: self.proxy.as_ref().and_then(proxy::Bound::tcp_ports),
            plugin: self.plugin.as_ref().map(libnetwork::Bound::offer),
        }
    }

    /// Lets them in.
    fn serve(
        self,
        app: &Arc<App>,
        (host, store): (&HostOptions, &Arc<Store>),
        control_group: Option<&AdminGroup>,
        tasks: &Tasks,
    ) -> anyhow::Result<Vec<Task>> {
        let mut kept = serve_http(self.http, app, control_group, tasks);
        if let Some(proxy) = self.proxy {
            kept.extend(proxy.start(app, (&host.state_dir, store), tasks)?);
        }
        if let Some(plugin) = self.plugin {
            kept.extend(plugin.start(app, store, tasks)?);
        }
        Ok(kept)
    }
}

fn serve_http(
    listeners: Vec<(listen::Listener, Scope)>,
    app: &Arc<App>,
    control_group: Option<&AdminGroup>,
    tasks: &Tasks,
) -> Vec<Task> {
    let serve = |(listener, scope): (listen::Listener, Scope)| {
        let router = scope.router(app.clone());
        let group = control_group.cloned();
        listen::serve(tasks, scope.server(), listener, router, group)
    };
    listeners.into_iter().map(serve).collect()
}

/// What the operator can tell a running daemon.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
    quit: Signal,
}

impl Signals {
    fn watch() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            quit: signal(SignalKind::quit())?,
        })
    }

    /// Waits until the daemon is told to stop. An error if something essential ends before.
    async fn until_stopped(mut self, tasks: &Tasks) -> Result<(), End> {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => break tracing::info!("stopping on SIGTERM"),
                _ = self.interrupt.recv() => break tracing::info!("stopping on SIGINT"),
                _ = self.quit.recv() => dump_threads(),
                end = tasks.first_end() => {
                    // Whoever waits for an answer is being told why there is none.
                    tokio::time::sleep(LAST_ANSWERS).await;
                    return Err(end);
                }
            }
        }
        Ok(())
    }
}

/// Logs what each thread is doing, as SIGQUIT asks for.
fn dump_threads() {
    for thread in std::fs::read_dir("/proc/self/task")
        .into_iter()
        .flatten()
        .flatten()
    {
        let read = |name: &str| {
            let text = std::fs::read_to_string(thread.path().join(name)).unwrap_or_default();
            text.trim().to_owned()
        };
        tracing::info!(name = read("comm"), waits_in = read("wchan"), "thread");
    }
}

/// What a daemon drives on its host.
struct HostSide {
    node: Node,
    plane: HostPlane,
    host: HostHandle,
    info: DaemonInfo,
    /// What other Wefts are told of our encrypted paths.
    offer: Option<Offer>,
}

/// Bridge, data plane, attachments, firewall. A bridge that was made is removed if a later
/// step fails.
fn bring_up(
    own: OwnName,
    config: &Config,
    store: &Arc<Store>,
    tasks: &Tasks,
) -> anyhow::Result<HostSide> {
    let (Config { mesh, host, .. }, name) = (config, own.name);
    let mut node_config = node_config(mesh, name);
    add_services(&mut node_config, config, store)?;
    let undo = UndoBridge {
        bridge: host.bridge.clone(),
        armed: Netlink::open()?.link(&host.bridge)?.is_none(),
    };
    let mut host_side = Host::new(host_config(config, name), store.clone())?;
    let (plane, events) = data_plane::start(mesh, host, name, &mut node_config)?;
    encrypted_paths::offer(&mut node_config, mesh, &plane, store);
    let info = DaemonInfo::new(config, node_config.mtu_bytes);
    let weave_neighbours;
    (weave_neighbours, node_config.mesh.former_neighbours) = WeaveNeighbours::open(&host.run_dir);
    let offer = node_config.offer;
    let node = Node::new(node_config, random::bytes()?, clock::now());
    host_side.keep_ports(ports_of(&plane))?;
    let plane = Arc::new(plane);
    let plane = HostPlane {
        plane,
        events,
        weave_neighbours,
    };
    let host_handle = HostHandle::start(host_side, tasks)?;
    plane.plane.reconcile();
    store.put(BRIDGE, &host.bridge)?;
    own.remember(store)?;
    encryption::remember(mesh, store)?;
    undo.disarm();
    Ok(HostSide {
        node,
        plane,
        host: host_handle,
        info,
        offer,
    })
}

fn ports_of(plane: &Plane) -> Vec<String> {
    plane
        .ports()
        .iter()
        .map(|port| port.interface.to_owned())
        .collect()
}

/// Addresses as they were left, and names.
fn add_services(node: &mut node::Config, config: &Config, store: &Store) -> anyhow::Result<()> {
    let restore = |options| restore_ipam(options, node.mesh.name, &config.mesh.nickname, store);
    node.ipam = config.ipam.as_ref().map(restore).transpose()?;
    node.names = config.dns.as_ref().map(|dns| NamesConfig {
        domain: dns.domain.clone(),
        unix_time: clock::unix_time(),
    });
    Ok(())
}

fn host_config(config: &Config, name: PeerName) -> HostConfig {
    let Config {
        mesh, host, http, ..
    } = config;
    HostConfig {
        bridge: host::Bridge {
            name: host.bridge.clone(),
            mac: MacAddr(name.to_bytes()),
            mtu_bytes: host.mtu_bytes,
            gso_max_bytes: data_plane::gso_max_bytes(mesh, host),
        },
        ports: guarded_ports(mesh, host, http),
    }
}

/// What a listener serves.
#[derive(Debug, Clone, Copy)]
enum Scope {
    Control,
    Status,
    Metrics,
}

impl Scope {
    /// Name of the task that serves it.
    const fn server(self) -> &'static str {
        match self {
            Self::Control => "HTTP control",
            Self::Status => "HTTP status",
            Self::Metrics => "HTTP metrics",
        }
    }

    fn router(self, app: Arc<App>) -> axum::Router {
        match self {
            Self::Control => http::control(app, name_routes::routes()),
            Self::Status => http::status_only(app),
            Self::Metrics => http::metrics_only(app),
        }
    }
}

/// All listening sockets, bound before anything on the host is changed.
struct Sockets {
    mesh: Vec<tokio::net::TcpListener>,
    http: Vec<(listen::Listener, Scope)>,
}

impl Sockets {
    async fn bind(
        mesh: &MeshOptions,
        host: &HostOptions,
        options: &HttpOptions,
    ) -> anyhow::Result<Self> {
        let listeners = links::listen(mesh.listen, mesh.port)
            .map_err(|error| advice::mesh_unbound(error, mesh.port))
            .with_context(|| format!("unable to listen for peers on port {}", mesh.port))?;
        let mut http = Vec::new();
        let group = options.control_group.as_ref();
        let socket = host.run_dir.join(api::SOCKET_NAME);
        let socket = socket
            .to_str()
            .context("the run directory's name is not valid UTF-8")?
            .to_owned();
        for (address, scope, what) in [
            (Some(socket.as_str()), Scope::Control, "control"),
            (options.control.as_deref(), Scope::Control, "control"),
            (options.status.as_deref(), Scope::Status, "status"),
            (options.metrics.as_deref(), Scope::Metrics, "metrics"),
        ] {
            let Some(address) = address else { continue };
            let bound = listen::bind(address, group).await;
            let listener = bound.map_err(|error| advice::http_unbound(error, what, address))?;
            match scope {
                Scope::Control => tracing::info!(address, "listening for HTTP control messages"),
                Scope::Status | Scope::Metrics => {
                    tracing::info!("Listening for HTTP {what} messages on {address}");
                }
            }
            http.push((listener, scope));
        }
        Ok(Self {
            mesh: listeners,
            http,
        })
    }
}

/// What containers are kept from: all we listen on but names, and what the operator lets others read.
fn guarded_ports(mesh: &MeshOptions, host: &HostOptions, http: &HttpOptions) -> Ports {
    let control = http.control.as_deref().map_or(0, port_of);
    let readable = [&http.status, &http.metrics].into_iter().flatten();
    let private = readable.filter(|address| !config::is_beyond_loopback(address));
    let tcp = private
        .map(|address| port_of(address))
        .chain([control, mesh.port]);
    Ports {
        docker_bridge: Some(host.docker_bridge.clone()).filter(|name| *name != host.bridge),
        control,
        tcp: tcp.filter(|port| *port != 0).collect(),
        udp: [0, 1, 2].map(|more| mesh.port.saturating_add(more)).into(),
    }
}

fn port_of(address: &str) -> u16 {
    address
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse().ok())
        .unwrap_or(0)
}

/// Removes a bridge we made if start-up fails behind it.
struct UndoBridge {
    bridge: String,
    armed: bool,
}

impl UndoBridge {
    fn disarm(mut self) {
        self.armed = false;
    }
}

impl Drop for UndoBridge {
    fn drop(&mut self) {
        if self.armed {
            let removed =
                Netlink::open().and_then(|mut netlink| netlink.delete_link_named(&self.bridge));
            if let Err(error) = removed {
                tracing::warn!(bridge = self.bridge, %error, "cannot remove bridge");
            }
        }
    }
}

fn node_config(mesh: &MeshOptions, name: PeerName) -> node::Config {
    tracing::info!(%name, nickname = mesh.nickname, "our name");
    let mut config = MeshConfig::new(name, mesh.nickname.clone());
    config.password = mesh.password.clone().map(Credentials::stretch);
    config.port = mesh.port;
    config.min_protocol_version = mesh.min_protocol_version;
    config.max_protocol_version = mesh.max_protocol_version;
    config.trusted_subnets = mesh.trusted_subnets.clone();
    config.conn_limit = mesh.conn_limit;
    config.discovery = mesh.discovery;
    let attempts_max = Descriptors::allowed().attempts_max();
    config.attempts_max = config.attempts_max.min(attempts_max);
    if mesh.password.is_some() {
        tracing::info!("Communication between peers via untrusted networks is encrypted.");
    } else {
        tracing::info!("Communication between peers is unencrypted.");
    }
    let mut config = node::Config::new(config);
    let offered = mesh.sleeve_cipher.offers_aes_gcm();
    let offered = offered.then_some(Capability::AesGcm).into_iter();
    config.capabilities = offered.collect();
    config.renewal_interval = mesh.renewal_interval.unwrap_or(config.renewal_interval);
    config
}

/// The allocator as the last run left it. Damaged rows are an error: a ring that was silently empty
/// would give out addresses that are in use.
fn restore_ipam(
    options: &IpamOptions,
    name: PeerName,
    nickname: &str,
    store: &Store,
) -> anyhow::Result<Ipam> {
    let config = IpamConfig {
        name,
        nickname: nickname.to_owned(),
        uid: u64::from_le_bytes(random::bytes()?).max(1),
        universe: options.universe,
        default_subnet: options.default_subnet,
        init: options.init.clone(),
        reclaim_after: options.reclaim_after,
    };
    let rows = store.rows(ipam::rows::PREFIX)?;
    let mut ipam = Ipam::new(config, rows, random::bytes()?, clock::now())
        .map_err(|error| anyhow::anyhow!(advice::damaged(&error)))?;
    // After a handover some rows may be in memory only.
    if store.unsaved().changes(ipam::rows::PREFIX)
        && let Err(error) = store.ensure_saved()
    {
        ipam.handle_write_failure(&error.to_string(), clock::now());
    }
    Ok(ipam)
}

#[cfg(test)]
mod tests;
