//! The addresses that a runtime asks for: subnets of the network, and static addresses with or without a prefix length.

use std::net::IpAddr;

use wire::{Cidr, Ipv4Cidr, embedded_ipv4};

use crate::input::quoted;

/// The number of bits in an IPv6 address that precede the embedded IPv4 address.
pub(crate) const IPV6_LEADING_BITS: u8 = 96;

/// The subnets and static addresses of one attachment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Addresses {
    /// None means the daemon's default subnet.
    pub(crate) subnets: Vec<Cidr>,
    /// An IPv6 address stands for the IPv4 address at its end.
    pub(crate) fixed: Vec<(IpAddr, Option<u8>)>,
}

impl Addresses {
    /// Adds a static address, with or without a prefix length.
    pub(crate) fn add_fixed(&mut self, text: &str) -> Result<(), String> {
        let with_prefix = text.parse::<Cidr>().ok();
        let with_prefix = with_prefix.map(|cidr| (cidr.address(), Some(cidr.prefix_len())));
        let fixed = with_prefix.or_else(|| Some((text.parse().ok()?, None)));
        self.fixed.push(fixed.ok_or_else(|| {
            format!(
                "invalid address {}: use an IPv4 address, such as 10.32.1.5",
                quoted(text)
            )
        })?);
        Ok(())
    }

    /// Returns whether only the daemon's default subnet can supply a missing prefix length.
    pub fn needs_default_subnet(&self) -> bool {
        self.subnets.is_empty() && self.fixed.iter().any(|(_, prefix)| prefix.is_none())
    }

    /// Returns the addresses of an API request: the static ones, and any address in each subnet that has none of them.
    pub(crate) fn requested(&self, default_subnet: Option<Cidr>) -> Result<Vec<String>, String> {
        let default_subnet = default_subnet.filter(|_| self.subnets.is_empty());
        let known = Vec::from_iter(self.subnets.iter().chain(&default_subnet));

        let mut requested = Vec::new();
        for &(address, prefix) in &self.fixed {
            let subnet = known
                .iter()
                .find(|subnet| subnet.contains(embedded_ipv4(address).into()));
            let leading_bits = if address.is_ipv6() {
                IPV6_LEADING_BITS
            } else {
                0
            };
            let Some(prefix) = prefix.or_else(|| Some(leading_bits + subnet?.prefix_len())) else {
                let known = Vec::from_iter(known.iter().map(ToString::to_string)).join(", ");
                return Err(format!(
                    "address {address} is outside the network's subnets ({known}): use another, or give the network its subnet"
                ));
            };
            requested.push(format!("ip:{address}/{prefix}"));
        }

        let lacks_fixed_address = |subnet: &&Cidr| {
            !self
                .fixed
                .iter()
                .any(|(address, _)| subnet.contains(embedded_ipv4(*address).into()))
        };
        let others = self.subnets.iter().filter(lacks_fixed_address);
        requested.extend(others.map(|subnet| format!("net:{subnet}")));
        Ok(requested)
    }
}

/// Parses an IPv4 subnet, and clears its host bits.
pub(crate) fn parse_subnet(text: &str) -> Option<Cidr> {
    Some(Cidr::from(text.parse::<Ipv4Cidr>().ok()?).network())
}

/// Returns whether an address, a gateway or a subnet is of IPv6.
pub(crate) fn is_ipv6(text: &str) -> bool {
    text.contains(':')
}

/// Returns whether a gateway is in the subnet of an address.
pub(crate) fn is_on_link(gateway: &str, address: &str) -> bool {
    matches!((address.parse::<Cidr>(), gateway.parse()), (Ok(subnet), Ok(ip)) if subnet.contains(ip))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requested(subnets: &[&str], fixed: &[&str]) -> Result<String, String> {
        let mut addresses = Addresses {
            subnets: subnets
                .iter()
                .filter_map(|text| parse_subnet(text))
                .collect(),
            fixed: Vec::new(),
        };
        fixed
            .iter()
            .try_for_each(|text| addresses.add_fixed(text))?;
        let default = parse_subnet("10.32.0.0/12").filter(|_| addresses.needs_default_subnet());
        Ok(addresses.requested(default)?.join(" "))
    }

    #[test]
    fn a_static_address_takes_the_prefix_length_of_its_subnet() {
        assert_eq!(requested(&[], &[]).unwrap(), "");
        assert_eq!(requested(&[], &["10.32.0.5"]).unwrap(), "ip:10.32.0.5/12");
        assert_eq!(requested(&[], &["10.9.0.5/24"]).unwrap(), "ip:10.9.0.5/24");
        assert_eq!(
            requested(&["10.32.1.7/24", "10.32.2.0/24"], &["10.32.2.5"]).unwrap(),
            "ip:10.32.2.5/24 net:10.32.1.0/24"
        );
        let outside = requested(&["10.32.1.0/24"], &["10.32.2.5"]).unwrap_err();
        assert!(outside.contains("(10.32.1.0/24)"), "{outside}");
        assert_eq!(
            requested(&[], &["fd32::a20:5"]).unwrap(),
            "ip:fd32::a20:5/108"
        );
        assert!(
            requested(&[], &["fd00::1"])
                .unwrap_err()
                .contains("outside")
        );
    }
}
