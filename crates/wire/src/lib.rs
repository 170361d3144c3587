//! Bytes to types and back for every format Weft speaks.
//!
//! Nothing here performs I/O, keeps state between calls or knows what a message means; the formats
//! are those of Weave Net 2.8 (control plane over TCP, gob payloads, sleeve datagrams). Every decoder
//! treats its input as hostile: bounded, and an error instead of a panic.
//!
//! This crate also defines the value types that otherwise independent crates share: link ids, peer names, prefixes and
//! address ranges.

#![forbid(unsafe_code)]

mod address;
pub mod bolt;
pub mod cidr;
mod compact;
pub mod delta;
pub mod diff;
pub mod digest;
mod duplicate_peer;
pub mod ethernet;
pub mod fastdp;
pub mod gob;
pub mod handover;
pub mod handshake;
pub mod identity;
pub mod ipam;
mod ipv6_prefix;
mod link;
pub mod message;
pub mod name;
pub mod names;
pub mod nameserver;
pub mod passphrase;
pub mod probe;
pub mod quote;
mod range;
pub mod reach;
mod receive_queue;
pub mod sleeve;
pub mod topology;

pub use address::canonical;
pub use cidr::{Cidr, Ipv4Cidr};
pub use compact::CompactError;
pub use duplicate_peer::{DuplicateEvidence, DuplicatePeer};
pub use ipv6_prefix::{
    IPV6_MTU_MIN_BYTES, IpFamilies, Ipv6Prefix, ParsePrefixError, embedded_ipv4, in_family,
};
pub use link::LinkId;
pub use name::PeerName;
pub use range::Range;
pub use sleeve::nonce_prefix;
