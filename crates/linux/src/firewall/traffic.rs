//! The traffic that Weft needs a firewall to pass.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use host::firewall::Hook;
use host::{Desired, Observed};
use wire::{Cidr, Ipv6Prefix};

use crate::datapath::wireguard::NAME as WIREGUARD;

/// The ICMPv6 types of neighbour solicitations and advertisements.
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;

/// The daemon's settings that determine which traffic other programs' firewalls must let through.
#[derive(Clone, Copy, Debug, Default)]
pub struct TrafficSettings {
    /// Where Weft's DNS server listens, if it is on. An unspecified IP address means the host's addresses on the
    /// bridges.
    pub dns: Option<SocketAddr>,
    /// Whether the operator chose that address, so that an unspecified one means every address of the host.
    pub is_dns_address_fixed: bool,
    /// The subnet that containers get their addresses from by default.
    pub subnet: Option<Cidr>,
    /// The UDP port of the VXLAN packets inside WireGuard.
    pub vxlan_port: u16,
}

/// An IP version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Version {
    V4,
    V6,
}

impl Version {
    pub(super) const fn of(address: IpAddr) -> Self {
        if address.is_ipv4() {
            Self::V4
        } else {
            Self::V6
        }
    }
}

/// A transport protocol, by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    Udp = 17,
    Tcp = 6,
}

impl Transport {
    pub(super) const ALL: [Self; 2] = [Self::Udp, Self::Tcp];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Udp => "udp",
            Self::Tcp => "tcp",
        }
    }
}

/// The packets that one of Weft's rules accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Opening {
    /// The bridge, or the WireGuard interface.
    pub(super) bridge: String,
    pub(super) version: Version,
    pub(super) flow: Flow,
}

/// How packets pass a bridge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flow {
    /// From one port to another.
    Across,
    /// Routed to an exposed subnet.
    Inbound(Cidr),
    /// Routed from containers.
    Outbound,
    /// Routed to containers, as part of a known connection.
    Replies,
    /// To the DNS server.
    Dns(SocketAddr, Transport),
    /// To the host: the neighbour discovery messages of this ICMPv6 type. Unlike ARP, they pass the input chain.
    NeighbourDiscovery(u8),
    /// To the host: the VXLAN packets for this port that the kernel's WireGuard has decrypted. Their source is a tunnel address,
    /// which a rule for the peers' own addresses does not cover.
    Decrypted(u16),
}

impl Flow {
    pub(super) const fn hook(self) -> Hook {
        match self {
            Self::Dns(..) | Self::NeighbourDiscovery(_) | Self::Decrypted(_) => Hook::Input,
            Self::Across | Self::Inbound(_) | Self::Outbound | Self::Replies => Hook::Forward,
        }
    }
}

/// The path from the containers on a bridge to the DNS server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DnsPath {
    pub(super) bridge: String,
    pub(super) index: u32,
    /// The bridge's subnet.
    pub(super) subnet: Cidr,
    pub(super) server: SocketAddr,
}

/// The traffic that this host's firewalls must let through: between containers, to and from exposed subnets, and to
/// Weft's DNS server.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequiredTraffic {
    pub(super) bridge: String,
    pub(super) dns: Vec<DnsPath>,
    /// A subnet of containers for each IP version that has one.
    subnets: Vec<Cidr>,
    exposed: BTreeSet<Cidr>,
    /// The IP versions for which the bridge has an address.
    routed: BTreeSet<Version>,
    /// Whether the bridge has an address from the containers' IPv6 prefix.
    has_derived_address: bool,
    /// The port of the VXLAN packets inside the kernel's WireGuard, if that is in use.
    decrypted_port: Option<u16>,
}

/// Returns one subnet for each IP version. A subnet that a container uses is preferred to the configured one.
fn container_subnets(
    observed: &Observed,
    configured: Option<Cidr>,
    prefix: Option<Ipv6Prefix>,
) -> Vec<Cidr> {
    let in_use = observed
        .containers
        .values()
        .flat_map(|inside| &inside.addresses)
        .filter(|cidr| !cidr.is_link_local());
    let derived = match (prefix, configured.and_then(Cidr::ipv4)) {
        (Some(prefix), Some(subnet)) => Some(prefix.cidr(subnet)),
        _ => None,
    };

    let mut subnets = Vec::new();
    for version in [Version::V4, Version::V6] {
        let mut candidates = in_use.clone().chain(&configured).chain(&derived);
        if let Some(cidr) = candidates.find(|cidr| Version::of(cidr.address()) == version) {
            subnets.push(cidr.network());
        }
    }
    subnets
}

impl RequiredTraffic {
    /// Derives the required traffic from the host's desired and observed state. `bridges` names the bridges that have
    /// containers, and `addresses` are the host's, by interface index.
    pub(crate) fn new(
        (desired, observed): (&Desired, &Observed),
        (settings, prefix): (TrafficSettings, Option<Ipv6Prefix>),
        (docker_bridge, bridges): (Option<&str>, &BTreeSet<String>),
        addresses: &[(u32, Cidr)],
    ) -> Self {
        let own_bridge = &desired.bridge.name;
        let address_of = |name: &str| {
            let link = observed.links.iter().find(|link| link.name == name)?;
            addresses
                .iter()
                .find(|(index, cidr)| *index == link.index && cidr.address().is_ipv4())
        };

        let dns = bridges.iter().filter_map(|bridge| {
            let &(index, address) = address_of(bridge)?;
            let mut server = settings.dns?;
            if server.ip().is_unspecified() {
                let server_bridge = if bridge == own_bridge {
                    own_bridge
                } else {
                    docker_bridge?
                };
                server.set_ip(address_of(server_bridge)?.1.address());
            }
            let bridge = bridge.clone();
            let subnet = address.network();
            (!server.ip().is_loopback()).then_some(DnsPath {
                bridge,
                index,
                subnet,
                server,
            })
        });
        let mut dns = Vec::from_iter(dns);

        let own_path = dns.iter().find(|path| path.bridge == *own_bridge);
        let derived = own_path.and_then(|path| path.derived(prefix?, desired));
        // A container whose gateway is this host can also send queries to the address on Docker's bridge.
        let docker_address = docker_bridge.and_then(address_of);
        let on_docker_bridge = own_path.and_then(|path| {
            let (_, address) = docker_address?;
            Some(DnsPath {
                server: SocketAddr::new(address.address(), path.server.port()),
                ..path.clone()
            })
        });

        if settings
            .dns
            .is_some_and(|server| server.ip().is_unspecified())
        {
            dns.extend(derived.into_iter().chain(on_docker_bridge));
        }

        let exposed = desired.exposed.keys().filter(|cidr| !cidr.is_link_local());
        let on_bridge = exposed
            .clone()
            .chain(observed.exposed.iter().filter(|cidr| !cidr.is_link_local()));
        let has_wireguard = observed.links.iter().any(|link| link.name == WIREGUARD);

        Self {
            decrypted_port: has_wireguard.then_some(settings.vxlan_port),
            bridge: own_bridge.clone(),
            dns,
            subnets: container_subnets(observed, settings.subnet, prefix),
            exposed: exposed.map(Cidr::network).collect(),
            has_derived_address: desired.exposed.keys().any(Cidr::is_link_local),
            routed: on_bridge.map(|cidr| Version::of(cidr.address())).collect(),
        }
    }

    /// Returns a subnet that containers use.
    pub(super) fn subnet(&self, version: Version) -> Option<Cidr> {
        self.subnets
            .iter()
            .copied()
            .find(|subnet| Version::of(subnet.address()) == version)
    }

    /// Returns the accept rules that Weft needs in a firewall that drops by default.
    pub(super) fn openings(&self) -> Vec<Opening> {
        let across = [Version::V4, Version::V6].map(|version| (version, Flow::Across));
        let inbound = self
            .exposed
            .iter()
            .map(|subnet| (Version::of(subnet.address()), Flow::Inbound(*subnet)));
        let routed = self
            .routed
            .iter()
            .flat_map(|version| [(*version, Flow::Outbound), (*version, Flow::Replies)]);
        let discovery =
            [SOLICITATION, ADVERTISEMENT].map(|kind| (Version::V6, Flow::NeighbourDiscovery(kind)));
        let discovery = discovery.into_iter().filter(|_| self.has_derived_address);
        let on_bridge = across
            .into_iter()
            .chain(inbound)
            .chain(routed)
            .chain(discovery);
        let on_bridge = on_bridge.map(|(version, flow)| Opening {
            bridge: self.bridge.clone(),
            version,
            flow,
        });

        let dns = self
            .dns
            .iter()
            .flat_map(|path| Transport::ALL.map(|transport| path.opening(transport)));
        let decrypted = self.decrypted_port.map(|port| Opening {
            bridge: WIREGUARD.to_owned(),
            version: Version::V4,
            flow: Flow::Decrypted(port),
        });
        on_bridge.chain(dns).chain(decrypted).collect()
    }
}

impl DnsPath {
    /// Returns the same path over IPv6, if the bridge has that address.
    fn derived(&self, prefix: Ipv6Prefix, desired: &Desired) -> Option<Self> {
        let server = IpAddr::V6(prefix.address(wire::embedded_ipv4(self.server.ip())));
        let own = desired
            .exposed
            .keys()
            .find(|cidr| cidr.address() == server)?;
        Some(Self {
            subnet: own.network(),
            server: SocketAddr::new(server, self.server.port()),
            ..self.clone()
        })
    }

    pub(super) fn opening(&self, transport: Transport) -> Opening {
        Opening {
            bridge: self.bridge.clone(),
            version: Version::of(self.server.ip()),
            flow: Flow::Dns(self.server, transport),
        }
    }
}
