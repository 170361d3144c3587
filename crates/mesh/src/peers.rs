//! The link-state database: one versioned entry for each peer, which lists its connections.
//!
//! ```text
//!   table ── entries ── history of each ── short ids ── conflicts
//!     ▲ merge      whole entries, as everybody gossips them (docs/protocol/mesh.md 8.3)
//!     ▲ exchange   deltas, among the peers that understand them
//!     ▼ payloads   caches of encoded and of merged payloads
//! ```
//!
//! This module only stores, merges and encodes entries. `mesh` decides what is sent, when, and on which link.

mod address;
mod conflicts;
mod delta;
mod entry;
mod exchange;
mod graph;
mod history;
mod merge;
mod payloads;
mod shortid;
mod table;

pub(crate) use conflicts::GossipSource;
pub(crate) use entry::{Adjacency, NICKNAME_BYTES_MAX, PeerEntry, peer_label, truncated};
pub(crate) use exchange::DeltaResult;
pub(crate) use graph::{AdjacencyLists, Graph};
pub(crate) use history::{ChangedEntries, EntryVersion};
pub(crate) use merge::MergeResult;
pub(crate) use payloads::{CacheLookup, EncodeCache, MergeCache};
pub(crate) use shortid::SHORT_IDS;
pub(crate) use table::{ADJACENCIES_MAX, NewerOwnEntry, PEERS_MAX, PeerTable};
