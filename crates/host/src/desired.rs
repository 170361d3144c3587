//! The desired state of a host.

use std::collections::BTreeMap;

use wire::Cidr;
use wire::ethernet::MacAddr;

use crate::IfaliasTag;

/// Name prefixes of the veth ends that belong in the bridge: those of `attach` and of Weave Net's network plugin
/// (`docs/protocol/docker.md` C1, D2).
pub const BRIDGE_PORT_PREFIXES: [&str; 2] = ["vethwepl", "vethwl"];

/// The name prefix of the veth ends by which `attach-bridge` connects the bridge to another one.
pub const BRIDGE_LINK_PREFIX: &str = "vethwebl";

/// Everything this host should have for the network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Desired {
    /// The bridge.
    pub bridge: Bridge,
    /// The data plane's interfaces that belong in the bridge. The data plane creates them.
    pub ports: Vec<String>,
    /// Addresses of the host in the network, and whether traffic between their subnet and elsewhere
    /// is masqueraded. They include the derived IPv6 addresses and a link-local one.
    pub exposed: BTreeMap<Cidr, bool>,
    /// The desired state of each container, by the index of its host end.
    pub containers: BTreeMap<u32, DesiredInterface>,
}

/// The desired state of one container interface.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DesiredInterface {
    /// The ifalias tag of the host end, which names the owner.
    pub label: Option<IfaliasTag>,
    /// The assigned addresses.
    pub addresses: Vec<Cidr>,
    /// Whether its runtime asked for a port without hairpin mode.
    pub is_without_hairpin: bool,
}

/// The desired state of the bridge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bridge {
    /// Interface name.
    pub name: String,
    /// Hardware address: the peer name.
    pub mac: MacAddr,
    /// MTU in bytes.
    pub mtu_bytes: u32,
    /// Largest segmentation-offload packet of the bridge and of the data plane's ports, in bytes.
    pub gso_max_bytes: u32,
    /// Whether bridged packets must pass netfilter, whatever `bridge-nf-call-iptables` says.
    pub calls_iptables: bool,
    /// The same for IPv6.
    pub calls_ip6tables: bool,
}
