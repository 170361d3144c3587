//! The two protocols by which container runtimes call a network plugin: [CNI](cni) and Podman's [netavark]. Performs no I/O.
//!
//! ```text
//!  runtime ── environment, JSON ──► this crate ── /v1/endpoints request ──► daemon
//!          ◄──────── JSON ─────────            ◄──────── response ─────────
//! ```
//!
//! The `weft` binary reads and writes, talks to the daemon, and runs delegated plugins.

#![forbid(unsafe_code)]

mod addresses;
pub mod cni;
mod input;
pub mod netavark;

pub use addresses::Addresses;
pub use input::INPUT_BYTES_MAX;
