//! The protocol's timers and limits. The `REKEY_AFTER_*` and `REJECT_AFTER_*` limits, `REKEY_ATTEMPT_TIME`,
//! `REKEY_TIMEOUT` and `KEEPALIVE_TIMEOUT` are those of the WireGuard paper (6.1). The others are derived from them, or
//! follow the Linux implementation.

use std::time::Duration;

/// The number of messages after which the sender starts a new handshake.
pub const REKEY_AFTER_MESSAGES: u64 = 1 << 60;
/// The message counter from which a session neither sends nor accepts messages. It is low enough that the replay window
/// cannot overflow.
pub const REJECT_AFTER_MESSAGES: u64 = u64::MAX - (1 << 13);
/// The session age from which the side that initiated the session starts a new handshake when it sends.
pub const REKEY_AFTER_TIME: Duration = Duration::from_secs(120);
/// The age from which a session neither sends nor receives.
pub const REJECT_AFTER_TIME: Duration = Duration::from_secs(180);
/// How long a handshake is retried.
pub const REKEY_ATTEMPT_TIME: Duration = Duration::from_secs(90);
/// How long to wait for a handshake response, and the minimum time between two initiations.
pub const REKEY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long after receiving a packet a keepalive is sent, if nothing else was.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a cookie is valid.
pub(crate) const COOKIE_REFRESH_TIME: Duration = Duration::from_secs(120);
/// How long before a received cookie expires we stop using it, to allow for its time in transit.
pub(crate) const COOKIE_LATENCY: Duration = Duration::from_secs(5);
/// The session age from which the side that initiated the session starts a new handshake when it receives. It leaves
/// time for retries before [`REJECT_AFTER_TIME`].
pub(crate) const REKEY_WHEN_RECEIVING: Duration = Duration::from_secs(165);
/// How long sent packets may stay without any answer before a new handshake is tried.
pub(crate) const NEW_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);
/// The time without a new session after which a peer's session keys are zeroed.
pub(crate) const WIPE_AFTER: Duration = Duration::from_secs(540);
/// The maximum number of retransmissions of a handshake initiation.
pub(crate) const RETRIES_MAX: u32 = 18;
/// The minimum time between two initiations that are accepted from one peer.
pub(crate) const INITIATION_INTERVAL_MIN: Duration = Duration::from_millis(20);

const _: () = assert!(
    REKEY_ATTEMPT_TIME.as_secs() == RETRIES_MAX as u64 * REKEY_TIMEOUT.as_secs()
        && WIPE_AFTER.as_secs() == 3 * REJECT_AFTER_TIME.as_secs()
        && NEW_HANDSHAKE_TIMEOUT.as_secs() == KEEPALIVE_TIMEOUT.as_secs() + REKEY_TIMEOUT.as_secs()
        && REKEY_WHEN_RECEIVING.as_secs()
            == REJECT_AFTER_TIME.as_secs() - NEW_HANDSHAKE_TIMEOUT.as_secs()
);
