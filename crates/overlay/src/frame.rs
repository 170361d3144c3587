//! One batching path for all kinds of tunnel: frames of the bridge into datagrams and back.
//!
//! ```text
//!  capture   super-frame ─ segment ─┐                      ┌─► train ─► UDP (GSO)
//!  receive   UDP (GRO) ─ open ──────┴─ ways ─► egress ─────┘
//!                           └─ merge ─► bridge
//! ```
//!
//! What differs between kinds is behind [`framing::Framing`] and [`decoder::Opening`]: heads and tails of datagrams, their
//! numbers, their cipher. Pure code run by data-plane threads; nothing here allocates per frame, and
//! nothing here knows how many peers there are.

pub mod capture;
pub mod compiled;
pub mod counters;
pub mod decoder;
pub mod egress;
pub mod fib;
pub mod fragment;
pub mod framing;
pub mod gro;
pub mod gro_monitor;
pub mod gso;
pub mod icmp;
pub mod mss;
pub mod receive;
pub mod replay;
mod reverse_path;
pub mod segment;
pub mod send_mode;
mod streak;
