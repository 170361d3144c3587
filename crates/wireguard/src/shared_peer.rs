//! What the two halves know of one peer: the session it is sent to by, where it is, and what was heard of each other.
//!
//! Five timers rule a peer (the paper, 6). Three of them depend on packets:
//!
//! * who received a packet and sent nothing for 10 s sends a keepalive;
//! * who sent a packet and received nothing for 15 s begins a new handshake;
//! * who is asked to keep a way open sends a keepalive when nothing went either way for a while.
//!
//! Threads that carry packets note *since when* each condition holds. The control half looks when the earliest of them
//! can be due, and is told only if one comes due before it would look.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use crate::keys::PublicKey;
use crate::limits::{KEEPALIVE_TIMEOUT, NEW_HANDSHAKE_TIMEOUT, REKEY_TIMEOUT};
use crate::session::Session;

/// Where a peer is, and by which address of ours it was reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Endpoint {
    /// Its address and port.
    pub address: SocketAddr,
    /// Ours, if it reached us by one.
    pub local: Option<IpAddr>,
}

/// What a thread that carries packets tells the control half.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// There is something to send, and no session, or an old one.
    HandshakeNeeded(PublicKey),
    /// A timer of this peer is due earlier than was known.
    TimerChanged(PublicKey),
    /// It has shown that it has the keys of the newest session.
    Confirmed(PublicKey),
}

/// Takes an event; false: it is lost, and will be told again.
pub trait EventSink: FnMut(Event) -> bool {}
impl<F: FnMut(Event) -> bool> EventSink for F {}

/// A time that threads share, in milliseconds.
#[derive(Debug)]
struct AtomicTime(AtomicU64);

impl AtomicTime {
    const NEVER: u64 = u64::MAX;

    const fn never() -> Self {
        Self(AtomicU64::new(Self::NEVER))
    }

    fn get(&self) -> Option<Duration> {
        let millis = self.0.load(SeqCst);
        (millis != Self::NEVER).then(|| Duration::from_millis(millis))
    }

    fn set(&self, time: Option<Duration>) {
        let millis = time.and_then(|time| u64::try_from(time.as_millis()).ok());
        self.0.store(millis.unwrap_or(Self::NEVER), SeqCst);
    }

    /// Whether it was never before.
    fn begin(&self, now: Duration) -> bool {
        let is_new = self.0.load(Relaxed) == Self::NEVER;
        if is_new {
            self.set(Some(now));
        }
        is_new
    }

    fn end(&self) {
        if self.0.load(Relaxed) != Self::NEVER {
            self.set(None);
        }
    }
}

/// One peer, as all threads see it.
pub struct SharedPeer {
    public_key: PublicKey,
    sending: RwLock<Option<Arc<Session>>>,
    endpoint: RwLock<Option<Endpoint>>,
    /// Since when it has had no packet for one of its own.
    unanswered_since: AtomicTime,
    /// Since when it has not said anything though it was sent packets.
    silent_since: AtomicTime,
    /// When anything last went either way.
    last_traffic: AtomicTime,
    /// When the control half will look.
    next_timer: AtomicTime,
    /// When a handshake was last asked for.
    handshake_requested: AtomicTime,
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    /// Packets that wait for a session; whoever holds them counts them.
    pub staged_packets: AtomicUsize,
}

/// How to send to a peer now.
pub struct SendPath {
    /// What seals.
    pub session: Arc<Session>,
    /// Where to.
    pub endpoint: Endpoint,
}

impl SharedPeer {
    pub(crate) const fn new(peer: PublicKey) -> Self {
        Self {
            public_key: peer,
            sending: RwLock::new(None),
            endpoint: RwLock::new(None),
            unanswered_since: AtomicTime::never(),
            silent_since: AtomicTime::never(),
            last_traffic: AtomicTime::never(),
            next_timer: AtomicTime::never(),
            handshake_requested: AtomicTime::never(),
            sent_bytes: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            staged_packets: AtomicUsize::new(0),
        }
    }

    /// Who it is.
    pub const fn public_key(&self) -> PublicKey {
        self.public_key
    }

    /// How to send a packet now. `None`: not yet, and a handshake is asked for.
    #[inline]
    pub fn send_path(&self, now: Duration, sink: &mut impl EventSink) -> Option<SendPath> {
        self.send_path_since(now, now, sink)
    }

    /// The same for a packet that came at `since`. One that waits does not ask anew: only new ones keep a handshake going
    /// (the paper, 6.4).
    #[inline]
    pub fn send_path_since(
        &self,
        since: Duration,
        now: Duration,
        sink: &mut impl EventSink,
    ) -> Option<SendPath> {
        let session = self.session().filter(|session| session.is_alive(now));
        if session
            .as_ref()
            .is_none_or(|session| session.needs_rekey_on_send(now))
        {
            self.request_handshake(since, sink);
        }
        let (session, endpoint) = (session?, self.endpoint()?);
        Some(SendPath { session, endpoint })
    }

    /// Completes a message by the session there is, as [`Session::seal`] does; false without one. Whether it may still be
    /// sent, and where to, [`Self::send_path`] says.
    #[inline]
    pub fn seal(&self, message: &mut [u8]) -> bool {
        let sending = self.sending.read().unwrap_or_else(PoisonError::into_inner);
        sending
            .as_ref()
            .is_some_and(|session| session.seal(message))
    }

    /// Asks for a handshake for something that happened `at` some time, unless that was done about then or later.
    pub(crate) fn request_handshake(&self, at: Duration, sink: &mut impl EventSink) {
        let is_new = self
            .handshake_requested
            .get()
            .is_none_or(|asked| at >= asked + REKEY_TIMEOUT);
        if is_new && sink(Event::HandshakeNeeded(self.public_key)) {
            self.handshake_requested.set(Some(at));
        }
    }

    /// Messages were sent, so many bytes; `is_data`: with packets.
    #[inline]
    pub fn note_sent(&self, bytes: usize, is_data: bool, now: Duration, sink: &mut impl EventSink) {
        self.sent_bytes.fetch_add(bytes as u64, Relaxed);
        self.last_traffic.set(Some(now));
        self.unanswered_since.end();
        if is_data
            && self.silent_since.begin(now)
            && !self.arm_timer(now + NEW_HANDSHAKE_TIMEOUT, sink)
        {
            self.silent_since.end();
        }
    }

    /// Authentic messages of so many bytes were received. Each was [heard](Self::note_authenticated) before.
    #[inline]
    pub(crate) fn note_received(&self, bytes: usize, now: Duration) {
        self.received_bytes.fetch_add(bytes as u64, Relaxed);
        self.last_traffic.set(Some(now));
    }

    /// An authentic message came; `is_data`: with a packet, which is not handed on yet, as its answer may be faster than we.
    /// It writes only if something was sent since the last one.
    #[inline]
    pub(crate) fn note_authenticated(
        &self,
        is_data: bool,
        now: Duration,
        sink: &mut impl EventSink,
    ) {
        self.silent_since.end();
        if is_data
            && self.unanswered_since.begin(now)
            && !self.arm_timer(now + KEEPALIVE_TIMEOUT, sink)
        {
            self.unanswered_since.end();
        }
    }

    /// Something may be due at this time; whether somebody will look then.
    fn arm_timer(&self, due: Duration, sink: &mut impl EventSink) -> bool {
        if self.next_timer.get().is_some_and(|look| look <= due) {
            return true;
        }
        // Before it is told: who hears it says when it looks.
        self.next_timer.set(Some(due));
        let is_told = sink(Event::TimerChanged(self.public_key));
        if !is_told {
            self.next_timer.set(None);
        }
        is_told
    }

    /// Whether a packet could be sent now.
    pub fn can_send(&self, now: Duration) -> bool {
        self.endpoint().is_some() && self.session().is_some_and(|session| session.is_alive(now))
    }

    /// Where it is.
    #[inline]
    pub fn endpoint(&self) -> Option<Endpoint> {
        *self.endpoint.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// It is there from now on.
    pub(crate) fn set_endpoint(&self, endpoint: Option<Endpoint>) {
        let mut place = self
            .endpoint
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        *place = endpoint;
    }

    /// It was reached by an address of ours that may be gone.
    pub(crate) fn clear_source_address(&self) {
        let mut place = self
            .endpoint
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some(endpoint) = &mut *place {
            endpoint.local = None;
        }
    }

    pub(crate) fn session(&self) -> Option<Arc<Session>> {
        let sending = self.sending.read().unwrap_or_else(PoisonError::into_inner);
        sending.clone()
    }

    pub(crate) fn set_session(&self, session: Option<Arc<Session>>) {
        let mut sending = self.sending.write().unwrap_or_else(PoisonError::into_inner);
        let before = std::mem::replace(&mut *sending, session);
        drop(sending);
        drop(before);
    }

    /// A handshake may be asked for again at once.
    pub(crate) fn clear_handshake_request(&self) {
        self.handshake_requested.end();
    }

    /// What it is owed is paid, or will be by a handshake.
    pub(crate) fn cancel_keepalive(&self) {
        self.unanswered_since.end();
    }

    /// What is known of its silence is of no more use: another handshake is under way.
    pub(crate) fn cancel_new_handshake(&self) {
        self.silent_since.end();
    }

    /// When a keepalive is due, and when a handshake, which waits `jitter` longer.
    pub(crate) fn deadlines(&self, jitter: Duration) -> (Option<Duration>, Option<Duration>) {
        let keepalive = self
            .unanswered_since
            .get()
            .map(|since| since + KEEPALIVE_TIMEOUT);
        let handshake = self
            .silent_since
            .get()
            .map(|since| since + NEW_HANDSHAKE_TIMEOUT + jitter);
        (keepalive, handshake)
    }

    /// When anything last went either way.
    pub(crate) fn last_traffic(&self) -> Option<Duration> {
        self.last_traffic.get()
    }

    pub(crate) fn set_next_timer(&self, look: Option<Duration>) {
        self.next_timer.set(look);
    }

    /// Bytes sent and received, all that is around packets included.
    pub(crate) fn transfer_bytes(&self) -> (u64, u64) {
        (
            self.sent_bytes.load(Relaxed),
            self.received_bytes.load(Relaxed),
        )
    }
}
