//! The state behind the [replacement of a link](super::succession).

use std::time::Instant;

use wire::LinkId;

/// What a selector knows about the end of its link, and about the link before it.
#[derive(Debug, Default)]
pub(super) struct Succession {
    /// When the newest probe was sent that a tunnel has replied to.
    pub(super) proven_at: Option<Instant>,
    pub(super) reset: Option<Reset>,
    /// The replaced link, and until when its keys are accepted.
    pub(super) predecessor: Option<(LinkId, Instant)>,
    /// Whether the tunnels were inherited, until the peer's hello says whether it did the same.
    pub(super) has_inherited: bool,
}

/// A reset of the link's TCP connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reset {
    pub(super) at: Instant,
    /// The probes that were sent since then, until one is answered.
    pub(super) probes: u32,
    /// When to send the next probe, repeat the request for a new link, or give up.
    pub(super) due: Instant,
}

impl Succession {
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let keys_end_at = self.predecessor.map(|(_, until)| until);
        let reset_due = self.reset.map(|reset| reset.due);
        keys_end_at.into_iter().chain(reset_due).min()
    }
}
