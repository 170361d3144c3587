//! Maps the addresses of a subnet outside the allocation range to *stand-ins* inside it (docs/internals/ipam.md).
//!
//! Whoever has an outside address holds its stand-in too, so the ring keeps such addresses unique. The mapping depends on nothing
//! but the range, so hosts agree on it even while they are apart. All releases must use the same one.

use wire::Range;

use crate::address::Subnet;

/// Spreads the blocks of outside addresses over the range, away from the round addresses at which other subnets begin.
const SPREAD: u32 = 0x9e37_79b9;

/// Returns the stand-in of an address. The address space is cut into blocks of the range's size, and each is rotated onto the range.
pub(crate) fn of(address: u32, range: Range) -> u32 {
    let size = range.size();
    let rotation = (address / size).wrapping_mul(SPREAD);
    range.start + address.wrapping_add(rotation) % size
}

/// Returns the address of an outside subnet that has this stand-in, if there is one.
pub(crate) fn address_in(subnet: Subnet, stand_in: u32, range: Range) -> Option<u32> {
    let offset = stand_in.wrapping_sub(of(subnet.base(), range)) % range.size();
    (u64::from(offset) < subnet.size()).then(|| subnet.base() + offset)
}

/// Returns whether a subnet can have stand-ins: it lies outside the range, and is no larger.
pub(crate) fn is_possible(subnet: Subnet, range: Range) -> bool {
    !subnet.range().overlaps(range) && subnet.size() <= u64::from(range.size())
}

/// Returns the stand-ins of consecutive addresses of one subnet. The second range is empty unless they wrap around.
pub(crate) fn of_all(addresses: Range, range: Range) -> [Range; 2] {
    let start = of(addresses.start, range);
    let before_end = addresses.size().min(range.end - start);
    [
        Range::new(start, start + before_end),
        Range::new(range.start, range.start + (addresses.size() - before_end)),
    ]
}

/// Returns the stand-ins from which an outside subnet gets the addresses that nobody asks for exactly. The first address is
/// left out, because programs take it for their host, as on a bridge.
pub(crate) fn for_allocation(subnet: Subnet, range: Range) -> Option<Range> {
    if !is_possible(subnet, range) {
        return None;
    }
    let hosts = subnet.host_range();
    let [first, second] = of_all(Range::new(hosts.start + 1, hosts.end), range);
    Some(if first.size() >= second.size() {
        first
    } else {
        second
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::Ipv4Addr;

    use super::*;

    fn subnet(text: &str) -> Subnet {
        text.parse().expect("a subnet")
    }

    #[test]
    fn the_mapping_is_that_of_the_protocol() {
        let address = Ipv4Addr::new(172, 20, 0, 200).to_bits();
        let stand_in = of(address, subnet("10.32.0.0/12").range());
        assert_eq!(
            Ipv4Addr::from_bits(stand_in),
            Ipv4Addr::new(10, 39, 255, 65)
        );
    }

    #[test]
    fn each_address_of_a_subnet_has_its_own_stand_in_which_leads_back_to_it() {
        let range = subnet("10.32.0.0/22").range();
        for text in [
            "172.20.0.0/22",
            "172.20.1.0/24",
            "192.168.7.64/26",
            "223.0.0.4/30",
        ] {
            let outside = subnet(text);
            let pieces = of_all(outside.range(), range);
            let mut seen = BTreeSet::new();
            for address in outside.range().start..outside.range().end {
                let stand_in = of(address, range);
                assert!(range.contains(stand_in) && seen.insert(stand_in), "{text}");
                assert!(
                    pieces.iter().any(|piece| piece.contains(stand_in)),
                    "{text}"
                );
                assert_eq!(address_in(outside, stand_in, range), Some(address));
            }
            let all = range.start..range.end;
            let back = all.filter_map(|stand_in| address_in(outside, stand_in, range));
            assert_eq!(back.count(), seen.len(), "{text}");
        }
    }
}
