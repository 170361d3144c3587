//! The WireGuard of this host, the kernel's or our engine: it is given a peer for each lane (`overlay::peers`), and says what
//! became of them.

mod handover;
mod key_history;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ::wireguard::keys::{PrivateKey, PublicKey};
use ::wireguard::output::{Now, Output};
use ::wireguard::settings::Settings;
use arc_swap::ArcSwap;
use linux::cmsg::UdpPeer;
use linux::udp::{Fragmentation, UdpError, UdpSocketGroup};
use linux::wireguard::{self as kernel, NAME, PeerUpdate, WireguardError};
use overlay::kind::Kind;
use overlay::offer::{Interface, TunnelRange};
use overlay::table::ForwardingTable;
use overlay::wireguard::framing::Encryptor;
use overlay::wireguard_peers::{PeerDiffs, WireguardPeers};
use wg::clock;
use wg::engine::{EngineIo, InputReceiver, WireguardEngine, entropy, with_stack_wiped};
use wg::socket::UapiSocket;
use wire::{Cidr, LinkId};

use crate::events::{StopReason, lock};
use crate::sockets::Sockets;
use key_history::KeyHistory;

/// What WireGuard is wanted with.
#[derive(Debug, Clone)]
pub struct WireguardConfig {
    /// The tunnel addresses.
    pub range: TunnelRange,
    /// Whether it is to be the kernel's, if that can be had. That takes the programs of the fast datapath.
    pub prefers_kernel: bool,
    /// Where `wg` can look at our engine.
    pub socket: Option<PathBuf>,
}

/// Where `wg` looks for it.
pub fn default_socket() -> PathBuf {
    wg::socket::default_path(NAME)
}

/// What WireGuard says of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Session {
    /// Where the neighbour was heard from last, or is called.
    pub endpoint: Option<SocketAddr>,
    /// How long ago the last handshake was.
    pub handshake_age: Option<Duration>,
    /// Which renewal the pre-shared key of that handshake was of, and how long ago that was.
    pub key: Option<(u64, Duration)>,
}

/// Why there is none at all.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoWireguard {
    #[error("the WireGuard port, {0} + 2, is out of range")]
    NoPort(u16),
    #[error(transparent)]
    Bind(#[from] UdpError),
    #[error(transparent)]
    System(#[from] io::Error),
}

/// The kernel's interface as a killed daemon left it, and the way into it.
pub(crate) struct AdoptedInterface(kernel::Interface, UdpSocketGroup, TunnelRange);

impl AdoptedInterface {
    /// If it is where ours would be.
    pub(crate) fn find(config: &WireguardConfig, router_port: u16) -> Option<Self> {
        let found = with_stack_wiped(|| kernel::Interface::adopt(setup(config, router_port)));
        let found = found.inspect_err(|error| tracing::warn!(%error, "cannot reuse the existing WireGuard interface; recreating it"));
        let (interface, inside) = found.ok()??;
        Some(Self(interface, inside, config.range))
    }

    /// Its tunnel addresses.
    pub(crate) fn range(&self) -> Cidr {
        self.2.cidr()
    }
}

fn setup(config: &WireguardConfig, router_port: u16) -> kernel::Setup {
    kernel::Setup {
        port: Kind::Wireguard.port(router_port),
        range: config.range.cidr(),
        vxlan_port: Kind::Fastdp.port(router_port),
    }
}

/// The interface, and what it was told.
pub(crate) struct Wireguard {
    /// What neighbours are told of it.
    pub(crate) interface: Interface,
    /// Our engine's port, or the way into the kernel's interface.
    pub(crate) sockets: Arc<Sockets>,
    /// Why it is not the kernel's although that was there.
    pub(crate) trouble: Option<String>,
    backend: Backend,
    state: Mutex<State>,
    /// By the address of each neighbour, the one of ours that it knows us by.
    locals: ArcSwap<HashMap<IpAddr, IpAddr>>,
    /// Whether our engine is to end, or the kernel's interface is removed.
    is_stopped: AtomicBool,
}

enum Backend {
    Engine(Arc<WireguardEngine>),
    Kernel(Box<kernel::Interface>),
}

/// What a [`Wireguard`] is made of; with our engine also what its thread is to take.
struct Parts(Backend, Sockets, Option<InputReceiver>);

impl Parts {
    fn of_kernel(interface: kernel::Interface, inside: UdpSocketGroup) -> Self {
        let (v4, v6) = (Some(inside), None);
        Self(
            Backend::Kernel(Box::new(interface)),
            Sockets { v4, v6 },
            None,
        )
    }

    fn of_engine(private: PrivateKey, sockets: Sockets) -> io::Result<Self> {
        let (engine, inbox) = WireguardEngine::new()?;
        let settings = Settings {
            private_key: Some(Some(private)),
            ..Settings::default()
        };
        with_stack_wiped(|| engine.device().apply(settings, clock::now()));
        Ok(Self(
            Backend::Engine(Arc::new(engine)),
            sockets,
            Some(inbox),
        ))
    }
}

struct State {
    peers: WireguardPeers,
    /// What seals for each, and when it got which pre-shared key.
    sealers: BTreeMap<LinkId, (Encryptor, KeyHistory)>,
    table: Arc<ForwardingTable>,
    /// Where `wg` finds our engine.
    socket: Option<UapiSocket>,
}

impl Wireguard {
    /// Adopted or with a fresh key, beside a router at this address and port; with our engine also what its thread is to [take](Self::run).
    pub(crate) fn start(
        config: &WireguardConfig,
        (listen, router_port): (Option<IpAddr>, u16),
        queues: usize,
        adopted: Option<AdoptedInterface>,
    ) -> Result<(Self, Option<InputReceiver>), NoWireguard> {
        let port = Kind::Wireguard.port(router_port);
        if port < router_port {
            return Err(NoWireguard::NoPort(router_port));
        }
        let private = with_stack_wiped(|| match &adopted {
            Some(AdoptedInterface(interface, ..)) => {
                Ok(PrivateKey::from_bytes(interface.private_key()))
            }
            None => entropy().map(|bytes| PrivateKey::from_bytes(&bytes)),
        })?;
        let key = private.public();
        let create = || {
            let private_key = Box::new(private.expose_bytes());
            kernel::Interface::create(setup(config, router_port), private_key)
        };
        let made = adopted.map(|AdoptedInterface(interface, inside, _)| Ok((interface, inside)));
        let made = made.or_else(|| config.prefers_kernel.then(|| with_stack_wiped(create)));
        let (made, trouble) = made.transpose().map_or_else(
            |why| (None, Some(format!("using userspace WireGuard: {why}"))),
            |made| (made, None),
        );
        let parts = match made {
            Some((interface, inside)) => Parts::of_kernel(interface, inside),
            None => Parts::of_engine(private, Sockets::bind(listen, port, queues)?)?,
        };
        let (wireguard, inbox) = Self::of(config, port, key, parts);
        Ok((
            Self {
                trouble,
                ..wireguard
            },
            inbox,
        ))
    }

    fn of(
        config: &WireguardConfig,
        port: u16,
        key: PublicKey,
        parts: Parts,
    ) -> (Self, Option<InputReceiver>) {
        let (Parts(backend, sockets, inbox), range) = (parts, config.range);
        let state = State {
            peers: WireguardPeers::with_lingering(key, backend.left()),
            sealers: BTreeMap::new(),
            table: Arc::default(),
            socket: config
                .socket
                .clone()
                .and_then(|path| backend.show(path, port)),
        };
        let is_kernel = inbox.is_none();
        let wireguard = Self {
            interface: Interface {
                key,
                is_kernel,
                range,
            },
            sockets: Arc::new(sockets),
            trouble: None,
            backend,
            state: Mutex::new(state),
            locals: ArcSwap::default(),
            is_stopped: AtomicBool::new(false),
        };
        (wireguard, inbox)
    }

    /// Our engine, if it is that.
    pub(crate) const fn engine(&self) -> Option<&Arc<WireguardEngine>> {
        match &self.backend {
            Backend::Engine(engine) => Some(engine),
            Backend::Kernel(_) => None,
        }
    }

    /// The number of the kernel's interface, if it is that.
    pub(crate) const fn index(&self) -> Option<u32> {
        match &self.backend {
            Backend::Engine(_) => None,
            Backend::Kernel(interface) => Some(interface.index()),
        }
    }

    /// Does our engine's handshakes on the calling thread, until [`Self::stop`].
    pub(crate) fn run(&self, inbox: &InputReceiver) -> io::Result<()> {
        self.engine()
            .map_or(Ok(()), |engine| engine.run(inbox, &mut &*self))
    }

    /// Ends that.
    pub(crate) fn stop(&self) {
        if let Some(engine) = self.engine() {
            self.is_stopped.store(true, Ordering::Release);
            engine.notify_changed();
        }
    }

    /// Removes what others can see of it. The kernel's programs must send nothing any more. Safe to repeat, also when the next
    /// daemon has begun.
    pub(crate) fn remove(&self) {
        let mut state = lock(&self.state);
        state.socket = None;
        if self.index().is_some()
            && !self.is_stopped.swap(true, Ordering::AcqRel)
            && let Err(error) = kernel::remove_all()
        {
            tracing::warn!(%error, "cannot remove all WireGuard state");
        }
    }

    /// Has the interface follow a snapshot, and then shows what seals for each connection.
    pub(crate) fn program<T>(
        &self,
        table: &Arc<ForwardingTable>,
        then: impl FnOnce(&dyn Fn(LinkId) -> Option<Encryptor>) -> T,
    ) -> T {
        let mut state = lock(&self.state);
        state.table = Arc::clone(table);
        self.follow(&mut state, Vec::new());
        then(&|link| Some(state.sealers.get(&link)?.0.clone()))
    }

    /// Puts right what others did to the kernel's interface, and what it refused. An error if that takes a new start.
    pub(crate) fn reconcile(&self) -> Result<(), StopReason> {
        let mut state = lock(&self.state);
        let Backend::Kernel(interface) = &self.backend else {
            return Ok(());
        };
        if self.is_stopped.load(Ordering::Acquire) {
            return Ok(());
        }
        let peers = interface
            .reconcile()
            .and_then(|is_there| is_there.then(|| interface.peers()).transpose());
        match peers {
            Ok(None) => return Err(StopReason::Removed("Weft's WireGuard interface")),
            Ok(Some(peers)) => {
                let there = peers.iter().map(|peer| PublicKey(peer.key)).collect();
                let foreign = state.peers.compare(&there);
                self.follow(&mut state, foreign);
            }
            // The next daemon has our engine, and says why.
            Err(error) if error.is_unsafe() => {
                tracing::error!(%error, "kernel WireGuard is not safe to use");
                return Err(StopReason::Removed(
                    "a rule that protects Weft's WireGuard interface",
                ));
            }
            Err(error) => tracing::warn!(%error, "cannot check the WireGuard interface"),
        }
        Ok(())
    }

    /// Removes the peers without a connection whose tunnel address is not among these.
    pub(crate) fn release(&self, served: impl FnOnce() -> BTreeSet<IpAddr>) {
        let Backend::Kernel(interface) = &self.backend else {
            return;
        };
        let (mut state, served) = (lock(&self.state), served());
        let changes = state.peers.release(|ip| served.contains(&ip.into()));
        // What stays is removed as foreign.
        if let Err(error) = tell_kernel(interface, &changes) {
            tracing::warn!(%error, "kernel WireGuard rejected the configuration");
        }
    }

    fn follow(&self, state: &mut State, foreign: Vec<PublicKey>) {
        let table = &state.table;
        let mut changes = state.peers.update(table);
        changes.removed.extend(foreign);
        match &self.backend {
            Backend::Engine(_) if changes.is_empty() => {}
            Backend::Engine(engine) => {
                self.locals.store(Arc::new(locals(table)));
                with_stack_wiped(|| engine.device().apply(changes.settings(), clock::now()));
            }
            Backend::Kernel(interface) => {
                let mut owners = table.routes.short_ids.iter();
                let ours = owners.find(|(_, peer)| **peer == table.us);
                let address = ours.map(|(id, _)| self.interface.range.address(*id));
                let done = [
                    tell_kernel(interface, &changes),
                    interface.set_address(address),
                ];
                if done[0].is_err() {
                    state.peers.retract(&changes);
                }
                for error in done.into_iter().filter_map(Result::err) {
                    tracing::warn!(%error, "kernel WireGuard rejected the configuration");
                }
            }
        }
        if changes.is_empty() {
            return;
        }
        let links: BTreeSet<LinkId> = state.peers.iter().map(|(link, _)| link).collect();
        state.sealers.retain(|link, _| links.contains(link));
        let now = clock::now();
        for change in &changes.changed {
            if let (Some(sealer), Some(preshared)) =
                (self.backend.sealer(&change.key), &change.preshared)
            {
                // A peer that was made anew has another.
                let known = state.sealers.remove(&change.link);
                let mut ages = known.map(|(_, ages)| ages).unwrap_or_default();
                ages.note(preshared.number, now.unix);
                state.sealers.insert(change.link, (sealer, ages));
            }
        }
        if let Some(engine) = self.engine() {
            for key in changes.handshakes {
                with_stack_wiped(|| engine.device().initiate_handshake(key, now));
            }
            engine.notify_changed();
        }
    }

    /// What it says of each connection that it has a peer for.
    pub(crate) fn sessions(&self) -> BTreeMap<LinkId, Session> {
        // Not under the lock that each snapshot needs.
        let of_kernel: BTreeMap<_, _> = match &self.backend {
            Backend::Kernel(interface) => interface
                .peers()
                .into_iter()
                .flatten()
                .map(|of| (of.key, of))
                .collect(),
            Backend::Engine(_) => BTreeMap::new(),
        };
        // Nor is the engine waited for, which may be busy with handshakes.
        let keys: Vec<(LinkId, PublicKey)> = lock(&self.state).peers.iter().collect();
        let device = self.engine().map(|engine| engine.device());
        let shaken =
            |(_, key): &(_, PublicKey)| Some((*key, device.as_ref()?.last_handshake(key)?));
        let of_engine: BTreeMap<_, _> = keys.iter().filter_map(shaken).collect();
        drop(device);
        let (state, now) = (lock(&self.state), clock::now().unix);
        let session = |(link, key): (LinkId, PublicKey)| {
            let (sealer, ages) = state.sealers.get(&link)?;
            let (endpoint, shaken) = match sealer {
                Encryptor::Engine(lane) => (
                    lane.endpoint().map(|at| at.address),
                    of_engine.get(&key).copied(),
                ),
                Encryptor::Kernel => of_kernel
                    .get(&key.0)
                    .map(|of| (of.endpoint, of.last_handshake))?,
            };
            let key = shaken.and_then(|shaken| ages.in_force_at(shaken));
            let session = Session {
                endpoint,
                handshake_age: shaken.map(|at| now.saturating_sub(at)),
                key: key.map(|(number, since)| (number, now.saturating_sub(since))),
            };
            Some((link, session))
        };
        keys.into_iter().filter_map(session).collect()
    }
}

impl EngineIo for &Wireguard {
    fn on_wake(&mut self, _: bool, _: Now) -> bool {
        !self.is_stopped.load(Ordering::Acquire)
    }

    fn handle_output(&mut self, output: Output, _: Now) {
        let (address, message) = match output {
            Output::Send { to, message } | Output::SendCookie { to, message, .. } => {
                (to.address, message)
            }
            // Heartbeats are sent again; nothing waits for a session.
            Output::SendStaged => return,
            // That the path is lost the tunnel's machine says, and to whom.
            Output::Notice(notice) => return tracing::debug!("{notice}"),
        };
        let local = self.locals.load().get(&address.ip()).copied();
        let to = UdpPeer { address, local };
        let send =
            |pair: &UdpSocketGroup| pair.send(Fragmentation::Allowed, to, &message, message.len());
        if let Some(Err(error)) = self.sockets.towards(address).map(send) {
            tracing::debug!(%address, %error, "handshake not sent");
        }
    }
}

impl Backend {
    /// The peers that it has from a killed daemon, and their addresses.
    fn left(&self) -> Vec<(PublicKey, Ipv4Addr)> {
        let Self::Kernel(interface) = self else {
            return Vec::new();
        };
        let peers = interface.peers().into_iter().flatten();
        peers
            .filter_map(|peer| Some((PublicKey(peer.key), peer.address?)))
            .collect()
    }

    fn sealer(&self, key: &PublicKey) -> Option<Encryptor> {
        match self {
            Self::Engine(engine) => engine.device().shared_peer(key).map(Encryptor::Engine),
            Self::Kernel(_) => Some(Encryptor::Kernel),
        }
    }

    /// Lets `wg` see our engine; the kernel's it finds by itself.
    fn show(&self, path: PathBuf, port: u16) -> Option<UapiSocket> {
        let Self::Engine(engine) = self else {
            return None;
        };
        let socket = UapiSocket::bind(path).map_err(io::Error::other);
        let shown = socket.and_then(|socket| socket.serve_read_only(engine, port).map(|()| socket));
        shown
            .inspect_err(|error| tracing::info!(%error, "'wg show' will not list {NAME}"))
            .ok()
    }
}

fn tell_kernel(interface: &kernel::Interface, changes: &PeerDiffs) -> Result<(), WireguardError> {
    let removed = changes.removed.iter().map(|key| PeerUpdate {
        key: key.0,
        is_removed: true,
        ..PeerUpdate::default()
    });
    let changed = changes.changed.iter().map(|change| PeerUpdate {
        key: change.key.0,
        is_removed: false,
        preshared: change.preshared.as_ref().map(|of| of.key.expose_bytes()),
        endpoint: change.endpoint,
        address: change.address,
    });
    interface.change(&removed.chain(changed).collect::<Vec<_>>())
}

fn locals(table: &ForwardingTable) -> HashMap<IpAddr, IpAddr> {
    let lanes = table
        .neighbours
        .values()
        .filter_map(|of| of.tunnels.wireguard());
    let pairs =
        lanes.filter_map(|lane| Some((lane.endpoint.ip(), lane.path.local_ip?.to_canonical())));
    pairs
        .filter(|(theirs, ours)| theirs.is_ipv4() == ours.is_ipv4())
        .collect()
}
