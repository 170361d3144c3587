//! The WireGuard protocol as state machines: J. Donenfeld, "WireGuard: Next Generation Kernel Network Tunnel", NDSS
//! 2017 (here *the paper*), wire-compatible with every other implementation.
//!
//! ```text
//!   control     Device ── peers, handshakes, timers, cookies ──► Output
//!                 │ ▲
//!       sessions, │ │ Event: somebody wants a handshake, a time has come nearer
//!       routes    ▼ │
//!   data        Table, Lane ── which peer, which key, where to ──► seal, open
//! ```
//!
//! The control half is one value with one owner. The data half is what threads that carry packets share with it: they
//! find a peer by the addresses of a packet or by the index in a datagram, and never wait for a handshake. Performs no
//! I/O and reads no clock: time and chance come in as arguments.

#![forbid(unsafe_code)]

mod aead;
pub mod allowed_ips;
mod context;
mod cookie;
mod crypto;
pub mod device;
pub mod inbound;
pub mod keys;
mod limiter;
pub mod limits;
pub mod message;
mod noise;
pub mod output;
pub mod packet;
mod peer;
pub mod replay;
pub mod session;
pub mod settings;
pub mod shared_peer;
mod timestamp;
