//! What the control half of an interface says, and the time it is told.

use std::time::Duration;

use crate::keys::PublicKey;
use crate::shared_peer::Endpoint;

/// Both clocks.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    /// Time since some moment, time spent suspended included.
    pub uptime: Duration,
    /// Time since 1970; may jump.
    pub unix: Duration,
}

/// What is to be done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send a datagram.
    Send {
        /// Where to.
        to: Endpoint,
        /// What.
        message: Vec<u8>,
    },
    /// Send a cookie to somebody who may not exist, unless it would take room that packets need.
    SendCookie {
        /// Where to.
        to: Endpoint,
        /// What.
        message: Vec<u8>,
        /// Whether a peer is known to be there.
        is_known: bool,
    },
    /// Packets that wait for a session may go now.
    SendStaged,
    /// An operator may want to know.
    Notice(Notice),
}

/// What an operator may want to know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Notice {
    /// Our clock.
    #[error(
        "this host's clock was set back by {0:.0?}; peers reject handshakes with older timestamps"
    )]
    ClockSetBack(Duration),
    /// Somebody else's, or a replay.
    #[error(
        "peer {peer} sent a handshake that is {by:.0?} older than its previous one: its clock \
         was set back, or the handshake is a replay"
    )]
    OldHandshake {
        /// Whose.
        peer: PublicKey,
        /// By how much.
        by: Duration,
    },
    /// Nobody answered.
    #[error("peer {0} is not responding; will retry when there is traffic to send")]
    GaveUp(PublicKey),
    /// It is not known where a peer is.
    #[error("peer {0} has no endpoint and has not initiated a handshake")]
    NoEndpoint(PublicKey),
}
