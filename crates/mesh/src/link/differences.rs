//! What the two ends of a link remember in order to send the address ring as differences ([`wire::diff`]).
//!
//! An end that cannot use a difference asks for a new start. A large ring that arrives in the ordinary form shows that the
//! other end was replaced by release 0.1.0 in a handover, so that end gets no differences until it sends one or asks.

use std::time::{Duration, Instant};

use wire::diff::{self, MESSAGE_BYTES_MAX};

/// The gossip channel of the ring.
const RING: &str = "IPallocation";
/// Smaller messages travel as they are. They include the requests that carry no ring, which would spoil the base.
const MESSAGE_BYTES_MIN: usize = 1024;
/// By how much the differences of one link may expand in each period. Beyond that the sender has to send messages whole.
const EXPANSION_MAX: usize = 32 << 20;
const PERIOD: Duration = Duration::from_secs(5);

/// The state of one link.
#[derive(Default)]
pub(crate) struct RingDiffState {
    sent: Vec<u8>,
    received: Vec<u8>,
    is_suspended: bool,
    period_end: Option<Instant>,
    expansion: usize,
    has_restarted: bool,
}

/// What a payload of the channel meant.
pub(crate) enum DiffOutcome {
    /// This message.
    Message(Vec<u8>),
    /// The other end must be asked for a new start.
    Unusable,
    /// The other end has asked for that, and may have missed the state of this channel.
    Missed(&'static str),
    /// It has asked again within one period, and waits for the next message.
    Nothing,
}

/// Returns whether a message of this channel and size travels as a difference.
pub(crate) fn applies(channel: &str, bytes: usize) -> bool {
    channel == RING && (MESSAGE_BYTES_MIN..=MESSAGE_BYTES_MAX).contains(&bytes)
}

impl RingDiffState {
    /// Returns what to send in place of a message.
    pub(crate) fn encode(&mut self, message: &[u8]) -> Option<Vec<u8>> {
        (!self.is_suspended).then(|| {
            diff::encode(
                &std::mem::replace(&mut self.sent, message.to_vec()),
                message,
            )
        })
    }

    /// Frees the memory of a link that carries no gossip.
    pub(crate) fn forget_bases(&mut self) {
        (self.sent, self.received) = (Vec::new(), Vec::new());
    }

    /// Stops sending differences. Returns whether that is a change.
    pub(crate) fn suspend(&mut self) -> bool {
        self.sent = Vec::new();
        !std::mem::replace(&mut self.is_suspended, true)
    }

    pub(crate) fn receive(&mut self, payload: &[u8], now: Instant) -> DiffOutcome {
        self.is_suspended = false;
        if self.period_end.is_none_or(|end| end <= now) {
            (self.period_end, self.expansion, self.has_restarted) = (Some(now + PERIOD), 0, false);
        }
        if payload.is_empty() {
            self.sent = Vec::new();
            let is_repeated = std::mem::replace(&mut self.has_restarted, true);
            return if is_repeated {
                DiffOutcome::Nothing
            } else {
                DiffOutcome::Missed(RING)
            };
        }
        let base =
            Some(std::mem::take(&mut self.received)).filter(|_| self.expansion <= EXPANSION_MAX);
        match diff::apply(&base.unwrap_or_default(), payload) {
            Ok(message) => {
                self.expansion += message.len().saturating_sub(payload.len());
                self.received.clone_from(&message);
                DiffOutcome::Message(message)
            }
            Err(_) => DiffOutcome::Unusable,
        }
    }
}
