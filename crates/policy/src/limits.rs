//! The size limits. A policy beyond one of them still isolates its pods, but allows nothing (docs/network-policy.md).

/// The most labels and expressions in one selector.
pub const REQUIREMENTS_MAX: usize = 64;
/// The most values in all expressions of one selector.
pub const VALUES_MAX: usize = 1024;
/// The most pod and namespace selectors among the peers of one policy.
pub const SELECTORS_MAX: usize = 256;
/// The most `cidr` and `except` entries in one policy.
pub const BLOCKS_MAX: usize = 16_384;
/// The most port entries in one policy. A rule without ports counts as one.
pub const PORTS_MAX: usize = 512;
/// The most nftables rules that policies may need on one node.
pub const NODE_RULES_MAX: usize = 20_000;
/// The most nftables sets that policies may need on one node.
pub const NODE_SETS_MAX: usize = 4000;
/// The most elements in those sets.
pub const NODE_ELEMENTS_MAX: usize = 250_000;
