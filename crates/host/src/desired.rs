//! What a host should have.

use std::collections::BTreeMap;

use wire::Cidr;
use wire::ethernet::MacAddr;

use crate::IfaliasTag;

/// First parts of the names of veth ends that belong into the bridge: those of `attach` and of the
/// original's network plugin (`docs/protocol/docker.md` C1, D2).
pub const BRIDGE_PORT_PREFIXES: [&str; 2] = ["vethwepl", "vethwl"];

/// Everything this host should have for the network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Desired {
    /// The bridge.
    pub bridge: Bridge,
    /// Interfaces of the data plane that belong into it. Who makes them is the data plane.
    pub ports: Vec<String>,
    /// Addresses of the host in the network, and whether traffic between their subnet and elsewhere
    /// is masqueraded.
    pub exposed: BTreeMap<Cidr, bool>,
    /// What containers were given, by the index of the host's end of their interface.
    pub containers: BTreeMap<u32, Kept>,
}

/// What is kept for a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Kept {
    /// Whose it is, as the host's end of its interface says.
    pub label: Option<IfaliasTag>,
    /// The addresses it was given.
    pub addresses: Vec<Cidr>,
}

/// What the bridge should be.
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
}
