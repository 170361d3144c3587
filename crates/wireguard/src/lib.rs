//! The WireGuard protocol as state machines: J. Donenfeld, "WireGuard: Next Generation Kernel Network Tunnel", NDSS
//! 2017 (*the WireGuard paper*), wire-compatible with every other implementation.
//!
//! ```text
//!   control     Device ── peers, handshakes, timers, cookies ──► Output
//!                 │ ▲
//!       sessions, │ │ Event: a handshake is needed, a timer has changed, a session is confirmed
//!       routes    ▼ │
//!   data        LookupTables, SharedPeer ── peer, session, endpoint ──► encrypt, decrypt
//! ```
//!
//! The control half is one value with one owner. The data half is the state that it shares with data threads, which
//! carry the packets. They find a peer by a packet's address or a datagram's receiver index, and never wait for a
//! handshake. The crate does no I/O and reads no clock: time and random seeds are arguments.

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
