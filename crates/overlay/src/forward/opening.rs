//! What opens the datagrams of each port: those of sleeve name their sender, those of WireGuard a session.

use std::net::SocketAddr;
use std::time::Duration;

use ::wireguard::inbound::{Inbound, Table};
use ::wireguard::keys::PublicKey;
use ::wireguard::lane::{Endpoint, Event};
use ::wireguard::message::{self, kind};
use ::wireguard::session::Refused;
use wire::LinkId;
use wire::sleeve::{DatagramError, parse_datagram};

use super::framings::{Framings, Tunnel};
use crate::frame::counters::DropReason;
use crate::frame::framing::Part;
use crate::frame::opening::{Opened, Opening};
use crate::frame::plan::{Hop, Plan};
use crate::sleeve::framing::{SleeveFraming, SleeveTunnel};
use crate::wireguard::framing::{BadPacket, WireguardTunnel};

/// Of what came to sleeve's port, or through a TCP tunnel.
pub struct SleeveOpening<'p> {
    plan: &'p Plan<Framings>,
    from: SocketAddr,
    /// The link whose TCP tunnel they came through.
    stream: Option<LinkId>,
    last: Option<(&'p Hop<Framings>, &'p SleeveTunnel)>,
}

impl<'p> SleeveOpening<'p> {
    /// For datagrams from this address.
    pub const fn new(plan: &'p Plan<Framings>, from: SocketAddr) -> Self {
        Self {
            plan,
            from,
            stream: None,
            last: None,
        }
    }

    /// The same through the TCP tunnel of a link, whose neighbour alone can have sent them.
    pub const fn of_stream(plan: &'p Plan<Framings>, from: SocketAddr, link: LinkId) -> Self {
        Self {
            plan,
            from,
            stream: Some(link),
            last: None,
        }
    }
}

impl<'p> Opening<'p, Framings> for SleeveOpening<'p> {
    type Error = DatagramError;

    fn source(&self) -> SocketAddr {
        self.from
    }

    #[inline]
    fn open(&mut self, datagram: &mut [u8]) -> Opened<'p, Framings, DatagramError> {
        let Ok((sender, _)) = parse_datagram(datagram) else {
            return Opened::Nobodys(DropReason::ShortDatagram);
        };
        if self.last.is_none_or(|(hop, _)| hop.remote != sender) {
            let mut hops = self.plan.neighbour(sender).into_iter().flat_map(Hop::all);
            self.last = hops.find_map(|hop| match &*hop.tunnel {
                Tunnel::Sleeve(tunnel) if self.stream.is_none() => Some((hop, &**tunnel)),
                Tunnel::Tcp(tunnel) if self.stream == Some(hop.link) => Some((hop, &**tunnel)),
                Tunnel::Sleeve(_) | Tunnel::Tcp(_) | Tunnel::Wireguard(_) => None,
            });
        }
        let Some((hop, tunnel)) = self.last else {
            return if SleeveFraming::looks_like_heartbeat(datagram) {
                Opened::StrayHeartbeat
            } else {
                Opened::Nobodys(DropReason::UnknownSender)
            };
        };
        let bytes = datagram.len();
        match tunnel.open(datagram) {
            Ok(true) => Opened::Frames(hop, tunnel.header_bytes().min(bytes)..bytes),
            Ok(false) => Opened::Replayed(hop),
            Err(error) => Opened::Forged(hop, error),
        }
    }

    #[inline]
    fn first_frame(&self, body: &[u8]) -> Option<Result<Part, DatagramError>> {
        SleeveFraming::first_frame(body)
    }
}

/// Who does the handshakes and timers of our engine. Nothing here waits.
pub trait Handshakes {
    /// Where its sessions are.
    fn table(&self) -> &Table;
    /// Takes an event; false: it is lost.
    fn tell(&self, event: Event) -> bool;
    /// Takes a message that carries no packet.
    fn hand_over(&self, from: Endpoint, message: &[u8]);
}

/// Why a message of WireGuard is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadMessage {
    #[error(transparent)]
    Refused(Refused),
    #[error(transparent)]
    Packet(BadPacket),
}

/// Of what came to our engine's port.
pub struct WireguardOpening<'p, 'e, H: Handshakes> {
    plan: &'p Plan<Framings>,
    handshakes: &'e H,
    inbound: &'e mut Inbound,
    from: Endpoint,
    now: Duration,
    last: Option<(PublicKey, &'p Hop<Framings>, &'p WireguardTunnel)>,
}

impl<'p, 'e, H: Handshakes> WireguardOpening<'p, 'e, H> {
    /// For datagrams from this address, at this time of the engine's clock.
    pub fn new(
        plan: &'p Plan<Framings>,
        (handshakes, inbound): (&'e H, &'e mut Inbound),
        address: SocketAddr,
        now: Duration,
    ) -> Self {
        inbound.begin(handshakes.table());
        Self {
            plan,
            handshakes,
            inbound,
            from: Endpoint {
                address,
                local: None,
            },
            now,
            last: None,
        }
    }

    /// The neighbour whose session the last message named.
    #[inline]
    fn hop(&mut self) -> Option<&'p Hop<Framings>> {
        let key = self.inbound.peer()?;
        if self.last.is_none_or(|(last, ..)| last != key) {
            let neighbour = self.plan.neighbour(*self.plan.framing.names.get(&key)?)?;
            self.last = neighbour.all().find_map(|hop| match &*hop.tunnel {
                Tunnel::Wireguard(tunnel) => Some((key, hop, tunnel)),
                Tunnel::Sleeve(_) | Tunnel::Tcp(_) => None,
            });
        }
        self.last.map(|(_, hop, _)| hop)
    }
}

impl<'p, H: Handshakes> Opening<'p, Framings> for WireguardOpening<'p, '_, H> {
    type Error = BadMessage;

    fn source(&self) -> SocketAddr {
        self.from.address
    }

    #[inline]
    fn open(&mut self, datagram: &mut [u8]) -> Opened<'p, Framings, BadMessage> {
        let handshakes = self.handshakes;
        match kind(datagram) {
            Some(message::Kind::Data) => {}
            Some(message::Kind::Initiation | message::Kind::Response | message::Kind::Cookie) => {
                handshakes.hand_over(self.from, datagram);
                return Opened::Nothing;
            }
            None => return Opened::Nobodys(DropReason::UnknownSender),
        }
        let (table, tell) = (handshakes.table(), &mut |event| handshakes.tell(event));
        let opened = self
            .inbound
            .open(table, self.from, datagram, self.now, tell);
        match (opened, self.hop()) {
            (Ok(None), _) => Opened::Nothing,
            (Ok(Some(packet)), Some(hop)) => Opened::Frames(hop, packet),
            (Err(Refused::Replayed), Some(hop)) => Opened::Replayed(hop),
            (Err(Refused::NoSession), _) | (_, None) => Opened::Nobodys(DropReason::UnknownSender),
            (Err(refused), Some(hop)) => Opened::Forged(hop, BadMessage::Refused(refused)),
        }
    }

    #[inline]
    fn first_frame(&self, body: &[u8]) -> Option<Result<Part, BadMessage>> {
        let (.., tunnel) = self.last.filter(|_| !body.is_empty())?;
        let frame = self.plan.framing.wireguard.frame(tunnel, body);
        Some(frame.map_err(BadMessage::Packet))
    }
}

impl<H: Handshakes> Drop for WireguardOpening<'_, '_, H> {
    fn drop(&mut self) {
        let handshakes = self.handshakes;
        self.inbound
            .flush(self.now, &mut |event| handshakes.tell(event));
    }
}
