//! What a registry asks of whoever runs it.

use wire::PeerName;
use wire::nameserver::Entry;

use crate::{Add, ZoneChange};

/// The gossip channel of names (docs/protocol/dns.md 3).
pub const CHANNEL: &str = "nameserver";
/// The gossip channel in its place between peers that both announce [`CAPABILITY`].
pub const WEFT_CHANNEL: &str = "weft-names";
/// The capability word of those who understand [`WEFT_CHANNEL`].
pub const CAPABILITY: &str = "names";

/// What must be done, in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NamesOutput {
    /// Names came or went: whoever answers questions wants to know.
    Changed(Vec<ZoneChange>),
    /// Remember a name that somebody gave, or forget it.
    Persist {
        /// The name.
        name: Add,
        /// Whether it lives.
        is_live: bool,
    },
    /// Send along the broadcast tree of a peer, which is us if we originate it: on [`CHANNEL`] as
    /// [`Registry::for_originals`](crate::Registry::for_originals) has it, if it does, on [`WEFT_CHANNEL`] as
    /// [`for_wefts`](crate::for_wefts).
    Broadcast {
        /// Whose tree.
        origin: PeerName,
        /// What is told.
        entries: Vec<Entry>,
    },
    /// Send to some neighbours, but not the one it came from, on [`CHANNEL`] alone.
    GossipToWeave {
        /// Who told us.
        except: Option<PeerName>,
        /// What is told.
        entries: Vec<Entry>,
    },
    /// Have some neighbours get the state of [`WEFT_CHANNEL`], a digest.
    GossipDigest,
    /// Send to one neighbour on [`WEFT_CHANNEL`]; a failure need not be reported.
    Unicast {
        /// Whom.
        to: PeerName,
        /// As [`Registry::handle_weft`](crate::Registry::handle_weft) takes it.
        payload: Vec<u8>,
    },
    /// The state of [`CHANNEL`] that was asked for by
    /// [`Registry::handle_state_wanted`](crate::Registry::handle_state_wanted).
    WeaveState(Vec<u8>),
}
