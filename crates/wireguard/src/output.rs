//! The outputs of a device, and the time that is passed to it.

use std::time::Duration;

use crate::keys::PublicKey;
use crate::shared_peer::Endpoint;

/// The current time on the monotonic clock and on the wall clock.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    /// Monotonic time, including time spent suspended.
    pub uptime: Duration,
    /// Unix time, which may jump.
    pub unix: Duration,
}

/// An action that the device asks its caller to carry out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send a datagram.
    Send {
        /// The destination.
        to: Endpoint,
        /// The UDP payload.
        message: Vec<u8>,
    },
    /// Send a cookie reply to an address that may be spoofed, unless it would take buffer space that packets need.
    SendCookie {
        /// The destination.
        to: Endpoint,
        /// The UDP payload.
        message: Vec<u8>,
        /// Whether the destination is the address of a known peer.
        is_known: bool,
    },
    /// Retry the staged packets: those that the caller has queued because their peer had no session.
    SendStaged,
    /// Log a notice for the operator.
    Notice(Notice),
}

/// A condition that the operator may want to know about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Notice {
    /// This host's clock was set back by this much.
    #[error(
        "this host's clock was set back by {0:.0?}; peers reject handshakes with older timestamps"
    )]
    ClockSetBack(Duration),
    /// A peer's initiation has an old timestamp: its clock was set back, or the message is a replay.
    #[error(
        "peer {peer} sent a handshake that is {by:.0?} older than its previous one: its clock \
         was set back, or the handshake is a replay"
    )]
    OldHandshake {
        /// The peer that sent it.
        peer: PublicKey,
        /// How much older it is than the peer's previous initiation.
        by: Duration,
    },
    /// The peer answered none of the retransmitted handshake initiations, so the attempt was abandoned.
    #[error("peer {0} is not responding; will retry when there is traffic to send")]
    GaveUp(PublicKey),
    /// A handshake is needed, but the peer's endpoint is unknown.
    #[error("peer {0} has no endpoint and has not initiated a handshake")]
    NoEndpoint(PublicKey),
}
