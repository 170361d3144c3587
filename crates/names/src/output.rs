//! The outputs of the registry, and the names of its gossip channels.
//!
//! The *registry* is this peer's replica of the DNS name table that all peers share.

use wire::PeerName;
use wire::nameserver::Entry;

use crate::{AddName, ZoneChange};

/// Weave Net's gossip channel for names (docs/protocol/dns.md 3).
pub const CHANNEL: &str = "nameserver";
/// The gossip channel that replaces [`CHANNEL`] between peers that both announce [`CAPABILITY`].
pub const WEFT_CHANNEL: &str = "weft-names";
/// The capability string that a peer announces in its handshake if it understands [`WEFT_CHANNEL`].
pub const CAPABILITY: &str = "names";

/// An action for the registry's caller. Outputs must be handled in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NamesOutput {
    /// Apply these updates to the DNS server's zone.
    Changed(Vec<ZoneChange>),
    /// Store a manually added name on disk, or delete it there.
    Persist {
        /// The registration to store or delete.
        name: AddName,
        /// Whether to store the name rather than delete it.
        is_live: bool,
    },
    /// Broadcast changed DNS entries along the spanning tree of `origin`, on both channels. For [`CHANNEL`], encode
    /// them with [`Registry::encode_for_weave`](crate::Registry::encode_for_weave), and send nothing if that returns
    /// `None`. For [`WEFT_CHANNEL`], use [`encode_for_weft`](crate::encode_for_weft).
    Broadcast {
        /// The root of the tree. It is this peer if the broadcast starts here.
        origin: PeerName,
        /// The entries to send.
        entries: Vec<Entry>,
    },
    /// Send DNS entries to a random subset of the neighbours that use Weave Net's [`CHANNEL`].
    GossipToWeave {
        /// The neighbour that sent the entries, which is skipped.
        except: Option<PeerName>,
        /// The entries to send.
        entries: Vec<Entry>,
    },
    /// Start anti-entropy: send [`Registry::weft_state`](crate::Registry::weft_state), a digest of all live names, to
    /// some neighbours on [`WEFT_CHANNEL`].
    GossipDigest,
    /// Send to one neighbour on [`WEFT_CHANNEL`]; a failure need not be reported.
    Unicast {
        /// The neighbour.
        to: PeerName,
        /// The payload for the neighbour's [`Registry::handle_weft_gossip`](crate::Registry::handle_weft_gossip).
        payload: Vec<u8>,
    },
    /// Give the mesh this encoded DNS name table, in Weave Net's format, as the state of [`CHANNEL`]. It answers
    /// [`Registry::handle_state_wanted`](crate::Registry::handle_state_wanted).
    WeaveState(Vec<u8>),
}
