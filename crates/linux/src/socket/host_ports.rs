//! Checks and reserves the ports of the host that are published for containers.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;

use policy::Protocol;
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, Shutdown, SocketFlags, SocketType, bind, getsockname, listen, shutdown,
    socket_with, sockopt,
};
use socket2::Socket;

use crate::socket::options::set_option;

const BACKLOG: i32 = 1024;

/// A socket that keeps other programs from binding a port. A TCP socket for IPv6 listens, for the clients that no address
/// translation leads to the container.
#[derive(Debug)]
pub struct Reservation {
    socket: OwnedFd,
    /// The protocol of the reserved port.
    pub protocol: Protocol,
    /// The address and the port that it is bound to.
    pub address: SocketAddr,
}

/// Binds a port, or any free one if `port` is 0. Without an address, it binds all addresses of both families. An SCTP port is
/// only chosen, as the TCP port with its number, because the kernel may lack that protocol.
pub fn reserve(protocol: Protocol, address: Option<IpAddr>, port: u16) -> io::Result<Reservation> {
    bind_port(protocol, address, port, true)
}

/// Like [`reserve`], but the kernel refuses the connections that reach the socket.
pub fn reserve_closed(
    protocol: Protocol,
    address: Option<IpAddr>,
    port: u16,
) -> io::Result<Reservation> {
    bind_port(protocol, address, port, false)
}

fn bind_port(
    protocol: Protocol,
    address: Option<IpAddr>,
    port: u16,
    listens: bool,
) -> io::Result<Reservation> {
    let kind = match protocol {
        Protocol::Tcp | Protocol::Sctp => SocketType::STREAM,
        Protocol::Udp => SocketType::DGRAM,
    };

    let open = |ip: IpAddr| {
        let family = if ip.is_ipv6() {
            AddressFamily::INET6
        } else {
            AddressFamily::INET
        };
        let socket = socket_with(
            family,
            kind,
            SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
            None,
        )?;
        if ip.is_ipv6() {
            sockopt::set_ipv6_v6only(&socket, address.is_some())?;
        }

        // An earlier server's connections in TIME-WAIT must not block this bind, but later binds must fail.
        sockopt::set_socket_reuseaddr(&socket, kind == SocketType::STREAM)?;
        bind(&socket, &SocketAddr::new(ip, port))?;
        let stays_open = listens && ip.is_ipv6() && protocol == Protocol::Tcp;
        if stays_open {
            listen(&socket, BACKLOG)?;
        } else if kind == SocketType::STREAM && port != 0 {
            // Until a socket has listened, the kernel lets others with SO_REUSEADDR share its port without a check.
            listen(&socket, BACKLOG)?;
            shutdown(&socket, Shutdown::Read)?;
        }
        sockopt::set_socket_reuseaddr(&socket, stays_open)?;
        Ok::<_, Errno>(socket)
    };

    let socket = match open(address.unwrap_or_else(|| Ipv6Addr::UNSPECIFIED.into())) {
        Err(Errno::AFNOSUPPORT) if address.is_none() => open(Ipv4Addr::UNSPECIFIED.into()),
        opened => opened,
    }?;

    let socket = Socket::from(socket);
    let address = SocketAddr::try_from(getsockname(&socket)?)?;
    if address.is_ipv6() && protocol == Protocol::Udp {
        set_option(&socket, libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO, 1)?;
    }
    Ok(Reservation {
        socket: socket.into(),
        protocol,
        address,
    })
}

impl Reservation {
    /// Returns another descriptor of the socket, which does not block, if IPv6 clients can reach it.
    pub fn ipv6_socket(&self) -> Option<OwnedFd> {
        if !self.address.is_ipv6() {
            return None;
        }
        self.socket.try_clone().ok()
    }
}
