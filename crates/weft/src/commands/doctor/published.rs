//! Checks that something listens behind each published TCP port. The daemon reports a port that has no container.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use api::doctor::Check;
use api::v1::access::Publication;
use report::doctor::finding;
use report::health::Kind;

use super::setup::{Setup, check};

const CONNECT_TIME: Duration = Duration::from_secs(1);
/// The most servers that are tried.
const SERVERS_MAX: usize = 64;

/// Returns `None` on a host without such ports.
pub(super) fn servers(setup: &Setup) -> Option<Check> {
    let ports = &setup.daemon.as_ref()?.status.access.ports;
    let ports = Vec::from_iter(ports.iter().filter(|own| !own.port.port.is_udp));
    let mut servers = Vec::from_iter(ports.iter().flat_map(|own| servers_of(own)));
    servers.sort();
    servers.dedup();
    servers.truncate(SERVERS_MAX);
    if servers.is_empty() {
        return None;
    }

    // Silence says nothing, because ingress rules may admit the clients and not this host.
    let is_refused = |server: &SocketAddr| {
        let connected = TcpStream::connect_timeout(server, CONNECT_TIME);
        connected.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    };
    let refusals = std::thread::scope(|scope| {
        let tries = Vec::from_iter(
            servers
                .iter()
                .map(|server| (*server, scope.spawn(|| is_refused(server)))),
        );
        BTreeMap::from_iter(
            tries
                .into_iter()
                .map(|(server, tried)| (server, tried.join().unwrap_or(false))),
        )
    });

    let unserved = |own: &&Publication| {
        let refusing = servers_of(own).filter(|server| refusals.get(server) == Some(&true));
        let refusing = Vec::from_iter(refusing.map(|server| server.to_string())).join(", ");
        let evidence = format!(
            "the port {} leads to {}, but nothing listens at {refusing}",
            own.port, own.service
        );
        (!refusing.is_empty()).then(|| finding(Kind::PortUnserved, evidence))
    };
    let findings = ports.iter().filter_map(unserved).collect();
    Some(check(
        "published",
        "no container of a published port refuses connections",
        findings,
    ))
}

fn servers_of(own: &Publication) -> impl Iterator<Item = SocketAddr> {
    let addresses = own.containers.iter().filter(|address| address.is_ipv4());
    addresses.map(|address| SocketAddr::new(*address, own.service.port))
}
