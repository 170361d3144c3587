//! The queues in which traffic waits when a data-plane thread or a TCP tunnel is the bottleneck
//! (docs/internals/queueing.md).
//!
//! ```text
//!  TAP ──► flow_queue ──► encrypt ──┬─► UDP ─► a socket for each lane ─► inbox ──► decrypt
//!                                   └─► flow_queue ─► TCP tunnel
//! ```
//!
//! Each queue allocates its memory when it is created. Times are durations since any epoch that the caller keeps to.

mod codel;
pub mod flow_queue;
pub mod inbox;
pub mod patience;
mod pool;
