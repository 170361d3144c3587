//! Lists, looks up, adds and removes routes of the main table (`rtnetlink(7)`).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use netlink_packet_core::{
    NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteMetric,
    RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use wire::Cidr;

use super::{Link, LinkError, Netlink};

/// The table that `ip route` shows.
pub(crate) const MAIN_TABLE: u8 = RouteHeader::RT_TABLE_MAIN;
/// The metric of the route that the kernel adds with an IPv6 address.
const IPV6_PREFIX_METRIC: u32 = 256;

/// What an unreachable route of Weft's is for. The value is its metric, which ranks it after all usual routes and identifies it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum Unreachable {
    /// It keeps the packets for a tunnel from leaving in clear.
    Tunnel = u32::from_be_bytes(*b"weft"),
    /// It shows other programs that a subnet is in use.
    Reserved,
}

/// An IP version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// IPv4.
    Ipv4,
    /// IPv6.
    Ipv6,
}

impl Family {
    /// Both versions.
    pub const ALL: [Self; 2] = [Self::Ipv4, Self::Ipv6];

    /// Returns the version of an address.
    pub const fn of(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(_) => Self::Ipv4,
            IpAddr::V6(_) => Self::Ipv6,
        }
    }
}

/// A unicast route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The destination prefix; length 0 is the default route.
    pub destination: Cidr,
    /// Next hop; absent for directly connected networks.
    pub gateway: Option<IpAddr>,
    /// Index of the interface it leaves by.
    pub out_index: Option<u32>,
    /// Whether the route comes from an IPv6 router advertisement instead of local configuration.
    pub is_from_ra: bool,
}

impl Netlink {
    /// Returns the unicast routes of the main table, of both families.
    pub fn routes(&mut self) -> Result<Vec<Route>, LinkError> {
        let mut routes = Vec::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let is_of_family = |route: &Route| self::family(route.destination.address()) == family;
            routes.extend(
                self.routes_in(MAIN_TABLE, family, RouteType::Unicast, |reply| {
                    route_of(&reply, RouteType::Unicast).filter(is_of_family)
                })?,
            );
        }
        Ok(routes)
    }

    /// Returns the main table's route that packets to `ip` take. If the lookup ends elsewhere, as for one of the host's
    /// own addresses, returns all of the main table's routes that contain `ip`.
    pub(crate) fn routes_to(&mut self, ip: IpAddr) -> Result<Vec<Route>, LinkError> {
        let mut query = lookup(ip);
        query.header.flags = RouteFlags::FibMatch;
        let reply = match self.get(RouteNetlinkMessage::GetRoute(query), "find a route", "") {
            Err(LinkError::Refused { .. }) => return Ok(Vec::new()),
            reply => reply?,
        };

        Ok(match route_of(&reply, RouteType::Unicast) {
            Some(route) => vec![route],
            None => self
                .routes()?
                .into_iter()
                .filter(|route| route.destination.contains(ip))
                .collect(),
        })
    }

    /// Lists one table's routes of one type. A router can have a million routes in other tables.
    pub(super) fn routes_in<T>(
        &mut self,
        table: u8,
        family: AddressFamily,
        kind: RouteType,
        read: impl Fn(RouteNetlinkMessage) -> Option<T>,
    ) -> Result<Vec<T>, LinkError> {
        let mut query = RouteMessage::default();
        query.header.address_family = family;
        query.header.table = table;
        query.header.kind = kind;
        match self.dump_matching(&RouteNetlinkMessage::GetRoute(query), "list routes", read) {
            // The kernel creates a table with its first route.
            Err(error) if error.errno() == Some(libc::ENOENT) => Ok(Vec::new()),
            found => found,
        }
    }

    /// Returns whether a default route, or another route to the internet through a gateway, leaves by this interface.
    /// Routes from router advertisements do not count, because containers can send those. It looks up arbitrary public
    /// addresses, which costs the same with any number of routes.
    pub(crate) fn has_default_route(&mut self, index: u32) -> bool {
        let public: [IpAddr; 2] = [
            Ipv4Addr::new(1, 2, 3, 4).into(),
            Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 1).into(),
        ];
        public.into_iter().any(|ip| {
            let mut query = lookup(ip);
            query.header.flags = RouteFlags::FibMatch;
            query.attributes.push(RouteAttribute::Oif(index));
            let reply = self.get(
                RouteNetlinkMessage::GetRoute(query),
                "find the default route",
                "",
            );

            reply
                .ok()
                .and_then(|reply| route_of(&reply, RouteType::Unicast))
                .is_some_and(|route| {
                    let leads_away = route.destination.prefix_len() == 0 || route.gateway.is_some();
                    leads_away && route.out_index == Some(index) && !route.is_from_ra
                })
        })
    }

    /// Adds a route through a link, directly connected or by a gateway; `false` if it exists.
    pub fn add_route(
        &mut self,
        link: &Link,
        destination: Cidr,
        gateway: Option<IpAddr>,
    ) -> Result<bool, LinkError> {
        let message = RouteNetlinkMessage::NewRoute(message_for(link, destination, gateway));
        let name = format!("route {destination} on {}", link.name);
        match self.act(message, NLM_F_CREATE | NLM_F_EXCL, "add", &name) {
            Ok(()) => Ok(true),
            Err(LinkError::Exists(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Replaces the route that the kernel has added with the link's address `own` by one with an MTU.
    pub(crate) fn replace_prefix_route(
        &mut self,
        link: &Link,
        destination: Cidr,
        own: IpAddr,
        mtu_bytes: u32,
    ) -> Result<(), LinkError> {
        let mut message = message_for(link, destination, None);
        message.header.protocol = RouteProtocol::Kernel;
        message.attributes.extend([
            RouteAttribute::Metrics(vec![RouteMetric::Mtu(mtu_bytes)]),
            match own {
                IpAddr::V4(_) => RouteAttribute::PrefSource(address(own)),
                IpAddr::V6(_) => RouteAttribute::Priority(IPV6_PREFIX_METRIC),
            },
        ]);
        let name = format!("route {destination} on {}", link.name);
        self.act(
            RouteNetlinkMessage::NewRoute(message),
            NLM_F_CREATE | NLM_F_REPLACE,
            "change",
            &name,
        )
    }

    /// Adds a route of type `unreachable` with a high metric, so that it applies only while no other route has the same
    /// prefix. Returns `false` if it exists.
    pub(crate) fn add_unreachable_route(
        &mut self,
        purpose: Unreachable,
        destination: Cidr,
    ) -> Result<bool, LinkError> {
        let message = RouteNetlinkMessage::NewRoute(unreachable_route(purpose, destination));
        let name = format!("unreachable route {destination}");
        match self.act(message, NLM_F_CREATE | NLM_F_EXCL, "add", &name) {
            Ok(()) => Ok(true),
            Err(LinkError::Exists(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns the destinations of the unreachable routes that any Weft daemon has added.
    pub(crate) fn unreachable_routes(
        &mut self,
        purpose: Unreachable,
    ) -> Result<Vec<Cidr>, LinkError> {
        self.routes_in(
            MAIN_TABLE,
            AddressFamily::Inet,
            RouteType::Unreachable,
            |reply| {
                let RouteNetlinkMessage::NewRoute(message) = &reply else {
                    return None;
                };
                let is_ours = message
                    .attributes
                    .contains(&RouteAttribute::Priority(purpose as u32));
                let route = route_of(&reply, RouteType::Unreachable).filter(|_| is_ours)?;
                Some(route.destination)
            },
        )
    }

    /// Removes an unreachable route that Weft added.
    pub(crate) fn delete_unreachable_route(
        &mut self,
        purpose: Unreachable,
        destination: Cidr,
    ) -> Result<(), LinkError> {
        let name = format!("unreachable route {destination}");
        self.act(
            RouteNetlinkMessage::DelRoute(unreachable_route(purpose, destination)),
            0,
            "delete",
            &name,
        )
    }

    /// Returns the index of the outgoing interface for an address, or `None` if there is no route.
    pub fn egress_to(&mut self, ip: IpAddr) -> Result<Option<u32>, LinkError> {
        self.egress_of(lookup(ip), ip)
    }

    /// Like [`egress_to`](Self::egress_to) for a TCP connection, which policy routing may divert by its source or
    /// ports.
    pub fn egress_between(
        &mut self,
        source: Option<SocketAddr>,
        destination: SocketAddr,
    ) -> Result<Option<u32>, LinkError> {
        let mut query = lookup(destination.ip());
        query.attributes.extend([
            RouteAttribute::IpProtocol(netlink_packet_core::IpProtocol::Tcp),
            RouteAttribute::Dport(destination.port()),
        ]);
        if let Some(source) = source {
            query.header.source_prefix_length = query.header.destination_prefix_length;
            query.attributes.extend([
                RouteAttribute::Source(address(source.ip())),
                RouteAttribute::Sport(source.port()),
            ]);
        }
        self.egress_of(query, destination.ip())
    }

    fn egress_of(&mut self, query: RouteMessage, ip: IpAddr) -> Result<Option<u32>, LinkError> {
        let query = RouteNetlinkMessage::GetRoute(query);
        let reply = match self.get(query, "find the route to", &ip.to_string()) {
            Ok(reply) => reply,
            Err(LinkError::Refused { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        let RouteNetlinkMessage::NewRoute(route) = reply else {
            return Ok(None);
        };

        let mut found = None;
        for attribute in &route.attributes {
            if let RouteAttribute::Oif(index) = attribute {
                found = Some(*index);
            }
        }
        Ok(found)
    }

    /// Returns whether a route to exactly this destination leaves by the link.
    pub fn has_route(&mut self, link: &Link, destination: Cidr) -> Result<bool, LinkError> {
        let wanted =
            |route: &Route| route.destination == destination && route.out_index == Some(link.index);
        Ok(self.routes()?.iter().any(wanted))
    }
}

/// Returns whether a notification is unreadable, or adds a route whose destination satisfies `is_relevant`.
pub(super) fn may_add(notification: &[u8], is_relevant: impl Fn(Cidr) -> bool) -> bool {
    let Ok(NetlinkPayload::InnerMessage(message)) =
        NetlinkMessage::deserialize(notification).map(|message| message.payload)
    else {
        return true;
    };
    route_of(&message, RouteType::Unicast).is_some_and(|route| is_relevant(route.destination))
}

pub(super) fn lookup(ip: IpAddr) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family(ip);
    message.header.destination_prefix_length = if ip.is_ipv4() { 32 } else { 128 };
    message
        .attributes
        .push(RouteAttribute::Destination(address(ip)));
    message
}

pub(super) fn address(ip: IpAddr) -> RouteAddress {
    match ip {
        IpAddr::V4(ip) => RouteAddress::Inet(ip),
        IpAddr::V6(ip) => RouteAddress::Inet6(ip),
    }
}

pub(super) fn family(ip: IpAddr) -> AddressFamily {
    match ip {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    }
}

pub(super) fn message_for(link: &Link, destination: Cidr, gateway: Option<IpAddr>) -> RouteMessage {
    let mut message = message_to(destination, RouteType::Unicast);
    if gateway.is_none() {
        message.header.scope = RouteScope::Link;
    }
    message.attributes.push(RouteAttribute::Oif(link.index));
    message
        .attributes
        .extend(gateway.map(|ip| RouteAttribute::Gateway(address(ip))));
    message
}

fn unreachable_route(purpose: Unreachable, destination: Cidr) -> RouteMessage {
    let mut message = message_to(destination, RouteType::Unreachable);
    if purpose == Unreachable::Reserved {
        // Docker considers only routes of this scope.
        message.header.scope = RouteScope::Link;
    }
    message
        .attributes
        .push(RouteAttribute::Priority(purpose as u32));
    message
}

pub(super) fn message_to(destination: Cidr, kind: RouteType) -> RouteMessage {
    let destination = destination.network();
    let mut message = RouteMessage::default();
    message.header.address_family = family(destination.address());
    message.header.destination_prefix_length = destination.prefix_len();
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    message.header.protocol = RouteProtocol::Boot;
    message.header.scope = RouteScope::Universe;
    message.header.kind = kind;
    if destination.prefix_len() > 0 {
        message
            .attributes
            .push(RouteAttribute::Destination(address(destination.address())));
    }
    message
}

fn route_of(message: &RouteNetlinkMessage, kind: RouteType) -> Option<Route> {
    let is_in_main = matches!(message, RouteNetlinkMessage::NewRoute(route)
        if route.header.table == RouteHeader::RT_TABLE_MAIN);
    route_in_any_table(message, kind).filter(|_| is_in_main)
}

pub(super) fn route_in_any_table(message: &RouteNetlinkMessage, kind: RouteType) -> Option<Route> {
    let RouteNetlinkMessage::NewRoute(message) = message else {
        return None;
    };
    if message.header.kind != kind {
        return None;
    }

    let any: IpAddr = if message.header.address_family == AddressFamily::Inet {
        Ipv4Addr::UNSPECIFIED.into()
    } else if message.header.address_family == AddressFamily::Inet6 {
        Ipv6Addr::UNSPECIFIED.into()
    } else {
        return None;
    };

    let mut destination = any;
    let mut gateway = None;
    let mut out_index = None;
    for attribute in &message.attributes {
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "an open set, read selectively"
        )]
        match attribute {
            RouteAttribute::Destination(address) => destination = ip_of(address)?,
            RouteAttribute::Gateway(address) => gateway = ip_of(address),
            RouteAttribute::Oif(index) => out_index = Some(*index),
            _ => {}
        }
    }

    let destination = Cidr::new(destination, message.header.destination_prefix_length)?;
    Some(Route {
        destination,
        gateway,
        out_index,
        is_from_ra: message.header.protocol == RouteProtocol::Ra,
    })
}

pub(super) fn ip_of(address: &RouteAddress) -> Option<IpAddr> {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "only IP routes are of interest"
    )]
    match address {
        RouteAddress::Inet(ip) => Some((*ip).into()),
        RouteAddress::Inet6(ip) => Some((*ip).into()),
        _ => None,
    }
}
