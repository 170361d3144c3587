//! `POST /v1/explain` and `POST /v1/probe-ports`: where packets stop (docs/troubleshooting.md).

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The route that explains the path between two containers.
pub const ROUTE: &str = "/v1/explain";
/// The source that stands for any client of a published port.
pub const INTERNET: &str = "internet";
/// The route that tries the UDP ports of a peer.
pub const PORTS_ROUTE: &str = "/v1/probe-ports";

/// The path to explain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// A DNS name, an address, a container or namespace of this host, or `NAMESPACE/POD`. Also this host or one of its clients.
    pub from: String,
    /// The same for the destination, which may also be a name or an address outside the network, or a port that this host publishes.
    pub to: String,
    /// The port to try; ICMP echo alone without one.
    #[serde(default)]
    pub port: Option<Port>,
    /// Whether the probes use IPv6. They also do if either end is an IPv6 address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ipv6: bool,
}

/// A TCP or UDP port, written as `80/tcp`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Port {
    /// Its number.
    pub number: u16,
    /// Whether it is one of UDP.
    pub is_udp: bool,
}

impl FromStr for Port {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "expected a port from 1 to 65535, such as 80, 80/tcp or 53/udp";
        let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let is_udp = protocol.eq_ignore_ascii_case("udp");
        let number = number
            .parse()
            .ok()
            .filter(|number| *number != 0 && (is_udp || protocol.eq_ignore_ascii_case("tcp")));
        number.map(|number| Self { number, is_udp }).ok_or(EXPECTED)
    }
}

impl TryFrom<String> for Port {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Port> for String {
    fn from(port: Port) -> Self {
        port.to_string()
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}/{}",
            self.number,
            if self.is_udp { "udp" } else { "tcp" }
        )
    }
}

/// The path there and back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    /// The source address.
    pub from: String,
    /// The destination address, or the name as it was given if no address was found.
    pub to: String,
    /// The port that was tried.
    pub port: Option<Port>,
    /// `passed`, `stopped` or `unknown`.
    pub result: Verdict,
    /// The result as a sentence.
    pub summary: String,
    /// The steps in order. At most one has stopped the probes.
    pub steps: Vec<Step>,
}

/// One part of the path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// Whether it is on the way back.
    pub back: bool,
    /// `port`, `client`, `dns`, `address`, `interface`, `subnet`, `send`, `policy`, `bridge`, `tunnel`, `gateway`, `outside`, `receive` or `mtu`.
    pub kind: String,
    /// The nickname of the host, or the address of the container.
    pub at: String,
    /// What it did with the probes.
    pub result: Verdict,
    /// What was observed.
    pub detail: String,
    /// A likely cause that was not observed.
    pub guess: Option<String>,
}

/// What became of the probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// They were passed on.
    Passed,
    /// They were not.
    Stopped,
    /// That could not be observed.
    Unknown,
    /// They had stopped before.
    NotReached,
}

/// The peer whose UDP ports are to be tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PortsRequest {
    /// Its address and router port.
    pub address: SocketAddr,
}

/// What that peer has received.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ports {
    /// The ports at which datagrams passed its firewall; null if it could not be asked.
    pub arrived: Option<Vec<u16>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_tcp_unless_it_says_udp() {
        let read = |text: &str| text.parse::<Port>().ok().map(String::from);
        assert_eq!(read("80").as_deref(), Some("80/tcp"));
        assert_eq!(read("53/UDP").as_deref(), Some("53/udp"));
        for wrong in ["", "0", "65536", "80/sctp", "http", "80/"] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }
}
