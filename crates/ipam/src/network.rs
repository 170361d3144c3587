//! Which subnets a named network can have.

use wire::{Ipv4Cidr, Range};

use crate::address::{Subnet, SubnetError};

/// This network, loopback, link-local, and multicast with all that follows it (RFC 6890).
const NOT_FOR_HOSTS: [Range; 4] = [
    Range::new(0, 0x0100_0000),
    Range::new(0x7f00_0000, 0x8000_0000),
    Range::new(0xa9fe_0000, 0xa9ff_0000),
    Range::new(0xe000_0000, u32::MAX),
];

/// Why no network can have a subnet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnfitSubnet {
    /// It is no subnet to allocate in.
    #[error(transparent)]
    Invalid(#[from] SubnetError),
    /// It leaves no room for the containers outside networks.
    #[error("the subnet {0} covers {1}, which Weft needs for its other networks")]
    CoversDefault(Subnet, Subnet),
    /// The range has too few stand-ins for it.
    #[error("the subnet {0} is larger than Weft's range {1}")]
    LargerThanRange(Subnet, Subnet),
    /// No interface can have its addresses.
    #[error("the subnet {0} has loopback, link-local, multicast or reserved addresses")]
    NotForHosts(Subnet),
}

/// Returns a subnet if a network can have it. It lies either wholly inside the allocation `range` or wholly outside.
pub fn check_subnet(
    subnet: Ipv4Cidr,
    range: Subnet,
    default: Subnet,
) -> Result<Subnet, UnfitSubnet> {
    let subnet = Subnet::new(subnet)?;
    let addresses = subnet.range();
    if addresses.encloses(default.range()) {
        Err(UnfitSubnet::CoversDefault(subnet, default))
    } else if subnet.size() > range.size() {
        Err(UnfitSubnet::LargerThanRange(subnet, range))
    } else if !range.range().encloses(addresses)
        && NOT_FOR_HOSTS.iter().any(|block| block.overlaps(addresses))
    {
        Err(UnfitSubnet::NotForHosts(subnet))
    } else {
        Ok(subnet)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subnet_is_refused_with_its_cause() {
        let range = "10.32.0.0/12".parse().expect("a subnet");
        let check = |text: &str| check_subnet(text.parse().expect("a prefix"), range, range);
        for text in [
            "10.44.0.0/24",
            "10.5.0.0/16",
            "172.16.0.0/12",
            "172.66.1.0/24",
        ] {
            assert!(check(text).is_ok(), "{text}");
        }
        for (text, cause) in [
            ("10.0.0.0/8", "covers 10.32.0.0/12"),
            ("10.32.0.0/12", "covers 10.32.0.0/12"),
            ("100.64.0.0/10", "larger than"),
            ("127.1.0.0/24", "loopback"),
            ("169.254.0.0/16", "link-local"),
            ("239.0.0.0/24", "multicast"),
            ("172.20.0.0/31", "smaller than"),
        ] {
            let error = check(text).expect_err(text).to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
