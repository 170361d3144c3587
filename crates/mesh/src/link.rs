//! One TCP connection to another peer, from its first byte to its end.

pub(crate) mod differences;
pub(crate) mod handshake;
pub(crate) mod listing;
pub(crate) mod outbox;
pub(crate) mod session;

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nacl::SessionKey;
use wire::PeerName;
use wire::handshake::Features;
use wire::identity::Age;
use wire::message::{Message, MessageError};

use crate::dial_scheduler::{CloseReason, ExpectedPeer};
use crate::peers::peer_label;
use differences::RingDiffState;
use handshake::{Handshake, HandshakeOutcome};
use listing::Listing;
use outbox::Outbox;
use session::{Session, SessionError};

/// Within this the other end's header must be here.
pub(crate) const HEADER_DEADLINE: Duration = Duration::from_secs(10);
/// Within this of the keys, an original must have proved the password.
pub(crate) const PROOF_DEADLINE: Duration = Duration::from_secs(5);
/// Within this of the one before the next message must be here.
pub(crate) const READ_DEADLINE: Duration = Duration::from_secs(60);
/// Within this of the death of a peer that had no time to say so, all who are in reach of each other
/// know: its links have ended by then, and the news of that had time to travel.
pub const FAILURE_DETECTION_MAX: Duration = READ_DEADLINE.saturating_add(Duration::from_secs(5));
/// How often we send a heartbeat, whatever else we send.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);
/// A live link is never silent for longer: everybody sends a heartbeat whatever else is sent.
const SILENCE_MAX: Duration = HEARTBEAT_INTERVAL.saturating_add(Duration::from_secs(5));
/// Bytes that may wait in the shell before we drop what we relay for others.
pub(crate) const CONGESTED_BYTES: usize = 4 << 20;

/// How the names of channels begin that only those hear who announced themselves as Wefts.
const WEFT_CHANNELS: &str = "weft-";
/// The capability word of those who understand topology news as differences.
pub(crate) const DELTA: &str = "delta";

/// Whether a channel is one that originals never see.
pub(crate) fn is_weft_channel(channel: &str) -> bool {
    channel.starts_with(WEFT_CHANNELS)
}

/// A link whose TCP connection stands.
pub(crate) struct Link {
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
    pub(crate) expected: ExpectedPeer,
    /// The id of the passphrase that authenticates it.
    pub(crate) passphrase: Option<Arc<str>>,
    pub(crate) phase: Phase,
    /// When we give up reading.
    pub(crate) deadline: Instant,
    pub(crate) outbox: Outbox,
    /// Bytes given to the shell since it last said all was written.
    pub(crate) unflushed_bytes: usize,
    /// Why it ends at its deadline whatever comes; only what it is told is waited for.
    pub(crate) rejection: Option<PendingRejection>,
}

/// How a link that was refused will end.
pub(crate) struct PendingRejection {
    pub(crate) error: String,
    pub(crate) reason: CloseReason,
}

/// How far a link has come.
pub(crate) enum Phase {
    /// The introduction is under way.
    Handshake(Box<Handshake>),
    /// The remote is known.
    ReadyLink(Box<ReadyLink>),
}

/// What the check of a link's peer name means for its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    /// They are read.
    Open,
    /// They stay unread until the check is over.
    Held,
    /// They are discarded, because another daemon has the name of one end.
    Denied,
}

/// A link after its introduction.
pub(crate) struct ReadyLink {
    pub(crate) session: Session,
    pub(crate) version: u8,
    pub(crate) features: Arc<Features>,
    pub(crate) is_encrypted: bool,
    /// Of tunnels, until they are given it: what they renew must not stay here.
    pub(crate) key: Option<Arc<SessionKey>>,
    /// XOR of both connection ids.
    pub(crate) uid: u64,
    /// Whether both ends trust the network between them.
    pub(crate) mutually_trusted: bool,
    /// Whether both ends announced themselves as Wefts.
    pub(crate) between_wefts: bool,
    /// Whether overlay control has an index (tag 7), or is of compatibility mode (tags 1 to 3).
    pub(crate) uses_control_index: bool,
    /// Whether it is one of the connections that we keep.
    pub(crate) is_connection: bool,
    pub(crate) admission: Admission,
    /// The age that we announced.
    pub(crate) our_age: Option<Age>,
    /// How many messages have arrived.
    pub(crate) received: u64,
    pub(crate) listing: Listing,
    /// Whether the overlay says that its path works.
    pub(crate) is_established: bool,
    pub(crate) heartbeat_at: Instant,
    /// When the overlay said that its path, which had worked, carries nothing any more.
    pub(crate) blocked_at: Option<Instant>,
    /// Where the peer's sleeve datagrams come from.
    pub(crate) udp_address: Option<SocketAddr>,
    /// The peer's UDP port, if the link is a simultaneous open.
    pub(crate) punched_port: Option<u16>,
    /// The peer's connection limit, if it has said that it closes the link for it.
    pub(crate) reached_limit: Option<u32>,
    pub(crate) differences: RingDiffState,
}

impl ReadyLink {
    /// A link whose introduction is over.
    pub(crate) fn new(outcome: HandshakeOutcome, now: Instant) -> Self {
        let HandshakeOutcome {
            version,
            features,
            our_features,
            session,
            key,
        } = outcome;
        Self {
            session,
            version,
            is_encrypted: key.is_some(),
            key,
            uid: our_features.conn_id ^ features.conn_id,
            // Version 1 cannot say so, whatever we think of them.
            mutually_trusted: our_features.trusted && features.trusted,
            between_wefts: our_features.weft.is_some() && features.weft.is_some(),
            uses_control_index: our_features.overlays.is_some() && features.overlays.is_some(),
            listing: Listing::initial(&our_features, &features),
            is_established: false,
            features: Arc::new(features),
            is_connection: false,
            admission: Admission::Open,
            our_age: Age::announced(&our_features),
            received: 0,
            heartbeat_at: now + HEARTBEAT_INTERVAL,
            blocked_at: None,
            udp_address: None,
            punched_port: None,
            reached_limit: None,
            differences: RingDiffState::default(),
        }
    }

    /// The other end.
    pub(crate) fn remote(&self) -> PeerName {
        self.features.name
    }

    /// Whether the other end's name came as the password's holder said it, where there is a password: in version 1
    /// it does not, and whoever is on the way can change it.
    pub(crate) const fn is_name_authentic(&self) -> bool {
        self.version > 1
    }

    /// Whether both ends are Wefts and the other one announced a capability word.
    pub(crate) fn understands(&self, word: &str) -> bool {
        let weft = self.features.weft.as_ref().filter(|_| self.between_wefts);
        weft.is_some_and(|weft| weft.has(word))
    }

    /// Whether the data plane of this connection is encrypted.
    pub(crate) fn encrypts_data(&self) -> bool {
        self.is_encrypted && !self.mutually_trusted
    }
}

/// A message taken from a link.
pub(crate) struct Received {
    pub(crate) message: Result<Message, MessageError>,
    /// Of a unicast, the bytes as they came: it is relayed unchanged.
    pub(crate) raw: Option<Vec<u8>>,
    /// Whether it is of the kind that travels as a difference.
    pub(crate) is_large_ring: bool,
}

impl Received {
    pub(crate) fn decode(bytes: Cow<'_, [u8]>) -> Self {
        let message = Message::decode(&bytes);
        let is_unicast = matches!(message, Ok(Message::GossipUnicast { .. }));
        let is_large_ring = match &message {
            Ok(
                Message::GossipNeighbour { channel, .. }
                | Message::GossipUnicast { channel, .. }
                | Message::GossipBroadcast { channel, .. },
            ) => differences::applies(channel, bytes.len()),
            Ok(_) | Err(_) => false,
        };
        Self {
            message,
            raw: is_unicast.then(|| bytes.into_owned()),
            is_large_ring,
        }
    }
}

impl Link {
    /// A link at the start of its introduction.
    pub(crate) fn new(
        addresses: (SocketAddr, SocketAddr),
        expected: ExpectedPeer,
        handshake: Handshake,
        now: Instant,
    ) -> Self {
        Self {
            local: addresses.0,
            remote: addresses.1,
            expected,
            passphrase: handshake.passphrase(),
            phase: Phase::Handshake(Box::new(handshake)),
            deadline: now + HEADER_DEADLINE,
            outbox: Outbox::default(),
            unflushed_bytes: 0,
            rejection: None,
        }
    }

    /// What is known once the introduction is over.
    pub(crate) fn ready(&self) -> Option<&ReadyLink> {
        match &self.phase {
            Phase::ReadyLink(ready) => Some(ready),
            Phase::Handshake(_) => None,
        }
    }

    /// The same, to be changed.
    pub(crate) fn ready_mut(&mut self) -> Option<&mut ReadyLink> {
        match &mut self.phase {
            Phase::ReadyLink(ready) => Some(ready),
            Phase::Handshake(_) => None,
        }
    }

    /// The next message; `None` until more bytes come. Each one moves the deadline.
    pub(crate) fn next_message(&mut self, now: Instant) -> Result<Option<Received>, SessionError> {
        let Phase::ReadyLink(ready) = &mut self.phase else {
            return Ok(None);
        };
        if ready.admission == Admission::Held {
            return Ok(None);
        }
        let Some(bytes) = ready.session.next_message()? else {
            return Ok(None);
        };
        ready.received += 1;
        if self.rejection.is_none() {
            self.deadline = now + READ_DEADLINE;
        }
        Ok(Some(Received::decode(bytes)))
    }

    /// When it has missed its deadline or needs a heartbeat, whichever comes first.
    pub(crate) fn due(&self) -> Instant {
        let heartbeat = self.ready().map(|ready| ready.heartbeat_at);
        heartbeat.map_or(self.deadline, |at| at.min(self.deadline))
    }

    /// How long ago the last message came, or the introduction was over.
    pub(crate) fn silence(&self, now: Instant) -> Duration {
        (now + READ_DEADLINE).saturating_duration_since(self.deadline)
    }

    /// Whether the last message came before the overlay's path ceased to work: both ways to the other end are silent.
    pub(crate) fn is_silent_since_blocked(&self, now: Instant) -> bool {
        let blocked_at = self.ready().and_then(|link| link.blocked_at);
        blocked_at.is_some_and(|at| self.silence(now) > now.saturating_duration_since(at))
    }

    /// Whether the other end is probably gone, although the link has not reached its deadline.
    pub(crate) fn seems_dead(&self, now: Instant) -> bool {
        self.silence(now) > SILENCE_MAX || self.is_silent_since_blocked(now)
    }

    /// How log lines name it.
    pub(crate) fn label(&self) -> String {
        match self.ready() {
            None => format!("->[{}]", self.remote),
            Some(ready) => {
                let peer = peer_label(ready.remote(), &ready.features.nickname);
                format!("->[{}|{peer}]", self.remote)
            }
        }
    }

    /// Why it ended, given what the reader said: during the header the text tells how much came.
    pub(crate) fn close_error_text(&self, error: &str) -> String {
        match &self.phase {
            Phase::Handshake(handshake) => handshake.close_error_text(error),
            Phase::ReadyLink(_) => error.to_owned(),
        }
    }

    /// The error of a missed deadline, as the original's run time words it.
    pub(crate) fn timeout_text(&self) -> String {
        format!("read tcp {}->{}: i/o timeout", self.local, self.remote)
    }
}
