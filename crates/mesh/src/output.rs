//! The outputs of the mesh: actions and notifications for the shell.

use std::net::SocketAddr;
use std::sync::Arc;

use wire::handshake::Features;
use wire::message::{Delivery, OverlayControl};
use wire::{LinkId, PeerName};

/// What the overlay needs to know about a connection (docs/protocol/mesh.md 3.5 step 6).
#[derive(Clone)]
pub struct Connection {
    /// The TCP link of the connection.
    pub link: LinkId,
    /// The name of the remote peer.
    pub remote: PeerName,
    /// For log lines: the other end's nickname.
    pub remote_nickname: String,
    /// The local TCP address.
    pub local_address: SocketAddr,
    /// The remote TCP address.
    pub remote_address: SocketAddr,
    /// The connection UID: the XOR of both ends' random connection ids.
    pub uid: u64,
    /// Key for the data plane; `None` without a password or when mutually trusted.
    pub data_key: Option<Arc<nacl::SessionKey>>,
    /// Whether the TCP link itself is encrypted.
    pub link_encrypted: bool,
    /// The features that the remote peer announced in the handshake.
    pub features: Features,
    /// The peer's UDP port, if the link was made by NAT hole punching (a TCP simultaneous open). Both ends must then
    /// send first.
    pub punched_port: Option<u16>,
}

/// An action or notification for the shell (through `Node`). Outputs must be handled in order.
pub enum MeshOutput {
    /// Open a TCP connection; answer with `handle_link_connected` or `handle_dial_failed`.
    Dial {
        /// The id of the new link.
        link: LinkId,
        /// The address to dial.
        remote: SocketAddr,
    },
    /// Open a TCP connection to an address from an introduction (the NAT rendezvous), with a short timeout.
    DialDirect {
        /// The id of the new link; answer as for `Dial`. With `None`, report a connection as accepted, and do not
        /// report a failure.
        link: Option<LinkId>,
        /// The source port; 0 for any.
        port: u16,
        /// The address to dial.
        remote: SocketAddr,
    },
    /// Write bytes to a link; answer with `handle_link_flushed` once all queued bytes are written.
    Send {
        /// The link.
        link: LinkId,
        /// Bytes in wire form.
        bytes: Vec<u8>,
    },
    /// Close a link at once (linger 0), discarding what is queued. No further input may name it.
    Close {
        /// The link.
        link: LinkId,
    },
    /// A connection was added to our peer entry: prepare and confirm its overlay.
    ConnectionAdded(Box<Connection>),
    /// A connection was removed; drop its overlay.
    ConnectionRemoved {
        /// The link of the connection.
        link: LinkId,
    },
    /// A control message for the overlay of a connection.
    OverlayControl {
        /// The link of the connection.
        link: LinkId,
        /// The message.
        control: OverlayControl,
    },
    /// Gossip for a registered channel other than `topology`.
    Gossip {
        /// The link it came by; name it in `connection_failed` if the payload is malformed.
        link: LinkId,
        /// Channel name.
        channel: String,
        /// Whether it came as neighbour gossip, a unicast or a broadcast, and from whom.
        delivery: Delivery,
        /// Payload.
        payload: Vec<u8>,
    },
    /// The complete state of a registered channel is to be sent: answer with
    /// `provide_channel_state`.
    ChannelStateWanted {
        /// Channel name.
        channel: String,
    },
    /// Routes were recalculated; read `unicast_established` and
    /// `broadcast_established`.
    RoutesChanged,
    /// A short id has gained, changed or lost its owner; read `short_ids`.
    ShortIdsChanged,
    /// Peers were garbage collected.
    PeersRemoved(Vec<PeerName>),
    /// The direct peers changed; persist them.
    DirectPeersChanged(Vec<String>),
}
