//! Names of containers: the table all peers share, and DNS answers out of it (docs/protocol/dns.md). Performs no
//! I/O.
//!
//! The [`Registry`] decides which names live and tells it as [`Change`]s; whoever answers questions keeps
//! its own view of them and never asks the registry.

#![forbid(unsafe_code)]

pub mod answer;
mod change;
mod clock;
mod hostname;
mod key;
mod message;
mod output;
mod registry;
mod request;
pub mod resolv;
mod shelf;
mod snapshot;
pub mod upstream;
pub mod zone;

pub use change::{Change, Live};
pub use clock::Skew;
pub use hostname::{BadHostname, Hostname};
pub use message::{Lookup, LookupError, Transport};
pub use output::{CAPABILITY, CHANNEL, NamesOutput, WEFT_CHANNEL};
pub use registry::{
    ENTRIES_MAX, MeshView, NamesConfig, PEER_ENTRIES_MAX, Registry, UNSEEN_MAX, for_wefts,
};
pub use request::{Add, Refusal, Remove, Retain, Suspend};
pub use snapshot::{Entry, NamesCounts, NamesSnapshot};

#[cfg(test)]
mod testing;
