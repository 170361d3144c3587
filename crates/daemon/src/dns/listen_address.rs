//! The listen-address watcher: keeps the DNS server's listen addresses and upstream resolvers up to date.

use std::fs::{File, Metadata};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use linux::netlink::{self, LinkError, Netlink, Watch};
use names::resolv::{Nameserver, nameservers};
use tokio::sync::mpsc;

use super::feed::{Feed, News};
use super::streams::StreamPlace;
use super::{Dns, DnsOptions, Shared, Sockets, change_shown};
use crate::base::clock;
use crate::base::task::Tasks;

/// The DNS port.
pub(super) const PORT: u16 = 53;
/// The interval between checks of `resolv.conf`. Address changes arrive as netlink events.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The minimum interval between two reads of the bridge addresses.
const PAUSE: Duration = Duration::from_millis(200);
/// How long an old address is still served after a move, so that queries sent to it get their responses.
const LINGER: Duration = Duration::from_secs(10);
/// Size limit of `resolv.conf`.
const LIST_BYTES_MAX: usize = 64 << 10;

/// The server listens on at most this many addresses of Weft's bridge.
pub(super) const EXPOSED_MAX: usize = 64;

/// The preferred addresses of Docker's bridge and of Weft's.
type Preferred = [Option<Ipv4Addr>; 2];

/// An address on which the server listens.
struct Open {
    address: SocketAddr,
    /// When another address replaced this one.
    left_at: Option<Instant>,
}

impl Open {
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
    places: mpsc::Sender<StreamPlace>,
    shown: Shared,
    open: Vec<Open>,
    /// The sockets in `open` that the server does not have yet.
    unserved: Vec<Sockets>,
    /// The modification time, inode and size of `resolv.conf`, to detect changes.
    list: Option<(i64, i64, u64, u64)>,
    servers: Vec<SocketAddr>,
    /// The last error logged, so that it is logged only once.
    trouble: Option<String>,
    list_trouble: Option<String>,
}

impl AddressWatcher {
    /// Creates the watcher for a server that is not listening yet.
    pub(super) fn new(dns: &Dns, bridges: [String; 2], places: mpsc::Sender<StreamPlace>) -> Self {
        Self {
            options: Arc::clone(&dns.options),
            ipv6_prefix: dns.ipv6_prefix,
            bridges,
            feed: Arc::clone(&dns.feed),
            places,
            shown: Arc::clone(&dns.shown),
            open: Vec::new(),
            unserved: Vec::new(),
            list: None,
            servers: Vec::new(),
            trouble: None,
            list_trouble: None,
        }
    }

    /// Starts listening, on `sockets` if they are given, and starts the watcher thread.
    pub(super) fn start(mut self, sockets: Option<Sockets>, tasks: &Tasks) -> io::Result<()> {
        let watch = Watch::links().map_err(io::Error::other)?;
        if let Some(sockets) = sockets {
            self.listen(sockets);
        }
        self.look_for_place();
        self.look_for_servers();
        self.serve_new_sockets();
        tasks.thread("dns place", move || {
            loop {
                let news = watch.wait(LOOK_EVERY).unwrap_or_else(|error| {
                    tracing::warn!(%error, "cannot monitor address changes");
                    std::thread::sleep(LOOK_EVERY);
                    netlink::Notifications {
                        in_own_netns: true,
                        ..netlink::Notifications::default()
                    }
                });
                // Changes inside containers are irrelevant here.
                if news.in_own_netns || self.trouble.is_some() {
                    self.look_for_place();
                }
                self.close_left();
                self.look_for_servers();
                self.serve_new_sockets();
                if !news.is_empty() {
                    // Changes come in bursts.
                    std::thread::sleep(PAUSE);
                }
            }
        })
    }

    fn look_for_place(&mut self) {
        let (bridges, exposed) = match self.bridge_addresses() {
            Ok(found) => found,
            Err(error) if !self.open.is_empty() => {
                // A failed read is no reason to change the listen address.
                tracing::debug!(%error, "addresses not read");
                return;
            }
            Err(_) => ([None, None], Vec::new()),
        };
        let [docker, own] = bridges.map(|address| address.map(IpAddr::V4));
        let inside = docker.or(own).unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        let wanted = match self.options.listen {
            Some(address) => vec![address],
            None => {
                let mut wanted = places(bridges);
                let further = exposed.iter().filter(|it| !bridges.contains(&Some(**it)));
                wanted.extend(further.map(|address| SocketAddr::from((*address, PORT))));
                wanted.extend(self.ipv6_places());
                wanted
            }
        };
        let mut troubles = Vec::new();
        for wanted in &wanted {
            if let Some(open) = self.open.iter_mut().find(|open| open.is_at(*wanted)) {
                open.left_at = None;
                continue;
            }
            match Sockets::bind(*wanted) {
                Ok(sockets) => self.listen(sockets),
                Err(error) => {
                    troubles.push(format!(
                        "the DNS server cannot listen on {wanted}: {}",
                        error.root_cause()
                    ));
                }
            }
        }
        let at = |wanted: &SocketAddr| self.open.iter().find(|open| open.is_at(*wanted));
        let address = wanted.iter().find_map(at).map(|open| open.address);
        let is_wanted = |open: &Open| wanted.iter().any(|wanted| open.is_at(*wanted));
        // Keep the old addresses until a wanted one is bound.
        let left = self.open.iter_mut().filter(|open| !is_wanted(open));
        for open in left.filter(|_| address.is_some()) {
            open.left_at.get_or_insert_with(clock::now);
        }
        let reaches = |address: &IpAddr| {
            let mut open = self.open.iter().filter(|open| open.left_at.is_none());
            open.any(|Open { address: at, .. }| {
                at.port() == PORT && (at.ip() == *address || at.ip().is_unspecified())
            })
        };
        let tried = Vec::from_iter(exposed.into_iter().map(IpAddr::V4));
        let network = Vec::from_iter(own.into_iter().chain(tried.clone()).filter(reaches));
        let trouble = (!troubles.is_empty()).then(|| troubles.join("; "));
        if let Some(trouble) = trouble.as_ref().filter(|_| trouble != self.trouble) {
            tracing::error!("{trouble}");
        }
        self.trouble.clone_from(&trouble);
        change_shown(&self.shown, |shown| {
            shown.inside = Some(inside);
            shown.network = network;
            shown.tried = tried;
            // The server may still be listening on the previous address.
            shown.address = address.or(shown.address);
            shown.trouble = trouble;
        });
    }

    /// Returns the listen addresses that the bridge has from the containers' IPv6 prefix.
    fn ipv6_places(&self) -> Vec<SocketAddr> {
        let Some(prefix) = self.ipv6_prefix else {
            return Vec::new();
        };
        let all = linux::network::expose::ipv6_addresses(&self.bridges[1])
            .unwrap_or_default()
            .into_iter();
        let derived = all
            .filter(|it| prefix.ipv4_cidr(*it).is_some())
            .take(EXPOSED_MAX);
        derived
            .map(|it| SocketAddr::new(it.address(), PORT))
            .collect()
    }

    fn listen(&mut self, sockets: Sockets) {
        let address = sockets.address();
        self.unserved.push(sockets);
        self.open.push(Open {
            address,
            left_at: None,
        });
        // Re-read `resolv.conf`, which may list the new address as a resolver.
        self.list = None;
    }

    /// Passes the new sockets to the server. It must know the upstream resolvers by now, because queries may be waiting.
    fn serve_new_sockets(&mut self) {
        for sockets in self.unserved.drain(..) {
            tracing::info!("Listening for DNS queries on {}", sockets.address());
            self.feed.tell_news(News::Listen(sockets.datagrams));
            if self
                .places
                .try_send(StreamPlace::Open(sockets.streams))
                .is_err()
            {
                tracing::warn!("the DNS server listens on UDP only");
            }
        }
    }

    /// Closes the old addresses that have lingered long enough.
    fn close_left(&mut self) {
        let now = clock::now();
        let is_over = |open: &mut Open| open.left_at.is_some_and(|at| now >= at + LINGER);
        for Open { address, .. } in self.open.extract_if(.., is_over) {
            self.feed.tell_news(News::Close(address));
            // The TCP task ends only when the daemon does.
            let _ = self.places.blocking_send(StreamPlace::Close(address));
            // Another resolver may now listen on that address.
            self.list = None;
        }
    }

    /// Returns one address for each bridge that has any, preferring one on which the server already listens, and the
    /// addresses of Weft's bridge.
    fn bridge_addresses(&self) -> Result<(Preferred, Vec<Ipv4Addr>), LinkError> {
        let mut netlink = Netlink::open()?;
        let (mut found, mut exposed) = ([None, None], Vec::new());
        for (name, found) in self.bridges.iter().zip(&mut found) {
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
                let mut open = self.open.iter().filter(|open| open.left_at.is_none());
                open.any(|open| open.address.ip() == **address)
            };
            let kept = addresses.iter().find(is_open);
            *found = kept.or_else(|| addresses.first()).copied();
            if *name == self.bridges[1] {
                exposed = addresses;
            }
        }
        exposed.truncate(EXPOSED_MAX);
        Ok((found, exposed))
    }

    /// Reads `resolv.conf` if it has changed. While it is unreadable, the previous resolvers stay in use.
    fn look_for_servers(&mut self) {
        let path = &self.options.resolv_conf;
        let read = || -> io::Result<Option<(_, String)>> {
            let file = File::open(path)?;
            let state = state(&file.metadata()?);
            if self.list == Some(state) {
                return Ok(None);
            }
            let mut text = Vec::new();
            linux::system::file::read_into(&file, LIST_BYTES_MAX, &mut text)?;
            Ok(Some((state, String::from_utf8_lossy(&text).into_owned())))
        };
        let trouble = match read() {
            Ok(None) => None,
            Ok(Some((state, text))) => {
                self.list = Some(state);
                self.take_servers(&nameservers(text.trim_start_matches('\u{feff}')));
                None
            }
            Err(error) => Some(format!(
                "unable to read upstream config: {}: {error}",
                path.display()
            )),
        };
        if trouble != self.list_trouble {
            if let Some(trouble) = &trouble {
                tracing::warn!("{trouble}");
            }
            self.list_trouble = trouble;
        }
        // `/dev/null` is how an operator asks for no upstream resolver.
        let wants_upstream = self.options.resolv_conf.as_os_str() != "/dev/null";
        if wants_upstream && self.servers.is_empty() {
            self.use_local_resolver();
        }
        let no_upstream = (wants_upstream && self.servers.is_empty()).then(|| {
            let path = self.options.resolv_conf.display();
            let cause = self.list_trouble.clone();
            let cause = cause.unwrap_or_else(|| format!("{path} lists no other name server"));
            format!("containers cannot resolve external names: {cause}")
        });
        change_shown(&self.shown, |shown| shown.no_upstream = no_upstream);
    }

    /// Falls back to the resolver on this host, as glibc does, if there is one besides Weft.
    fn use_local_resolver(&mut self) {
        let local = Nameserver {
            address: Ipv4Addr::LOCALHOST.into(),
            interface: None,
        };
        let is_own = |Open { address, .. }: &Open| {
            address.port() == PORT
                && (address.ip() == local.address || address.ip().is_unspecified())
        };
        if !self.open.iter().any(is_own) && is_listening(local.socket_address(0)) {
            self.take_servers(&[local]);
        }
    }

    fn take_servers(&mut self, list: &[Nameserver]) {
        let address = |server: &Nameserver| {
            let index = server.interface.as_deref().map(interface_index);
            server.socket_address(index.unwrap_or_default())
        };
        let all = list.iter().map(address);
        let (own, servers): (Vec<_>, Vec<_>) =
            all.partition(|server| self.open.iter().any(|open| open.address == *server));
        if servers == self.servers && !servers.is_empty() {
            return;
        }
        for server in own {
            tracing::info!(%server, "ignoring upstream resolver: it is Weft's own DNS server");
        }
        let shown: Vec<String> = servers.iter().map(ToString::to_string).collect();
        tracing::info!(servers = shown.join(","), "upstream resolvers");
        self.servers.clone_from(&servers);
        self.feed.tell_news(News::Servers(servers));
    }
}

/// Returns the listen addresses: that of Docker's bridge, and that of Weft's bridge once this host is exposed. Falls
/// back to loopback if there is neither. Containers are configured with the first.
fn places([docker, own]: [Option<Ipv4Addr>; 2]) -> Vec<SocketAddr> {
    let other = own.filter(|own| docker != Some(*own));
    let mut all: Vec<Ipv4Addr> = docker.into_iter().chain(other).collect();
    if all.is_empty() {
        all.push(Ipv4Addr::LOCALHOST);
    }
    all.into_iter().map(|ip| (ip, PORT).into()).collect()
}

fn state(metadata: &Metadata) -> (i64, i64, u64, u64) {
    let (secs, nanos) = (metadata.mtime(), metadata.mtime_nsec());
    (secs, nanos, metadata.ino(), metadata.size())
}

fn interface_index(name: &str) -> u32 {
    let link = Netlink::open().and_then(|mut netlink| netlink.link(name));
    link.ok()
        .flatten()
        .map_or_else(|| name.parse().unwrap_or(0), |link| link.index)
}

/// Returns whether anything listens at a UDP port on loopback, where a closed port reports an error at once.
fn is_listening(address: SocketAddr) -> bool {
    let error = || {
        let socket = UdpSocket::bind((address.ip(), 0))?;
        socket.connect(address)?;
        socket.send(&[])?;
        socket.take_error()
    };
    matches!(error(), Ok(None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_answered_where_containers_are() {
        let docker = Ipv4Addr::new(172, 17, 0, 1);
        let own = Ipv4Addr::new(10, 32, 0, 1);
        let at = |bridges| -> Vec<IpAddr> {
            let all = places(bridges).into_iter();
            all.map(|place| place.ip()).collect()
        };
        assert_eq!(at([Some(docker), Some(own)]), [docker, own]);
        assert_eq!(at([Some(own), Some(own)]), [own]);
        assert_eq!(at([None, Some(own)]), [own]);
        assert_eq!(at([None, None]), [Ipv4Addr::LOCALHOST]);
    }
}
