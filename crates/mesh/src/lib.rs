//! Peers and the links between them: handshake and sessions, topology, gossip, routes, short ids
//! and whom to dial. A pure state machine; see `Mesh`. The wire contract is docs/protocol/mesh.md.
//!
//! This file only shows what others may use; every name of it is declared in the room it belongs to.

#![forbid(unsafe_code)]

mod backbone;
mod bucket;
mod config;
pub mod failure;
mod gossip;
mod keys;
mod link;
mod maker;
mod mesh;
mod output;
mod peers;
pub mod progress;
mod routes;
mod search;
mod sparse;
pub mod status;

pub use bucket::TokenBucket;
pub use config::{Credentials, Dialect, MeshConfig, Password, Secondary};
pub use keys::LinkSeed;
pub use link::DEATH_KNOWN_MAX;
pub use maker::DirectPeer;
pub use mesh::{GossipContent, Mesh, MeshSnapshot, UnicastError};
pub use output::{Connection, MeshOutput};
pub use search::is_routable;

#[cfg(test)]
mod testing;
