//! Bytes to types and back for every format Weft speaks.
//!
//! Nothing here performs I/O, keeps state between calls or knows what a message means; the formats
//! are those of Weave Net 2.8 (control plane over TCP, gob payloads, sleeve datagrams). Every decoder
//! treats its input as hostile: bounded, and an error instead of a panic.
//!
//! Values that crates which do not know each other must mean the same by are defined here as well: links,
//! names, prefixes and ranges of addresses.
//!
//! # Size
//!
//! Past twice its plan, which counted five formats: gob alone, a serialisation with a type system of its
//! own, takes a third of the lines, and topology news, names, address rows and the packet headers of the data
//! plane came with their features. Every format is one file that knows no other.

#![forbid(unsafe_code)]

mod address;
pub mod bolt;
pub mod cidr;
mod compact;
pub mod delta;
pub mod ethernet;
pub mod fastdp;
pub mod gob;
pub mod handover;
pub mod handshake;
mod intake;
pub mod ipam;
mod link;
pub mod message;
pub mod name;
pub mod names;
mod namesake;
pub mod nameserver;
pub mod quote;
mod range;
pub mod sleeve;
pub mod topology;

pub use address::canonical;
pub use cidr::{Cidr, Ipv4Cidr};
pub use compact::CompactError;
pub use link::LinkId;
pub use name::PeerName;
pub use namesake::{Namesake, Trace};
pub use range::Range;
pub use sleeve::nonce_prefix;
