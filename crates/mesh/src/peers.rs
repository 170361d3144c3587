//! The topology as we know it: the table of peers, what others say about it, and what we tell them.
//!
//! ```text
//!   table ── entries ── history of each ── short ids ── doubts
//!     ▲ merge      whole entries, as everybody gossips them (docs/protocol/mesh.md 8.3)
//!     ▲ exchange   differences, among those that understand them
//!     ▼ payloads   what goes out, and what came in before
//! ```
//!
//! Everything here is about what is known. Who is told, when, and over which link is decided in
//! `mesh`.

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
pub(crate) use entry::{Adjacency, NICKNAME_BYTES_MAX, Peer, peer_label, truncated};
pub(crate) use exchange::DeltaResult;
pub(crate) use graph::{AdjacencyLists, Graph};
pub(crate) use history::{ChangedEntries, EntryVersion};
pub(crate) use merge::MergeResult;
pub(crate) use payloads::{CacheLookup, EncodeCache, MergeCache};
pub(crate) use shortid::SHORT_IDS;
pub(crate) use table::{ADJACENCIES_MAX, NewerOwnEntry, PEERS_MAX, PeerTable};
