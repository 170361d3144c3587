//! Pauses discovery while the table of peers grows quickly.
//!
//! When many hosts start together, none knows yet whether the mesh will be full or sparse. Without a pause the first 64 would
//! build a full mesh, and give it up seconds later.

use std::time::{Duration, Instant};

use crate::TokenBucket;

/// New peers are dialled at once up to this burst, and at this rate.
const BURST: u32 = 12;
const ARRIVAL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a pause lasts after the last new peer, and at most.
const QUIET: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// How the table has grown.
#[derive(Debug)]
pub(super) struct Growth {
    /// The size of the table at the last review.
    peers: usize,
    arrivals: TokenBucket,
    /// When the current burst of arrivals began, and when it counts as over.
    burst: Option<(Instant, Instant)>,
    /// When the pause ends, as of the last review.
    paused_until: Option<Instant>,
}

impl Growth {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            peers: 1,
            arrivals: TokenBucket::with_rate(BURST, ARRIVAL_INTERVAL, now),
            burst: None,
            paused_until: None,
        }
    }

    /// Notes the size of the table at a review. Returns when the pause ends, if there is one.
    pub(super) fn follow(&mut self, peers: usize, now: Instant) -> Option<Instant> {
        let new = peers.saturating_sub(std::mem::replace(&mut self.peers, peers));
        let is_fast = (0..new).any(|_| self.arrivals.take(now).is_err());
        self.burst.take_if(|(_, until)| *until <= now);
        if is_fast || new > 0 && self.burst.is_some() {
            self.burst = Some((self.burst.map_or(now, |(since, _)| since), now + QUIET));
        }
        let end = self
            .burst
            .map(|(since, until)| until.min(since + PAUSE_MAX));
        self.paused_until = end.filter(|end| now < *end);
        self.paused_until
    }

    /// Returns whether discovery pauses. The table may have grown to this size since the last review.
    pub(super) const fn is_paused(&self, peers: usize) -> bool {
        self.paused_until.is_some() || peers > self.peers + BURST as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::base;

    /// Adds a peer at each interval. Returns the sizes of the table at which discovery pauses.
    fn paused_sizes(interval_millis: u64, peers: usize) -> Vec<usize> {
        let mut now = base();
        let mut growth = Growth::new(now);
        let is_paused = |size: &usize| {
            now += Duration::from_millis(interval_millis);
            growth.follow(*size, now);
            growth.is_paused(*size)
        };
        (2..=peers).filter(is_paused).collect()
    }

    #[test]
    fn hosts_that_are_few_or_join_slowly_are_dialled_at_once() {
        assert!(paused_sizes(1, 13).is_empty());
        assert!(paused_sizes(500, 64).is_empty());
    }

    #[test]
    fn a_rush_pauses_discovery_for_at_most_thirty_seconds() {
        assert_eq!(paused_sizes(10, 64), Vec::from_iter(14..=64));
        assert_eq!(paused_sizes(100, 1000).len(), 300);
    }

    #[test]
    fn a_newcomer_to_a_large_mesh_waits_for_two_seconds() {
        let now = base();
        let mut growth = Growth::new(now);
        assert!(growth.is_paused(40));
        assert_eq!(growth.follow(40, now), Some(now + QUIET));
        assert_eq!(growth.follow(40, now + QUIET), None);
        assert!(!growth.is_paused(41));
    }
}
