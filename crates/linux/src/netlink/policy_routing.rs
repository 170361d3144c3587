//! Default routes in any table, and the rules that select a table (`ip-rule(8)`).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use netlink_packet_core::{IpProtocol, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::route::{
    RouteAttribute, RouteMessage, RouteMetric, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage, RulePortRange};
use wire::Cidr;

use super::route::{MAIN_TABLE, address, family, message_to, route_in_any_table};
use super::{Family, LinkError, Netlink};

/// A default route that a program has added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DefaultRoute {
    pub(crate) family: Family,
    pub(crate) table: u8,
    pub(crate) link_index: u32,
    pub(crate) gateway: Option<IpAddr>,
    pub(crate) metric: u32,
}

/// The packets to which a routing rule applies.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Selector {
    /// Those for which the table has a route other than a default one.
    NotByDefault,
    /// Those whose mark has this bit.
    Mark(u32),
    /// Those from this subnet.
    Source(Cidr),
    /// Those to this subnet.
    Destination(Cidr),
    /// The datagrams of local UDP sockets with a port from the first to the second. With IPv4, only while they have no source
    /// address yet.
    UdpSockets(u16, u16),
}

/// The kernel's routes through one link, as they can be added again.
pub(crate) struct SavedRoutes(Vec<RouteMessage>);

impl Netlink {
    /// Returns the default routes of a table, except those from router advertisements.
    pub(crate) fn default_routes(
        &mut self,
        family: Family,
        table: u8,
    ) -> Result<Vec<DefaultRoute>, LinkError> {
        self.table_routes(family, table, |reply| {
            let route = route_in_any_table(&reply, RouteType::Unicast)?;
            let RouteNetlinkMessage::NewRoute(message) = reply else {
                return None;
            };
            let metric = message.attributes.iter().find_map(|attribute| {
                if let RouteAttribute::Priority(metric) = attribute {
                    Some(*metric)
                } else {
                    None
                }
            });
            (route.destination == everything(family) && !route.is_from_ra).then_some(DefaultRoute {
                family,
                table,
                link_index: route.out_index?,
                gateway: route.gateway,
                metric: metric.unwrap_or(0),
            })
        })
    }

    /// Adds a default route, in place of the one that has its table and metric.
    pub(crate) fn set_default_route(
        &mut self,
        route: DefaultRoute,
        mtu_bytes: Option<u32>,
    ) -> Result<(), LinkError> {
        let mut message = route.message();
        let limit = mtu_bytes.map(|bytes| RouteAttribute::Metrics(vec![RouteMetric::Mtu(bytes)]));
        message.attributes.extend(limit);
        let message = RouteNetlinkMessage::NewRoute(message);
        self.act(
            message,
            NLM_F_CREATE | NLM_F_REPLACE,
            "add",
            "default route",
        )
    }

    /// Deletes a default route.
    pub(crate) fn delete_default_route(&mut self, route: DefaultRoute) -> Result<(), LinkError> {
        let mut message = route.message();
        message.header.protocol = RouteProtocol::Unspec;
        message.header.scope = RouteScope::Nowhere;
        let message = RouteNetlinkMessage::DelRoute(message);
        self.act(message, 0, "delete", "default route")
    }

    /// Returns the routes that programs have added to the main table for a link. The kernel deletes them when it goes down.
    pub(crate) fn save_routes(&mut self, link_index: u32) -> Result<SavedRoutes, LinkError> {
        let mut saved = Vec::new();
        for family in Family::ALL {
            saved.extend(self.table_routes(family, MAIN_TABLE, |reply| {
                let RouteNetlinkMessage::NewRoute(message) = reply else {
                    return None;
                };
                let is_of_link = message
                    .attributes
                    .contains(&RouteAttribute::Oif(link_index));
                (is_of_link && message.header.protocol == RouteProtocol::Boot).then_some(message)
            })?);
        }
        Ok(SavedRoutes(saved))
    }

    /// Adds routes again.
    pub(crate) fn restore_routes(&mut self, saved: SavedRoutes) -> Result<(), LinkError> {
        for mut message in saved.0 {
            // The kernel reports the state of the link in the flags, and refuses them in a request.
            message.header.flags = Default::default();
            self.add_if_missing(RouteNetlinkMessage::NewRoute(message), "route")?;
        }
        Ok(())
    }

    /// Adds a rule that sends the selected packets to a table, unless it exists.
    pub(crate) fn add_rule(
        &mut self,
        family: Family,
        priority: u32,
        selector: Selector,
        table: u8,
    ) -> Result<(), LinkError> {
        let mut message = rule_message(family, priority);
        message.header.action = RuleAction::ToTable;
        message.header.table = table;
        let attributes = &mut message.attributes;
        match selector {
            Selector::NotByDefault => attributes.push(RuleAttribute::SuppressPrefixLen(0)),
            Selector::Mark(bit) => {
                attributes.extend([RuleAttribute::FwMark(bit), RuleAttribute::FwMask(bit)]);
            }
            Selector::Source(subnet) => {
                message.header.src_len = subnet.prefix_len();
                attributes.push(RuleAttribute::Source(subnet.address()));
            }
            Selector::Destination(subnet) => {
                message.header.dst_len = subnet.prefix_len();
                attributes.push(RuleAttribute::Destination(subnet.address()));
            }
            Selector::UdpSockets(first, last) => {
                // The kernel refuses the highest port in a rule.
                let [first, last] = [first, last].map(|port| port.min(u16::MAX - 1));
                attributes.extend([
                    RuleAttribute::IifName("lo".to_owned()),
                    RuleAttribute::IpProtocol(IpProtocol::Udp),
                    RuleAttribute::SourcePortRange(RulePortRange::new(first, last)),
                ]);
                if family == Family::Ipv4 {
                    message.header.src_len = 32;
                    attributes.push(RuleAttribute::Source(Ipv4Addr::UNSPECIFIED.into()));
                }
            }
        }
        self.add_if_missing(RouteNetlinkMessage::NewRule(message), "routing rule")
    }

    /// Sends the packets that have exactly this mark to a gateway, by a table whose number is the mark.
    pub(crate) fn route_marked(
        &mut self,
        mark: u32,
        priority: u32,
        link_index: u32,
        gateway: IpAddr,
    ) -> Result<(), LinkError> {
        let family = Family::of(gateway);
        let route = DefaultRoute {
            family,
            table: 0,
            link_index,
            gateway: Some(gateway),
            metric: 1,
        };
        let mut route = route.message();
        route.attributes.push(RouteAttribute::Table(mark));
        self.act(
            RouteNetlinkMessage::NewRoute(route),
            NLM_F_CREATE | NLM_F_REPLACE,
            "add",
            "route",
        )?;

        let mut rule = rule_message(family, priority);
        rule.header.action = RuleAction::ToTable;
        rule.attributes.extend([
            RuleAttribute::Table(mark),
            RuleAttribute::FwMark(mark),
            RuleAttribute::FwMask(u32::MAX),
        ]);
        self.add_if_missing(RouteNetlinkMessage::NewRule(rule), "routing rule")
    }

    /// Deletes all rules that have this priority.
    pub(crate) fn delete_rules(&mut self, family: Family, priority: u32) -> Result<(), LinkError> {
        loop {
            let message = RouteNetlinkMessage::DelRule(rule_message(family, priority));
            match self.act(message, 0, "delete", "routing rule") {
                Ok(()) => {}
                Err(error) if error.errno() == Some(libc::ENOENT) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    fn add_if_missing(
        &mut self,
        message: RouteNetlinkMessage,
        name: &str,
    ) -> Result<(), LinkError> {
        match self.act(message, NLM_F_CREATE | NLM_F_EXCL, "add", name) {
            Err(LinkError::Exists(_)) => Ok(()),
            added => added,
        }
    }

    fn table_routes<T>(
        &mut self,
        version: Family,
        table: u8,
        read: impl Fn(RouteNetlinkMessage) -> Option<T>,
    ) -> Result<Vec<T>, LinkError> {
        let family = family(everything(version).address());
        self.routes_in(table, family, RouteType::Unicast, |reply| {
            // A kernel without IPv6 answers with the routes of all families.
            let is_of_family = matches!(&reply, RouteNetlinkMessage::NewRoute(message)
                if message.header.address_family == family);
            is_of_family.then(|| read(reply))?
        })
    }
}

impl DefaultRoute {
    fn message(self) -> RouteMessage {
        let mut message = message_to(everything(self.family), RouteType::Unicast);
        message.header.table = self.table;
        message.attributes.extend([
            RouteAttribute::Oif(self.link_index),
            RouteAttribute::Priority(self.metric),
        ]);
        match self.gateway {
            Some(gateway) => message
                .attributes
                .push(RouteAttribute::Gateway(address(gateway))),
            None => message.header.scope = RouteScope::Link,
        }
        message
    }
}

fn rule_message(version: Family, priority: u32) -> RuleMessage {
    let mut message = RuleMessage::default();
    message.header.family = family(everything(version).address());
    message.attributes.push(RuleAttribute::Priority(priority));
    message
}

fn everything(family: Family) -> Cidr {
    let any = match family {
        Family::Ipv4 => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        Family::Ipv6 => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    Cidr::new(any, 0).expect("every family has the prefix length 0")
}
