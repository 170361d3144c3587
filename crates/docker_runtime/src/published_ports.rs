//! Converts Docker's port bindings to the ports that Weft publishes for a container with rules.

use std::net::IpAddr;

use api::v1::endpoint::PublishedPort;
use docker::container::Container;
use docker::ports::Binding;

use docker::network::options::port_address;
use docker_engine::client::DockerError;

use crate::view::EngineView;

/// Returns a container's ports as Docker's default bridge would publish them.
pub(crate) async fn ports_in_place_of_bridge(
    view: &EngineView,
    container: &Container,
) -> Result<Vec<PublishedPort>, DockerError> {
    let mut default_address = None;
    if container
        .ports
        .iter()
        .any(|binding| binding.host_address.is_none())
    {
        default_address = match view.network("bridge").await {
            Ok(bridge) => port_address(&bridge.options),
            Err(DockerError::NoSuchNetwork(_)) => None,
            Err(error) => return Err(error),
        };
    }
    let bindings = container.ports.iter().cloned();
    Ok(bindings
        .map(|binding| published(binding, default_address))
        .collect())
}

/// Converts Docker's port binding to a published port. A binding without a host address gets `default_address`.
pub(crate) fn published(binding: Binding, default_address: Option<IpAddr>) -> PublishedPort {
    let (first, last) = binding.host_ports;
    PublishedPort {
        protocol: binding.protocol,
        host_address: binding.host_address.or(default_address),
        host_port: first,
        host_port_max: (last > first).then_some(last),
        port: binding.port,
        more: 0,
    }
}
