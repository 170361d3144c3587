//! How long to wait, and when to give up.

/// How long a container waits while it has no interface at all, seconds.
const LIMIT_SECS: u64 = 20;
/// The variable that says otherwise; 0 is for ever.
pub const VARIABLE: &[u8] = b"WEAVE_WAIT_SECS=";

/// What the interface is like.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interface {
    /// There is none.
    Absent,
    /// It is there, and its addresses are still to come.
    Down,
    /// It works, but more is waited for.
    Up,
    /// All that is waited for is there.
    Ready,
}

/// What to do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Become the program of the container.
    Run,
    /// Look again.
    Wait,
    /// Say that there is no interface, and end.
    GiveUp,
}

/// Waits for as long as is sensible: for ever for an interface that is there, since somebody is at work on it.
#[derive(Debug)]
pub struct Timeout {
    /// Milliseconds without an interface; `None` is for ever.
    limit_ms: Option<u64>,
    /// Since when there has been none, in milliseconds of the caller's clock.
    absent_since_ms: u64,
}

impl Timeout {
    /// From now on, with what the environment says about [`VARIABLE`]. What is no number is as if it were
    /// not there.
    pub fn new(value: Option<&[u8]>, now_ms: u64) -> Self {
        Self {
            limit_ms: limit_ms(value),
            absent_since_ms: now_ms,
        }
    }

    /// Judges what was seen.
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

/// How long a container waits without an interface, milliseconds, by what its environment says about [`VARIABLE`];
/// `None` is for ever.
pub fn limit_ms(value: Option<&[u8]>) -> Option<u64> {
    let limit_secs = value.and_then(number).unwrap_or(LIMIT_SECS);
    (limit_secs != 0).then(|| limit_secs.saturating_mul(1000))
}

/// A number of seconds; `None` for what is none, or too large to be meant.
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
