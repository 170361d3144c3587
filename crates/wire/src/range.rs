//! Ranges of IPv4 addresses, as address allocation divides them (docs/protocol/ipam.md 1).
//!
//! An address is a `u32` here, so that ranges are plain arithmetic. A range ends one past its last
//! address, hence 255.255.255.255 is in no range.

use std::fmt;
use std::net::Ipv4Addr;

use crate::Ipv4Cidr;

/// Addresses from `start` up to, not including, `end`. Empty unless `start < end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Range {
    /// First address.
    pub start: u32,
    /// One past the last address.
    pub end: u32,
}

impl Range {
    /// The addresses from `start` up to, not including, `end`.
    pub const fn new(start: u32, end: u32) -> Self {
        Self { start, end }
    }

    /// One address. Invariant: not 255.255.255.255.
    pub const fn single(address: u32) -> Self {
        Self::new(address, address + 1)
    }

    /// How many addresses.
    pub const fn size(self) -> u32 {
        self.end.saturating_sub(self.start)
    }

    /// Whether no address is inside.
    pub const fn is_empty(self) -> bool {
        self.start >= self.end
    }

    /// Whether the address is inside.
    pub const fn contains(self, address: u32) -> bool {
        self.start <= address && address < self.end
    }

    /// Whether all of `other` is inside; of an empty one nothing is outside.
    pub const fn encloses(self, other: Self) -> bool {
        other.is_empty() || (self.start <= other.start && other.end <= self.end)
    }

    /// Whether an address is in both.
    pub fn overlaps(self, other: Self) -> bool {
        self.intersection(other).is_some()
    }

    /// What is in both, unless that is nothing.
    pub fn intersection(self, other: Self) -> Option<Self> {
        let both = Self::new(self.start.max(other.start), self.end.min(other.end));
        (!both.is_empty()).then_some(both)
    }

    /// The fewest prefixes that make up the range, ascending.
    pub fn cidrs(self) -> impl Iterator<Item = Ipv4Cidr> {
        let mut rest = self;
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let aligned = rest.start.trailing_zeros().min(31);
            let bits = aligned.min(rest.size().ilog2());
            let prefix_len = 32 - u8::try_from(bits).expect("at most 31");
            let cidr = Ipv4Cidr::new(Ipv4Addr::from_bits(rest.start), prefix_len);
            rest.start += 1 << bits;
            cidr
        })
    }

    /// The range as one prefix, if it is one.
    pub fn as_cidr(self) -> Option<Ipv4Cidr> {
        let mut cidrs = self.cidrs();
        let first = cidrs.next()?;
        cidrs.next().is_none().then_some(first)
    }
}

impl fmt::Display for Range {
    /// First and last address, `10.0.0.0-10.0.0.255`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let last = self.end.saturating_sub(1).max(self.start);
        write!(
            f,
            "{}-{}",
            Ipv4Addr::from_bits(self.start),
            Ipv4Addr::from_bits(last)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_cut_into_the_fewest_prefixes() {
        let cut = |start, end| {
            let cidrs = Range::new(start, end).cidrs();
            cidrs.map(|cidr| cidr.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(cut(5, 5), [""; 0]);
        assert_eq!(cut(0, 256), ["0.0.0.0/24"]);
        assert_eq!(
            cut(3, 13),
            ["0.0.0.3/32", "0.0.0.4/30", "0.0.0.8/30", "0.0.0.12/32"]
        );
        assert_eq!(cut(0, u32::MAX).len(), 32);
        assert_eq!(
            Range::new(0, 256).as_cidr().unwrap().to_string(),
            "0.0.0.0/24"
        );
        assert_eq!(Range::new(0, 255).as_cidr(), None);
        assert_eq!(Range::new(7, 7).as_cidr(), None);
    }

    #[test]
    fn ranges_show_first_and_last_address() {
        assert_eq!(
            Range::new(0x0a00_0000, 0x0a00_0100).to_string(),
            "10.0.0.0-10.0.0.255"
        );
        assert_eq!(Range::single(1).to_string(), "0.0.0.1-0.0.0.1");
    }

    #[test]
    fn an_intersection_is_never_empty() {
        let range = Range::new(10, 20);
        assert_eq!(
            range.intersection(Range::new(15, 30)),
            Some(Range::new(15, 20))
        );
        assert_eq!(range.intersection(Range::new(20, 30)), None);
        assert!(range.encloses(Range::new(10, 20)) && !range.encloses(Range::new(10, 21)));
    }
}
