//! The constants of the protocol (the paper, 6.1).

use std::time::Duration;

/// Messages of a session after which the end that sent them makes a new one.
pub const REKEY_AFTER_MESSAGES: u64 = 1 << 60;
/// Numbers of messages are below this, so that the replay window can slide to the end.
pub const REJECT_AFTER_MESSAGES: u64 = u64::MAX - (1 << 13);
/// Age of a session after which its initiator makes a new one to send.
pub const REKEY_AFTER_TIME: Duration = Duration::from_secs(120);
/// Age of a session at which it is of no more use.
pub const REJECT_AFTER_TIME: Duration = Duration::from_secs(180);
/// How long a handshake is tried again.
pub const REKEY_ATTEMPT_TIME: Duration = Duration::from_secs(90);
/// How long an answer to a handshake may take, and the least time between two.
pub const REKEY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long who received something may be silent.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a cookie is good.
pub(crate) const COOKIE_REFRESH_TIME: Duration = Duration::from_secs(120);
/// How much earlier its holder stops using it: it was under way.
pub(crate) const COOKIE_LATENCY: Duration = Duration::from_secs(5);
/// Age at which a session whose initiator only receives is made anew: there is still time to try.
pub(crate) const REKEY_WHEN_RECEIVING: Duration = Duration::from_secs(165);
/// How long sent packets may stay without any answer before a new handshake is tried.
pub(crate) const NEW_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);
/// After so long without a new session all keys of a peer are wiped.
pub(crate) const WIPE_AFTER: Duration = Duration::from_secs(540);
/// Tries of a handshake after the first.
pub(crate) const RETRIES_MAX: u32 = 18;
/// Least time between two handshakes a peer may begin.
pub(crate) const INITIATION_INTERVAL_MIN: Duration = Duration::from_millis(20);

const _: () = assert!(
    REKEY_ATTEMPT_TIME.as_secs() == RETRIES_MAX as u64 * REKEY_TIMEOUT.as_secs()
        && WIPE_AFTER.as_secs() == 3 * REJECT_AFTER_TIME.as_secs()
        && NEW_HANDSHAKE_TIMEOUT.as_secs() == KEEPALIVE_TIMEOUT.as_secs() + REKEY_TIMEOUT.as_secs()
        && REKEY_WHEN_RECEIVING.as_secs()
            == REJECT_AFTER_TIME.as_secs() - NEW_HANDSHAKE_TIMEOUT.as_secs()
);
