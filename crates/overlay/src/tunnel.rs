//! What the control machines of all kinds of tunnel have in common: what they are told about their
//! connection and what they ask for. Knows no kind; each kind's machine stands on this, and the
//! switch on the machines.

use std::net::{IpAddr, SocketAddr};

use wire::PeerName;

use crate::capabilities::Capabilities;
use crate::offer::NegotiatedPaths;
use crate::protection::Protection;
use crate::ticks::Ticks;

/// What tunnels need to know of this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalConfig {
    /// Port of the router, TCP and UDP.
    pub port: u16,
    /// Largest IP packet that the bridge takes, bytes.
    pub mtu_bytes: usize,
}

/// What a tunnel needs to know about its connection.
#[derive(Debug, Clone)]
pub struct TunnelConfig {
    /// For log lines: `name(nick)` of the remote.
    pub remote_label: String,
    /// TCP address of the remote; where datagrams go if we dialled.
    pub remote_address: SocketAddr,
    /// Our own address of that TCP connection.
    pub local_ip: Option<IpAddr>,
    /// Whether we dialled.
    pub outbound: bool,
    /// Connection UID; a heartbeat must carry it.
    pub uid: u64,
    /// How datagrams are sealed.
    pub protection: Protection,
    /// Our name, if the kernel may seal for this connection by IPsec.
    pub ipsec_as: Option<PeerName>,
    /// This host.
    pub local: LocalConfig,
    /// What both ends are capable of.
    pub capabilities: Capabilities,
    /// Between Wefts that encrypt: which path is to carry, and how their WireGuards meet.
    pub paths: Option<NegotiatedPaths>,
    /// The daemon's ticks, if both ends keep idle tunnels quiet.
    pub quiet: Option<Ticks>,
    /// The remote's sleeve port, if the link is a simultaneous open through NAT. Both ends then send first.
    pub punched: Option<u16>,
    /// The seed of its tokens, if the connection may have a TCP tunnel.
    pub tcp_seed: Option<[u8; 32]>,
}

/// The random bytes by which the acceptor recognises the connection of a TCP tunnel. Each is used once.
pub type Token = [u8; 16];

/// What the shell is to do about the connection of a TCP tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamRequest {
    /// Give the data plane the next connection that presents this token, in place of any earlier token.
    Expect(Token),
    /// Connect to this address, present the token, and give the connection to the data plane.
    Dial(SocketAddr, Token),
    /// End the connection, without an event.
    Close,
}

/// One of the two ways between the ends of a tunnel, as we see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From us to the peer.
    Outward,
    /// From the peer to us.
    Inward,
    /// Either way.
    Both,
}

/// What a tunnel's control machine wants done or known, in order. `P` is what its kind sends over
/// its lane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TunnelOutput<P> {
    /// Send a control message to the other end's machine.
    Control {
        /// The kind's own tag.
        tag: u8,
        /// Body.
        body: Vec<u8>,
    },
    /// The same, but only once the data plane has the lane as it is now.
    ControlLater {
        /// The kind's own tag.
        tag: u8,
    },
    /// Send this over the lane.
    Probe(P),
    /// Have this done about its TCP connection.
    Stream(StreamRequest),
    /// It works in both directions, for the first time or again.
    Established,
    /// It does not, or not any more: datagrams of this direction do not get through.
    Blocked(Direction),
    /// The far end was heard. Said by those that cannot tell more.
    Heard,
    /// It cannot carry traffic for now.
    OnHold,
    /// It can again.
    Released,
    /// Its lane changed: publish before later probes.
    Changed,
    /// Dead for good, and why; nothing follows.
    Failed(String),
}

impl<P> TunnelOutput<P> {
    /// The same with what is sent seen as something else.
    pub fn map_probe<Q>(self, map: impl FnOnce(P) -> Q) -> TunnelOutput<Q> {
        match self {
            Self::Control { tag, body } => TunnelOutput::Control { tag, body },
            Self::ControlLater { tag } => TunnelOutput::ControlLater { tag },
            Self::Probe(probe) => TunnelOutput::Probe(map(probe)),
            Self::Stream(request) => TunnelOutput::Stream(request),
            Self::Established => TunnelOutput::Established,
            Self::Blocked(direction) => TunnelOutput::Blocked(direction),
            Self::Heard => TunnelOutput::Heard,
            Self::OnHold => TunnelOutput::OnHold,
            Self::Released => TunnelOutput::Released,
            Self::Changed => TunnelOutput::Changed,
            Self::Failed(why) => TunnelOutput::Failed(why),
        }
    }
}

/// Why a kind of tunnel cannot be had for a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    /// The kind needs something of both ends.
    #[error("one of the peers does not support it, or their --tunnel-range differs")]
    Unpaired,
    /// The kind cannot encrypt it.
    #[error("the connection is encrypted")]
    Encrypted,
    /// The kind uses one port for all peers.
    #[error("the peer uses port {0}, which differs from this host's")]
    OtherPort(u16),
    /// The kind does not pass NAT.
    #[error("the connection passes through NAT")]
    Punched,
    /// The kind needs IPv4.
    #[error("IP address {0} is not IPv4")]
    NotIpv4(IpAddr),
}

/// What happens to tunnels of any kind, for those who tell of it without knowing the kind. A kind
/// takes what it has a word for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// A heartbeat arrived.
    Heartbeat {
        /// Connection UID it carried.
        connection_uid: u64,
    },
    /// A frame arrived that the network may have fragmented.
    FragmentationTest,
    /// A test of the path's MTU arrived.
    MtuTest {
        /// Whole frame length.
        frame_bytes: usize,
    },
    /// A datagram that must not be fragmented was refused.
    TooBig {
        /// The kernel's path MTU towards the peer: bytes of IP packet, header included.
        path_mtu_bytes: usize,
    },
    /// The lane cannot send any more, ever.
    Exhausted,
    /// The first frame since the last probe was sent over the lane.
    Busy,
    /// The first batch of datagrams since the last probe was ready for the lane.
    BatchNeeded,
}
