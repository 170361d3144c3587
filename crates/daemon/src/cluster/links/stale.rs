//! Telling that a link is stale: that its other end gave it up unheard, or is at another place in it, as after one of the
//! two machines slept or was restored from a snapshot. Both show in what TCP makes of a write.
//!
//! Who has given a connection up answers with a reset. Who is elsewhere in it answers with acknowledgements that our kernel
//! refuses, as they are too old or for what was never sent (RFC 9293, 3.10.7.4; RFC 7323, 5), and neither kernel ever ends that.
//! Loss looks different, also in one direction only: what is not heard is not answered, and answers that do arrive are taken.

use std::time::{Duration, Instant};

use linux::path::TcpAnswers;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::base::clock;

/// From a write to the first look at what came of it, and from look to look.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// So many refused acknowledgements make a link stale; a single one may be the other end's keepalive.
const REFUSED_MIN: u32 = 2;
/// And for so long none was taken: some are only overtaken.
const UNANSWERED_MIN: Duration = Duration::from_millis(750);

/// Ends when the two ends of a link are out of step. It looks only from a write until all is acknowledged.
pub(super) async fn out_of_step(stream: &TcpStream, written: &Notify) {
    loop {
        written.notified().await;
        let mut watch = Watch::default();
        loop {
            tokio::time::sleep(LOOK_INTERVAL).await;
            match TcpAnswers::of(stream).filter(|seen| seen.unacknowledged > 0) {
                Some(seen) if watch.is_out_of_step(seen, clock::now()) => return,
                Some(_) => {}
                None => break,
            }
        }
    }
}

/// Of a link that has just ended: whether a write was the last that happened on it. By chance it is so too when the other end
/// dies just then, which costs one dial.
pub(super) fn was_given_up(stream: &TcpStream) -> bool {
    TcpAnswers::of(stream).is_some_and(|seen| seen.since_write < seen.since_acknowledgement)
}

/// Judges a series of looks at a link on which data is under way.
#[derive(Debug, Default)]
struct Watch {
    /// The first look since the last acknowledgement that was taken, with its count of bare segments.
    first: Option<(Instant, u32)>,
}

impl Watch {
    fn is_out_of_step(&mut self, seen: TcpAnswers, now: Instant) -> bool {
        self.first
            .take_if(|(at, _)| seen.since_acknowledgement < now - *at);
        let (at, before) = *self.first.get_or_insert((now, seen.bare_segments));
        now - at >= UNANSWERED_MIN && seen.bare_segments.wrapping_sub(before) >= REFUSED_MIN
    }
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

    /// When, in ten seconds, a link is found stale on which data stays under way; bare segments arrive at these times, and
    /// acknowledgements are taken at those. Milliseconds from the write.
    fn stale_at(arrivals: &[u64], taken: &[u64]) -> Option<u64> {
        let (mut watch, start) = (Watch::default(), clock::now());
        (250..10_000).step_by(250).find(|millis| {
            let last = taken.iter().rfind(|at| *at <= millis);
            let seen = TcpAnswers {
                unacknowledged: 1,
                since_write: Duration::ZERO,
                since_acknowledgement: Duration::from_millis(last.map_or(20_000, |at| millis - at)),
                bare_segments: arrivals.iter().map(|at| u32::from(at <= millis)).sum(),
            };
            watch.is_out_of_step(seen, start + Duration::from_millis(*millis))
        })
    }
}
