//! Who connects to whom, without I/O (docs/internals/flows.md). Times are those of a monotonic clock that all processes share.
//!
//! ```text
//!  on each host:     the kernel's counters ─► increments ─► ledger ─► pages
//!                    containers, DNS names ─► directory ────┘
//!  on the requester: the pages of all hosts ─► merge ─► flows ─► text, follow, suggest, graph
//! ```

#![forbid(unsafe_code)]

mod directory;
pub mod follow;
pub mod graph;
mod increments;
mod ledger;
mod merge;
mod nodes;
pub mod suggest;
pub mod text;

pub use directory::{Directory, Holder};
pub use increments::{Increment, Increments};
pub use ledger::{Change, Ledger};
pub use merge::Merger;
pub use nodes::Nodes;

#[cfg(test)]
mod tests;

/// Serialises a map as a list of pairs, because the keys of JSON are strings.
mod as_pairs {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<K: Serialize, V: Serialize, S: Serializer>(
        map: &BTreeMap<K, V>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(map)
    }

    pub(crate) fn deserialize<'de, K, V, D>(deserializer: D) -> Result<BTreeMap<K, V>, D::Error>
    where
        K: Deserialize<'de> + Ord,
        V: Deserialize<'de>,
        D: Deserializer<'de>,
    {
        Vec::<(K, V)>::deserialize(deserializer).map(BTreeMap::from_iter)
    }
}
