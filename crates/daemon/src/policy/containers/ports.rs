//! Chooses and reserves the host's ports that are published for a container. Every call blocks.

use std::io;

use api::v1::endpoint::PublishedPort as Requested;
use host::EndpointId;
use linux::socket::host_ports::{Reservation, reserve};
use policy::Protocol;
use policy::containers::{PublishedPort, check_published};

/// Podman binds the ports of its containers itself, and reports one that is taken.
const PODMAN: &str = "podman";

/// Why ports are not published.
pub(super) enum PortError {
    /// The container at this bridge port already publishes one of the ports.
    Published(String, PublishedPort),
    /// Another socket on the host is bound to one of the ports.
    InUse(String),
    Other(String),
}

/// Converts ports whose host port has been chosen, and leaves out those with an unknown protocol.
pub(super) fn published(chosen: &[Requested]) -> Vec<PublishedPort> {
    chosen
        .iter()
        .filter_map(|port| convert(port, port.host_port))
        .collect()
}

fn convert(port: &Requested, host_port: u16) -> Option<PublishedPort> {
    Some(PublishedPort {
        protocol: Protocol::named(&port.protocol)?,
        host_address: port.host_address,
        host_ports: host_port..=host_port.checked_add(port.more)?,
        port: port.port,
    })
}

/// Returns whether the daemon holds the sockets of an endpoint's ports.
pub(super) fn is_held_by_daemon(id: &EndpointId) -> bool {
    id.runtime() != Some(PODMAN)
}

/// Binds all ports of one entry.
pub(super) fn bind(port: &PublishedPort) -> io::Result<Vec<Reservation>> {
    let numbers = port
        .host_ports
        .clone()
        .filter(|_| port.protocol != Protocol::Sctp);
    numbers
        .map(|number| reserve(port.protocol, port.host_address, number))
        .collect()
}

/// Chooses and reserves the host ports for a request. `taken` has the published ports of the other containers, each
/// with the container's bridge port.
pub(super) fn choose(
    id: &EndpointId,
    requested: &[Requested],
    taken: &[(&str, &PublishedPort)],
) -> Result<(Vec<Requested>, Vec<Reservation>), PortError> {
    // The limits are checked before any socket is opened.
    let probes = requested
        .iter()
        .map(|port| convert(port, port.host_port.max(1)));
    let probes = probes.collect::<Option<Vec<_>>>().ok_or_else(|| {
        PortError::Other("a published port must be tcp, udp or sctp, and at most 65535".to_owned())
    })?;
    check_published(&probes).map_err(PortError::Other)?;

    let mut chosen = Vec::new();
    let mut held = Vec::new();
    for (port, probe) in requested.iter().zip(probes) {
        // Port 0 lets the kernel choose a free port.
        let first = match port.host_port {
            0 => reserve(probe.protocol, probe.host_address, 0)
                .map_err(|error| bind_error(&probe, &error))?
                .address
                .port(),
            given => given,
        };

        // The first free port of the range is taken.
        let mut failure = None;
        for host_port in first..=port.host_port_max.unwrap_or(0).max(first) {
            let Some(wanted) = convert(port, host_port) else {
                break;
            };
            match take(id, &wanted, taken) {
                Ok(reservations) => {
                    held.extend(reservations);
                    chosen.push(Requested {
                        host_port,
                        host_port_max: None,
                        ..port.clone()
                    });
                    failure = None;
                    break;
                }
                Err(error) => failure = Some(error),
            }
        }
        if let Some(error) = failure {
            return Err(error);
        }
    }
    Ok((chosen, held))
}

/// Reserves the ports of one entry, unless another container publishes one of them.
fn take(
    id: &EndpointId,
    wanted: &PublishedPort,
    taken: &[(&str, &PublishedPort)],
) -> Result<Vec<Reservation>, PortError> {
    if let Some((owner, _)) = taken.iter().find(|(_, port)| port.overlaps(wanted)) {
        return Err(PortError::Published((*owner).to_owned(), wanted.clone()));
    }
    if !is_held_by_daemon(id) {
        return Ok(Vec::new());
    }
    bind(wanted).map_err(|error| bind_error(wanted, &error))
}

fn bind_error(port: &PublishedPort, error: &io::Error) -> PortError {
    let failure = |why: &str| format!("cannot publish {port}: {why}");
    if error.kind() == io::ErrorKind::AddrInUse {
        PortError::InUse(failure(
            "another program has that port of the host; stop it, or publish another port",
        ))
    } else if error.kind() == io::ErrorKind::AddrNotAvailable {
        PortError::Other(failure("the host does not have that address"))
    } else {
        PortError::Other(failure(&error.to_string()))
    }
}
