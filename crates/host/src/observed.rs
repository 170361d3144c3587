//! What one look at the kernel saw.

use std::collections::{BTreeMap, BTreeSet};

use wire::Cidr;
use wire::ethernet::MacAddr;

use crate::IfaliasTag;

/// What the kernel has, as far as this host's side of the network is concerned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// All links of the host's namespace.
    pub links: Vec<Link>,
    /// Addresses of the bridge, IPv6 link-local ones left out.
    pub exposed: Vec<Cidr>,
    /// Whether the kernel gave the bridge an IPv6 address by itself.
    pub is_self_addressed: bool,
    /// What containers have inside, by the index of the host's end of their interface; those nobody
    /// could look into are left out.
    pub containers: BTreeMap<u32, Inside>,
    /// Interfaces that somebody deleted though their containers live: names of the host's ends, by the indices they
    /// had.
    pub lost: BTreeMap<u32, String>,
    /// Host ends of interfaces that are being set up or changed for a container just now: what they lack is on
    /// its way.
    pub changing: BTreeSet<String>,
    /// Our own firewall table.
    pub table: Rules,
    /// The foreign chains that forwarding through this host depends on.
    pub forwarding: Rules,
}

/// What a container has on its end of the interface.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inside {
    /// Its addresses, IPv6 link-local ones left out.
    pub addresses: Vec<Cidr>,
    /// The rules that keep other subnets' multicast out.
    pub guard: Rules,
    /// Whether it was there before us, and has not been seen with those since: they are not lost then, but yet to be made.
    pub is_adopted: bool,
    /// Whether its interface is up without the multicast route it was given.
    pub lacks_route: bool,
}

/// What became of firewall rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Rules {
    /// Nobody looked this time, or nobody could: it costs a process each.
    #[default]
    Unseen,
    /// They are what they should be.
    InPlace,
    /// They are gone, changed, or not yet made.
    Missing,
}

/// A network interface as the kernel describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// Interface index, unique in its namespace while the link exists.
    pub index: u32,
    /// Interface name.
    pub name: String,
    /// Whose interface it leads to, if it is the host's end of a container's.
    pub label: Option<IfaliasTag>,
    /// What made it.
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
    /// Hairpin mode, for bridge ports.
    pub hairpin: Option<bool>,
    /// Whether frames pass, for bridge ports; a port that has just come up does not forward yet.
    pub forwarding: Option<bool>,
    /// Index of the other end of a veth pair, in the namespace that holds it.
    pub peer_index: Option<u32>,
    /// Which namespace that is, as this one numbers them; absent if it is this one.
    pub peer_netns_id: Option<i32>,
    /// Largest segmentation-offload packet in bytes.
    pub gso_max_bytes: Option<u32>,
    /// Multicast snooping, for bridges.
    pub multicast_snooping: Option<bool>,
}

impl Link {
    /// Whether this and another link, of another namespace, are the ends of one pair. Numbers of links and of
    /// namespaces are used again, so one that was found by its number alone may be another by now, or the
    /// pair may have been moved.
    pub fn is_paired_with(&self, other: &Self) -> bool {
        let is_pair = self.kind == LinkKind::Veth && other.kind == LinkKind::Veth;
        let ends = (self.peer_index, other.peer_index);
        is_pair && ends == (Some(other.index), Some(self.index))
    }
}

/// The kinds of link Weft tells apart.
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
    /// Anything else, by the kernel's word for it.
    Other(String),
}

impl LinkKind {
    /// The kernel's word for the kind.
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
