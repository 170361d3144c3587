//! The logic of the Docker API proxy: where HTTP messages end, which of them matter, and how they are rewritten so that
//! a container joins the network before its first instruction runs (docs/protocol/docker.md A, `docs/docker-proxy.md`).
//!
//! ```text
//!   client ─► framing ─► call ──┬─ anything else ─────────────► engine, byte for byte
//!                               └─ create, start, commit ─► rewrite ─► engine
//! ```
//!
//! This crate performs no I/O: the daemon's `proxy` owns the sockets and queries Docker Engine. All input is untrusted
//! until it is parsed. It is bounded, and must never cause a panic.

#![forbid(unsafe_code)]

pub mod call;
pub mod compose;
pub mod container;
pub mod directory;
pub mod framing;
pub mod hosts;
pub mod interface;
pub mod membership;
pub mod naming;
pub mod network;
pub mod object;
pub mod options;
pub mod order;
pub mod ports;
pub mod rewrite;
pub mod signal;

/// The path of the wait program inside a container.
pub const PROGRAM: &str = "/w/w";
/// The environment variable, with its `=`, that sets the wait program's timeout in seconds.
pub const PATIENCE: &str = "WEAVE_WAIT_SECS=";
/// The directory at which the wait program is mounted.
pub const DIRECTORY: &str = "/w";
