//! Diagnostics: the probes that send packets or ask other peers, where `status` only reads this daemon's state.
//!
//! `ping` and `verification` probe the paths to other hosts. `explain` and `overview` collect facts from peers, whose
//! `responder` answers them.

pub(crate) mod explain;
pub(crate) mod overview;
pub(crate) mod ping;
pub(crate) mod responder;
mod traces;
mod tripwire;
pub(crate) mod verification;
