//! The order of a container's networks. The first that has a gateway gets the default route, and the first that has a
//! name answers for it.
//!
//! Docker Engine puts a network of the driver `weft` late, because it has no gateway that the Engine knows of. Weft
//! orders it as the Engine would order a bridge.

pub mod seating;

use std::cmp::Reverse;

/// What decides the place of one of a container's networks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standing<'a> {
    /// The container's `gw-priority` on the network.
    pub priority: i64,
    /// Whether the network was created with `--internal`.
    pub is_internal: bool,
    /// Whether the network has both IPv4 and IPv6.
    pub is_dual_stack: bool,
    /// The name of the network.
    pub name: &'a str,
}

impl<'a> Standing<'a> {
    /// Returns the key by which to sort: the network with the lowest comes first.
    pub fn rank(self) -> impl Ord + use<'a> {
        // IPv6 counts by its gateway, and an internal network has none.
        let has_both_gateways = self.is_dual_stack && !self.is_internal;
        (
            Reverse(self.priority),
            self.is_internal,
            Reverse(has_both_gateways),
            self.name,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priority_comes_before_a_way_out_ipv6_and_the_name() {
        let expected = [
            (5, true, false, "z"),
            (0, false, true, "y"),
            (0, false, false, "Z"),
            (0, false, false, "x"),
            (0, true, false, "a"),
            (0, true, true, "b"),
            (-1, false, true, "a"),
        ]
        .map(|(priority, is_internal, is_dual_stack, name)| Standing {
            priority,
            is_internal,
            is_dual_stack,
            name,
        });

        let mut sorted = expected;
        sorted.reverse();
        sorted.sort_by_key(|standing| standing.rank());
        assert_eq!(sorted, expected);
    }
}
