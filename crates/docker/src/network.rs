//! A network as Docker Engine describes it.

pub mod gateway;
pub mod options;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::Deserialize;

/// The fields of a network that Weft reads.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Network {
    /// The full id.
    pub id: String,
    /// The name.
    pub name: String,
    /// The network driver.
    pub driver: String,
    /// Whether it was created with `--internal`.
    pub internal: bool,
    /// Whether it has IPv6.
    #[serde(rename = "EnableIPv6")]
    pub enable_ipv6: bool,
    /// The options of the network driver.
    pub options: Option<BTreeMap<String, String>>,
    /// Its labels.
    pub labels: Option<BTreeMap<String, String>>,
    /// The address configuration.
    #[serde(rename = "IPAM")]
    pub ipam: Ipam,
    /// The running containers, by id. A list of networks leaves them out.
    pub containers: Option<BTreeMap<String, Member>>,
}

/// The address configuration of a network.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Ipam {
    /// The IPAM driver.
    pub driver: String,
    /// The options of the IPAM driver.
    pub options: Option<BTreeMap<String, String>>,
    /// The subnets.
    pub config: Option<Vec<Pool>>,
}

/// The network that Docker Engine adds to a container without rules, for its published ports and its default route.
pub const GATEWAY_NETWORK: &str = "docker_gwbridge";

/// One subnet of a network.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Pool {
    /// The subnet in CIDR notation.
    pub subnet: String,
    /// The part of the subnet for containers without a fixed address; empty if that is all of it.
    #[serde(rename = "IPRange")]
    pub ip_range: String,
    gateway: String,
    auxiliary_addresses: Option<BTreeMap<String, String>>,
}

/// A running container on a network.
#[derive(Debug, Deserialize)]
pub struct Member {
    /// Its name.
    #[serde(rename = "Name", default)]
    pub name: String,
    /// The id of its endpoint.
    #[serde(rename = "EndpointID", default)]
    pub endpoint: String,
    /// Its address with the prefix length.
    #[serde(rename = "IPv4Address", default)]
    pub address: String,
}

impl Pool {
    /// Returns a pool that has only a subnet.
    pub fn of(subnet: String) -> Self {
        Self {
            subnet,
            ..Self::default()
        }
    }

    /// Returns its gateway, if it has one with an IPv4 address.
    pub fn gateway(&self) -> Option<Ipv4Addr> {
        self.gateway.split('/').next()?.parse().ok()
    }

    /// Returns the gateway and the auxiliary addresses. The network address, which stands for no gateway, is left out.
    pub fn reserved(&self) -> impl Iterator<Item = Ipv4Addr> {
        let address = |text: &String| text.split('/').next()?.parse().ok();
        let auxiliary = self.auxiliary_addresses.iter().flat_map(BTreeMap::values);
        let all = auxiliary.chain([&self.gateway]).filter_map(address);
        all.filter(move |reserved| Some(*reserved) != address(&self.subnet))
    }
}
