//! The time of day: ours, and how far from it the clocks of others are.
//!
//! Nothing of ours depends on it. But originals end a link when a message is dated more than 900 s
//! from their own time, and forget deletions by their date. So when none of those next to us agrees with
//! our clock, we tell them their time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tracing::{info, warn};
use wire::PeerName;

/// How far an original lets a clock be off, seconds.
pub(crate) const WINDOW_SECS: u64 = 900;

/// The clock of another peer is far from ours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockSkew {
    /// Which.
    pub peer: PeerName,
    /// Unix seconds there.
    pub theirs: i64,
    /// Unix seconds here at the same time.
    pub ours: i64,
}

#[derive(Debug)]
pub(crate) struct Clock {
    /// What the time of day was at some instant.
    known: (Instant, i64),
    /// How far the clocks of originals next to us are ahead of ours, seconds.
    weave_offsets: BTreeMap<PeerName, i64>,
    /// Neighbours whose clocks agree with ours.
    agreeing: BTreeSet<PeerName>,
    skewed: BTreeMap<PeerName, ClockSkew>,
}

impl Clock {
    pub(crate) fn new(unix_time: Duration, now: Instant) -> Self {
        Self {
            known: (now, whole_secs(unix_time)),
            weave_offsets: BTreeMap::new(),
            agreeing: BTreeSet::new(),
            skewed: BTreeMap::new(),
        }
    }

    /// The time of day is another one.
    pub(crate) fn set(&mut self, unix_time: Duration, now: Instant) {
        let step = whole_secs(unix_time).saturating_sub(self.unix(now));
        self.known = (now, whole_secs(unix_time));
        for ahead in self.weave_offsets.values_mut() {
            *ahead = ahead.saturating_sub(step);
        }
    }

    /// Unix seconds here.
    pub(crate) fn unix(&self, now: Instant) -> i64 {
        let (then, unix) = self.known;
        unix.saturating_add(whole_secs(now.saturating_duration_since(then)))
    }

    /// Unix seconds as originals next to us have them; ours if any of them agrees, or there is none.
    pub(crate) fn weave_time(&self, now: Instant) -> i64 {
        let mut ahead: Vec<i64> = self.weave_offsets.values().copied().collect();
        ahead.sort_unstable();
        let agrees = |ahead: &i64| ahead.unsigned_abs() <= WINDOW_SECS / 2;
        let correction = match ahead.get(ahead.len() / 2) {
            Some(median) if !ahead.iter().any(agrees) => *median,
            _ => 0,
        };
        self.unix(now).saturating_add(correction).max(1)
    }

    /// Whether we know the time of any original next to us.
    pub(crate) fn knows_weave_time(&self) -> bool {
        !self.weave_offsets.is_empty()
    }

    /// Whether everybody who told us the time has another one.
    pub(crate) fn disagrees_with_all(&self) -> bool {
        self.agreeing.is_empty() && !self.skewed.is_empty()
    }

    /// An original next to us tells its time.
    pub(crate) fn observe_weave_clock(&mut self, peer: PeerName, theirs: i64, now: Instant) {
        let ahead = theirs.saturating_sub(self.unix(now));
        self.weave_offsets.insert(peer, ahead);
        self.observe_clock(peer, theirs, now);
    }

    /// Any neighbour tells its time. Says so once if it is far from ours.
    pub(crate) fn observe_clock(&mut self, peer: PeerName, theirs: i64, now: Instant) {
        let ours = self.unix(now);
        let ahead = theirs.saturating_sub(ours);
        if ahead.unsigned_abs() <= WINDOW_SECS {
            self.agreeing.insert(peer);
            if self.skewed.remove(&peer).is_some() {
                info!(%peer, "the peer's clock is in sync again");
            }
            return;
        }
        self.agreeing.remove(&peer);
        let skew = ClockSkew { peer, theirs, ours };
        if self.skewed.insert(peer, skew).is_none() {
            let (secs, limit) = (ahead.unsigned_abs(), WINDOW_SECS);
            warn!(
                %peer,
                theirs,
                ours,
                "host clock skew of {secs}s exceeds {limit}s limit: synchronize the two clocks"
            );
        }
    }

    /// Forgets the clocks of peers that are gone.
    pub(crate) fn retain(&mut self, is_here: impl Fn(PeerName) -> bool) {
        self.weave_offsets.retain(|peer, _| is_here(*peer));
        self.agreeing.retain(|peer| is_here(*peer));
        self.skewed.retain(|peer, _| is_here(*peer));
    }

    /// Clocks that are far from ours.
    pub(crate) fn skews(&self) -> Vec<ClockSkew> {
        self.skewed.values().copied().collect()
    }
}

fn whole_secs(time: Duration) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::base;

    const NOON: i64 = 1_700_000_000;
    const DAY: i64 = 86_400;

    fn clock() -> (Clock, Instant) {
        let now = base();
        (Clock::new(Duration::from_secs(NOON as u64), now), now)
    }

    fn peer(n: u64) -> PeerName {
        PeerName::from_u64(n)
    }

    #[test]
    fn originals_are_told_our_time_while_any_of_them_accepts_it() {
        let (mut clock, now) = clock();
        clock.observe_clock(peer(3), NOON - DAY, now);
        assert_eq!(clock.weave_time(now), NOON);
        clock.observe_weave_clock(peer(1), NOON + DAY, now);
        assert_eq!(clock.weave_time(now), NOON + DAY);
        clock.observe_weave_clock(peer(2), NOON - 100, now);
        assert_eq!(clock.weave_time(now), NOON);
        let later = now + Duration::from_secs(5);
        assert_eq!(
            (clock.weave_time(later), clock.unix(later)),
            (NOON + 5, NOON + 5)
        );
        clock.retain(|name| name == peer(1));
        assert_eq!(clock.weave_time(now), NOON + DAY);
    }

    #[test]
    fn a_skew_is_reported_with_both_clocks_until_one_is_set() {
        let (mut clock, now) = clock();
        clock.observe_clock(peer(1), NOON + 900, now);
        assert_eq!(clock.skews(), []);
        clock.observe_clock(peer(1), NOON + 901, now);
        let skew = ClockSkew {
            peer: peer(1),
            theirs: NOON + 901,
            ours: NOON,
        };
        assert_eq!(clock.skews(), [skew]);
        clock.set(Duration::from_secs(NOON as u64 + 901), now);
        assert_eq!(clock.weave_time(now), NOON + 901);
        clock.observe_clock(peer(1), NOON + 901, now);
        assert_eq!(clock.skews(), []);
    }

    #[test]
    fn no_time_is_too_strange_to_be_heard() {
        let (mut clock, now) = clock();
        for strange in [i64::MIN, i64::MAX, 0, -1] {
            clock.observe_weave_clock(peer(1), strange, now);
            assert!(clock.weave_time(now) > 0);
            assert_eq!(clock.skews().len(), 1);
        }
    }
}
