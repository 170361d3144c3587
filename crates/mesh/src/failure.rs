//! The common causes of failed connections, and a bounded record of hosts that were rejected.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::time::{Duration, Instant};

use wire::handshake::HandshakeError;

/// The number of rejected hosts that are remembered. Anybody can cause a rejection.
const REJECTED_MAX: usize = 16;
/// How long a rejected host is remembered: longer than a peer waits between two attempts.
const MEMORY: Duration = Duration::from_secs(600);
/// How long a host has to come back with its secondary passphrase before its rejection counts.
const GRACE: Duration = Duration::from_secs(2);
/// The suffix of the error text on the side that detects a passphrase mismatch.
pub(crate) const WRONG_PASSPHRASE: &str = "wrong passphrase; both peers need the same one";
/// The suffix of the error text on the side that only sees its peer close the link during authentication.
pub(crate) const PROBABLY_WRONG_PASSPHRASE: &str =
    "the two hosts probably have different passphrases";

/// The prefix of the error text when this host has reached its connection limit.
pub(crate) const FULL_HERE: &str = "Connection limit reached";
/// The prefix of the error text when the remote host has reached its connection limit.
pub(crate) const FULL_THERE: &str = "the peer has reached its connection limit";

/// The suffix of the error for a link whose packets would be routed through Weft's own overlay.
pub const INSIDE_OVERLAY: &str = "the path to this address leads through Weft's own network";

/// Why a connection failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailureCause {
    /// The passphrases differ.
    WrongPassphrase,
    /// Only this host has a passphrase.
    NoPassphraseThere,
    /// Only the remote host has a passphrase.
    NoPassphraseHere,
    /// This host has reached its connection limit.
    LocalConnLimit,
    /// The remote host has reached its connection limit.
    RemoteConnLimit,
    /// The path to the address leads through Weft's own network.
    InsideOverlay,
    /// The TCP connection was refused (`ECONNREFUSED`).
    Refused,
    /// The dial timed out, or failed with an error other than a refusal, such as an ICMP unreachable.
    Unreachable,
}

impl FailureCause {
    /// Classifies the error text of a failed connection. Returns `None` if it shows none of these causes.
    pub fn from_error(error: &str) -> Option<Self> {
        if error.ends_with(WRONG_PASSPHRASE) || error.ends_with(PROBABLY_WRONG_PASSPHRASE) {
            Some(Self::WrongPassphrase)
        } else if error == HandshakeError::PlaintextOffered.to_string() {
            Some(Self::NoPassphraseThere)
        } else if error == HandshakeError::EncryptionOffered.to_string() {
            Some(Self::NoPassphraseHere)
        } else if error.starts_with(FULL_HERE) {
            Some(Self::LocalConnLimit)
        } else if error.starts_with(FULL_THERE) {
            Some(Self::RemoteConnLimit)
        } else if error.ends_with(INSIDE_OVERLAY) {
            Some(Self::InsideOverlay)
        } else if error.ends_with(": connect: connection refused") {
            Some(Self::Refused)
        } else {
            let is_dial = error.starts_with("dial tcp ") && error.contains(": connect: ");
            (is_dial || error.starts_with("no answer from ")).then_some(Self::Unreachable)
        }
    }
}

/// The hosts whose inbound connections were recently rejected, each with the period in which that is reported.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rejections(BTreeMap<IpAddr, (FailureCause, Range<Instant>)>);

impl Rejections {
    /// Records a failed inbound handshake, if its error text shows a [`FailureCause`] other than `InsideOverlay`.
    pub(crate) fn record(&mut self, remote: SocketAddr, error: &str, now: Instant) {
        // NAT traversal can try an address that is routed through the overlay. The operator has nothing to fix then.
        if let Some(cause) =
            FailureCause::from_error(error).filter(|cause| *cause != FailureCause::InsideOverlay)
        {
            self.insert(remote, cause, now);
        }
    }

    /// Records that a host was rejected, and evicts the oldest record if there are too many.
    pub(crate) fn insert(&mut self, remote: SocketAddr, cause: FailureCause, now: Instant) {
        let known = self
            .0
            .get(&remote.ip())
            .filter(|(_, period)| now < period.end);
        let first = if cause == FailureCause::WrongPassphrase {
            now + GRACE
        } else {
            now
        };
        let start = known.map_or(first, |(_, period)| period.start);
        self.0.insert(remote.ip(), (cause, start..now + MEMORY));
        if self.0.len() > REJECTED_MAX
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, (_, period))| period.end)
        {
            self.0.remove(&oldest);
        }
    }

    /// Forgets a host that has connected.
    pub(crate) fn forget(&mut self, remote: SocketAddr) {
        self.0.remove(&remote.ip());
    }

    /// Returns the hosts whose rejection is currently reported, each with its cause.
    pub(crate) fn recent(&self, now: Instant) -> Vec<(IpAddr, FailureCause)> {
        let recent = self
            .0
            .iter()
            .filter(|(_, (_, period))| period.contains(&now));
        recent.map(|(ip, (cause, _))| (*ip, *cause)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_rejections_are_kept_and_they_expire() {
        let (mut rejections, mut now) = (Rejections::default(), crate::testing::base());
        for host in (0..100).rev() {
            now += Duration::from_secs(1);
            rejections.record(([10, 0, 0, host], 1).into(), WRONG_PASSPHRASE, now);
            rejections.record(([10, 0, 1, host], 1).into(), "EOF", now);
        }
        let expected = (0..16).map(|host| ([10, 0, 0, host].into(), FailureCause::WrongPassphrase));
        assert_eq!(rejections.recent(now + GRACE), Vec::from_iter(expected));
        assert_eq!(rejections.recent(now + MEMORY), []);
    }
}
