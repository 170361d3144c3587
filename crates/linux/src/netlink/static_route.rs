//! Routes that a container runtime asks for, with the attributes that CNI can express.

use std::net::IpAddr;

use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::route::{
    RouteAttribute, RouteHeader, RouteMessage, RouteMetric, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use wire::Cidr;

use super::policy_routing::DefaultRoute;
use super::route::{MAIN_TABLE, message_for, route_in_any_table};
use super::{Family, Link, LinkError, Netlink, Route};

/// A route through a container's interface. The kernel's default applies to each absent attribute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StaticRoute {
    /// The destination prefix; length 0 is the default route.
    pub destination: Cidr,
    /// The next hop; absent if the destination is on the link.
    pub gateway: Option<IpAddr>,
    /// The metric. The route with the lowest one is used.
    pub metric: Option<u32>,
    /// The path MTU.
    pub mtu_bytes: Option<u32>,
    /// The MSS that TCP advertises.
    pub advmss_bytes: Option<u32>,
    /// The routing table.
    pub table: Option<u32>,
    /// The scope, as in `rtnetlink(7)`.
    pub scope: Option<u8>,
}

impl StaticRoute {
    /// Returns a route without further attributes.
    pub const fn new(destination: Cidr, gateway: Option<IpAddr>) -> Self {
        Self {
            destination,
            gateway,
            metric: None,
            mtu_bytes: None,
            advmss_bytes: None,
            table: None,
            scope: None,
        }
    }
}

impl Netlink {
    /// Adds routes through a link that has these addresses. Routes that exist are left alone, and the routes of other
    /// interfaces to the same destinations keep their precedence. IPv6 routes are left out without an IPv6 address.
    pub(crate) fn add_static_routes(
        &mut self,
        link: &Link,
        addresses: &[Cidr],
        routes: &[StaticRoute],
    ) -> Result<(), LinkError> {
        let has_ipv6 = addresses.iter().any(Cidr::is_ipv6);
        for route in routes
            .iter()
            .filter(|route| has_ipv6 || !route.destination.is_ipv6())
        {
            // The kernel accepts only a gateway that it knows to be on the link.
            let is_off_link = |ip: &IpAddr| !addresses.iter().any(|cidr| cidr.contains(*ip));
            let host = route.gateway.filter(IpAddr::is_ipv4).filter(is_off_link);
            if let Some(host) = host.and_then(|ip| Cidr::new(ip, 32)) {
                self.append(link, &StaticRoute::new(host, None))?;
            }
            let metric = self.metric_for(link, route)?;
            self.append(link, &StaticRoute { metric, ..*route })?;
        }
        Ok(())
    }

    /// Returns a route's metric, or for an IPv4 default route the next one that no other link has. The kernel takes turns between
    /// equal default routes, and then sends packets from one interface's address over another.
    fn metric_for(&mut self, link: &Link, route: &StaticRoute) -> Result<Option<u32>, LinkError> {
        let destination = route.destination;
        if destination.prefix_len() > 0 || destination.is_ipv6() || route.table.is_some() {
            return Ok(route.metric);
        }

        let defaults = self.default_routes(Family::Ipv4, MAIN_TABLE)?;
        let is_own = |other: &&DefaultRoute| other.link_index == link.index;
        let wanted = route.metric.unwrap_or(0);
        let added = defaults
            .iter()
            .filter(is_own)
            .find(|own| own.gateway == route.gateway && own.metric >= wanted);
        let is_free = |metric: &u32| {
            defaults
                .iter()
                .all(|other| is_own(&other) || other.metric != *metric)
        };
        Ok(added
            .map(|own| own.metric)
            .or_else(|| (wanted..=u32::MAX).find(is_free)))
    }

    fn append(&mut self, link: &Link, route: &StaticRoute) -> Result<(), LinkError> {
        let mut message = message_for(link, route.destination, route.gateway);
        if let Some(scope) = route.scope {
            message.header.scope = RouteScope::from(scope);
        }
        if let Some(table) = route.table {
            message.header.table = RouteHeader::RT_TABLE_UNSPEC;
            message.attributes.push(RouteAttribute::Table(table));
        }
        if let Some(metric) = route.metric {
            message.attributes.push(RouteAttribute::Priority(metric));
        }
        let mut metrics = Vec::new();
        metrics.extend(route.mtu_bytes.map(RouteMetric::Mtu));
        metrics.extend(route.advmss_bytes.map(RouteMetric::AdvMss));
        if !metrics.is_empty() {
            message.attributes.push(RouteAttribute::Metrics(metrics));
        }

        let name = format!("route {} on {}", route.destination, link.name);
        let message = RouteNetlinkMessage::NewRoute(message);
        // An IPv6 route that is appended to one with the same metric would share that route's traffic (ECMP).
        let if_exists = if route.destination.is_ipv6() {
            NLM_F_EXCL
        } else {
            NLM_F_APPEND
        };
        match self.act(message, NLM_F_CREATE | if_exists, "add", &name) {
            Err(LinkError::Exists(_)) => Ok(()),
            added => added,
        }
    }

    /// Deletes one route that leads to a destination on a link, whatever its metric.
    pub(crate) fn delete_route(&mut self, link: &Link, destination: Cidr) -> Result<(), LinkError> {
        let mut message = message_for(link, destination, None);
        message.header.protocol = RouteProtocol::Unspec;
        message.header.scope = RouteScope::Nowhere;
        let name = format!("route {destination} on {}", link.name);
        self.act(RouteNetlinkMessage::DelRoute(message), 0, "delete", &name)
    }

    /// Lists the unicast routes of all tables, for one address family.
    pub(crate) fn routes_of_all_tables(&mut self, is_ipv6: bool) -> Result<Vec<Route>, LinkError> {
        let mut query = RouteMessage::default();
        query.header.address_family = if is_ipv6 {
            AddressFamily::Inet6
        } else {
            AddressFamily::Inet
        };
        let query = RouteNetlinkMessage::GetRoute(query);
        self.dump(&query, "list routes", |reply| {
            route_in_any_table(&reply, RouteType::Unicast)
        })
    }
}
