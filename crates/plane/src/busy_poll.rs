//! Busy polling: predicts a thread's next batch from the previous ones. In request-response traffic two programs send
//! one small packet at a time, and each packet waits for the previous one, so latency matters more than CPU cost.
//!
//! ```text
//!   frame out ── response ──► frame in ── request ──► frame out ...        a conversation
//! ```
//!
//! * If the last batches in either direction were one small packet each and some time has passed, the next batch is
//!   expected to be one too: it is forwarded at once, without first trying to read a second packet. Only a thread that
//!   serves both directions can detect this: the ACKs of a bulk transfer are small too, and a one-direction thread
//!   does not see the large packets between them. Such ACKs are batched, and the data they release is read at once.
//! * In a conversation, this core is idle between sending a frame and receiving the response. Sleeping and waking up
//!   takes longer than the response does, so the thread busy-polls briefly. It stops if a response is late or another
//!   program needs the core.
//!
//! This module never reads the clock.

use std::time::{Duration, Instant};

/// The maximum size of a packet that counts as a request or response, in bytes.
const SMALL_BYTES: usize = 1024;
/// Batches closer together than this are a stream: reading on is cheaper than another wakeup.
const STREAM_GAP: Duration = Duration::from_micros(20);
/// The number of consecutive small packets after which another is expected. Bulk transfers have one or two in a row.
const LONES_MIN: u32 = 4;
/// The maximum interval between turns of a conversation. For slower traffic the cost of sleeping is negligible.
const TURN_MAX: Duration = Duration::from_micros(400);
/// The number of turns (changes of direction) that make a conversation.
const TURNS_MIN: u32 = 16;
/// How long to busy-poll for a response.
const PATIENCE: Duration = Duration::from_micros(200);
/// A poll takes a few microseconds. One that took this long was preempted by another task that needs the core.
const HELD_UP: Duration = Duration::from_micros(100);
/// The initial and maximum backoff from busy polling after a preemption.
const REST_MIN: Duration = Duration::from_millis(10);
const REST_MAX: Duration = Duration::from_secs(5);

/// The direction of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    /// From the TAP to a socket.
    Out,
    /// From a socket to the TAP.
    In,
}

/// The size of one batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Batch {
    /// The number of frames read, or of receive calls that returned data.
    pub(crate) items: usize,
    /// Their total size in bytes.
    pub(crate) bytes: usize,
}

impl Batch {
    /// Counts one more item.
    pub(crate) const fn add(&mut self, bytes: usize) {
        self.items += 1;
        self.bytes += bytes;
    }

    /// Returns whether the batch is a single small packet.
    pub(crate) const fn is_lone(self) -> bool {
        self.items == 1 && self.bytes <= SMALL_BYTES
    }
}

/// How much a batch should try to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expect {
    /// Read one packet, then wait for the poller.
    One,
    /// Busy-poll for one packet that is on its way.
    Answer,
    /// Read everything available.
    Many,
}

/// The recent traffic pattern of one thread.
#[derive(Debug)]
pub(crate) struct BusyPoll {
    /// Whether the thread serves both directions.
    is_whole: bool,
    /// The time of the last batch in each direction.
    last: [Option<Instant>; 2],
    /// The direction of the most recent batch.
    way: Option<Way>,
    /// The number of consecutive batches that were a single small packet.
    lones: u32,
    /// Turns of the conversation so far.
    turns: u32,
    /// When busy polling may resume, and the length of that backoff.
    rest: Option<(Instant, Duration)>,
}

impl BusyPoll {
    /// Creates the state of a thread that has seen no traffic. `is_whole` says that it serves both directions.
    pub(crate) const fn new(is_whole: bool) -> Self {
        Self {
            is_whole,
            last: [None; 2],
            way: None,
            lones: 0,
            turns: 0,
            rest: None,
        }
    }

    /// Predicts the next batch in direction `way`.
    pub(crate) fn expects(&self, way: Way, now: Instant) -> Expect {
        match self.last[way as usize] {
            Some(last) if now - last >= STREAM_GAP && self.is_sparse() => Expect::One,
            _ => Expect::Many,
        }
    }

    /// Returns whether packets arrive one at a time.
    pub(crate) const fn is_sparse(&self) -> bool {
        self.is_whole && self.lones >= LONES_MIN
    }

    /// Returns whether the container has probably replied by the time a write to it returns: programs preempt this
    /// thread as soon as they have something to read.
    pub(crate) const fn is_answered_at_once(&self) -> bool {
        !self.is_sparse() || self.turns >= TURNS_MIN
    }

    /// Records a batch. Empty batches are ignored.
    pub(crate) fn took(&mut self, way: Way, batch: Batch, now: Instant) {
        if batch.items == 0 {
            return;
        }
        let before = self.way.and_then(|way| self.last[way as usize]);
        let is_turn = batch.is_lone()
            && self.way.is_some_and(|before| before != way)
            && before.is_some_and(|before| now - before <= TURN_MAX);
        self.turns = if is_turn { self.turns + 1 } else { 0 };
        self.lones = if batch.is_lone() {
            self.lones.saturating_add(1)
        } else {
            0
        };
        self.way = Some(way);
        self.last[way as usize] = Some(now);
    }

    /// Returns the deadline for busy-polling for a response, or `None` if the thread should sleep.
    pub(crate) fn answer_due(&self, now: Instant) -> Option<Instant> {
        let is_resting = self.rest.is_some_and(|(until, _)| now < until);
        let is_asked = self.way == Some(Way::Out) && self.turns >= TURNS_MIN;
        (is_asked && !is_resting).then(|| now + PATIENCE)
    }

    /// Records that the response did not arrive in time, which ends the conversation.
    pub(crate) const fn in_vain(&mut self) {
        self.turns = 0;
    }

    /// Returns whether another task used the core between two polls. If so, busy polling backs off, for twice as long
    /// if the last backoff ended less than its own length ago. So a busy task soon has the core to itself, while one
    /// that wakes only occasionally does not end a conversation.
    pub(crate) fn is_held_up(&mut self, before: Instant, now: Instant) -> bool {
        if now - before < HELD_UP {
            return false;
        }
        let rest = match self.rest {
            Some((until, rest)) if now.saturating_duration_since(until) < rest => {
                (rest * 2).min(REST_MAX)
            }
            _ => REST_MIN,
        };
        self.rest = Some((now + rest, rest));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONE: Batch = Batch {
        items: 1,
        bytes: 140,
    };
    const BULK: Batch = Batch {
        items: 1,
        bytes: 60_000,
    };

    const fn micros(count: u64) -> Duration {
        Duration::from_micros(count)
    }

    /// A `BusyPoll` and its virtual time.
    struct Scene {
        busy_poll: BusyPoll,
        now: Instant,
    }

    impl Scene {
        fn new() -> Self {
            Self {
                busy_poll: BusyPoll::new(true),
                now: crate::clock::now(),
            }
        }

        /// A batch, some time after the one before.
        fn take(&mut self, way: Way, batch: Batch, after: Duration) {
            self.now += after;
            self.busy_poll.took(way, batch, self.now);
        }

        /// Simulates the container's requests and their responses, ending with a request.
        fn converse(&mut self, turns: u32, apart: Duration) {
            for _ in 0..turns {
                self.take(Way::In, LONE, apart);
                self.take(Way::Out, LONE, apart);
            }
        }

        fn looks(&self) -> bool {
            self.busy_poll.answer_due(self.now).is_some()
        }
    }

    #[test]
    fn an_answer_is_looked_for_only_in_a_conversation_and_only_after_a_question() {
        let mut scene = Scene::new();
        assert!(!scene.looks());
        scene.converse(8, micros(50));
        assert!(!scene.looks(), "too early to tell");
        scene.converse(1, micros(50));
        assert_eq!(
            scene.busy_poll.answer_due(scene.now),
            Some(scene.now + PATIENCE)
        );
        scene.take(Way::In, LONE, micros(50));
        assert!(!scene.looks(), "the container is to speak");
        scene.take(Way::Out, LONE, micros(50));
        assert!(scene.looks());
    }

    #[test]
    fn a_container_is_asked_at_once_in_bulk_and_in_a_conversation() {
        let mut scene = Scene::new();
        scene.take(Way::In, BULK, micros(100));
        assert!(scene.busy_poll.is_answered_at_once(), "acknowledgements");
        for _ in 0..100 {
            scene.take(Way::In, LONE, micros(100));
        }
        assert!(
            !scene.busy_poll.is_answered_at_once(),
            "it never says a word"
        );
        scene.converse(9, micros(50));
        assert!(scene.busy_poll.is_answered_at_once());
        scene.busy_poll.in_vain();
        assert!(!scene.busy_poll.is_answered_at_once());
    }

    #[test]
    fn neither_streams_nor_bulk_nor_slow_turns_are_a_conversation() {
        let mut one_way = Scene::new();
        for _ in 0..100 {
            one_way.take(Way::Out, LONE, micros(27));
        }
        assert!(!one_way.looks());

        let mut bulk = Scene::new();
        for _ in 0..100 {
            bulk.take(Way::In, LONE, micros(30));
            bulk.take(Way::Out, BULK, micros(30));
        }
        assert!(!bulk.looks());

        let mut slow = Scene::new();
        slow.converse(100, micros(500));
        assert!(!slow.looks());
    }

    #[test]
    fn one_look_in_vain_ends_the_conversation() {
        let mut scene = Scene::new();
        scene.converse(20, micros(50));
        scene.busy_poll.in_vain();
        assert!(!scene.looks());
        scene.converse(7, micros(50));
        assert!(!scene.looks());
        scene.converse(2, micros(50));
        assert!(scene.looks());
    }

    #[test]
    fn who_shares_the_core_is_left_alone_for_longer_and_longer() {
        let mut scene = Scene::new();
        scene.converse(20, micros(50));
        let mut rests = Vec::new();
        for _ in 0..12 {
            assert!(scene.looks());
            let before = scene.now;
            assert!(!scene.busy_poll.is_held_up(before, before + micros(50)));
            scene.now += micros(3000);
            assert!(scene.busy_poll.is_held_up(before, scene.now));
            let start = scene.now;
            while !scene.looks() {
                scene.now += Duration::from_millis(5);
            }
            rests.push((scene.now - start).as_millis());
        }
        assert_eq!(rests[..4], [10, 20, 40, 80]);
        assert_eq!(rests[9..], [5000, 5000, 5000]);
        // After a long time without preemption, the backoff resets.
        scene.now += Duration::from_secs(60);
        for _ in 0..12 {
            assert!(
                scene
                    .busy_poll
                    .is_held_up(scene.now - micros(200), scene.now)
            );
            assert!(!scene.looks());
            scene.now += REST_MIN;
            assert!(scene.looks(), "who wakes up now and then disturbs little");
            scene.now += Duration::from_millis(50);
        }
    }

    #[test]
    fn acknowledgements_of_a_bulk_transfer_are_taken_together() {
        let mut scene = Scene::new();
        // At either end, and at a relaying peer, where all packets are inbound.
        for (bulk, small) in [(Way::Out, Way::In), (Way::In, Way::Out), (Way::In, Way::In)] {
            scene.take(bulk, BULK, micros(100));
            for _ in 0..2 {
                scene.take(small, LONE, micros(100));
                assert!(!scene.busy_poll.is_sparse());
                let later = scene.now + micros(100);
                assert_eq!(scene.busy_poll.expects(small, later), Expect::Many);
            }
        }
    }

    #[test]
    fn a_thread_of_one_way_takes_all_there_is() {
        let mut scene = Scene::new();
        scene.busy_poll = BusyPoll::new(false);
        for _ in 0..100 {
            scene.take(Way::In, LONE, micros(100));
            let later = scene.now + micros(100);
            assert_eq!(scene.busy_poll.expects(Way::In, later), Expect::Many);
        }
    }

    #[test]
    fn one_packet_is_expected_after_some_that_came_alone_unless_they_come_fast() {
        let mut scene = Scene::new();
        let expects = |scene: &Scene, after| scene.busy_poll.expects(Way::In, scene.now + after);
        assert_eq!(expects(&scene, micros(0)), Expect::Many);
        for _ in 1..LONES_MIN {
            scene.take(Way::In, LONE, micros(100));
            assert_eq!(expects(&scene, micros(100)), Expect::Many);
        }
        scene.take(Way::In, LONE, micros(100));
        assert_eq!(expects(&scene, micros(100)), Expect::One);
        assert_eq!(expects(&scene, micros(5)), Expect::Many, "a stream");
        assert_eq!(
            scene.busy_poll.expects(Way::Out, scene.now + micros(100)),
            Expect::Many,
            "nothing went the other way yet"
        );
        scene.take(Way::In, Batch::default(), micros(100));
        assert_eq!(expects(&scene, micros(100)), Expect::One, "nothing came");
        let two = Batch {
            items: 2,
            bytes: 200,
        };
        for other in [two, BULK] {
            scene.take(Way::In, other, micros(100));
            assert_eq!(expects(&scene, micros(100)), Expect::Many);
        }
    }
}
