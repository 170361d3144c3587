//! Checks and reserves the ports of the host that are published for containers.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;

use policy::Protocol;
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, SocketFlags, SocketType, bind, getsockname, socket_with, sockopt,
};

/// A socket that keeps other programs from binding a port. It accepts no connection.
#[derive(Debug)]
pub struct Reservation {
    _socket: OwnedFd,
    /// The port.
    pub port: u16,
}

/// Binds a port, or any free one if `port` is 0. Without an address, it binds all addresses of both families. An SCTP port is
/// only chosen, as the TCP port with its number, because the kernel may lack that protocol.
pub fn reserve(protocol: Protocol, address: Option<IpAddr>, port: u16) -> io::Result<Reservation> {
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
        let socket = socket_with(family, kind, SocketFlags::CLOEXEC, None)?;
        if ip.is_ipv6() {
            sockopt::set_ipv6_v6only(&socket, address.is_some())?;
        }
        // Connections of an earlier server that are in TIME-WAIT are no conflict. Later binds must be.
        sockopt::set_socket_reuseaddr(&socket, kind == SocketType::STREAM)?;
        bind(&socket, &SocketAddr::new(ip, port))?;
        sockopt::set_socket_reuseaddr(&socket, false)?;
        Ok::<_, Errno>(socket)
    };
    let socket = match open(address.unwrap_or_else(|| Ipv6Addr::UNSPECIFIED.into())) {
        Err(Errno::AFNOSUPPORT) if address.is_none() => open(Ipv4Addr::UNSPECIFIED.into()),
        opened => opened,
    }?;
    let port = SocketAddr::try_from(getsockname(&socket)?)?.port();
    Ok(Reservation {
        _socket: socket,
        port,
    })
}
