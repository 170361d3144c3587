//! Leads the default route of a Docker container over Weft's interface, while Docker's interface keeps the published ports
//! (docs/internals/networks.md#the-default-route). All of it acts on the namespace of the calling thread.
//!
//! ```text
//!   main table   default via HOST dev ethwe0        everything else
//!   side table   default via DOCKER dev eth0        replies on Docker's interface, and packets from its address
//! ```

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use wire::Cidr;
use wire::ethernet::protocol;

use super::libnetwork_veth::is_inside_end;
use super::published::PortRange;
use crate::netlink::expression::{Action, Match};
use crate::netlink::nftables::{Hook, Transaction, delete_tables};
use crate::netlink::policy_routing::{DefaultRoute, Selector};
use crate::netlink::{Family, Link, LinkError, LinkKind, MAIN_TABLE, Netlink};
use crate::system::sysctl;

/// The table to which Docker's route moves.
const SIDE_TABLE: u8 = 119;
/// The metric of Weft's route. Docker Engine fails to add its own if one with the kernel's default metric exists.
const METRIC: u32 = 2000;
/// The bit that marks connections on Docker's interface. WireGuard, Tailscale and Kubernetes use others.
const MARK: u32 = 0x10;

/// The priorities of the routing rules. They come just before that of the main table, and so after those of a VPN.
const BY_MAIN_TABLE: u32 = 32_760;
const BY_MARK: u32 = 32_761;
const BY_ADDRESS: u32 = 32_762;
const BY_GROUP: u32 = 32_763;
const BY_PORT: u32 = 32_764;

const TABLE: &str = "inet weft_replies";
/// Just after connection tracking.
const ARRIVING_HOOK: Hook = Hook::filter(libc::NF_INET_PRE_ROUTING, -150);
const SENT_HOOK: Hook = Hook::route(-150);

/// One of Weft's interfaces in a container, on a network in which the host is a gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exit {
    /// The container's address, by which the interface is found.
    pub address: Ipv4Addr,
    /// The host's address in each family.
    pub gateways: Vec<IpAddr>,
    /// Whether its network comes before those that Docker's route stands for. If not, it serves only a family that has no route.
    pub precedes_docker: bool,
}

/// The routes that a container is to have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// The interfaces that can have the default route, the preferred one first.
    pub exits: Vec<Exit>,
    /// The MTU of Docker's route. On the interface it would drop the host's larger datagrams without an ICMP error.
    pub mtu_bytes: Option<u32>,
    /// The container's published ports.
    pub ports: Vec<PortRange>,
}

/// Why a container's routes could not be changed.
#[derive(Debug, thiserror::Error)]
pub enum RouteError {
    /// The kernel refused a route or a routing rule.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The kernel refused the nftables table.
    #[error("cannot mark the connections to published ports: {0}")]
    Marks(#[from] io::Error),
}

/// The default routes of one family.
struct Routes {
    family: Family,
    /// Docker's route, if it is in the main table.
    docker: Option<DefaultRoute>,
    /// Docker's route, if it is in the side table.
    moved: Option<DefaultRoute>,
    /// Weft's route.
    own: Option<DefaultRoute>,
    /// Whether there is a route that Weft must not move: that of a VPN, or of an interface with rules.
    has_foreign: bool,
}

/// The interfaces of a container.
struct Inside {
    netlink: Netlink,
    links: Vec<Link>,
    addresses: Vec<(u32, Cidr)>,
}

/// Makes the routes match the plan. If a step fails, the container keeps the route that it had.
pub fn apply(plan: &Plan) -> Result<(), RouteError> {
    let mut inside = Inside::read()?;
    let mut changes = Vec::new();
    for family in Family::ALL {
        let routes = inside.routes(family)?;
        let wanted = inside.choose(plan, &routes);
        changes.push((routes, wanted));
    }

    let taken = changes.iter().filter(|(_, wanted)| wanted.is_some());
    if !plan.ports.is_empty() && taken.clone().any(|(routes, _)| routes.docker.is_some()) {
        let of_docker = taken.filter_map(|(routes, _)| routes.docker.or(routes.moved));
        mark_connections(of_docker.map(|route| route.link_index).collect())?;
    }

    for (routes, wanted) in changes {
        match wanted {
            Some(own) => inside.take(&routes, own, plan)?,
            None => inside.give_back(&routes, plan.mtu_bytes)?,
        }
    }
    Ok(())
}

/// Gives the default route back to Docker's interface, and removes all that [`apply`] has added.
pub fn remove() -> Result<(), RouteError> {
    apply(&Plan::default())?;
    Ok(delete_tables(|name| name == TABLE)?)
}

impl Inside {
    fn read() -> Result<Self, LinkError> {
        let mut netlink = Netlink::open()?;
        Ok(Self {
            links: netlink.links()?,
            addresses: netlink.all_addresses()?,
            netlink,
        })
    }

    fn link(&self, index: u32) -> Option<&Link> {
        self.links.iter().find(|link| link.index == index)
    }

    fn addresses_of(&self, link_index: u32, family: Family) -> Vec<IpAddr> {
        let of_link = self
            .addresses
            .iter()
            .filter(|(index, cidr)| *index == link_index && !cidr.is_link_local());
        let addresses = of_link.map(|(_, cidr)| cidr.address());
        addresses
            .filter(|address| Family::of(*address) == family)
            .collect()
    }

    fn routes(&mut self, family: Family) -> Result<Routes, LinkError> {
        let mut routes = Routes {
            family,
            docker: None,
            moved: self.netlink.default_routes(family, SIDE_TABLE)?.pop(),
            own: None,
            has_foreign: false,
        };
        for route in self.netlink.default_routes(family, MAIN_TABLE)? {
            let link = self.link(route.link_index);
            let is_weft = link.is_some_and(is_inside_end);
            let is_ethernet =
                link.is_some_and(|link| link.mac.is_some() && link.kind != LinkKind::Tun);
            let usual_metric = match family {
                Family::Ipv4 => 0,
                Family::Ipv6 => 1024,
            };

            if is_weft && route.metric == METRIC {
                routes.own = Some(route);
            } else if !is_weft && is_ethernet && route.metric == usual_metric {
                routes.docker = Some(route);
            } else {
                routes.has_foreign = true;
            }
        }
        Ok(routes)
    }

    /// Returns the route that Weft is to have in a family.
    fn choose(&self, plan: &Plan, routes: &Routes) -> Option<DefaultRoute> {
        let family = routes.family;
        let has_docker_route = routes.docker.or(routes.moved).is_some();
        if routes.has_foreign && !has_docker_route {
            return None;
        }

        let mut exits = plan.exits.iter();
        exits.find_map(|exit| {
            let mut addresses = self.addresses.iter();
            let (link_index, _) = addresses.find(|(_, cidr)| cidr.address() == exit.address)?;
            let mut gateways = exit.gateways.iter();
            let gateway = gateways.find(|gateway| Family::of(**gateway) == family)?;
            let has_address = !self.addresses_of(*link_index, family).is_empty();

            (has_address && (exit.precedes_docker || !has_docker_route)).then_some(DefaultRoute {
                family,
                table: MAIN_TABLE,
                link_index: *link_index,
                gateway: Some(*gateway),
                metric: METRIC,
            })
        })
    }

    /// Gives Weft the route. Docker's stays in effect until the last step.
    fn take(&mut self, routes: &Routes, own: DefaultRoute, plan: &Plan) -> Result<(), LinkError> {
        if routes.own != Some(own) {
            self.netlink.set_default_route(own, None)?;
        }
        let Some(docker) = routes.docker.or(routes.moved) else {
            return Ok(());
        };

        let moved = DefaultRoute {
            table: SIDE_TABLE,
            ..docker
        };
        self.netlink.set_default_route(moved, plan.mtu_bytes)?;
        if routes.docker.is_some() {
            self.add_rules(moved, &plan.ports)?;
            self.netlink.delete_default_route(docker)?;
        }
        Ok(())
    }

    /// Makes the packets that belong on Docker's interface use the side table.
    fn add_rules(&mut self, moved: DefaultRoute, ports: &[PortRange]) -> Result<(), LinkError> {
        let family = moved.family;
        let mut rules = vec![
            (BY_MAIN_TABLE, Selector::NotByDefault, MAIN_TABLE),
            (BY_MARK, Selector::Mark(MARK), SIDE_TABLE),
        ];
        for address in self.addresses_of(moved.link_index, family) {
            rules.push((BY_ADDRESS, Selector::Source(single(address)), SIDE_TABLE));
        }

        // A UDP server that listens on all addresses replies from that of the route. It must be the one that the client has used.
        let mut udp_ports = ports
            .iter()
            .filter(|range| range.protocol == protocol::UDP)
            .peekable();
        if family == Family::Ipv4 && udp_ports.peek().is_some() {
            for group in [Cidr::MULTICAST_V4, single(Ipv4Addr::BROADCAST.into())] {
                rules.push((BY_GROUP, Selector::Destination(group), MAIN_TABLE));
            }
        }
        for range in udp_ports {
            let sockets = Selector::UdpSockets(range.first, range.last);
            rules.push((BY_PORT, sockets, SIDE_TABLE));
        }

        // The address of an earlier interface may return on another.
        self.netlink.delete_rules(family, BY_ADDRESS)?;
        for (priority, selector, table) in rules {
            self.netlink.add_rule(family, priority, selector, table)?;
        }
        if let Some(link) = self.link(moved.link_index) {
            sysctl::loosen_reverse_path_filter(&link.name);
        }
        Ok(())
    }

    /// Leaves the route to Docker.
    fn give_back(&mut self, routes: &Routes, mtu_bytes: Option<u32>) -> Result<(), LinkError> {
        let restored = routes
            .moved
            .filter(|_| routes.docker.is_none() && !routes.has_foreign);
        let limited = routes.docker.filter(|_| mtu_bytes.is_some());
        if let Some(docker) = limited.or(restored) {
            let in_main = DefaultRoute {
                table: MAIN_TABLE,
                ..docker
            };
            self.netlink.set_default_route(in_main, mtu_bytes)?;
        }

        if routes.own.or(routes.moved).is_some() {
            for priority in BY_MAIN_TABLE..=BY_PORT {
                self.netlink.delete_rules(routes.family, priority)?;
            }
        }
        for route in routes.own.into_iter().chain(routes.moved) {
            self.netlink.delete_default_route(route)?;
        }
        Ok(())
    }
}

/// Marks the replies of the connections that arrive on these interfaces. Their source address does not show where they belong
/// if the connection was translated, to Weft's address or to a nested container.
fn mark_connections(mut link_indexes: Vec<u32>) -> io::Result<()> {
    link_indexes.dedup();
    let replies = [Match::Reply, Match::ConnectionMark(MARK)];

    let mut transaction = Transaction::new(TABLE)?;
    transaction.add_table();
    transaction.add_empty_chain("arriving", ARRIVING_HOOK);
    for index in link_indexes {
        let on_link = [Match::InputIndex(index)];
        transaction.append_rule("arriving", &on_link, Action::MarkConnection(MARK));
    }
    transaction.append_rule("arriving", &replies, Action::MarkPacket(MARK));
    transaction.add_empty_chain("sent", SENT_HOOK);
    transaction.append_rule("sent", &replies, Action::MarkPacket(MARK));
    transaction.commit()
}

fn single(address: IpAddr) -> Cidr {
    let bits = if address.is_ipv4() { 32 } else { 128 };
    Cidr::new(address, bits).expect("the length of an address")
}
