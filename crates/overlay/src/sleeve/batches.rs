//! Probes whether GSO batches get through a path that delivers single datagrams. A firewall rule on packet length sees
//! a whole batch: on this host, which segments it only at the interface, and on the peer, where GRO precedes the
//! filter.
//!
//! Once the path's MTU is known, as many MTU tests as the data plane sends at a time leave as one batch. Any peer
//! answers each of them (docs/protocol/sleeve.md 5). Their size is one below the MTU, which no other test has then.
//!
//! ```text
//!  untried ── MTU answered ──► trying ── most answered ──► carried ─┐
//!     ▲                          │  ▲                               │ every 10 min
//!     │ another MTU or address,  ▼  └────────────────────── refused ┘
//!     └ or nothing gets through
//! ```
//!
//! While frames are sent, a short batch is tried every ten seconds: a filter that is made later would swallow them.
//! Between Weft peers, nothing is tried unless the data plane has batches to send (`super::quiet`).

use std::time::{Duration, Instant};

use wire::ethernet::ETHERNET_HEADER_BYTES as ETHERNET_BYTES;
use wire::handover::{Reader, Writer};
use wire::sleeve::UDP_PAYLOAD_MAX_BYTES;

use crate::frame::gso::RUN_DATAGRAMS_MAX;

/// The interval after which a path is probed again for whether it delivers GSO batches.
pub const TRY_INTERVAL: Duration = Duration::from_mins(10);
/// The interval between short batch probes while the tunnel carries traffic.
pub const BUSY_TRY_INTERVAL: Duration = Duration::from_secs(10);
/// The datagrams in a short batch. Most must arrive, which is more than a filter that spares the first of each batch
/// lets through while acknowledgements are awaited.
const SHORT_BATCH: usize = 8;
/// Batches sent before they count as refused.
const ATTEMPTS_MAX: u32 = 5;
/// Wait after the first; doubles with each.
const FIRST_WAIT: Duration = Duration::from_millis(200);

/// A probe that consists of several MTU probes sent as one GSO batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BatchProbe {
    /// The length of each probe's Ethernet frame in bytes.
    pub frame_bytes: usize,
    /// The number of datagrams in the batch.
    pub count: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Untried,
    Trying,
    Carried,
    Refused,
}

/// The state machine that finds out whether one tunnel's path delivers GSO batches.
#[derive(Debug, Default)]
pub struct BatchProber {
    state: State,
    /// The MTU that is or was tried with; 0 before.
    mtu_bytes: usize,
    /// The full-length probe, as long as the data plane's batches.
    whole: BatchProbe,
    /// The one under way.
    test: BatchProbe,
    answers: usize,
    attempts: u32,
    due: Option<Instant>,
    /// When one was last answered.
    answered_at: Option<Instant>,
    /// When a whole one is due.
    whole_at: Option<Instant>,
}

impl BatchProber {
    /// Returns whether datagrams may be sent in batches.
    pub fn allows_gso(&self) -> bool {
        self.state == State::Carried
    }

    /// Serialises the probing result, if there is one, and the parameters of the probe.
    pub(super) fn save_state(&self, out: &mut Writer) {
        let known = (self.allows_gso() || self.drops_gso_batches()).then(|| self.allows_gso());
        out.put(&(known, self.mtu_bytes))
            .put(&(self.whole.frame_bytes, self.whole.count));
    }

    /// Restores the probing result from a handover, as if it had just been found.
    pub(super) fn resume(from: &mut Reader<'_>, now: Instant) -> Option<Self> {
        let ((known, mtu_bytes), (frame_bytes, count)) = from.take()?;
        let due = (count > 0).then(|| now + TRY_INTERVAL);
        let found = |are_carried| Self {
            state: if are_carried {
                State::Carried
            } else {
                State::Refused
            },
            mtu_bytes,
            whole: BatchProbe { frame_bytes, count },
            due,
            answered_at: Some(now),
            whole_at: due,
            ..Self::default()
        };
        Some(Option::map_or_else(known, Self::default, found))
    }

    /// Returns whether probes showed that batches do not get through.
    pub fn drops_gso_batches(&self) -> bool {
        self.state == State::Refused
    }

    /// Returns when to call [`Self::handle_timeout`].
    pub const fn poll_timeout(&self) -> Option<Instant> {
        self.due
    }

    /// Returns whether a batch probe is awaiting its acknowledgements.
    pub const fn is_probing(&self) -> bool {
        self.attempts > 0
    }

    /// Gives a batch probe that is about to fail one more attempt.
    pub fn postpone_failure(&mut self) {
        self.attempts = self.attempts.min(ATTEMPTS_MAX - 1);
    }

    /// Forgets whether batches get through, because the path has changed or is down.
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    /// Sets the path's MTU. If it has changed, forgets whether batches get through.
    pub fn set_mtu(&mut self, mtu_bytes: usize) {
        if mtu_bytes != self.mtu_bytes {
            self.reset();
        }
    }

    /// Returns whether the path has not been probed with a batch yet, so that a probe is due once its MTU is known.
    pub fn needs_first_probe(&self) -> bool {
        self.state == State::Untried
    }

    /// Starts probing a path that carries overlay packets of `mtu_bytes` in UDP payloads of `payload_bytes`. Returns
    /// the probe to send.
    pub fn start(
        &mut self,
        mtu_bytes: usize,
        payload_bytes: usize,
        now: Instant,
    ) -> Option<BatchProbe> {
        let frame_bytes = mtu_bytes + ETHERNET_BYTES - 1;
        let count = (UDP_PAYLOAD_MAX_BYTES / payload_bytes.max(1)).min(RUN_DATAGRAMS_MAX);
        self.mtu_bytes = mtu_bytes;
        if count < 2 {
            // There is nothing to try.
            self.state = State::Carried;
            self.due = None;
            return None;
        }
        self.whole = BatchProbe { frame_bytes, count };
        self.begin(self.whole, now)
    }

    /// Records that the tunnel carries traffic, which brings the next probe forward.
    pub fn handle_busy(&mut self, now: Instant) {
        if self.state == State::Carried && self.attempts == 0 {
            let at = self.answered_at.map(|at| now.max(at + BUSY_TRY_INTERVAL));
            self.due = self.due.map(|due| at.map_or(due, |at| due.min(at)));
        }
    }

    /// Records the acknowledgement of an MTU probe. Returns whether batches have just been found to get through.
    pub fn handle_ack(&mut self, mtu_bytes: usize, now: Instant) -> bool {
        let is_trying = self.attempts > 0 && mtu_bytes + ETHERNET_BYTES == self.test.frame_bytes;
        self.answers += usize::from(is_trying);
        if !is_trying || self.answers * 2 <= self.test.count {
            return false;
        }
        let is_news = self.state != State::Carried;
        self.state = State::Carried;
        self.answered_at = Some(now);
        if self.test == self.whole {
            self.whole_at = Some(now + TRY_INTERVAL);
        }
        self.rest();
        is_news
    }

    /// Records that the outgoing device refuses GSO batches. Returns whether the probing result has changed.
    pub fn handle_refused(&mut self, now: Instant) -> bool {
        if self.needs_first_probe() {
            // It was sent on the path before, and there is nothing to try again yet.
            return false;
        }
        let is_news = self.state != State::Refused;
        self.state = State::Refused;
        self.whole_at = Some(now + TRY_INTERVAL);
        self.rest();
        is_news
    }

    /// Retries or gives up. Returns the probe to send, and whether batches have just been found not to get through.
    pub fn handle_timeout(&mut self, now: Instant) -> (Option<BatchProbe>, bool) {
        if self.due.is_none_or(|due| due > now) {
            return (None, false);
        }
        match self.attempts {
            0 => (self.begin(self.due_test(now), now), false),
            ATTEMPTS_MAX => (None, self.handle_refused(now)),
            _ => (self.attempt(now), false),
        }
    }

    /// A short one, unless it is time for a whole one.
    fn due_test(&self, now: Instant) -> BatchProbe {
        let mut test = self.whole;
        if self.whole_at.is_some_and(|at| at > now) {
            test.count = test.count.min(SHORT_BATCH);
        }
        test
    }

    /// Until the next whole one.
    fn rest(&mut self) {
        self.attempts = 0;
        self.due = self.whole_at;
    }

    fn begin(&mut self, test: BatchProbe, now: Instant) -> Option<BatchProbe> {
        self.test = test;
        if self.state == State::Untried {
            self.state = State::Trying;
        }
        self.attempts = 0;
        self.attempt(now)
    }

    fn attempt(&mut self, now: Instant) -> Option<BatchProbe> {
        self.answers = 0;
        self.due = Some(now + FIRST_WAIT * (1 << self.attempts));
        self.attempts += 1;
        Some(self.test)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(clippy::disallowed_methods, reason = "base of virtual time")]
    fn base() -> Instant {
        Instant::now()
    }

    #[test]
    fn batches_are_carried_once_most_of_one_were_answered() {
        let (now, mut batches) = (base(), BatchProber::default());
        assert!(!batches.allows_gso());
        let test = batches.start(1438, 1472, now).unwrap();
        assert_eq!((test.frame_bytes, test.count), (1451, 44));
        assert!((0..22).all(|_| !batches.handle_ack(1437, now)));
        assert!(!batches.handle_ack(1438, now), "another test's answer");
        assert!(batches.handle_ack(1437, now));
        assert!(batches.allows_gso());
        // Later it is tried again, and goes on meanwhile.
        let due = batches.poll_timeout().unwrap();
        assert_eq!(due, now + TRY_INTERVAL);
        assert_eq!(batches.handle_timeout(due), (Some(test), false));
        assert!(batches.allows_gso());
    }

    #[test]
    fn a_refusal_from_the_path_before_does_not_keep_batches_from_being_tried() {
        let (now, mut batches) = (base(), BatchProber::default());
        batches.start(1438, 1472, now).unwrap();
        batches.reset();
        assert!(!batches.handle_refused(now));
        assert!(batches.needs_first_probe());
    }

    #[test]
    fn a_filter_made_later_is_noticed_while_frames_are_sent() {
        let (now, mut batches) = (base(), BatchProber::default());
        let whole = batches.start(1438, 1472, now).unwrap();
        assert!((0..44).any(|_| batches.handle_ack(1437, now)));
        batches.handle_busy(now);
        let short = |batches: &mut BatchProber| {
            let due = batches.poll_timeout().unwrap();
            let (test, _) = batches.handle_timeout(due);
            assert_eq!(test.map(|test| test.count), Some(SHORT_BATCH));
            due
        };
        let due = short(&mut batches);
        assert_eq!(due, now + BUSY_TRY_INTERVAL);
        // Answered, it is asked again only while frames are sent.
        (0..5).for_each(|_| assert!(!batches.handle_ack(1437, due)));
        assert_eq!(batches.poll_timeout(), Some(now + TRY_INTERVAL));
        batches.handle_busy(due);
        let due = short(&mut batches);
        assert_eq!(due, now + BUSY_TRY_INTERVAL * 2);
        // From now on the filter lets the first one through alone.
        let refused = loop {
            assert!(!batches.handle_ack(1437, due));
            let at = batches.poll_timeout().unwrap();
            if batches.handle_timeout(at).1 {
                break at;
            }
        };
        assert!(batches.drops_gso_batches() && refused - due < Duration::from_secs(7));
        batches.handle_busy(refused);
        let due = batches.poll_timeout().unwrap();
        assert_eq!(due, refused + TRY_INTERVAL);
        assert_eq!(batches.handle_timeout(due), (Some(whole), false));
    }

    #[test]
    fn unanswered_batches_are_refused_and_tried_again() {
        let (now, mut batches) = (base(), BatchProber::default());
        let test = batches.start(714, 748, now).unwrap();
        assert_eq!(test.count, 64);
        let mut sent = 1;
        let at = loop {
            let at = batches.poll_timeout().unwrap();
            let (again, is_refused) = batches.handle_timeout(at);
            if is_refused {
                break at;
            }
            assert_eq!(again, Some(test));
            sent += 1;
            // A filter may let the first one through.
            assert!(!batches.handle_ack(713, at));
        };
        assert_eq!(sent, ATTEMPTS_MAX);
        assert!(at - now < Duration::from_secs(7) && batches.drops_gso_batches());
        let due = batches.poll_timeout().unwrap();
        assert_eq!(batches.handle_timeout(due), (Some(test), false));
        assert!((0..33).any(|_| batches.handle_ack(713, due)));
        assert!(batches.allows_gso());
    }

    #[test]
    fn where_one_datagram_fills_a_batch_there_is_nothing_to_try() {
        let (now, mut batches) = (base(), BatchProber::default());
        assert_eq!(batches.start(59_986, 60_020, now), None);
        assert!(batches.allows_gso() && batches.poll_timeout().is_none());
    }
}
