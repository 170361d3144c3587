//! The outputs of the registry, and the names of its gossip channels.

use wire::PeerName;
use wire::nameserver::Entry;

use crate::{AddName, ZoneChange};

/// Weave Net's gossip channel for names (docs/protocol/dns.md 3).
pub const CHANNEL: &str = "nameserver";
/// The gossip channel that replaces [`CHANNEL`] between peers that both announce [`CAPABILITY`].
pub const WEFT_CHANNEL: &str = "weft-names";
/// The capability of peers that understand [`WEFT_CHANNEL`].
pub const CAPABILITY: &str = "names";

/// An action for the registry's caller. Outputs must be handled in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NamesOutput {
    /// Apply these updates to the DNS server's zone.
    Changed(Vec<ZoneChange>),
    /// Store a manually added name on disk, or delete it there.
    Persist {
        /// The name.
        name: AddName,
        /// Whether to store the name rather than delete it.
        is_live: bool,
    },
    /// Send along a peer's broadcast tree: on [`CHANNEL`] as
    /// [`Registry::encode_for_weave`](crate::Registry::encode_for_weave) encodes it, unless that returns `None`, and on
    /// [`WEFT_CHANNEL`] as [`encode_for_weft`](crate::encode_for_weft) does.
    Broadcast {
        /// The root of the tree. It is this peer if the broadcast starts here.
        origin: PeerName,
        /// The entries to send.
        entries: Vec<Entry>,
    },
    /// Send to a random subset of neighbours, only on [`CHANNEL`].
    GossipToWeave {
        /// The neighbour that sent the entries, which is skipped.
        except: Option<PeerName>,
        /// The entries to send.
        entries: Vec<Entry>,
    },
    /// Send the state of [`WEFT_CHANNEL`], which is a digest, to some neighbours.
    GossipDigest,
    /// Send to one neighbour on [`WEFT_CHANNEL`]; a failure need not be reported.
    Unicast {
        /// The neighbour.
        to: PeerName,
        /// The payload for the neighbour's [`Registry::handle_weft_gossip`](crate::Registry::handle_weft_gossip).
        payload: Vec<u8>,
    },
    /// The state of [`CHANNEL`] that was asked for by
    /// [`Registry::handle_state_wanted`](crate::Registry::handle_state_wanted).
    WeaveState(Vec<u8>),
}
