//! `POST /v1/verify-encryption`: how marked frames left this host just now (docs/security.md, "Verifying encryption").
//!
//! The answer comes within four seconds.

use serde::{Deserialize, Serialize};

use crate::ping::Peer;

/// What was seen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    /// Those that carry frames.
    pub connections: Vec<Connection>,
    /// Where the mark went in clear, be that a peer or not.
    pub leaks: Vec<Leak>,
    /// Packets that were not looked at, because they came too fast.
    pub missed_count: u32,
}

/// One to a neighbour.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    /// Its other end.
    pub peer: Peer,
    /// What was seen.
    pub verdict: Verdict,
    /// The tunnel in use, as `status` calls it.
    pub kind: String,
    /// Whether the daemon means to encrypt it.
    pub encrypted: bool,
    /// Whether frames went to a machine behind it; else none is known, and there were only floods.
    pub unicast: bool,
    /// Whether it is an on-demand connection. Those carry no floods, so without `unicast` nothing was sent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub on_demand: bool,
}

/// What became of the marked frames for one neighbour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Packets of their lengths went there, and none with the mark.
    Sealed,
    /// A packet with the mark went there.
    Clear,
    /// Neither.
    Unseen,
}

/// Something with the mark that left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leak {
    /// The destination of the packet; none if it was the frame itself.
    pub address: Option<String>,
    /// By which it left.
    pub interface: String,
}
