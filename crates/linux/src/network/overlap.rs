//! Checks whether addresses overlap this host's routes, and finds a private range that does not.
//!
//! The test is Weave Net's (docs/protocol/cli-api.md 3): a subnet overlaps a route if either contains the first address
//! of the other, and a single address if a route contains it. The default route is ignored.

use std::fmt;
use std::net::Ipv4Addr;

use wire::Cidr;

use crate::netlink::{LinkError, Netlink, Route, check_name};

/// A route of this host that overlaps the checked addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overlap {
    /// The route's destination.
    pub destination: Cidr,
    /// The route's outgoing interface, if it still exists.
    pub interface: Option<String>,
}

impl fmt::Display for Overlap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.destination)?;
        match &self.interface {
            Some(name) => write!(f, " on {name}"),
            None => Ok(()),
        }
    }
}

/// Returns the routes of the calling thread's namespace that overlap `wanted`. That is a subnet if its host bits are
/// zero, and otherwise a single address. Routes through the interface `except`, our own bridge, do not count. For a
/// single address only the route that the host would use counts, so that an attach does not list all routes.
pub fn routes_overlapping(wanted: Cidr, except: &str) -> Result<Vec<Overlap>, LinkError> {
    let mut netlink = Netlink::open()?;
    let mut routes = if wanted.network() == wanted {
        netlink.routes()?
    } else {
        netlink.routes_to(wanted.address())?
    };
    routes.retain(|route| overlaps_route(wanted, route.destination));

    let mut overlaps = Vec::new();
    for route in foreign_routes(&mut netlink, routes, except)? {
        let link = match route.out_index {
            Some(index) => netlink.link_by_index(index)?,
            None => None,
        };
        overlaps.push(Overlap {
            destination: route.destination,
            interface: link.map(|link| link.name),
        });
    }
    Ok(overlaps)
}

/// Returns a route that overlaps the containers' IPv6 addresses. One as wide as `2000::/3` or `fc00::/7` serves as a
/// default route, and does not count.
pub fn route_overlapping_prefix(prefix: Cidr, except: &str) -> Result<Option<Overlap>, LinkError> {
    let mut routes = routes_overlapping(prefix, except)?.into_iter();
    Ok(routes.find(|overlap| overlap.destination.prefix_len() >= 16))
}

/// Finds a private IPv4 range with this prefix length that overlaps no route of this host, apart from the default route
/// and those through the interface `except`. The same routes always give the same range.
pub fn free_range(prefix_len: u8, except: &str) -> Result<Option<Cidr>, LinkError> {
    let mut netlink = Netlink::open()?;
    let routes = netlink.routes()?;
    let taken: Vec<Cidr> = foreign_routes(&mut netlink, routes, except)?
        .into_iter()
        .map(|route| route.destination)
        .collect();
    Ok(find_free(prefix_len, &taken))
}

/// Returns `routes` without the default routes and those through the interface `except`.
fn foreign_routes(
    netlink: &mut Netlink,
    mut routes: Vec<Route>,
    except: &str,
) -> Result<Vec<Route>, LinkError> {
    // An invalid name is reported where the bridge is created.
    let own = match check_name(except) {
        Ok(()) => netlink.link(except)?.map(|link| link.index),
        Err(_) => None,
    };
    routes.retain(|route| {
        route.destination.prefix_len() > 0 && (own.is_none() || route.out_index != own)
    });
    Ok(routes)
}

fn overlaps_route(wanted: Cidr, route: Cidr) -> bool {
    if wanted.network() == wanted {
        wanted.overlaps(&route)
    } else {
        route.contains(wanted.address())
    }
}

fn find_free(prefix_len: u8, taken: &[Cidr]) -> Option<Cidr> {
    PRIVATE
        .iter()
        .filter(|block| (block.prefix_len..=32).contains(&prefix_len))
        .find_map(|block| block.find_free(prefix_len, taken))
}

/// A block of private addresses.
struct Block {
    base: Ipv4Addr,
    prefix_len: u8,
    /// Where the search begins. It wraps around at the end of the block.
    first: Ipv4Addr,
}

impl Block {
    fn find_free(&self, prefix_len: u8, taken: &[Cidr]) -> Option<Cidr> {
        let size = 1_u64 << (32 - u32::from(prefix_len));
        let candidates = 1_u64 << (prefix_len - self.prefix_len);
        let begin = u64::from(self.first.to_bits() - self.base.to_bits()) / size;
        (0..candidates.min(CANDIDATES_MAX)).find_map(|step| {
            let offset = (begin + step) % candidates * size;
            let base = u32::try_from(u64::from(self.base.to_bits()) + offset).ok()?;
            let candidate = Cidr::new(Ipv4Addr::from_bits(base).into(), prefix_len)?;
            let is_free = !taken.iter().any(|route| candidate.overlaps(route));
            is_free.then_some(candidate)
        })
    }
}

/// RFC 1918, then RFC 6598, which providers use between themselves and their customers. The search
/// begins where the usual range is, away from the low addresses that home and office networks have.
const PRIVATE: [Block; 4] = [
    Block {
        base: Ipv4Addr::new(10, 0, 0, 0),
        prefix_len: 8,
        first: Ipv4Addr::new(10, 32, 0, 0),
    },
    Block {
        base: Ipv4Addr::new(172, 16, 0, 0),
        prefix_len: 12,
        first: Ipv4Addr::new(172, 24, 0, 0),
    },
    Block {
        base: Ipv4Addr::new(192, 168, 0, 0),
        prefix_len: 16,
        first: Ipv4Addr::new(192, 168, 128, 0),
    },
    Block {
        base: Ipv4Addr::new(100, 64, 0, 0),
        prefix_len: 10,
        first: Ipv4Addr::new(100, 64, 0, 0),
    },
];

/// The most candidates tried in a block. A small range has millions, and a free one is found early.
const CANDIDATES_MAX: u64 = 1 << 16;

#[cfg(test)]
mod tests {
    use super::*;

    fn cidr(text: &str) -> Cidr {
        text.parse().expect("an address with a prefix")
    }

    #[test]
    fn subnets_clash_when_one_contains_the_start_of_the_other() {
        for (wanted, route, expected) in [
            ("10.32.0.0/12", "10.0.0.0/8", true),
            ("10.32.0.0/12", "10.40.1.0/24", true),
            ("10.32.0.0/12", "10.48.0.0/12", false),
            ("10.32.0.0/12", "192.168.1.0/24", false),
            ("10.32.0.0/12", "fd00::/8", false),
        ] {
            let found = overlaps_route(cidr(wanted), cidr(route));
            assert_eq!(found, expected, "{wanted} {route}");
        }
    }

    #[test]
    fn an_address_clashes_with_routes_that_contain_it_only() {
        assert!(overlaps_route(cidr("10.2.1.1/16"), cidr("10.2.1.0/24")));
        assert!(!overlaps_route(cidr("10.2.1.1/16"), cidr("10.2.7.0/24")));
    }

    #[test]
    fn a_free_range_avoids_every_route() {
        let found = |prefix_len, taken: &[&str]| {
            let taken: Vec<Cidr> = taken.iter().map(|text| cidr(text)).collect();
            find_free(prefix_len, &taken).map(|range| range.to_string())
        };
        assert_eq!(found(12, &[]).as_deref(), Some("10.32.0.0/12"));
        let one = found(12, &["10.32.7.0/24"]);
        assert_eq!(one.as_deref(), Some("10.48.0.0/12"));
        let all = found(12, &["10.0.0.0/8"]);
        assert_eq!(all.as_deref(), Some("172.16.0.0/12"));
        let narrow = found(16, &["10.0.0.0/8", "172.16.0.0/12"]);
        assert_eq!(narrow.as_deref(), Some("192.168.0.0/16"));
        let last = found(12, &["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"]);
        assert_eq!(last.as_deref(), Some("100.64.0.0/12"));
        assert_eq!(found(12, &["0.0.0.0/1"]).as_deref(), Some("172.16.0.0/12"));
        assert_eq!(found(7, &[]), None);
        assert_eq!(found(24, &["0.0.0.0/0"]), None);
    }

    #[test]
    fn a_route_is_named_with_its_interface() {
        let route = Overlap {
            destination: cidr("10.0.0.0/8"),
            interface: Some("eth0".into()),
        };
        assert_eq!(route.to_string(), "10.0.0.0/8 on eth0");
    }
}
