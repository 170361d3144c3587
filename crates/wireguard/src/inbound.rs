//! What a thread does that receives datagrams: it finds the session, opens the message, and checks that the packet is
//! from an address of that peer.

use std::collections::HashMap;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use crate::allowed_ips::Routes;
use crate::keys::PublicKey;
use crate::lane::{Endpoint, Event, Lane, Tell};
use crate::limits::REKEY_WHEN_RECEIVING;
use crate::message::number_at;
use crate::packet::Packet;
use crate::session::{Refused, Session};

/// A session as it receives, and whose it is.
#[derive(Clone)]
pub(crate) struct Receiver {
    pub(crate) session: Arc<Session>,
    pub(crate) lane: Arc<Lane>,
}

/// What all threads look things up in.
#[derive(Default)]
pub struct Table {
    routes: RwLock<Arc<Routes<Arc<Lane>>>>,
    /// By the number the other end writes.
    receivers: RwLock<HashMap<u32, Receiver>>,
}

impl Table {
    /// Whose each address is, as of now.
    pub fn routes(&self) -> Arc<Routes<Arc<Lane>>> {
        let routes = self.routes.read().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(&routes)
    }

    pub(crate) fn set_routes(&self, routes: Routes<Arc<Lane>>) {
        let mut place = self.routes.write().unwrap_or_else(PoisonError::into_inner);
        let before = std::mem::replace(&mut *place, Arc::new(routes));
        drop(place);
        drop(before);
    }

    fn receiver(&self, index: u32) -> Option<Receiver> {
        let receivers = self
            .receivers
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        receivers.get(&index).cloned()
    }

    /// Whose session of this number is.
    pub(crate) fn peer(&self, index: u32) -> Option<PublicKey> {
        self.receiver(index).map(|receiver| receiver.lane.peer())
    }

    pub(crate) fn insert(&self, receiver: Receiver) {
        let mut receivers = self
            .receivers
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        receivers.insert(receiver.session.local, receiver);
    }

    pub(crate) fn remove(&self, index: u32) {
        let mut receivers = self
            .receivers
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        let before = receivers.remove(&index);
        drop(receivers);
        drop(before);
    }

    /// Sessions there are.
    pub fn sessions(&self) -> usize {
        let receivers = self
            .receivers
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        receivers.len()
    }
}

/// What a thread remembers from one message to the next: nearly always all are of one session.
#[derive(Default)]
pub struct Inbound {
    current: Option<Current>,
    routes: Arc<Routes<Arc<Lane>>>,
}

struct Current {
    receiver: Receiver,
    index: u32,
    from: Endpoint,
    /// The last address found to be the peer's.
    source: Option<IpAddr>,
    bytes: usize,
}

impl Inbound {
    /// Begins a batch.
    pub fn begin(&mut self, table: &Table) {
        self.routes = table.routes();
    }

    /// Opens a data message in place; where its packet is then. `None`: it was a keepalive.
    #[inline]
    pub fn open(
        &mut self,
        table: &Table,
        from: Endpoint,
        message: &mut [u8],
        now: Duration,
        tell: &mut impl Tell,
    ) -> Result<Option<Range<usize>>, Refused> {
        let index = number_at(message, 4);
        let is_same = |current: &Current| current.index == index && current.from == from;
        if !self.current.as_ref().is_some_and(is_same) {
            self.flush(now, tell);
            let receiver = table.receiver(index).ok_or(Refused::NoSession)?;
            self.current = Some(Current {
                receiver,
                index,
                from,
                source: None,
                bytes: 0,
            });
        }
        let current = self.current.as_mut().ok_or(Refused::NoSession)?;
        let Receiver { session, lane } = &current.receiver;
        if !session.is_alive(now) {
            return Err(Refused::NoSession);
        }
        let packet = session.open(message)?;
        if current.bytes == 0 {
            let is_newest = session.is_newest(message);
            settle(table, &current.receiver, from, is_newest, tell);
        }
        current.bytes += message.len();
        lane.note_heard(!packet.is_empty(), now, tell);
        if packet.is_empty() {
            return Ok(None);
        }
        let Some(header) = Packet::read(&message[packet.clone()]) else {
            return Err(Refused::NoPacket);
        };
        if current.source != Some(header.source) {
            let owner = self.routes.find(header.source);
            if !owner.is_some_and(|owner| Arc::ptr_eq(owner, lane)) {
                return Err(Refused::Source);
            }
            current.source = Some(header.source);
        }
        Ok(Some(packet.start..packet.start + header.bytes))
    }

    /// Whose session the last message named, if there is such a one.
    #[inline]
    pub fn peer(&self) -> Option<PublicKey> {
        Some(self.current.as_ref()?.receiver.lane.peer())
    }

    /// Ends a batch: what was received is counted.
    pub fn flush(&mut self, now: Duration, tell: &mut impl Tell) {
        let Some(current) = self.current.take().filter(|current| current.bytes > 0) else {
            return;
        };
        let Receiver { session, lane } = &current.receiver;
        lane.note_received(current.bytes, now);
        if session.is_worn(now, REKEY_WHEN_RECEIVING) {
            lane.ask(now, tell);
        }
    }
}

/// The first authentic message of a batch says where the peer is, and that it has the keys.
fn settle(
    table: &Table,
    receiver: &Receiver,
    from: Endpoint,
    is_newest: bool,
    tell: &mut impl Tell,
) {
    let Receiver { session, lane } = receiver;
    if is_newest && lane.endpoint() != Some(from) {
        lane.set_endpoint(Some(from));
    }
    if session.confirm() {
        lane.set_session(Some(Arc::clone(session)));
        if table.peer(session.local).is_none() {
            // It was wiped just now.
            lane.set_session(None);
        }
        // Whoever keeps the older ones hears of it; if not now, at the next handshake.
        tell(Event::Confirmed(lane.peer()));
    }
}
