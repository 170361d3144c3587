//! Weft's DNS server inside a Docker container: its sockets, and the nftables table that leads to them
//! (docs/internals/dns.md#the-server-inside-a-container).
//!
//! ```text
//!   program ─► 127.0.0.11:53 ─ this table ─► Weft's sockets ─ unknown names ─► 127.0.0.11:53 ─ Docker's rule ─► Docker
//! ```
//!
//! The table is written by netlink, because it must be in place before the container's program runs.

pub mod fallback;

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener};
use std::os::fd::AsFd;

use socket2::{Domain, Socket, Type};
use wire::Cidr;

use crate::netlink::conntrack;
use crate::netlink::expression::{Action, Match};
use crate::netlink::nftables::{Hook, Nftables, Transaction, delete_tables};
use crate::netlink::rule_count;
use crate::netns::{Netns, NetnsInode, open_socket_in, run_in};
use crate::socket::datagrams::ServerSocket;
use crate::socket::inherited;

/// The address that Docker Engine writes into a container's `resolv.conf`.
pub const DOCKER_RESOLVER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 11), 53);
/// Where Weft listens. The port is above the usual ephemeral ones, and fixed so that the table fits the next daemon too.
pub const LISTEN_ADDRESS: SocketAddrV4 = SocketAddrV4::new(*DOCKER_RESOLVER.ip(), 61053);

/// Weft's table in a container.
pub(super) const TABLE: &str = "ip weft_container";
const DATAGRAM_CHAIN: &str = "dns_datagrams";
const STREAM_CHAIN: &str = "dns";
/// The flag that leaves the queries to Docker's resolver, because no daemon runs.
const DOWN: &str = "down";
/// Before connection tracking.
const DATAGRAM_HOOK: Hook = Hook::filter(libc::NF_INET_LOCAL_OUT, -300);
/// Just before Docker's own rule.
const STREAM_HOOK: Hook = Hook::nat(libc::NF_INET_LOCAL_OUT, -101);
/// The listen backlog.
const BACKLOG: i32 = 128;

/// The UDP and TCP sockets of the DNS server in one container. They keep its network namespace alive.
#[derive(Debug)]
pub struct ResolverSockets {
    /// Receives queries over UDP.
    pub datagrams: ServerSocket,
    /// Accepts connections, without blocking.
    pub streams: TcpListener,
}

impl ResolverSockets {
    /// Binds both sockets in the namespace of the calling thread.
    pub fn bind() -> io::Result<Self> {
        Self::bind_at(LISTEN_ADDRESS)
    }

    pub(crate) fn bind_at(address: SocketAddrV4) -> io::Result<Self> {
        let bind = |kind| {
            let socket = Socket::new(Domain::IPV4, kind, None)?;
            // The loopback interface may still be down.
            socket.set_freebind_v4(true)?;
            socket.set_reuse_address(kind == Type::STREAM)?;
            socket.bind(&address.into()).map(|()| socket)
        };

        let streams = bind(Type::STREAM)?;
        streams.listen(BACKLOG)?;
        Self::new(bind(Type::DGRAM)?, streams)
    }

    /// Takes the sockets that the previous daemon has handed over, by their namespaces.
    pub fn inherited() -> BTreeMap<NetnsInode, Self> {
        let by_namespace = |kind| {
            let sockets = inherited::take_all(kind, LISTEN_ADDRESS.into()).into_iter();
            BTreeMap::from_iter(sockets.filter_map(|socket| {
                Some((Netns::of_socket(socket.as_fd()).ok()?.identity(), socket))
            }))
        };

        let mut listeners = by_namespace(Type::STREAM);
        let pairs = by_namespace(Type::DGRAM).into_iter();
        pairs
            .filter_map(|(netns, datagrams)| {
                Some((netns, Self::new(datagrams, listeners.remove(&netns)?).ok()?))
            })
            .collect()
    }

    fn new(datagrams: Socket, streams: Socket) -> io::Result<Self> {
        streams.set_nonblocking(true)?;
        Ok(Self {
            datagrams: ServerSocket::of(datagrams)?,
            streams: streams.into(),
        })
    }

    /// Opens a non-blocking UDP socket that is connected to Docker's resolver in the same container.
    pub fn datagrams_to_docker(&self) -> io::Result<std::net::UdpSocket> {
        let socket = self.open_unredirected(Type::DGRAM)?;
        socket.connect(&DOCKER_RESOLVER.into())?;
        Ok(socket.into())
    }

    /// Opens a non-blocking TCP socket that can be connected to [`DOCKER_RESOLVER`] in the same container.
    pub fn stream_for_docker(&self) -> io::Result<std::net::TcpStream> {
        self.open_unredirected(Type::STREAM).map(Into::into)
    }

    /// Deletes the conntrack entry of a socket from [`datagrams_to_docker`](Self::datagrams_to_docker), so that its next
    /// datagram goes to the port that Docker's resolver has now.
    pub fn forget_flow(&self, socket: &std::net::UdpSocket) -> io::Result<()> {
        let client = SocketAddrV4::new(*DOCKER_RESOLVER.ip(), socket.local_addr()?.port());
        let delete = || conntrack::delete_udp_entry(client, DOCKER_RESOLVER);
        run_in(&self.netns()?, delete).map_err(io::Error::other)?
    }

    /// Opens the container's network namespace.
    pub fn netns(&self) -> io::Result<Netns> {
        Netns::of_socket(self.datagrams.as_fd()).map_err(io::Error::other)
    }

    /// Opens a socket that the table does not redirect, because it sends from the resolver's own address.
    fn open_unredirected(&self, kind: Type) -> io::Result<Socket> {
        let socket = open_socket_in(&self.netns()?, kind.nonblocking())?;
        socket.bind(&SocketAddr::from((*DOCKER_RESOLVER.ip(), 0)).into())?;
        Ok(socket)
    }
}

/// Redirects the DNS queries in the calling thread's namespace to [`LISTEN_ADDRESS`], and ends the [`fallback`].
///
/// Datagrams are redirected without connection tracking. A client that repeats a query from the same socket therefore
/// reaches the resolver that is in charge by then.
pub fn redirect_queries() -> io::Result<()> {
    let mut transaction = Transaction::new(TABLE)?;
    if rule_count(TABLE, DATAGRAM_CHAIN)? > 0 {
        // A transaction that deletes something takes milliseconds.
        if Nftables::open()?.elements(TABLE, DOWN)?.is_empty() {
            return Ok(());
        }
        transaction.empty_set(DOWN);
        return transaction.commit();
    }

    let redirected = |protocol| {
        let [destination, source, port] = query(protocol);
        [destination, source, port, Match::Flag(DOWN, false)]
    };
    transaction.add_table();
    transaction.add_flag(DOWN);
    transaction.empty_set(DOWN);

    transaction.add_empty_chain(DATAGRAM_CHAIN, DATAGRAM_HOOK);
    let to_weft = Action::UntrackedTo(LISTEN_ADDRESS.port());
    transaction.append_rule(DATAGRAM_CHAIN, &redirected(libc::IPPROTO_UDP), to_weft);
    let response = [Match::DatagramFrom(LISTEN_ADDRESS)];
    let from_docker = Action::UntrackedFrom(DOCKER_RESOLVER.port());
    transaction.append_rule(DATAGRAM_CHAIN, &response, from_docker);

    transaction.add_empty_chain(STREAM_CHAIN, STREAM_HOOK);
    let to_weft = Action::Dnat(*LISTEN_ADDRESS.ip(), Some(LISTEN_ADDRESS.port()));
    transaction.append_rule(STREAM_CHAIN, &redirected(libc::IPPROTO_TCP), to_weft);
    transaction.commit()
}

/// Returns the conditions for a packet from one of the container's programs to [`DOCKER_RESOLVER`].
fn query(protocol: i32) -> [Match<'static>; 3] {
    let resolver = Cidr::new((*DOCKER_RESOLVER.ip()).into(), 32).expect("a host's prefix");
    [
        Match::Destination(resolver),
        Match::NotSource(*DOCKER_RESOLVER.ip()),
        Match::Port(protocol as u8, DOCKER_RESOLVER.port()),
    ]
}

/// Leaves all DNS queries in the calling thread's namespace to Docker's resolver again.
pub fn stop_redirecting() -> io::Result<()> {
    if rule_count(TABLE, STREAM_CHAIN)? == 0 {
        return Ok(());
    }
    let mut transaction = Transaction::new(TABLE)?;
    transaction.add_empty_chain(DATAGRAM_CHAIN, DATAGRAM_HOOK);
    transaction.add_empty_chain(STREAM_CHAIN, STREAM_HOOK);
    fallback::remove_rules(&mut transaction);
    transaction.commit()
}

/// Removes Weft's table from the calling thread's namespace, if it is there.
pub fn remove_table() -> io::Result<()> {
    delete_tables(|name| name == TABLE)
}
