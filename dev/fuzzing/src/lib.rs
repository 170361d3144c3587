//! Bodies of the fuzz targets: plain functions from bytes to nothing that panic when something is
//! wrong.
//!
//! `fuzz/` wraps each in a libFuzzer program; `tests/corpus.rs` replays what those found on stable
//! Rust. docs/internals/testing.md says what each asserts and how to run them.

#![forbid(unsafe_code)]

pub mod cni;
pub mod container_rules;
pub mod database;
pub mod datapath;
pub mod flow_pages;
mod frames;
pub mod framing;
pub mod gob;
pub mod gossip;
pub mod handshakes;
pub mod headers;
pub mod introduction;
pub mod invitation;
pub mod ipam;
pub mod kubernetes;
pub mod link;
pub mod message;
pub mod names;
pub mod netavark;
pub mod nftables;
pub mod node;
pub mod offload;
pub mod questions;
mod remote;
pub mod replay;
pub mod requests;
pub mod resolvers;
pub mod rewrites;
pub mod settings;
mod shell;
pub mod tunnel;
pub mod units;

/// A target: its name, which is that of its corpus directory, and its body.
pub type Target = (&'static str, fn(&[u8]));

/// Every target there is.
pub const TARGETS: [Target; 29] = [
    ("cni", cni::run),
    ("container_rules", container_rules::run),
    ("database", database::run),
    ("datapath", datapath::run),
    ("flow_pages", flow_pages::run),
    ("framing", framing::run),
    ("gob", gob::run),
    ("gossip", gossip::run),
    ("handshakes", handshakes::run),
    ("headers", headers::run),
    ("introduction", introduction::run),
    ("invitation", invitation::run),
    ("ipam", ipam::run),
    ("kubernetes", kubernetes::run),
    ("link", link::run),
    ("message", message::run),
    ("names", names::run),
    ("netavark", netavark::run),
    ("nftables", nftables::run),
    ("node", node::run),
    ("offload", offload::run),
    ("questions", questions::run),
    ("replay", replay::run),
    ("requests", requests::run),
    ("resolvers", resolvers::run),
    ("rewrites", rewrites::run),
    ("settings", settings::run),
    ("tunnel", tunnel::run),
    ("units", units::run),
];
