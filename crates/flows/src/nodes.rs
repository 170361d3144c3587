//! The Nodes of a Kubernetes cluster: their names by address, and the subnets in which later ones are expected.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use api::v1::flows::End;
use policy::NodeAddresses;
use wire::{Cidr, IpFamilies, Ipv4Cidr};

/// The prefix length that is assumed for a Node's IPv4 subnet if this host's interface does not tell it.
const IPV4_PREFIX_LEN_DEFAULT: u8 = 24;
/// The shortest prefix that is assumed for an IPv4 subnet that this host is not in.
const IPV4_PREFIX_LEN_MIN: u8 = 16;
/// The prefix length that is assumed for an IPv6 subnet.
const IPV6_PREFIX_LEN: u8 = 64;

/// What flows need to know of a cluster.
#[derive(Debug, Clone)]
pub struct Nodes {
    /// The addresses of each Node, by its name.
    pub addresses: BTreeMap<String, NodeAddresses>,
    /// The range that the pods' addresses are allocated from.
    pub pod_range: Ipv4Cidr,
    /// The address families of the pods.
    pub families: IpFamilies,
}

/// Returns the addresses in a Node's status.
fn status_addresses(node: &NodeAddresses) -> impl Iterator<Item = IpAddr> {
    let ipv4 = node.address.map(IpAddr::V4);
    ipv4.into_iter().chain(node.ipv6_address.map(IpAddr::V6))
}

impl Nodes {
    /// Returns the Node that each address stands for. A Node can keep an address that it has lost, so one that two Nodes have
    /// stands for neither.
    pub(crate) fn ends(&self) -> BTreeMap<IpAddr, End> {
        let mut claims = BTreeMap::<IpAddr, BTreeSet<&String>>::new();
        for (name, node) in &self.addresses {
            let mut addresses = Vec::from_iter(status_addresses(node));
            if let Some(bridge) = node.bridge {
                addresses.push(bridge.into());
                if let Some(prefix) = self.families.prefix() {
                    addresses.push(prefix.address(bridge).into());
                }
            }

            for address in addresses {
                claims.entry(address).or_default().insert(name);
            }
        }

        let mut ends = BTreeMap::new();
        for (address, names) in claims {
            if let [name] = Vec::from_iter(names)[..] {
                let end = End {
                    name: name.clone(),
                    is_node: true,
                    ..End::default()
                };
                ends.insert(address, end);
            }
        }
        ends
    }

    /// Returns the pods' range in each of their address families.
    pub fn pod_ranges(&self) -> Vec<Cidr> {
        self.families.addresses(&[self.pod_range])
    }

    /// Returns the subnets that have a Node. `interfaces` are the addresses of this host. Kubernetes does not record a Node's
    /// subnet, so those that this host is not in are taken to be as large as its own.
    pub fn subnets(&self, interfaces: &[Cidr]) -> Vec<Cidr> {
        let addresses = BTreeSet::from_iter(self.addresses.values().flat_map(status_addresses));
        let own_subnets = Vec::from_iter(interfaces.iter().filter(|interface| {
            // Some clouds give an interface a single address, and a point-to-point link has no room for a node.
            let bits = if interface.is_ipv6() { 128 } else { 32 };
            addresses.contains(&interface.address()) && interface.prefix_len() < bits - 2
        }));
        let own_ipv4 = own_subnets.iter().find(|subnet| !subnet.is_ipv6());
        let ipv4_prefix_len = own_ipv4.map_or(IPV4_PREFIX_LEN_DEFAULT, |subnet| {
            subnet.prefix_len().max(IPV4_PREFIX_LEN_MIN)
        });

        let mut subnets = BTreeSet::new();
        for address in addresses {
            let prefix_len = match own_subnets.iter().find(|subnet| subnet.contains(address)) {
                Some(subnet) => subnet.prefix_len(),
                None if address.is_ipv6() => IPV6_PREFIX_LEN,
                None => ipv4_prefix_len,
            };
            subnets.extend(Cidr::new(address, prefix_len).map(|subnet| subnet.network()));
        }
        Vec::from_iter(subnets)
    }
}
