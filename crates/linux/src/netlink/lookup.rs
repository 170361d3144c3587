//! Asks the kernel where it would send an IPv4 packet, as `ip route get` does, and which route and rule decide that.

use std::net::{IpAddr, Ipv4Addr};

use netlink_packet_route::link::{LinkFlags, LinkMessage};
use netlink_packet_route::route::{RouteAttribute, RouteFlags, RouteMessage, RouteType};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use wire::Cidr;

use super::route::{address, ip_of, lookup, route_in_any_table};
use super::{LinkError, Netlink};

/// The packet whose route is looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RouteQuery {
    /// The packet's destination address.
    pub to: Ipv4Addr,
    /// The packet's source address; without one, the kernel chooses it.
    pub from: Option<Ipv4Addr>,
    /// The index of the interface on which it arrives, if it is forwarded.
    pub arrives_on: Option<u32>,
}

impl RouteQuery {
    /// Describes a packet that a local program sends from an unbound socket.
    pub const fn to(to: Ipv4Addr) -> Self {
        Self {
            to,
            from: None,
            arrives_on: None,
        }
    }

    fn message(self, flags: RouteFlags) -> RouteNetlinkMessage {
        let mut message: RouteMessage = lookup(self.to.into());
        message.header.flags = flags;
        if let Some(from) = self.from {
            message.header.source_prefix_length = 32;
            message
                .attributes
                .push(RouteAttribute::Source(address(from.into())));
        }
        message
            .attributes
            .extend(self.arrives_on.map(RouteAttribute::Iif));
        RouteNetlinkMessage::GetRoute(message)
    }
}

/// Where the kernel sends a packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Egress {
    /// Whether the destination is an address of this namespace.
    pub is_local: bool,
    /// The index of the outgoing interface.
    pub out_index: u32,
    /// The next hop; absent if the destination is on the link.
    pub gateway: Option<IpAddr>,
    /// The source address that the kernel has chosen.
    pub source: Option<IpAddr>,
    /// The routing table, unless it is the main or the local one.
    pub table: Option<u32>,
}

impl Netlink {
    /// Looks up the route of a packet. The error is [`LinkError::Refused`] if the kernel would not send it.
    pub fn egress(&mut self, query: RouteQuery) -> Result<Egress, LinkError> {
        let what = "find the route to";
        let to = query.to.to_string();
        let reply = self.get(query.message(RouteFlags::LookupTable), what, &to)?;
        let RouteNetlinkMessage::NewRoute(route) = reply else {
            return Err(LinkError::Malformed(format!("{what} {to}")));
        };

        let mut egress = Egress {
            is_local: route.header.kind == RouteType::Local,
            ..Egress::default()
        };
        let usual = [libc::RT_TABLE_MAIN, libc::RT_TABLE_LOCAL].map(u32::from);
        for attribute in &route.attributes {
            #[expect(
                clippy::wildcard_enum_match_arm,
                reason = "an open set, read selectively"
            )]
            match attribute {
                RouteAttribute::Oif(index) => egress.out_index = *index,
                RouteAttribute::Gateway(address) => egress.gateway = ip_of(address),
                RouteAttribute::PrefSource(address) => egress.source = ip_of(address),
                RouteAttribute::Table(table) if !usual.contains(table) => {
                    egress.table = Some(*table)
                }
                _ => {}
            }
        }
        Ok(egress)
    }

    /// Returns whether the interface with this index has a carrier.
    pub fn has_carrier(&mut self, index: u32) -> Result<bool, LinkError> {
        let mut query = LinkMessage::default();
        query.header.index = index;
        let reply = self.get(RouteNetlinkMessage::GetLink(query), "find a link", "")?;
        let RouteNetlinkMessage::NewLink(link) = reply else {
            return Err(LinkError::Malformed("find a link".to_owned()));
        };
        Ok(link.header.flags.contains(LinkFlags::LowerUp))
    }

    /// Returns the destination prefix of the route that a packet takes.
    pub fn matching_prefix(&mut self, query: RouteQuery) -> Option<Cidr> {
        let reply = self.get(query.message(RouteFlags::FibMatch), "find a route", "");
        Some(route_in_any_table(&reply.ok()?, RouteType::Unicast)?.destination)
    }

    /// Returns the priorities of the routing rules that can send a packet for this address to a table.
    pub fn rules_leading_to(&mut self, table: u32, to: Ipv4Addr) -> Result<Vec<u32>, LinkError> {
        let mut query = RuleMessage::default();
        query.header.family = AddressFamily::Inet;
        self.dump(
            &RouteNetlinkMessage::GetRule(query),
            "list rules",
            |reply| {
                let RouteNetlinkMessage::NewRule(RuleMessage {
                    header, attributes, ..
                }) = reply
                else {
                    return None;
                };

                let mut priority = 0;
                let mut is_for_others = false;
                for attribute in &attributes {
                    if let RuleAttribute::Priority(value) = attribute {
                        priority = *value;
                    } else if let RuleAttribute::Destination(destination) = attribute {
                        is_for_others =
                            !Cidr::new(*destination, header.dst_len)?.contains(to.into());
                    }
                }

                let is_match = header.action == RuleAction::ToTable
                    && attributes.contains(&RuleAttribute::Table(table))
                    && (!is_for_others || header.flags.contains(RuleFlags::Invert));
                is_match.then_some(priority)
            },
        )
    }
}
