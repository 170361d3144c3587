//! The control half of one peer: its handshake, its sessions and its timers (the paper, 5 and 6).
//!
//! ```text
//!             something to send, or 15 s of silence, or an old session
//!   at rest ───────────────────────────────────────────► asked ──┐ 5 s: again, 18 times
//!      ▲                                                  │ ▲────┘
//!      └── a response: current session ◄──────────────────┘
//!      └── an initiation of the peer: next session, current as soon as the peer uses it
//! ```

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rand::RngExt;

use crate::allowed_ips::Prefix;
use crate::cookie::Stamp;
use crate::inbound::Receiver;
use crate::keys::{PresharedKey, PublicKey, Secret};
use crate::lane::{Endpoint, Lane};
use crate::limits::{REKEY_TIMEOUT, RETRIES_MAX, TAKEN_EVERY, WIPE_AFTER};
use crate::means::Means;
use crate::message::{INITIATION_BYTES, number_at};
use crate::noise::{Claim, Pending, begin};
use crate::output::{Notice, Now, Output};
use crate::session::Session;
use crate::timestamp::{Timestamp, Timestamps, earlier_by};

/// Timers of handshakes end up to so much later than they might, so that two ends do not keep meeting (the paper, 6.1).
const JITTER_MILLIS_MAX: u64 = 333;
/// Older sessions that are kept. One is enough, but when both ends renew at once each has two of its own.
const PREVIOUS_MAX: usize = 3;

/// What came of the handshakes with one peer.
pub struct Conversation {
    /// Where it is.
    pub endpoint: Option<Endpoint>,
    /// The time in its last initiation: none may have an earlier one.
    pub latest: [u8; 12],
    /// Time since 1970 of the last handshake.
    pub shaken: Option<Duration>,
    /// The oldest first. All but the last are confirmed.
    pub sessions: Vec<Arc<Session>>,
}

/// One peer. Its secrets are boxed: what is moved leaves a copy behind that nobody wipes.
pub(crate) struct Peer {
    key: PublicKey,
    pub(crate) lane: Arc<Lane>,
    /// What our key and its key agree on; `None` while we have none.
    pub(crate) shared: Option<Box<Secret>>,
    pub(crate) preshared: PresharedKey,
    /// Its allowed addresses.
    pub(crate) prefixes: BTreeSet<Prefix>,
    /// How often something has to be sent.
    pub(crate) keepalive: Option<Duration>,
    /// Since when that counts.
    kept_from: Duration,
    /// When the device looks at it.
    pub(crate) look: Option<Duration>,
    pub(crate) stamp: Stamp,
    /// The handshake we began, by its number.
    pending: Option<(u32, Box<Pending>)>,
    begun: Option<Duration>,
    retries: u32,
    retry_at: Option<Duration>,
    /// What the next timer that begins a handshake waits longer; drawn anew with each handshake.
    jitter: Duration,
    current: Option<Arc<Session>>,
    /// What is still under way was sealed for these; the oldest first.
    previous: VecDeque<Arc<Session>>,
    /// The peer may not know yet that it has it.
    next: Option<Arc<Session>>,
    wipe_at: Option<Duration>,
    latest: Timestamp,
    taken: Option<Duration>,
    times: Timestamps,
    /// Time since 1970 of the last handshake.
    pub(crate) shaken: Option<Duration>,
}

impl Peer {
    pub(crate) fn new(key: PublicKey, shared: Option<Secret>) -> Self {
        Self {
            key,
            lane: Arc::new(Lane::new(key)),
            shared: shared.map(Box::new),
            preshared: PresharedKey::default(),
            prefixes: BTreeSet::new(),
            keepalive: None,
            kept_from: Duration::ZERO,
            look: None,
            stamp: Stamp::new(&key),
            pending: None,
            begun: None,
            retries: 0,
            retry_at: None,
            jitter: Duration::ZERO,
            current: None,
            previous: VecDeque::new(),
            next: None,
            wipe_at: None,
            latest: Timestamp::default(),
            taken: None,
            times: Timestamps::default(),
            shaken: None,
        }
    }

    /// All but a handshake that is under way.
    pub(crate) fn conversation(&self) -> Conversation {
        let sessions = self.previous.iter().chain(&self.current).chain(&self.next);
        Conversation {
            endpoint: self.lane.endpoint(),
            latest: self.latest,
            shaken: self.shaken,
            sessions: sessions.cloned().collect(),
        }
    }

    /// Goes on with that of another process.
    pub(crate) fn resume(&mut self, means: &Means, conversation: Conversation, now: Now) {
        let Conversation {
            endpoint,
            latest,
            shaken,
            mut sessions,
        } = conversation;
        (self.latest, self.shaken) = (latest, shaken);
        self.lane.set_endpoint(endpoint);
        sessions
            .iter()
            .for_each(|session| self.publish(means, session));
        self.wipe_at = (!sessions.is_empty()).then(|| now.up + WIPE_AFTER);
        self.next = sessions.pop_if(|session| !session.is_confirmed());
        self.current = sessions.pop();
        self.previous = sessions.into();
        self.lane.set_session(self.current.clone());
    }

    /// When something has to be done.
    pub(crate) fn due(&self) -> Option<Duration> {
        let (keepalive, handshake) = self.lane.due(self.jitter);
        let all = [
            keepalive,
            handshake,
            self.kept_until(),
            self.retry_at,
            self.wipe_at,
        ];
        all.into_iter().flatten().min()
    }

    /// When the way has been quiet for as long as it may.
    fn kept_until(&self) -> Option<Duration> {
        let last = self.lane.last().unwrap_or_default();
        self.keepalive.map(|every| last.max(self.kept_from) + every)
    }

    /// Does what is due.
    pub(crate) fn handle_timeout(&mut self, means: &mut Means, now: Now) {
        let is_due = |at: Option<Duration>| at.is_some_and(|at| at <= now.up);
        self.settle(means, now);
        if is_due(self.wipe_at) {
            self.wipe(means);
        }
        if is_due(self.retry_at) {
            self.retry(means, now);
        }
        let (keepalive, handshake) = self.lane.due(self.jitter);
        if is_due(handshake) {
            // Perhaps we are not where we were.
            self.lane.forget_local();
            self.lane.forget_silence();
            self.begin(means, now);
        }
        if is_due(keepalive) || is_due(self.kept_until()) {
            self.keep_alive(means, now);
        }
    }

    fn retry(&mut self, means: &mut Means, now: Now) {
        self.retry_at = None;
        if self.retries >= RETRIES_MAX {
            self.drop_pending(means);
            means.notice(Notice::GaveUp(self.key));
            return;
        }
        self.retries += 1;
        self.lane.forget_local();
        self.ask(means, now);
    }

    /// Begins a handshake, unless either end has begun one lately. If ours is still being tried, its tries count anew.
    pub(crate) fn begin(&mut self, means: &mut Means, now: Now) {
        self.settle(means, now);
        self.retries = 0;
        if self.retry_at.is_some() {
            return;
        }
        let answered = self.taken.filter(|_| self.next.is_some());
        match answered.map(|at| at + REKEY_TIMEOUT + self.jitter) {
            Some(later) if now.up < later => self.retry_at = Some(later),
            Some(_) | None => self.ask(means, now),
        }
    }

    /// Begins one whatever went before.
    pub(crate) fn begin_anew(&mut self, means: &mut Means, now: Now) {
        self.settle(means, now);
        (self.retries, self.begun) = (0, None);
        self.ask(means, now);
    }

    fn ask(&mut self, means: &mut Means, now: Now) {
        if self
            .begun
            .is_some_and(|begun| now.up < begun + REKEY_TIMEOUT)
        {
            return;
        }
        let (Some(us), Some(shared)) = (means.identity.clone(), &self.shared) else {
            return;
        };
        let Some(endpoint) = self.lane.endpoint() else {
            return means.notice(Notice::NoEndpoint(self.key));
        };
        let index = means.index();
        let (time, back) = self.times.next(now.unix);
        let peer = (&self.key, &**shared);
        let Some((pending, mut message)) = begin(&us, peer, index, time, &mut means.chance) else {
            return;
        };
        if let Some(by) = back {
            means.notice(Notice::ClockSetBack(by));
        }
        self.stamp.sign(&mut message, now.up);
        means.renew();
        self.drop_pending(means);
        means.handshakes.insert(index, self.key);
        self.pending = Some((index, Box::new(pending)));
        self.begun = Some(now.up);
        self.draw_jitter(means);
        self.retry_at = Some(now.up + REKEY_TIMEOUT + self.jitter);
        self.send(means, endpoint, message.to_vec(), now);
    }

    fn draw_jitter(&mut self, means: &mut Means) {
        self.jitter = Duration::from_millis(means.chance.random_range(0..=JITTER_MILLIS_MAX));
    }

    fn send(&self, means: &mut Means, to: Endpoint, message: Vec<u8>, now: Now) {
        self.lane
            .note_sent(message.len(), false, now.up, &mut |_| false);
        means.outputs.push_back(Output::Send { to, message });
    }

    /// Sends a message without a packet, or begins a handshake if there is no session to send it on.
    pub(crate) fn keep_alive(&mut self, means: &mut Means, now: Now) {
        self.kept_from = now.up;
        self.lane.forget_owed();
        let session = self
            .lane
            .session()
            .filter(|session| session.is_alive(now.up));
        match (session, self.lane.endpoint()) {
            (Some(session), Some(endpoint)) => {
                if let Some(message) = session.keepalive() {
                    self.send(means, endpoint, message, now);
                }
                if session.is_due(now.up) {
                    self.begin(means, now);
                }
            }
            _ => self.begin(means, now),
        }
    }

    /// The peer begins a session.
    pub(crate) fn answer(&mut self, means: &mut Means, claim: Claim, from: Endpoint, now: Now) {
        if claim.timestamp <= self.latest {
            if let Some(by) = earlier_by(&claim.timestamp, &self.latest) {
                means.notice(Notice::OldHandshake { peer: self.key, by });
            }
            return;
        }
        if self.taken.is_some_and(|taken| now.up < taken + TAKEN_EVERY) {
            return;
        }
        self.settle(means, now);
        self.latest = claim.timestamp;
        self.taken = Some(now.up);
        let (index, remote) = (means.index(), claim.remote());
        let answer = claim.answer(&self.preshared, index, &mut means.chance);
        let Some((keys, mut message)) = answer else {
            return;
        };
        means.renew();
        self.draw_jitter(means);
        self.stamp.sign(&mut message, now.up);
        self.lane.set_endpoint(Some(from));
        self.lane.note_heard(false, now.up, &mut |_| false);
        self.lane.note_received(INITIATION_BYTES, now.up);
        let session = Arc::new(Session::new(&keys, (index, remote), false, now.up));
        self.publish(means, &session);
        means.retire(self.next.replace(session));
        self.wipe_at = Some(now.up + WIPE_AFTER);
        self.send(means, from, message.to_vec(), now);
    }

    /// The peer answers a handshake of ours, or somebody says so.
    pub(crate) fn finish(&mut self, means: &mut Means, message: &[u8], from: Endpoint, now: Now) {
        let (Some((index, pending)), Some(us)) = (&self.pending, &means.identity) else {
            return;
        };
        let Some(keys) = pending.finish(us, &self.preshared, message) else {
            return;
        };
        let session = Session::new(&keys, (*index, number_at(message, 4)), true, now.up);
        self.settle(means, now);
        self.drop_pending(means);
        let session = Arc::new(session);
        self.publish(means, &session);
        let (next, current) = (self.next.take(), self.current.replace(Arc::clone(&session)));
        // It is not to become the one to send on: the peer used it before it heard of this one.
        if let Some(next) = &next {
            next.confirm();
        }
        self.shelve(means, current.into_iter().chain(next), now);
        self.lane.set_endpoint(Some(from));
        self.lane.set_session(Some(session));
        self.lane.note_heard(false, now.up, &mut |_| false);
        self.lane.note_received(message.len(), now.up);
        self.retries = 0;
        self.retry_at = None;
        self.wipe_at = Some(now.up + WIPE_AFTER);
        self.shaken = Some(now.unix);
        if !self.release(means) {
            // Only now the peer may send.
            self.keep_alive(means, now);
        }
    }

    /// The peer has used its newest session.
    pub(crate) fn confirmed(&mut self, means: &mut Means, now: Now) {
        self.settle(means, now);
        self.shaken = Some(now.unix);
        self.release(means);
    }

    /// Lets packets go that wait for a session; whether there are any.
    pub(crate) fn release(&self, means: &mut Means) -> bool {
        let waits = self.lane.parked.load(Relaxed) > 0;
        if waits {
            means.outputs.push_back(Output::Ready);
        }
        waits
    }

    /// Moves on to the next session if the peer uses it.
    fn settle(&mut self, means: &mut Means, now: Now) {
        if let Some(next) = self.next.take_if(|next| next.is_confirmed()) {
            // What we began ourselves is not needed any more.
            self.drop_pending(means);
            self.retries = 0;
            self.retry_at = None;
            let current = self.current.replace(next);
            self.shelve(means, current, now);
        }
    }

    /// Keeps sessions for what the peer still sends on them, in the place of those that are too old or too many.
    fn shelve(
        &mut self,
        means: &Means,
        sessions: impl IntoIterator<Item = Arc<Session>>,
        now: Now,
    ) {
        self.previous.extend(sessions);
        let surplus = self.previous.len().saturating_sub(PREVIOUS_MAX);
        let dead = self
            .previous
            .iter()
            .take_while(|old| !old.is_alive(now.up))
            .count();
        means.retire(self.previous.drain(..surplus.max(dead)));
    }

    fn publish(&self, means: &Means, session: &Arc<Session>) {
        means.table.insert(Receiver {
            session: Arc::clone(session),
            lane: Arc::clone(&self.lane),
        });
    }

    fn drop_pending(&mut self, means: &mut Means) {
        if let Some((index, _)) = self.pending.take() {
            means.handshakes.remove(&index);
        }
    }

    /// Forgets all keys made with it.
    pub(crate) fn wipe(&mut self, means: &mut Means) {
        self.drop_pending(means);
        self.retry_at = None;
        self.wipe_at = None;
        self.begun = None;
        self.lane.set_session(None);
        self.lane.forget_asked();
        // Nothing is due for what went before.
        self.lane.forget_owed();
        self.lane.forget_silence();
        means.retire(self.next.take().into_iter().chain(self.current.take()));
        means.retire(std::mem::take(&mut self.previous));
    }

    /// It is no peer any more.
    pub(crate) fn close(mut self, means: &mut Means) {
        self.wipe(means);
        self.lane.set_endpoint(None);
    }
}
