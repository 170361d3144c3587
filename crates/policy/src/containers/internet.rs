//! The addresses that the peer `internet` stands for, apart from those of the host and of the bridge.

use std::net::IpAddr;

use wire::Cidr;

use crate::spec::{Addresses, addresses_of, merged, number_of};

/// This network, private and shared addresses, loopback, link-local, multicast and reserved addresses (RFC 6890).
const NOT_PUBLIC: [&str; 8] = [
    "0.0.0.0/8",
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "224.0.0.0/3",
];

/// The public addresses of both families.
#[derive(Debug, Clone)]
pub(super) struct Internet([Vec<Addresses>; 2]);

impl Internet {
    /// Returns the public addresses, minus the containers' `own` subnets.
    pub(super) fn without(own: &[Cidr]) -> Self {
        let subnet = |text: &str| text.parse::<Cidr>().expect("it is a subnet");
        let excluded = Vec::from_iter(
            NOT_PUBLIC
                .map(subnet)
                .into_iter()
                .chain(own.iter().copied()),
        );

        // In IPv6, only global unicast addresses can be public.
        Self(["0.0.0.0/0", "2000::/3"].map(subnet).map(|all| {
            let holes = excluded
                .iter()
                .filter(|subnet| subnet.is_ipv6() == all.is_ipv6());
            subtract(
                addresses_of(all),
                &merged(holes.map(|subnet| addresses_of(*subnet)).collect()),
            )
        }))
    }

    pub(super) fn ranges(&self, is_ipv6: bool) -> &[Addresses] {
        &self.0[usize::from(is_ipv6)]
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        let mut ranges = self.ranges(address.is_ipv6()).iter();
        ranges.any(|range| range.contains(&number_of(address)))
    }
}

/// Returns whether an address is public, wherever the containers' subnets are.
pub fn is_public(address: IpAddr) -> bool {
    static ALL: std::sync::LazyLock<Internet> = std::sync::LazyLock::new(|| Internet::without(&[]));
    ALL.contains(address)
}

/// Returns the parts of a range that are in none of the ascending `holes`.
fn subtract(all: Addresses, holes: &[Addresses]) -> Vec<Addresses> {
    let mut parts = Vec::new();
    let mut next = *all.start();
    for hole in holes.iter().filter(|hole| hole.start() <= all.end()) {
        if *hole.start() > next {
            parts.push(next..=hole.start() - 1);
        }
        next = next.max(hole.end().saturating_add(1));
    }

    if next <= *all.end() {
        parts.push(next..=*all.end());
    }
    parts
}
