//! Start-up and shutdown of a daemon.
//!
//! What can fail without touching the host comes first, so that a launch that cannot work leaves
//! nothing behind: state, peers, sockets; then name, bridge, data plane, links.

use std::collections::BTreeSet;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use ipam::{Ipam, IpamConfig};
use linux::kernel::Ports;
use linux::netlink::Netlink;
use mesh::{Credentials, DirectPeer, MeshConfig};
use names::NamesConfig;
use node::Node;
use overlay::capabilities::Capability;
use plane::Plane;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use wire::ethernet::MacAddr;
use wire::{Gather as _, PeerName};

use crate::advice;
use crate::attach::Attachments;
use crate::config::{
    Config, ControlGroup, DnsOptions, HostOptions, HttpOptions, IpamOptions, MeshOptions,
    PluginOptions, ProxyOptions,
};
use crate::directories;
use crate::dns::{self, Dns};
use crate::docker::{Docker, DockerError};
use crate::driver::{DIRECT_PEERS, Driver, HostPlane};
use crate::host::{self as host_side, Host, HostConfig, HostHandle};
use crate::http::{self, App, Services, Station, listen};
use crate::links::{self, Descriptors, Links};
use crate::name_routes;
use crate::peer_name::{self, OwnName};
use crate::plugin;
use crate::proxy;
use crate::reset::BRIDGE;
use crate::restart::{Originals, forget_launch, is_restart, mark_launch};
use crate::store::{self, Lock, Store};
use crate::task::{End, Task, Tasks};
use crate::{clock, config, data_plane, encrypted_paths, random, resolve};

/// Prefix of the names of the records of address allocation.
const IPAM_ROWS: &str = "ipam/";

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
    crate::log::write_counts();
    result
}

/// Every peer, stranger and client takes a descriptor; the usual soft limit is for programs that use
/// `select`.
fn take_all_descriptors() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "limit of open files stays as it is");
    }
}

async fn serve(config: Config) -> anyhow::Result<()> {
    let signals = Signals::watch()?;
    let tasks = Tasks::default();
    let Config {
        mesh,
        host,
        http,
        ipam,
        dns,
        proxy,
        plugin,
        ..
    } = config;

    let _lock = Lock::take(&host.state_dir)?;
    store::create_directory(&host.run_dir)?;
    directories::shut(&host.state_dir, None, None);
    directories::shut(&host.run_dir, http.control_group.as_ref(), proxy.as_ref());
    let store = Store::open(&host.state_dir)?;
    let peers = initial_peers(&mesh, &host, &store).await?;
    let docker = engine(&host, &tasks)?;
    let ports = guarded_ports(&mesh, &host, &http);
    let sockets = take_ports(&mesh, &host, &http).await?;
    let mut leftovers = EndOfLeftovers(mesh.password.is_some());
    let control_group = http.control_group;
    let dns_sockets = dns::Sockets::of(dns.as_ref())?;
    let given = (ipam.as_ref(), dns.is_some());
    let clients = Clients::bind(sockets.http, docker.as_ref(), (proxy, plugin), given).await?;
    let (own, store) = peer_name::take(&mesh, &host, store)?;
    let store = Arc::new(store);

    let services = (ipam.as_ref(), dns.as_ref());
    let side = bring_up(own, &mesh, &host, services, ports, &store, &tasks)?;
    leftovers.disarm();
    let data_plane = Arc::clone(&side.plane.plane);
    let _end = EndOfFastdp(Arc::clone(&data_plane));
    let links = Links::new(mesh.listen, tasks.clone());
    let link_events = links.0.events();
    let (dns, names) = dns::start(dns, dns_sockets, &host, &tasks)?;
    let (driver, handle) =
        Driver::new(side.node, links, Box::new(side.plane), names, store.clone());
    let _driver = tasks.keep("driver", driver.run());
    let (known_peers, peers_now) = watch::channel(BTreeSet::new());
    let _accept = links::accept(sockets.mesh, link_events, peers_now, &tasks);
    let _names = resolve::connect(peers, &handle, &tasks).await?;

    let node = handle.clone();
    host_side::follow(side.host.clone(), node, docker.clone(), known_peers, &tasks);
    let (attachments, lives) =
        Attachments::new(handle.clone(), side.host.clone(), docker, tasks.clone());
    let _lives = attachments.take_over(lives, &store, &tasks).await;
    let app = Arc::new(App::new(
        handle,
        side.host.clone(),
        Arc::clone(&data_plane),
        attachments,
        clients.services(dns),
        (side.station, mesh.password.clone()),
    ));
    app.register_present(&store, is_restart(&host.run_dir))
        .await;
    let _servers = clients.serve(&app, &host, control_group.as_ref(), &tasks)?;
    host_side::watch(side.host, data_plane, &tasks)?;
    stay(&app, &host.run_dir, signals, &tasks).await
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
    plane::remove_leftovers().context("ending what the kernel forwards for a daemon that is gone")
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

/// Says that all is there, and goes on until told to stop.
async fn stay(app: &App, run_dir: &Path, signals: Signals, tasks: &Tasks) -> anyhow::Result<()> {
    mark_launch(run_dir).context("marking the launch")?;
    let _troubles = tasks.spawn("troubles", app.watch());
    app.set_ready();
    notify("READY=1");
    signals.until_stopped(tasks).await?;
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
    plugin: Option<plugin::Bound>,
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
            plugin: plugin::Bound::new(plugin, docker, default, has_names).await?,
        })
    }

    /// What those who ask are told of.
    fn services(&self, dns: Option<Dns>) -> Services {
        Services {
            dns,
            proxy: self.proxy.as_ref().map(proxy::Bound::addresses),
            plugin: self.plugin.as_ref().map(plugin::Bound::offer),
        }
    }

    /// Lets them in.
    fn serve(
        self,
        app: &Arc<App>,
        host: &HostOptions,
        control_group: Option<&ControlGroup>,
        tasks: &Tasks,
    ) -> anyhow::Result<Vec<Task>> {
        let mut kept = serve_http(self.http, app, control_group, tasks);
        if let Some(proxy) = self.proxy {
            kept.extend(proxy.start(app, &host.state_dir, tasks)?);
        }
        if let Some(plugin) = self.plugin {
            kept.extend(plugin.start(app, tasks));
        }
        Ok(kept)
    }
}

fn serve_http(
    listeners: Vec<(listen::Listener, Scope)>,
    app: &Arc<App>,
    control_group: Option<&ControlGroup>,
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
    station: Station,
}

/// Bridge, data plane, attachments, firewall. A bridge that was made is removed if a later
/// step fails.
fn bring_up(
    own: OwnName,
    mesh: &MeshOptions,
    host: &HostOptions,
    (ipam, dns): (Option<&IpamOptions>, Option<&DnsOptions>),
    ports: Ports,
    store: &Arc<Store>,
    tasks: &Tasks,
) -> anyhow::Result<HostSide> {
    let name = own.name;
    tracing::info!(%name, nickname = mesh.nickname, "our name");
    let mut node_config = node_config(mesh, name);
    node_config.ipam = ipam
        .map(|options| restore_ipam(options, name, &mesh.nickname, store))
        .transpose()?;
    node_config.names = dns.map(|dns| NamesConfig {
        domain: dns.domain.clone(),
        unix_time: clock::unix_time(),
    });
    let undo = UndoBridge {
        bridge: host.bridge.clone(),
        armed: Netlink::open()?.link(&host.bridge)?.is_none(),
    };
    let mut host_side = Host::new(host_config(mesh, host, name, ports), store.clone())?;
    let (plane, events) = data_plane::start(mesh, host, name, &mut node_config)?;
    encrypted_paths::offer(&mut node_config, mesh, &plane, store);
    let station = Station::new(mesh, host, node_config.mtu_bytes);
    let originals;
    (originals, node_config.mesh.former_neighbours) = Originals::open(&host.run_dir);
    let node = Node::new(node_config, random::bytes()?, clock::now());
    let ports = plane.ports().into_iter();
    host_side.keep_ports(ports.map(|port| port.interface.to_owned()).collect())?;
    let plane = Arc::new(plane);
    let plane = HostPlane {
        plane,
        events,
        originals,
    };
    let host_handle = HostHandle::start(host_side, tasks)?;
    plane.plane.reconcile();
    store.put(BRIDGE, &host.bridge)?;
    own.remember(store)?;
    undo.disarm();
    Ok(HostSide {
        node,
        plane,
        host: host_handle,
        station,
    })
}

fn host_config(mesh: &MeshOptions, host: &HostOptions, name: PeerName, ports: Ports) -> HostConfig {
    HostConfig {
        bridge: host::Bridge {
            name: host.bridge.clone(),
            mac: MacAddr(name.to_bytes()),
            mtu_bytes: host.mtu_bytes,
            gso_max_bytes: data_plane::gso_max_bytes(mesh, host),
        },
        ports,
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
            .context("the run directory's name is not text")?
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
        tcp: tcp.filter(|port| *port != 0).gather(),
        udp: [0, 1, 2].map(|more| mesh.port.saturating_add(more)).into(),
    }
}

fn port_of(address: &str) -> u16 {
    address
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse().ok())
        .unwrap_or(0)
}

/// The peers to start with: given ones at a launch, remembered ones at a restart.
async fn initial_peers(
    mesh: &MeshOptions,
    host: &HostOptions,
    store: &Store,
) -> anyhow::Result<Vec<DirectPeer>> {
    if mesh.resume && !mesh.peers.is_empty() {
        bail!("You must not specify an initial peer list in conjunction with --resume");
    }
    let resumes = mesh.resume || is_restart(&host.run_dir);
    let texts = if resumes {
        let remembered: Vec<String> = store.get(DIRECT_PEERS)?.unwrap_or_default();
        let list = remembered.join(" ");
        tracing::info!("Restart/resume detected - using persisted peer list: [{list}]");
        remembered
    } else {
        let list = mesh.peers.join(" ");
        tracing::info!("Launch detected - using supplied peer list: [{list}]");
        mesh.peers.clone()
    };
    let (mut peers, errors) = resolve::resolve_all(&texts).await;
    // A name that does not exist is a typing error if there is nobody else to ask. No resolver must keep a daemon down.
    let is_alone = texts.len() == 1 && !errors.iter().any(resolve::PeerError::is_passing);
    let is_fatal = |error: &&resolve::PeerError| is_alone || error.later().is_none();
    let fatal: Vec<String> = errors
        .iter()
        .filter(is_fatal)
        .map(ToString::to_string)
        .collect();
    if !resumes && !fatal.is_empty() {
        bail!("{}", fatal.join("\n"));
    }
    for error in errors {
        tracing::warn!(%error, "peer without an address, trying again");
        peers.extend(error.later());
    }
    Ok(peers)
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
                tracing::warn!(bridge = self.bridge, %error, "bridge not removed");
            }
        }
    }
}

fn node_config(mesh: &MeshOptions, name: PeerName) -> node::Config {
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
    let rows = store.rows(IPAM_ROWS)?;
    Ipam::new(config, rows, random::bytes()?, clock::now())
        .map_err(|error| anyhow::anyhow!(advice::damaged(&error)))
}

/// Tells the service manager, or our own supervisor, how we are (sd_notify(3)).
fn notify(state: &str) {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    let send = || -> io::Result<()> {
        let bytes = std::os::unix::ffi::OsStrExt::as_bytes(path.as_os_str());
        let address = match bytes.strip_prefix(b"@") {
            Some(name) => UnixAddress::from_abstract_name(name)?,
            None => UnixAddress::from_pathname(&path)?,
        };
        UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address)?;
        Ok(())
    };
    if let Err(error) = send() {
        tracing::warn!(%error, "service manager not told");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::SleeveCipher;
    use crate::scratch::Scratch;

    fn mesh(peers: &[&str], resume: bool) -> MeshOptions {
        MeshOptions {
            listen: None,
            port: 6783,
            min_protocol_version: 2,
            max_protocol_version: 2,
            name: None,
            nickname: "a".to_owned(),
            password: None,
            sleeve_cipher: SleeveCipher::Auto,
            encrypted_path: None,
            tunnel_range: config::TunnelRange::USUAL,
            renewal_interval: None,
            trusted_subnets: Vec::new(),
            discovery: true,
            conn_limit: 0,
            resume,
            peers: peers.iter().map(|&peer| peer.to_owned()).collect(),
        }
    }

    fn host(directory: &Path) -> HostOptions {
        HostOptions {
            bridge: "weave".to_owned(),
            docker_bridge: "docker0".to_owned(),
            mtu_bytes: 1376,
            fastdp: true,
            kernel_wireguard: false,
            arp_answers: true,
            queues: 1,
            docker_address: None,
            host_root: "/".into(),
            state_dir: directory.to_owned(),
            run_dir: directory.to_owned(),
        }
    }

    #[test]
    fn containers_are_kept_from_all_ports_but_those_the_operator_lets_others_read() {
        let some = |address: &str| Some(address.to_owned());
        let guarded = |status, metrics| {
            let http = HttpOptions {
                control: some("0.0.0.0:6784"),
                status,
                metrics,
                control_group: None,
            };
            guarded_ports(&mesh(&[], false), &host(Path::new("/")), &http)
        };
        let all = guarded(some("127.0.0.1:6782"), some("localhost:6781"));
        assert_eq!(all.tcp, [6781, 6782, 6783, 6784].into());
        assert_eq!(all.udp, [6783, 6784, 6785].into());
        let readable = guarded(some("0.0.0.0:6782"), some("192.0.2.1:6781"));
        assert_eq!(readable.tcp, [6783, 6784].into());
    }

    #[tokio::test]
    async fn a_launch_uses_the_peers_it_is_given_and_a_restart_those_that_are_remembered() {
        let directory = Scratch::new("peers");
        let store = Store::open(directory.path()).expect("state");
        let remembered = ["192.0.2.1".to_owned(), "a.invalid".to_owned()];
        store.put(DIRECT_PEERS, &remembered).expect("written");
        let host = host(directory.path());
        let find = async |mesh| {
            let peers = initial_peers(&mesh, &host, &store).await?;
            let texts = peers.into_iter().map(|peer| peer.text);
            anyhow::Ok(texts.collect::<Vec<_>>())
        };

        let launched = find(mesh(&["192.0.2.2"], false)).await.expect("resolved");
        assert_eq!(launched, ["192.0.2.2"]);
        let error = find(mesh(&["no such name"], false)).await.err();
        assert!(error.is_some_and(|error| error.to_string().contains("no such name")));
        assert!(find(mesh(&["192.0.2.2"], true)).await.is_err(), "both");

        let resumed = find(mesh(&[], true)).await.expect("remembered");
        assert_eq!(resumed, remembered);
        mark_launch(&host.run_dir).expect("marked");
        let restarted = find(mesh(&["192.0.2.2"], false)).await.expect("remembered");
        assert_eq!(restarted, remembered);
        forget_launch(&host.run_dir);
        let launched = find(mesh(&["192.0.2.2"], false)).await.expect("resolved");
        assert_eq!(launched, ["192.0.2.2"]);
    }

    #[test]
    fn a_daemon_that_dies_of_a_fault_writes_what_was_only_counted() {
        crate::log::tests::repeat_a_line();
        assert!(run_to_its_end(async { bail!("a task ended") }).is_err());
        assert!(!crate::log::tests::has_counts());
    }

    #[test]
    fn the_firewall_protects_the_control_port_if_there_is_one() {
        assert_eq!(port_of("127.0.0.1:6784"), 6784);
        assert_eq!(port_of("[::1]:6784"), 6784);
        assert_eq!(port_of("/run/weft/control.sock"), 0);
    }
}
