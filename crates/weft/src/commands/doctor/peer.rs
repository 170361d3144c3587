//! `weft doctor --peer`: tries the ports of another host, and measures the loss of the tunnel to it.

use std::io::{ErrorKind, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs as _, UdpSocket};
use std::time::Duration;

use api::doctor::Check;
use api::ping::{Ping, PingRequest};
use api::v1::explain::{PORTS_ROUTE, Ports, PortsRequest};
use report::doctor::finding;
use report::health::Kind;
use report::loss::{counted, is_noticeable};
use wire::quote::printable;

use super::setup::{Setup, check, skipped};
use crate::client::Client;

/// The timeout of each name lookup, TCP connect and read.
const TIMEOUT: Duration = Duration::from_millis(1200);

/// Returns a check for the TCP port and one for each UDP port that this host uses.
pub(super) fn ports(client: &Client, setup: &Setup, host: &str) -> Vec<Check> {
    let Some(address) = resolve(setup, host) else {
        let evidence = format!("cannot resolve peer {}", printable(host));
        return vec![check(
            "peer",
            "",
            vec![finding(Kind::PeersUnresolved, evidence)],
        )];
    };

    std::thread::scope(|scope| {
        let tcp = scope.spawn(|| tcp(address));
        let response = setup.daemon.as_ref().and_then(|_| {
            client
                .post_json::<_, Ports>(PORTS_ROUTE, &PortsRequest { address })
                .ok()
        });
        let arrived = response.and_then(|ports| ports.arrived);
        let ports = setup.udp_ports(address.port());
        let udp = Vec::from_iter(
            ports.map(|port| udp(SocketAddr::new(address.ip(), port), arrived.as_deref())),
        );

        let tcp = Vec::from_iter(tcp.join());
        if tcp.iter().all(|check| check.findings.is_empty()) {
            return [tcp, udp].concat();
        }
        // If TCP fails too, lost datagrams do not show that UDP in particular is blocked.
        let undecided = udp.into_iter().map(|check| match check.findings.first() {
            Some(finding) => skipped(
                "peer",
                finding.what.replace(" is blocked", " fails, as TCP does"),
            ),
            None => check,
        });
        tcp.into_iter().chain(undecided).collect()
    })
}

/// Returns a finding if the tunnel to a connected peer loses packets. The daemon's own condition takes up to a minute
/// to appear while there is little traffic, so this measures now.
pub(super) fn loss(client: &Client, setup: &Setup, host: &str) -> Option<Check> {
    let mut connections = setup.daemon.as_ref()?.status.connections.iter();
    let has_address = |address: &str| {
        let parsed = address.parse::<SocketAddr>();
        address == host || parsed.is_ok_and(|address| address.ip().to_string() == host)
    };
    let connection = connections.find(|connection| {
        let names = [&connection.nickname, &connection.name];
        let is_named = names.iter().any(|name| name.as_deref() == Some(host));
        connection.tunnel.is_some()
            && (is_named || connection.address.as_deref().is_some_and(has_address))
    })?;

    let target = connection.name.clone()?;
    let ping: Ping = client.post_json("/v1/ping", &PingRequest { target }).ok()?;
    let tunnel = ping.tunnel.filter(|_| ping.relay.is_none())?;
    let loss = tunnel
        .loss
        .filter(|loss| is_noticeable(loss) && !loss.is_full())?;

    let evidence = format!(
        "the {} tunnel to {} has a loss of {}",
        tunnel.kind,
        printable(host),
        counted(&loss)
    );
    Some(check("peer", "", vec![finding(Kind::PacketLoss, evidence)]))
}

/// Returns the address of a peer that the daemon knows by this nickname, or else of a host name or address.
fn resolve(setup: &Setup, host: &str) -> Option<SocketAddr> {
    let links = setup
        .daemon
        .iter()
        .flat_map(|daemon| &daemon.status.peers)
        .flat_map(|peer| &peer.connections);
    let known = links
        .filter(|link| link.nickname == host || link.name == host)
        .max_by_key(|link| link.outbound);
    let known = known.and_then(|link| {
        let address: SocketAddr = link.address.parse().ok()?;
        Some(if link.outbound {
            address
        } else {
            SocketAddr::new(address.ip(), setup.port())
        })
    });

    let mut lost = setup
        .daemon
        .iter()
        .flat_map(|daemon| &daemon.status.lost_peers);
    let lost = lost.find(|peer| peer.nickname == host || peer.name == host);
    let lost = lost.and_then(|peer| Some(SocketAddr::new(peer.address?, setup.port())));

    known.or(lost).or_else(|| {
        // The resolver has no deadline of its own.
        let (sender, receiver) = std::sync::mpsc::channel();
        let host = host.to_owned();
        let port = setup.port();
        std::thread::spawn(move || {
            sender.send(
                host.to_socket_addrs()
                    .or_else(|_| (host.as_str(), port).to_socket_addrs()),
            )
        });
        receiver.recv_timeout(TIMEOUT).ok()?.ok()?.next()
    })
}

/// Checks that a peer accepts a TCP connection at this address and sends its protocol header.
fn tcp(address: SocketAddr) -> Check {
    let failed = |kind, what: &str| {
        check(
            "peer",
            "",
            vec![finding(kind, format!("TCP {address} {what}"))],
        )
    };
    let mut stream = match TcpStream::connect_timeout(&address, TIMEOUT) {
        Ok(stream) => stream,
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
            return failed(Kind::PeerNotListening, "refuses the connection");
        }
        Err(error) if error.kind() == ErrorKind::NetworkUnreachable => {
            return failed(Kind::NoRouteToPeer, &format!("cannot be reached: {error}"));
        }
        Err(error) => return failed(Kind::TcpBlocked, &format!("cannot be reached: {error}")),
    };

    // A peer begins its protocol header with "weave".
    let mut header = [0; 5];
    let read = stream
        .set_read_timeout(Some(TIMEOUT))
        .and_then(|()| stream.read_exact(&mut header));
    if read.is_ok() && header == *b"weave" {
        check(
            "peer",
            format!("TCP {address} answers as a peer"),
            Vec::new(),
        )
    } else {
        failed(
            Kind::PeerNotListening,
            "accepts the connection, but does not answer as a peer",
        )
    }
}

/// Checks one UDP port. `arrived` has the ports on which the peer has confirmed our datagrams. If
/// the peer cannot confirm any, only an ICMP error says anything about the port.
fn udp(address: SocketAddr, arrived: Option<&[u16]>) -> Check {
    let blocked = |why: String| {
        check(
            "peer",
            "",
            vec![finding(
                Kind::UdpBlocked,
                format!("UDP {address} is blocked: {why}"),
            )],
        )
    };
    match arrived.map(|ports| ports.contains(&address.port())) {
        Some(true) => check(
            "peer",
            format!("UDP {address} receives datagrams"),
            Vec::new(),
        ),
        Some(false) => blocked("the peer has received none of three datagrams".to_owned()),
        None => match send_one(address) {
            Err(error)
                if [
                    ErrorKind::PermissionDenied,
                    ErrorKind::HostUnreachable,
                    ErrorKind::NetworkUnreachable,
                ]
                .contains(&error.kind()) =>
            {
                blocked(error.to_string())
            }
            Ok(()) | Err(_) => skipped(
                "peer",
                format!("UDP {address}: only a connected Weft peer can confirm datagrams"),
            ),
        },
    }
}

/// Sends one datagram, and waits briefly for a reply or an ICMP error.
fn send_one(address: SocketAddr) -> std::io::Result<()> {
    let any = if address.is_ipv4() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED)
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(address)?;
    socket.set_read_timeout(Some(Duration::from_millis(200)))?;
    socket.send(&[0; 2])?;
    socket.recv(&mut [0; 1]).map(drop)
}
