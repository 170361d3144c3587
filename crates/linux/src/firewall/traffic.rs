//! The traffic that Weft needs a firewall to pass.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use host::firewall::Hook;
use host::{Desired, Observed};
use wire::Cidr;

/// The daemon's settings that determine which traffic other programs' firewalls must let through.
#[derive(Clone, Copy, Debug, Default)]
pub struct TrafficSettings {
    /// Where Weft's DNS server listens, if it is on. An unspecified IP address means the host's addresses on the
    /// bridges.
    pub dns: Option<SocketAddr>,
    /// The subnet that containers get their addresses from by default.
    pub subnet: Option<Cidr>,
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
}

impl Flow {
    pub(super) const fn hook(self) -> Hook {
        match self {
            Self::Dns(..) => Hook::Input,
            Self::Across | Self::Inbound(_) | Self::Outbound | Self::Replies => Hook::Forward,
        }
    }
}

/// The way from the containers on a bridge to the DNS server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DnsPath {
    pub(super) bridge: String,
    pub(super) index: u32,
    /// The bridge's IPv4 subnet.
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
}

impl RequiredTraffic {
    /// Derives the required traffic from the host's desired and observed state. `bridges` names the bridges that have
    /// containers, and `addresses` are the host's, by interface index.
    pub(crate) fn new(
        (desired, observed): (&Desired, &Observed),
        services: TrafficSettings,
        (docker_bridge, bridges): (Option<&str>, &BTreeSet<String>),
        addresses: &[(u32, Cidr)],
    ) -> Self {
        let own = &desired.bridge.name;
        let address_of = |name: &str| {
            let link = observed.links.iter().find(|link| link.name == name)?;
            addresses
                .iter()
                .find(|(index, cidr)| *index == link.index && cidr.address().is_ipv4())
        };
        let dns = bridges.iter().filter_map(|bridge| {
            let (&(index, address), mut server) = address_of(bridge).zip(services.dns)?;
            if server.ip().is_unspecified() {
                let on = if bridge == own { own } else { docker_bridge? };
                server.set_ip(address_of(on)?.1.address());
            }
            let (bridge, subnet) = (bridge.clone(), address.network());
            (!server.ip().is_loopback()).then_some(DnsPath {
                bridge,
                index,
                subnet,
                server,
            })
        });
        let in_use = observed
            .containers
            .values()
            .flat_map(|inside| &inside.addresses);
        let in_use = in_use
            .filter(|cidr| !matches!(cidr.address(), IpAddr::V6(ip) if ip.is_unicast_link_local()));
        let subnets = [Version::V4, Version::V6]
            .into_iter()
            .filter_map(|version| {
                let mut all = in_use.clone().chain(&services.subnet);
                all.find(|cidr| Version::of(cidr.address()) == version)
            });
        let on_bridge = desired.exposed.keys().chain(&observed.exposed);
        Self {
            bridge: own.clone(),
            dns: dns.collect(),
            subnets: subnets.map(Cidr::network).collect(),
            exposed: desired.exposed.keys().map(Cidr::network).collect(),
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

    /// Returns the rules that a closed firewall needs.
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
        let forwarded = across.into_iter().chain(inbound).chain(routed);
        let forwarded = forwarded.map(|(version, flow)| Opening {
            bridge: self.bridge.clone(),
            version,
            flow,
        });
        let dns = self
            .dns
            .iter()
            .flat_map(|path| Transport::ALL.map(|transport| path.opening(transport)));
        forwarded.chain(dns).collect()
    }
}

impl DnsPath {
    pub(super) fn opening(&self, transport: Transport) -> Opening {
        Opening {
            bridge: self.bridge.clone(),
            version: Version::of(self.server.ip()),
            flow: Flow::Dns(self.server, transport),
        }
    }
}
