//! The ports that a container publishes, as Docker Engine describes them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::Deserialize;
use serde::de::IgnoredAny;

/// IP protocol numbers.
const TCP: u8 = 6;
const UDP: u8 = 17;
const SCTP: u8 = 132;

/// A port of the host that is forwarded to a port of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Binding {
    /// `tcp`, `udp` or `sctp`.
    pub protocol: String,
    /// The host's address; all if absent.
    pub host_address: Option<IpAddr>,
    /// The first and the last of the host's ports to choose from; 0 for any.
    pub host_ports: (u16, u16),
    /// The container's port.
    pub port: u16,
}

/// An entry of `HostConfig.PortBindings`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct HostPort {
    host_ip: String,
    host_port: String,
}

/// An entry of the option `com.docker.network.portmap` that a network driver gets.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DriverBinding {
    proto: u8,
    port: u16,
    #[serde(rename = "HostIP")]
    host_ip: Option<String>,
    host_port: u16,
    host_port_end: u16,
}

impl From<DriverBinding> for Binding {
    fn from(given: DriverBinding) -> Self {
        let protocol = match given.proto {
            TCP => "tcp".to_owned(),
            UDP => "udp".to_owned(),
            SCTP => "sctp".to_owned(),
            other => other.to_string(),
        };
        Self {
            protocol,
            host_address: given.host_ip.and_then(|address| address.parse().ok()),
            host_ports: (given.host_port, given.host_port_end.max(given.host_port)),
            port: given.port,
        }
    }
}

/// Returns the port bindings of a container. An `exposed` port without a binding gets any free port of the host.
/// Docker Engine has already validated the syntax.
pub(crate) fn bindings(
    mut given: BTreeMap<String, Option<Vec<HostPort>>>,
    exposed: BTreeMap<String, IgnoredAny>,
) -> Vec<Binding> {
    for port in exposed.into_keys() {
        let hosts = given.entry(port).or_default().get_or_insert_default();
        if hosts.is_empty() {
            hosts.push(HostPort::default());
        }
    }

    let all = given.iter().flat_map(|(port, hosts)| {
        hosts.iter().flatten().filter_map(move |host| {
            let (port, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
            let range = host.host_port.split_once('-');
            let (first, last) = range.unwrap_or((&host.host_port, &host.host_port));
            let number = |text: &str| {
                if text.is_empty() {
                    Some(0)
                } else {
                    text.parse().ok()
                }
            };
            Some(Binding {
                protocol: protocol.to_owned(),
                host_address: Some(&host.host_ip)
                    .filter(|address| !address.is_empty())
                    .map(|address| address.parse())
                    .transpose()
                    .ok()?,
                host_ports: (number(first)?, number(last)?),
                port: port.parse().ok()?,
            })
        })
    });
    all.collect()
}
