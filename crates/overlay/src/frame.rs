//! The packet path that all kinds of tunnel share: it turns frames from the bridge into datagrams and back, and batches
//! them with generic segmentation and receive offload (GSO and GRO).
//!
//! ```text
//!  capture   GSO frame ─ segment ───┐                      ┌─► gso ─► UDP (GSO)
//!  receive   UDP (GRO) ─ decode ────┴─ fib ──► egress ─────┘
//!                           └─ gro ─► bridge
//! ```
//!
//! The traits [`framing::Framing`] and [`decoder::Decoder`] hide what differs between kinds: headers, trailers,
//! sequence numbers and ciphers. The code is pure and runs on the data-plane threads. It does not allocate per frame,
//! and its cost does not depend on the number of peers.

pub mod capture;
pub mod compiled;
pub mod counters;
pub mod decoder;
mod decryption_failures;
pub mod ecn;
pub mod egress;
pub mod fib;
pub mod flow;
pub mod fragment;
pub mod framing;
pub mod gro;
pub mod gro_monitor;
pub mod gso;
pub mod icmp;
pub mod lanes;
pub mod marks;
pub mod mss;
pub mod receive;
pub mod replay;
mod reverse_path;
pub mod segment;
pub mod send_mode;
