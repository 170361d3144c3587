//! Telling that a link is stale: that its other end gave it up unheard, or is at another place in it, as after one of the
//! two machines slept or was restored from a snapshot. Both show in what TCP makes of a write.
//!
//! Who has given a connection up answers with a reset. Who is elsewhere in it answers with acknowledgements that our kernel
//! refuses, as they are too old or for what was never sent (RFC 9293, 3.10.7.4; RFC 7323, 5), and neither kernel ever ends that.
//! Loss looks different, also in one direction only: what is not heard is not answered, and answers that do arrive are taken.

use std::time::{Duration, Instant};

use linux::path::TcpAnswers;

/// From a write to the first look at what came of it, and from look to look.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// So many refused acknowledgements make a link stale; a single one may be the other end's keepalive.
const REFUSED_MIN: u32 = 2;
/// And for so long none was taken: some are only overtaken.
const UNANSWERED_MIN: Duration = Duration::from_millis(750);

/// Watches what comes of the writes to one link.
#[derive(Debug, Default)]
pub(super) struct Watch {
    due: Option<Instant>,
    /// The first look since the last acknowledgement that was taken, with its count of bare segments.
    first: Option<(Instant, u32)>,
}

impl Watch {
    /// Something was written.
    pub(super) fn handle_write(&mut self, now: Instant) {
        self.due.get_or_insert(now + LOOK_INTERVAL);
    }

    /// When to look; never while all is acknowledged.
    pub(super) const fn due(&self) -> Option<Instant> {
        self.due
    }

    /// A look. Whether the two ends are out of step.
    pub(super) fn is_out_of_step(&mut self, seen: Option<TcpAnswers>, now: Instant) -> bool {
        let Some(seen) = seen.filter(|seen| seen.unacknowledged > 0) else {
            *self = Self::default();
            return false;
        };
        self.due = Some(now + LOOK_INTERVAL);
        self.first
            .take_if(|(at, _)| seen.since_acknowledgement < now - *at);
        let (at, before) = *self.first.get_or_insert((now, seen.bare_segments));
        now - at >= UNANSWERED_MIN && seen.bare_segments.wrapping_sub(before) >= REFUSED_MIN
    }
}

/// Of a link that has just ended: whether that was the answer to a write.
pub(super) fn was_given_up(seen: Option<TcpAnswers>) -> bool {
    seen.is_some_and(|seen| seen.since_write < seen.since_acknowledgement)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_that_are_all_refused_make_a_link_stale_within_a_second() {
        assert_eq!(stale_at(&[0, 210, 420, 840, 1680], &[]), Some(1000));
    }

    #[test]
    fn silence_and_a_single_keepalive_do_not() {
        assert_eq!(stale_at(&[], &[]), None);
        assert_eq!(stale_at(&[2000], &[]), None);
    }

    #[test]
    fn nor_do_answers_of_which_some_are_taken_however_long_data_is_under_way() {
        let all: Vec<u64> = (0..10_000).step_by(50).collect();
        let taken: Vec<u64> = (0..10_000).step_by(700).collect();
        assert_eq!(stale_at(&all, &taken), None);
    }

    #[test]
    fn nobody_looks_at_a_link_on_which_all_is_acknowledged() {
        let (mut watch, now) = (Watch::default(), crate::clock::now());
        assert_eq!(watch.due(), None);
        watch.handle_write(now);
        let due = watch.due().expect("a look");
        assert!(!watch.is_out_of_step(Some(TcpAnswers::default()), due));
        assert_eq!(watch.due(), None);
    }

    /// When, in ten seconds, a link is found stale on which data stays under way; bare segments arrive at these times, and
    /// acknowledgements are taken at those. Milliseconds from the write.
    fn stale_at(arrivals: &[u64], taken: &[u64]) -> Option<u64> {
        let (mut watch, start) = (Watch::default(), crate::clock::now());
        watch.handle_write(start);
        loop {
            let now = watch.due().expect("data is under way");
            let millis = u64::try_from((now - start).as_millis()).unwrap();
            let last = taken.iter().rfind(|at| **at <= millis);
            let seen = TcpAnswers {
                unacknowledged: 1,
                since_write: Duration::ZERO,
                since_acknowledgement: Duration::from_millis(last.map_or(20_000, |at| millis - at)),
                bare_segments: arrivals.iter().map(|at| u32::from(*at <= millis)).sum(),
            };
            if watch.is_out_of_step(Some(seen), now) || millis > 10_000 {
                return Some(millis).filter(|millis| *millis <= 10_000);
            }
        }
    }
}
