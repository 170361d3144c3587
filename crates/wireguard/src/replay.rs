//! Replay protection: a sliding window over a session's message counters (the WireGuard paper, 5.4.6; RFC 6479).

use crate::limits::REJECT_AFTER_MESSAGES;

/// The size of the replay window: how far a message counter may lag behind the highest one received.
pub const WINDOW_SIZE: u64 = 8192;
/// Words of 64 numbers, twice what the window needs: a power of two, and room to clear ahead.
const WORDS: usize = 256;

const _: () = assert!(WORDS as u64 * 64 >= WINDOW_SIZE + 64);

/// A bitmap of the message counters recently received on one session, which detects replays.
#[derive(Debug, Clone)]
pub struct ReplayWindow {
    /// One more than the highest.
    next: u64,
    words: [u64; WORDS],
}

impl Default for ReplayWindow {
    fn default() -> Self {
        Self {
            next: 0,
            words: [0; WORDS],
        }
    }
}

impl ReplayWindow {
    /// Returns a window that rejects every counter below `next`.
    pub fn starting_at(next: u64) -> Self {
        let mut words = [u64::MAX; WORDS];
        words[(next / 64) as usize % WORDS] = (1 << (next % 64)) - 1;
        Self { next, words }
    }

    /// Returns the highest counter received, plus one.
    pub const fn next_counter(&self) -> u64 {
        self.next
    }

    /// Records the counter of an *authenticated* message. Returns `false` if it is a duplicate or too old.
    #[inline]
    pub fn accept(&mut self, number: u64) -> bool {
        if number >= REJECT_AFTER_MESSAGES || number + WINDOW_SIZE < self.next {
            return false;
        }
        let word = number / 64;
        if number >= self.next {
            let first = self.next.div_ceil(64);
            let stale = (word + 1).saturating_sub(first).min(WORDS as u64);
            for behind in 0..stale {
                self.words[(word - behind) as usize % WORDS] = 0;
            }
            self.next = number + 1;
        }
        let (word, bit) = (&mut self.words[word as usize % WORDS], 1 << (number % 64));
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// The numbers are written out: who makes the window smaller is to hear of it. F44.
    #[test]
    fn a_message_may_be_8192_behind_the_next_and_no_more() {
        let mut window = ReplayWindow::default();
        assert!(window.accept(0) && !window.accept(0));
        assert!(window.accept(8192) && !window.accept(0));
        assert!(window.accept(1), "the last one within");
        assert!(window.accept(8194) && !window.accept(2), "just beyond");
        assert!(window.accept(3));
        assert!(!window.accept(REJECT_AFTER_MESSAGES) && !window.accept(u64::MAX));
        assert!(window.accept(REJECT_AFTER_MESSAGES - 1));
        assert!(window.accept(REJECT_AFTER_MESSAGES - 8192));
        assert!(!window.accept(REJECT_AFTER_MESSAGES - 8194));
    }

    #[test]
    fn a_window_that_goes_on_from_another_takes_only_what_is_newer() {
        for next in [0, 1, 63, 64, 20_000] {
            let mut window = ReplayWindow::starting_at(next);
            assert!((0..next).all(|number| !window.accept(number)));
            assert!(window.accept(next + 200));
            assert!((next..next + 200).all(|number| window.accept(number)));
            assert_eq!(window.next_counter(), next + 201);
        }
    }

    proptest! {
        /// The answers are those of a set that forgets nothing.
        #[test]
        fn a_window_equals_a_set(
            steps in prop::collection::vec((any::<bool>(), 0_u64..20_000), 1..400),
            start in 0_u64..1 << 50,
        ) {
            let mut window = ReplayWindow::default();
            let (mut seen, mut next, mut base) = (BTreeSet::new(), 0, start);
            for (is_far, offset) in steps {
                base += if is_far { offset } else { 0 };
                let number = base + offset % 9000;
                let expected = number + 8192 >= next && seen.insert(number);
                next = next.max(number + 1);
                prop_assert_eq!(window.accept(number), expected, "{}", number);
            }
        }
    }
}
