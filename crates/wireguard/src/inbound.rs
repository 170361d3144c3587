//! What a thread does that receives datagrams: it finds the session, opens the message, and checks that the packet is
//! from an address of that peer.

use std::collections::HashMap;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use crate::allowed_ips::AllowedIps;
use crate::keys::PublicKey;
use crate::limits::REKEY_WHEN_RECEIVING;
use crate::message::u32_at;
use crate::packet::IpHeader;
use crate::session::{ReceiveError, Session};
use crate::shared_peer::{Endpoint, Event, EventSink, SharedPeer};

/// A session as it receives, and whose it is.
#[derive(Clone)]
pub(crate) struct IndexEntry {
    pub(crate) session: Arc<Session>,
    pub(crate) peer: Arc<SharedPeer>,
}

/// What all threads look things up in.
#[derive(Default)]
pub struct LookupTables {
    allowed_ips: RwLock<Arc<AllowedIps<Arc<SharedPeer>>>>,
    /// By the number the other end writes.
    by_index: RwLock<HashMap<u32, IndexEntry>>,
}

impl LookupTables {
    /// Whose each address is, as of now.
    pub fn allowed_ips(&self) -> Arc<AllowedIps<Arc<SharedPeer>>> {
        let routes = self
            .allowed_ips
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        Arc::clone(&routes)
    }

    pub(crate) fn set_allowed_ips(&self, routes: AllowedIps<Arc<SharedPeer>>) {
        let mut place = self
            .allowed_ips
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        let before = std::mem::replace(&mut *place, Arc::new(routes));
        drop(place);
        drop(before);
    }

    fn entry(&self, index: u32) -> Option<IndexEntry> {
        let by_index = self.by_index.read().unwrap_or_else(PoisonError::into_inner);
        by_index.get(&index).cloned()
    }

    /// Whose session of this number is.
    pub(crate) fn peer(&self, index: u32) -> Option<PublicKey> {
        self.entry(index).map(|entry| entry.peer.public_key())
    }

    pub(crate) fn insert(&self, entry: IndexEntry) {
        let mut by_index = self
            .by_index
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        by_index.insert(entry.session.local_index, entry);
    }

    pub(crate) fn remove(&self, index: u32) {
        let mut by_index = self
            .by_index
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        let before = by_index.remove(&index);
        drop(by_index);
        drop(before);
    }

    /// Sessions there are.
    pub fn session_count(&self) -> usize {
        let by_index = self.by_index.read().unwrap_or_else(PoisonError::into_inner);
        by_index.len()
    }
}

/// What a thread remembers from one message to the next: nearly always all are of one session.
#[derive(Default)]
pub struct Inbound {
    current: Option<Current>,
    allowed_ips: Arc<AllowedIps<Arc<SharedPeer>>>,
}

struct Current {
    entry: IndexEntry,
    index: u32,
    from: Endpoint,
    /// The last address found to be the peer's.
    source: Option<IpAddr>,
    bytes: usize,
}

impl Inbound {
    /// Begins a batch.
    pub fn begin(&mut self, table: &LookupTables) {
        self.allowed_ips = table.allowed_ips();
    }

    /// Opens a data message in place; where its packet is then. `None`: it was a keepalive.
    #[inline]
    pub fn open(
        &mut self,
        table: &LookupTables,
        from: Endpoint,
        message: &mut [u8],
        now: Duration,
        sink: &mut impl EventSink,
    ) -> Result<Option<Range<usize>>, ReceiveError> {
        let index = u32_at(message, 4);
        let is_same = |current: &Current| current.index == index && current.from == from;
        if !self.current.as_ref().is_some_and(is_same) {
            self.flush(now, sink);
            let entry = table.entry(index).ok_or(ReceiveError::NoSession)?;
            self.current = Some(Current {
                entry,
                index,
                from,
                source: None,
                bytes: 0,
            });
        }
        let current = self.current.as_mut().ok_or(ReceiveError::NoSession)?;
        let IndexEntry { session, peer } = &current.entry;
        if !session.is_alive(now) {
            return Err(ReceiveError::NoSession);
        }
        let packet = session.open(message)?;
        if current.bytes == 0 {
            let is_newest = session.is_newest(message);
            roam_and_confirm(table, &current.entry, from, is_newest, sink);
        }
        current.bytes += message.len();
        peer.note_authenticated(!packet.is_empty(), now, sink);
        if packet.is_empty() {
            return Ok(None);
        }
        let Some(header) = IpHeader::read(&message[packet.clone()]) else {
            return Err(ReceiveError::NoPacket);
        };
        if current.source != Some(header.source) {
            let owner = self.allowed_ips.find(header.source);
            if !owner.is_some_and(|owner| Arc::ptr_eq(owner, peer)) {
                return Err(ReceiveError::DisallowedSource);
            }
            current.source = Some(header.source);
        }
        Ok(Some(packet.start..packet.start + header.bytes))
    }

    /// Whose session the last message named, if there is such a one.
    #[inline]
    pub fn peer(&self) -> Option<PublicKey> {
        Some(self.current.as_ref()?.entry.peer.public_key())
    }

    /// Ends a batch: what was received is counted.
    pub fn flush(&mut self, now: Duration, sink: &mut impl EventSink) {
        let Some(current) = self.current.take().filter(|current| current.bytes > 0) else {
            return;
        };
        let IndexEntry { session, peer } = &current.entry;
        peer.note_received(current.bytes, now);
        if session.needs_rekey(now, REKEY_WHEN_RECEIVING) {
            peer.request_handshake(now, sink);
        }
    }
}

/// The first authentic message of a batch says where the peer is, and that it has the keys.
fn roam_and_confirm(
    table: &LookupTables,
    entry: &IndexEntry,
    from: Endpoint,
    is_newest: bool,
    sink: &mut impl EventSink,
) {
    let IndexEntry { session, peer } = entry;
    if is_newest && peer.endpoint() != Some(from) {
        peer.set_endpoint(Some(from));
    }
    if session.confirm() {
        peer.set_session(Some(Arc::clone(session)));
        if table.peer(session.local_index).is_none() {
            // It was wiped just now.
            peer.set_session(None);
        }
        // Whoever keeps the older ones hears of it; if not now, at the next handshake.
        sink(Event::Confirmed(peer.public_key()));
    }
}
