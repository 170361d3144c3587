//! The listen-address watcher: keeps the DNS server's listen addresses and upstream resolvers up to date.

use std::fs::{File, Metadata};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use linux::netlink::{self, LinkError, Netlink, Watch};
use names::resolv::{Nameserver, nameservers};
use platform::clock;
use platform::task::Tasks;
use tokio::sync::mpsc;

use super::feed::{Feed, ServerCommand};
use super::streams::ListenerChange;
use super::{Dns, DnsOptions, Shared, Sockets, update_published};

/// The DNS port.
pub(super) const PORT: u16 = 53;
/// The interval between checks of `resolv.conf`. Address changes arrive as netlink events.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum interval between two reads of the bridge addresses.
const DEBOUNCE_INTERVAL: Duration = Duration::from_millis(200);
/// How long an old address is still served after a move, so that queries sent to it get their responses.
const LINGER: Duration = Duration::from_secs(10);
/// Size limit of `resolv.conf`.
const RESOLV_CONF_BYTES_MAX: usize = 64 << 10;

/// The server listens on at most this many addresses of Weft's bridge.
pub(super) const EXPOSED_MAX: usize = 64;

/// The preferred addresses of Docker's bridge and of Weft's.
type Preferred = [Option<Ipv4Addr>; 2];

/// An address on which the server listens.
struct Listener {
    address: SocketAddr,
    /// When another address replaced this one.
    replaced_at: Option<Instant>,
}

impl Listener {
    /// Returns whether this is the wanted address. Port 0 matches the port that the kernel chose.
    fn is_at(&self, wanted: SocketAddr) -> bool {
        self.address == wanted || wanted.port() == 0 && self.address.ip() == wanted.ip()
    }
}

/// Watches the bridge addresses and `resolv.conf`.
pub(super) struct AddressWatcher {
    options: Arc<DnsOptions>,
    ipv6_prefix: Option<wire::Ipv6Prefix>,
    /// The names of Docker's bridge and Weft's bridge.
    bridges: [String; 2],
    feed: Arc<Feed>,
    listener_changes: mpsc::Sender<ListenerChange>,
    published: Shared,
    /// The addresses on which the server listens.
    open: Vec<Listener>,
    /// The sockets in `open` that the server does not have yet.
    unserved: Vec<Sockets>,
    /// The version of `resolv.conf` that was last read. `None` forces another read.
    resolv_conf_version: Option<FileVersion>,
    /// The upstream resolvers in use.
    servers: Vec<SocketAddr>,
    /// The last errors logged, so that each is logged only once.
    listen_error: Option<String>,
    /// The last error in reading `resolv.conf`.
    resolv_conf_error: Option<String>,
}

impl AddressWatcher {
    /// Creates the watcher for a server that is not listening yet.
    pub(super) fn new(dns: &Dns, bridges: [String; 2]) -> Self {
        Self {
            options: Arc::clone(&dns.options),
            ipv6_prefix: dns.ipv6_prefix,
            bridges,
            feed: Arc::clone(&dns.feed),
            listener_changes: dns.listener_changes.clone(),
            published: Arc::clone(&dns.published),
            open: Vec::new(),
            unserved: Vec::new(),
            resolv_conf_version: None,
            servers: Vec::new(),
            listen_error: None,
            resolv_conf_error: None,
        }
    }

    /// Starts listening, on `sockets` if they are given, and starts the watcher thread.
    pub(super) fn start(mut self, sockets: Option<Sockets>, tasks: &Tasks) -> io::Result<()> {
        let watch = Watch::links().map_err(io::Error::other)?;
        if let Some(sockets) = sockets {
            self.listen(sockets);
        }

        self.refresh_listeners();
        self.refresh_upstream();
        self.serve_new_sockets();

        tasks.thread("dns place", move || {
            loop {
                let notifications = watch.wait(CHECK_INTERVAL).unwrap_or_else(|error| {
                    tracing::warn!(%error, "cannot monitor address changes");
                    std::thread::sleep(CHECK_INTERVAL);
                    netlink::Notifications {
                        in_own_netns: true,
                        ..netlink::Notifications::default()
                    }
                });

                // Changes inside containers are irrelevant here.
                if notifications.in_own_netns || self.listen_error.is_some() {
                    self.refresh_listeners();
                }

                self.close_replaced();
                self.refresh_upstream();
                self.serve_new_sockets();
                if !notifications.is_empty() {
                    // Changes come in bursts.
                    std::thread::sleep(DEBOUNCE_INTERVAL);
                }
            }
        })
    }

    /// Binds the wanted listen addresses, marks the others as replaced, and publishes the result.
    fn refresh_listeners(&mut self) {
        let (bridges, exposed) = match self.bridge_addresses() {
            Ok(found) => found,
            Err(error) if !self.open.is_empty() => {
                // A failed read is no reason to change the listen address.
                tracing::debug!(%error, "addresses not read");
                return;
            }
            Err(_) => ([None, None], Vec::new()),
        };

        let [docker_address, weft_address] = bridges.map(|address| address.map(IpAddr::V4));
        let container_address = docker_address
            .or(weft_address)
            .unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        let wanted = self.wanted_addresses(bridges, &exposed);

        let mut errors = Vec::new();
        for wanted in &wanted {
            if let Some(open) = self.open.iter_mut().find(|open| open.is_at(*wanted)) {
                open.replaced_at = None;
                continue;
            }
            match Sockets::bind(*wanted) {
                Ok(sockets) => self.listen(sockets),
                Err(error) => {
                    errors.push(format!(
                        "the DNS server cannot listen on {wanted}: {}",
                        error.root_cause()
                    ));
                }
            }
        }

        let find_open = |wanted: &SocketAddr| self.open.iter().find(|open| open.is_at(*wanted));
        let address = wanted.iter().find_map(find_open).map(|open| open.address);

        let is_wanted = |open: &Listener| wanted.iter().any(|wanted| open.is_at(*wanted));
        // Keep the old addresses until a wanted one is bound.
        let replaced = self.open.iter_mut().filter(|open| !is_wanted(open));
        if address.is_some() {
            for open in replaced {
                open.replaced_at.get_or_insert_with(clock::now);
            }
        }

        let is_served = |address: &IpAddr| {
            let mut open = self.open.iter().filter(|open| open.replaced_at.is_none());
            open.any(|Listener { address: bound, .. }| {
                bound.port() == PORT && (bound.ip() == *address || bound.ip().is_unspecified())
            })
        };

        let tried = Vec::from_iter(exposed.into_iter().map(IpAddr::V4));
        let network = Vec::from_iter(
            weft_address
                .into_iter()
                .chain(tried.clone())
                .filter(is_served),
        );

        let listen_error = (!errors.is_empty()).then(|| errors.join("; "));
        if let Some(error) = &listen_error
            && listen_error != self.listen_error
        {
            tracing::error!("{error}");
        }
        self.listen_error.clone_from(&listen_error);

        update_published(&self.published, |published| {
            published.container_address = Some(container_address);
            published.network = network;
            published.tried = tried;
            // The server may still be listening on the previous address.
            published.address = address.or(published.address);
            published.listen_error = listen_error;
        });
    }

    /// Returns the configured listen address, or else those on the bridges.
    fn wanted_addresses(
        &self,
        bridges: [Option<Ipv4Addr>; 2],
        exposed: &[Ipv4Addr],
    ) -> Vec<SocketAddr> {
        if let Some(address) = self.options.listen {
            return vec![address];
        }

        let mut wanted = listen_addresses(bridges);
        let further = exposed
            .iter()
            .filter(|address| !bridges.contains(&Some(**address)));
        wanted.extend(further.map(|address| SocketAddr::from((*address, PORT))));
        wanted.extend(self.ipv6_listen_addresses());
        wanted
    }

    /// Returns the listen addresses that the bridge has from the containers' IPv6 prefix.
    fn ipv6_listen_addresses(&self) -> Vec<SocketAddr> {
        let Some(prefix) = self.ipv6_prefix else {
            return Vec::new();
        };
        let [_, weft_bridge] = &self.bridges;
        linux::network::expose::ipv6_addresses(weft_bridge)
            .unwrap_or_default()
            .into_iter()
            .filter(|cidr| prefix.ipv4_cidr(*cidr).is_some())
            .take(EXPOSED_MAX)
            .map(|cidr| SocketAddr::new(cidr.address(), PORT))
            .collect()
    }

    fn listen(&mut self, sockets: Sockets) {
        let address = sockets.address();

        self.unserved.push(sockets);
        self.open.push(Listener {
            address,
            replaced_at: None,
        });
        // Re-read `resolv.conf`, which may list the new address as a resolver.
        self.resolv_conf_version = None;
    }

    /// Passes the new sockets to the server. The server must know the upstream resolvers by now,
    /// because queries may be waiting.
    fn serve_new_sockets(&mut self) {
        for sockets in self.unserved.drain(..) {
            tracing::info!("Listening for DNS queries on {}", sockets.address());
            self.feed.send(ServerCommand::Listen(sockets.datagrams));
            let change = ListenerChange::Open(sockets.streams);
            if self.listener_changes.try_send(change).is_err() {
                tracing::warn!("the DNS server listens on UDP only");
            }
        }
    }

    /// Closes the old addresses that have lingered long enough.
    fn close_replaced(&mut self) {
        let now = clock::now();
        let is_expired =
            |open: &mut Listener| open.replaced_at.is_some_and(|at| now >= at + LINGER);
        for Listener { address, .. } in self.open.extract_if(.., is_expired) {
            self.feed.send(ServerCommand::Close(address));
            // The TCP task ends only when the daemon does.
            let _ = self
                .listener_changes
                .blocking_send(ListenerChange::Close(address));
            // Another resolver may now listen on that address.
            self.resolv_conf_version = None;
        }
    }

    /// Returns one address for each bridge that has any, preferring one on which the server already listens, and the
    /// addresses of Weft's bridge.
    fn bridge_addresses(&self) -> Result<(Preferred, Vec<Ipv4Addr>), LinkError> {
        let [_, weft_bridge] = &self.bridges;
        let mut netlink = Netlink::open()?;
        let mut preferred = [None, None];
        let mut exposed = Vec::new();
        for (name, preferred) in self.bridges.iter().zip(&mut preferred) {
            if name.is_empty() {
                continue;
            }
            let Some(link) = netlink.link(name)? else {
                continue;
            };

            let addresses = netlink.addresses(&link)?.into_iter();
            let addresses: Vec<Ipv4Addr> = addresses
                .filter_map(|cidr| match cidr.address() {
                    IpAddr::V4(address) => Some(address),
                    IpAddr::V6(_) => None,
                })
                .collect();

            let is_open = |address: &&Ipv4Addr| {
                let mut open = self.open.iter().filter(|open| open.replaced_at.is_none());
                open.any(|open| open.address.ip() == **address)
            };
            let kept = addresses.iter().find(is_open);
            *preferred = kept.or_else(|| addresses.first()).copied();
            if name == weft_bridge {
                exposed = addresses;
            }
        }

        exposed.truncate(EXPOSED_MAX);
        Ok((preferred, exposed))
    }

    /// Reads `resolv.conf` if it has changed. While it is unreadable, the previous resolvers stay in use.
    fn refresh_upstream(&mut self) {
        let path = &self.options.resolv_conf;
        let read = || -> io::Result<Option<(_, String)>> {
            let file = File::open(path)?;
            let version = FileVersion::of(&file.metadata()?);
            if self.resolv_conf_version == Some(version) {
                return Ok(None);
            }
            let mut text = Vec::new();
            linux::system::file::read_into(&file, RESOLV_CONF_BYTES_MAX, &mut text)?;
            Ok(Some((
                version,
                platform::text::decode_lossy(&text).into_owned(),
            )))
        };

        let trouble = match read() {
            Ok(None) => None,
            Ok(Some((version, text))) => {
                self.resolv_conf_version = Some(version);
                self.set_upstream(&nameservers(&text));
                None
            }
            Err(error) => Some(format!(
                "unable to read upstream config: {}: {error}",
                path.display()
            )),
        };

        if trouble != self.resolv_conf_error {
            if let Some(trouble) = &trouble {
                tracing::warn!("{trouble}");
            }
            self.resolv_conf_error = trouble;
        }

        // `/dev/null` is how an operator asks for no upstream resolver.
        let wants_upstream = self.options.resolv_conf.as_os_str() != "/dev/null";
        if wants_upstream && self.servers.is_empty() {
            self.use_local_resolver();
        }

        let no_upstream = (wants_upstream && self.servers.is_empty()).then(|| {
            let path = self.options.resolv_conf.display();
            let cause = self.resolv_conf_error.clone();
            let cause = cause.unwrap_or_else(|| format!("{path} lists no other name server"));
            format!("containers cannot resolve external names: {cause}")
        });
        update_published(&self.published, |published| {
            published.no_upstream = no_upstream
        });
    }

    /// Falls back to the resolver on this host, as glibc does, if there is one besides Weft.
    fn use_local_resolver(&mut self) {
        let local = Nameserver {
            address: Ipv4Addr::LOCALHOST.into(),
            interface: None,
        };
        let is_own = |Listener { address, .. }: &Listener| {
            address.port() == PORT
                && (address.ip() == local.address || address.ip().is_unspecified())
        };

        if !self.open.iter().any(is_own) && is_listening(local.socket_address(0)) {
            self.set_upstream(&[local]);
        }
    }

    /// Gives the server its upstream resolvers, leaving out its own addresses.
    fn set_upstream(&mut self, nameservers: &[Nameserver]) {
        let address = |server: &Nameserver| {
            let index = server.interface.as_deref().map(interface_index);
            server.socket_address(index.unwrap_or_default())
        };

        let all = nameservers.iter().map(address);
        let (own, servers): (Vec<_>, Vec<_>) =
            all.partition(|server| self.open.iter().any(|open| open.address == *server));
        if servers == self.servers && !servers.is_empty() {
            return;
        }

        for server in own {
            tracing::info!(%server, "ignoring upstream resolver: it is Weft's own DNS server");
        }
        let listed: Vec<String> = servers.iter().map(ToString::to_string).collect();
        tracing::info!(servers = listed.join(","), "upstream resolvers");
        self.servers.clone_from(&servers);
        self.feed.send(ServerCommand::Servers(servers));
    }
}

/// Returns the listen addresses: that of Docker's bridge, and that of Weft's bridge once this host is exposed. Falls
/// back to loopback if there is neither. Containers are configured with the first.
fn listen_addresses([docker, own]: [Option<Ipv4Addr>; 2]) -> Vec<SocketAddr> {
    let other = own.filter(|own| docker != Some(*own));
    let mut all: Vec<Ipv4Addr> = docker.into_iter().chain(other).collect();
    if all.is_empty() {
        all.push(Ipv4Addr::LOCALHOST);
    }
    all.into_iter().map(|ip| (ip, PORT).into()).collect()
}

/// The attributes of a file that reveal a change to it.
#[derive(Clone, Copy, PartialEq)]
struct FileVersion {
    modified_secs: i64,
    modified_nanos: i64,
    inode: u64,
    size: u64,
}

impl FileVersion {
    fn of(metadata: &Metadata) -> Self {
        Self {
            modified_secs: metadata.mtime(),
            modified_nanos: metadata.mtime_nsec(),
            inode: metadata.ino(),
            size: metadata.size(),
        }
    }
}

/// Returns the index of an interface that is given by name or number, or 0 if it is unknown.
fn interface_index(name: &str) -> u32 {
    let link = Netlink::open().and_then(|mut netlink| netlink.link(name));
    link.ok()
        .flatten()
        .map_or_else(|| name.parse().unwrap_or(0), |link| link.index)
}

/// Returns whether anything listens at a UDP port on loopback, where a closed port reports an error at once.
fn is_listening(address: SocketAddr) -> bool {
    let probe = || {
        let socket = UdpSocket::bind((address.ip(), 0))?;
        socket.connect(address)?;
        socket.send(&[])?;
        socket.take_error()
    };
    matches!(probe(), Ok(None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_listens_on_the_bridge_addresses_or_else_on_loopback() {
        let docker = Ipv4Addr::new(172, 17, 0, 1);
        let own = Ipv4Addr::new(10, 32, 0, 1);
        let at = |bridges| -> Vec<IpAddr> {
            let all = listen_addresses(bridges).into_iter();
            all.map(|address| address.ip()).collect()
        };
        assert_eq!(at([Some(docker), Some(own)]), [docker, own]);
        assert_eq!(at([Some(own), Some(own)]), [own]);
        assert_eq!(at([None, Some(own)]), [own]);
        assert_eq!(at([None, None]), [Ipv4Addr::LOCALHOST]);
    }
}
