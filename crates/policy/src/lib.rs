//! Kubernetes NetworkPolicy without I/O (docs/internals/network-policy.md). [`containers`] builds on the same parts.
//!
//! ```text
//!  pods, namespaces ─► directory: which pod has an address, and the members of each selector ─┐
//!  policies ─► spec ─► chain: the rules of one policy ────────────────────────────────────────┼─► Compiler ─► Ruleset
//!  the interfaces of this node's pods ────────────────────────────────────────────────────────┘
//! ```
//!
//! A [`Ruleset`] renders the nftables commands that lead to it from another one.

#![forbid(unsafe_code)]

pub mod blocked;
mod chain;
mod compiler;
pub mod containers;
pub mod counters;
mod directory;
pub mod explain;
mod labels;
pub mod limits;
mod local;
pub mod lookup;
mod nodes;
pub mod object;
mod ruleset;
mod selector;
mod settings;
mod spec;
mod tables;

pub use compiler::{Compiled, Compiler, Counts, no_room};
pub use local::{Interface, LocalPod, PodName};
pub use nodes::NodeAddresses;
pub use object::{Labels, Pod, Protocol};
pub use ruleset::{Ruleset, SPARE_TABLE, TABLE, TimedElement};
pub use settings::{Exemption, Settings};
pub use spec::{Direction, Policy};
pub use tables::closed;

#[cfg(test)]
mod tests;
