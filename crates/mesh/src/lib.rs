//! Peers and the links between them: handshake and sessions, topology, gossip, routes, short ids
//! and whom to dial. A pure state machine; see `Mesh`. The wire contract is docs/protocol/mesh.md.
//!
//! This file only shows what others may use; every name of it is declared in the room it belongs to.

#![forbid(unsafe_code)]

mod backbone;
mod bucket;
mod config;
mod dial_scheduler;
pub mod failure;
mod gossip;
mod keys;
mod link;
mod mesh;
mod output;
mod peers;
pub mod rotation_progress;
mod routes;
mod search;
mod sparse;
pub mod status;

pub use bucket::TokenBucket;
pub use config::{Credentials, ExtendedChannel, MeshConfig, Password, SecondaryPassphrase};
pub use dial_scheduler::DirectPeer;
pub use keys::LinkSeed;
pub use link::FAILURE_DETECTION_MAX;
pub use mesh::{GossipContent, Mesh, MeshSnapshot, UnicastError};
pub use output::{Connection, MeshOutput};
pub use search::is_routable;

#[cfg(test)]
mod testing;
