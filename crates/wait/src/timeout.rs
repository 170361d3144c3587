//! Timeout: how long a container waits for its interface before giving up.

/// The default time that a container waits while it has no interface, in seconds.
const LIMIT_SECS: u64 = 20;
/// The environment variable that overrides the default; 0 disables the timeout.
pub const VARIABLE: &[u8] = b"WEAVE_WAIT_SECS=";

/// The state of the interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interface {
    /// The interface does not exist.
    Absent,
    /// The interface exists but has no addresses yet.
    Down,
    /// The interface is up, but another condition is not met yet.
    Up,
    /// All conditions are met.
    Ready,
}

/// What to do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Exec the container's program.
    Run,
    /// Check again.
    Wait,
    /// Report that there is no interface, and exit.
    GiveUp,
}

/// A timeout that runs only while the interface is absent. One that exists is being set up, so the wait is unlimited.
#[derive(Debug)]
pub struct Timeout {
    /// The maximum time without an interface, in milliseconds; `None` means no limit.
    limit_ms: Option<u64>,
    /// When the interface was last seen, or the wait began, in milliseconds on the caller's clock.
    absent_since_ms: u64,
}

impl Timeout {
    /// Starts the timeout at `now_ms`. `value` is that of [`VARIABLE`], and is ignored if it is not a number.
    pub fn new(value: Option<&[u8]>, now_ms: u64) -> Self {
        Self {
            limit_ms: limit_ms(value),
            absent_since_ms: now_ms,
        }
    }

    /// Returns the next step for the observed state of the interface.
    pub fn step(&mut self, seen: Interface, now_ms: u64) -> Step {
        match seen {
            Interface::Ready => Step::Run,
            Interface::Down | Interface::Up => {
                self.absent_since_ms = now_ms;
                Step::Wait
            }
            Interface::Absent => {
                let absent_ms = now_ms.saturating_sub(self.absent_since_ms);
                let is_over = self.limit_ms.is_some_and(|limit_ms| absent_ms >= limit_ms);
                if is_over { Step::GiveUp } else { Step::Wait }
            }
        }
    }
}

/// Returns how long a container waits without an interface, in milliseconds, given the value of [`VARIABLE`].
/// `None` means no limit.
pub fn limit_ms(value: Option<&[u8]>) -> Option<u64> {
    let limit_secs = value.and_then(number).unwrap_or(LIMIT_SECS);
    (limit_secs != 0).then(|| limit_secs.saturating_mul(1000))
}

/// Parses a number of seconds. Returns `None` if the text is not a number or is implausibly large.
fn number(text: &[u8]) -> Option<u64> {
    if text.is_empty() || text.len() > 9 {
        return None;
    }
    text.iter().try_fold(0, |number, digit| {
        digit
            .is_ascii_digit()
            .then(|| number * 10 + u64::from(digit - b'0'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_counts_only_while_there_is_no_interface() {
        let mut patience = Timeout::new(None, 5_000);
        assert_eq!(patience.step(Interface::Absent, 24_999), Step::Wait);
        for seen in [Interface::Down, Interface::Up] {
            assert_eq!(patience.step(seen, 90_000), Step::Wait);
        }
        assert_eq!(patience.step(Interface::Absent, 109_999), Step::Wait);
        assert_eq!(patience.step(Interface::Absent, 110_000), Step::GiveUp);
        assert_eq!(patience.step(Interface::Ready, 110_000), Step::Run);
    }

    #[test]
    fn the_environment_sets_the_limit_and_zero_is_for_ever() {
        let ends = |value: &[u8]| {
            let mut patience = Timeout::new(Some(value), 0);
            (0..100).find(|s| patience.step(Interface::Absent, s * 1000) == Step::GiveUp)
        };
        assert_eq!(ends(b"3"), Some(3));
        assert_eq!(ends(b"0"), None);
        for nonsense in [&b""[..], b"-1", b"3s", b"99999999999999999999"] {
            assert_eq!(ends(nonsense), Some(20));
        }
    }
}
