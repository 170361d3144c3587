//! The observed state of a host: the result of one scan of the kernel.

use std::collections::{BTreeMap, BTreeSet};

use wire::Cidr;
use wire::ethernet::MacAddr;

use crate::IfaliasTag;

/// The kernel's state for this host's side of the network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// All links of the host's namespace.
    pub links: Vec<Link>,
    /// The bridge's addresses.
    pub exposed: Vec<Cidr>,
    /// Whether the bridge has an autoconfigured IPv6 address.
    pub is_self_addressed: bool,
    /// The state inside each container, by the index of its host end. Omits containers that could not be inspected.
    pub containers: BTreeMap<u32, Inside>,
    /// Interfaces that were deleted while their containers are alive: the host ends' names, by their former indices.
    pub lost: BTreeMap<u32, String>,
    /// Host ends that are being set up or changed right now, and so need no repair.
    pub changing: BTreeSet<String>,
    /// The nftables tables that Weft keeps in place, each with its name.
    pub tables: Vec<(&'static str, Rules)>,
}

/// The observed state of a container's end of its veth pair.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inside {
    /// The interface's addresses, excluding IPv6 link-local ones.
    pub addresses: Vec<Cidr>,
    /// The rules that block other subnets' multicast.
    pub guard: Rules,
    /// Whether the container predates this daemon and has not been seen with those rules. If so, they are yet to be
    /// created rather than lost.
    pub is_adopted: bool,
    /// Whether the interface is up but lacks the multicast route that it was given.
    pub lacks_route: bool,
    /// Whether the container has turned IPv6 off on the interface, which it may do.
    pub is_ipv6_off: bool,
}

/// The observed state of a set of firewall rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Rules {
    /// Not checked in this scan, or the check failed. Each check spawns a process.
    #[default]
    Unseen,
    /// The rules are as desired.
    InPlace,
    /// The rules are as Weft left them, but Weft now wants others.
    Outdated,
    /// The rules were removed, modified or not yet created.
    Missing,
}

/// A network interface as the kernel describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// Interface index, unique in its namespace while the link exists.
    pub index: u32,
    /// Interface name.
    pub name: String,
    /// The ifalias tag that names the owner, if this is the host end of a container's veth pair.
    pub label: Option<IfaliasTag>,
    /// The link type.
    pub kind: LinkKind,
    /// Hardware address, for links that have an Ethernet one.
    pub mac: Option<MacAddr>,
    /// Largest packet in bytes, without the Ethernet header.
    pub mtu_bytes: u32,
    /// Largest MTU the device accepts in bytes; 0 if it does not say.
    pub max_mtu_bytes: u32,
    /// Administratively up.
    pub up: bool,
    /// Index of the bridge it is a port of.
    pub master: Option<u32>,
    /// The link group, which is 0 unless it was set.
    pub group: u32,
    /// Hairpin mode, for bridge ports.
    pub hairpin: Option<bool>,
    /// Whether a bridge port is in the forwarding state; a port that has just come up is not yet.
    pub forwarding: Option<bool>,
    /// Index of the other end of a veth pair, in the namespace that holds it.
    pub peer_index: Option<u32>,
    /// The id of that namespace (nsid) as seen from this one; `None` if it is this one.
    pub peer_netns_id: Option<i32>,
    /// Largest segmentation-offload packet in bytes.
    pub gso_max_bytes: Option<u32>,
    /// Multicast snooping, for bridges.
    pub multicast_snooping: Option<bool>,
    /// `nf_call_iptables`, for bridges.
    pub calls_iptables: Option<bool>,
    /// `nf_call_ip6tables`, for bridges.
    pub calls_ip6tables: Option<bool>,
}

impl Link {
    /// Returns whether this link and `other`, from another namespace, are the ends of one veth pair. Link indices and
    /// namespace ids are reused and pairs can be moved, so a link found by index alone may be a different one.
    pub fn is_paired_with(&self, other: &Self) -> bool {
        let is_pair = self.kind == LinkKind::Veth && other.kind == LinkKind::Veth;
        let ends = (self.peer_index, other.peer_index);
        is_pair && ends == (Some(other.index), Some(self.index))
    }
}

/// The link types that Weft distinguishes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkKind {
    /// A physical or loopback device.
    Device,
    /// A Linux bridge.
    Bridge,
    /// One end of a veth pair.
    Veth,
    /// A TUN or TAP device.
    Tun,
    /// A VXLAN device.
    Vxlan,
    /// A kernel WireGuard device.
    Wireguard,
    /// Any other type, by its kernel name.
    Other(String),
}

impl LinkKind {
    /// Returns the kernel's name for the link type.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Device => "device",
            Self::Bridge => "bridge",
            Self::Veth => "veth",
            Self::Tun => "tun",
            Self::Vxlan => "vxlan",
            Self::Wireguard => "wireguard",
            Self::Other(word) => word,
        }
    }
}
