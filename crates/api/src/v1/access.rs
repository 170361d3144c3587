//! The ports of a host that lead to services, the networks that its programs reach, and its WireGuard clients (docs/internals/access.md).

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::explain::Port;

/// `GET` returns the [`Access`]. `POST` takes a [`Change`], and returns the same once that is in effect.
pub const ROUTE: &str = "/v1/access";

/// The MTU of a client's tunnel. It also fits mobile networks.
pub const CLIENT_MTU_BYTES: u32 = 1280;

/// A port of the host, written as `[ADDRESS:]PORT[/udp]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HostPort {
    /// Its number and protocol.
    pub port: Port,
    /// `0.0.0.0` or `::` means all addresses of that family, and `None` those of both.
    pub address: Option<IpAddr>,
}

/// A port of a service, written as `NAME.NETWORK:PORT`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ServicePort {
    /// Its DNS name in lower case, without a dot at the end.
    pub name: String,
    /// The port of its containers.
    pub port: u16,
}

/// What a command changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Lead a port to a service, in place of the one that it led to.
    Publish(HostPort, ServicePort),
    /// Close a port.
    Unpublish(HostPort),
    /// Let the host's programs reach the network of this name.
    Expose(String),
    /// End that.
    Hide(String),
    /// Admit a WireGuard client.
    AddClient(NewClient),
    /// Remove the client of this name.
    RemoveClient(String),
}

/// A WireGuard client to add.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewClient {
    /// Its name, which rules and flows write as `client/NAME`.
    pub name: String,
    /// The names of the networks that it reaches.
    pub networks: Vec<String>,
    /// Its public key, in Base64.
    pub public_key: String,
    /// The host's UDP port, which all its clients share.
    #[serde(default)]
    pub port: Option<u16>,
}

/// A WireGuard client of the host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Client {
    /// Its name, which rules and flows write as `client/NAME`.
    pub name: String,
    /// The names of the networks that it reaches.
    pub networks: Vec<String>,
    /// Its public key, in Base64.
    pub public_key: String,
    /// The address in its own configuration.
    pub tunnel_address: Option<Ipv4Addr>,
    /// The addresses with which containers see it.
    pub addresses: Vec<Ipv4Addr>,
    /// The age of its last handshake with this daemon.
    pub handshake_secs: Option<u64>,
    /// Why it does not reach all its networks.
    pub problems: Vec<String>,
}

/// The host's end of its clients' tunnels.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientServer {
    /// Its public key, in Base64.
    pub public_key: String,
    /// Its UDP port.
    pub port: u16,
    /// The address of its DNS server in the tunnel.
    pub dns: Ipv4Addr,
}

/// What a host has published and exposed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// Its published ports.
    pub ports: Vec<Publication>,
    /// The names of the exposed networks.
    pub networks: Vec<String>,
    /// Its addresses in those networks, and in those of the ports' containers.
    pub addresses: Vec<Ipv4Addr>,
    /// Its WireGuard clients.
    pub clients: Vec<Client>,
    /// What they connect to, while that runs.
    pub client_server: Option<ClientServer>,
}

impl Access {
    /// Returns whether the host has no port, exposed network or client.
    pub fn is_empty(&self) -> bool {
        self.ports.is_empty() && self.networks.is_empty() && self.clients.is_empty()
    }
}

/// A published port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// The port.
    pub port: HostPort,
    /// Where it leads.
    pub service: ServicePort,
    /// The containers' addresses that get new connections.
    pub containers: Vec<IpAddr>,
    /// Why there are none or fewer than there could be, or what else is wrong.
    pub problems: Vec<String>,
}

/// A host that passes other machines' connections on to containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entrance {
    /// Its address in the containers' subnet.
    pub address: Ipv4Addr,
    /// The containers' addresses.
    pub containers: Vec<Ipv4Addr>,
}

/// Whether a container replies through an [`Entrance`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WayBack {
    /// To IPv4 clients.
    Ipv4,
    /// To IPv4 and IPv6 clients.
    Both,
    /// To none, for this reason.
    Missing(String),
}

impl HostPort {
    /// Returns whether only the host itself reaches it.
    pub fn is_loopback(&self) -> bool {
        self.address.is_some_and(|address| address.is_loopback())
    }

    /// Returns whether it has addresses of the family of this one.
    pub fn has_family_of(&self, other: IpAddr) -> bool {
        self.address
            .is_none_or(|own| own.is_ipv6() == other.is_ipv6())
    }
}

impl FromStr for HostPort {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let Some((address, port)) = text.rsplit_once(':') else {
            let port = text.parse()?;
            return Ok(Self {
                port,
                address: None,
            });
        };
        let socket = format!("{address}:1").parse::<SocketAddr>();
        let address = socket
            .map_err(|_| "expected an address before the port, as in 127.0.0.1:5432 or [2001:db8::1]:443")?
            .ip()
            .to_canonical();
        if address.is_ipv6() && address.is_loopback() {
            return Err("Linux cannot pass on connections to ::1: use 127.0.0.1");
        }
        Ok(Self {
            port: port.parse()?,
            address: Some(address),
        })
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(IpAddr::V4(address)) => write!(f, "{address}:{}", self.port),
            Some(IpAddr::V6(address)) => write!(f, "[{address}]:{}", self.port),
            None => self.port.fmt(f),
        }
    }
}

impl FromStr for ServicePort {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "expected NAME.NETWORK:PORT or SERVICE.PROJECT:PORT, as in web.shop:8443, without a protocol";
        let (name, port) = text.split_once(':').ok_or(EXPECTED)?;
        let name = name.trim_suffix('.').to_ascii_lowercase();
        let is_in_label = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        let is_label = |label: &str| !label.is_empty() && label.bytes().all(is_in_label);
        let is_name = name.contains('.') && name.split('.').all(is_label);
        match port.parse() {
            Ok(port @ 1..) if is_name && name.parse::<Ipv4Addr>().is_err() => {
                Ok(Self { name, port })
            }
            _ => Err(EXPECTED),
        }
    }
}

impl fmt::Display for ServicePort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.name, self.port)
    }
}

impl TryFrom<String> for HostPort {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<HostPort> for String {
    fn from(port: HostPort) -> Self {
        port.to_string()
    }
}

impl TryFrom<String> for ServicePort {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<ServicePort> for String {
    fn from(port: ServicePort) -> Self {
        port.to_string()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ports_are_read_as_docker_writes_them() {
        for (text, shown) in [
            ("443", "443/tcp"),
            ("127.0.0.1:53/UDP", "127.0.0.1:53/udp"),
            ("[::]:80", "[::]:80/tcp"),
            ("[::ffff:192.0.2.1]:80", "192.0.2.1:80/tcp"),
        ] {
            assert_eq!(text.parse::<HostPort>().unwrap().to_string(), shown);
        }
        for text in [
            "0", "80:80", "::1:80", "[::1]:80", "host:80", "80/sctp", "80-90",
        ] {
            assert!(text.parse::<HostPort>().is_err(), "{text}");
        }
        for text in [
            "web:80",
            "web.shop",
            "web.shop:0",
            "10.32.0.1:80",
            "a b.c:1",
            "a..b:1",
        ] {
            assert!(text.parse::<ServicePort>().is_err(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn what_is_read_can_be_stored(text in "([0-9.]{7,9}:|\\[[0-9a:]{2,6}\\]:|[aB._-]{1,6}:)?[0-9]{1,5}(/udp)?") {
            if let Ok(port) = text.parse::<HostPort>() {
                prop_assert_eq!(port.to_string().parse(), Ok(port));
            }
            if let Ok(port) = text.parse::<ServicePort>() {
                prop_assert_eq!(port.to_string().parse(), Ok(port));
            }
        }
    }
}
