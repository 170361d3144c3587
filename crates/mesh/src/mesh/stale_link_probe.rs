//! Finding out that we were away.
//!
//! A machine that slept, or was restored from a snapshot, is not told so, and believes in links that their other ends have
//! given up or have gone on with. TCP shows that only to who writes. What happened to one link happened to all, so among any number
//! of them one heartbeat a second will do, on each in turn, and on all at once when one turns out stale.

use std::time::{Duration, Instant};

use wire::message::Message;
use wire::{LinkId, PeerName};

use super::outputs::Outputs;
use super::table::LinkTable;

/// From one call to the next.
const INTERVAL: Duration = Duration::from_secs(1);
/// Least time between two calls of all: each of them may turn out stale.
const ALL_INTERVAL: Duration = Duration::from_secs(5);

/// Who is called next, and when.
#[derive(Default)]
pub(super) struct StaleLinkProbe {
    due: Option<Instant>,
    probed: Option<PeerName>,
    all_probed_at: Option<Instant>,
}

impl StaleLinkProbe {
    /// When the next one is called.
    pub(super) const fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Goes on for as long as there are connections.
    pub(super) fn follow(&mut self, table: &LinkTable, now: Instant) {
        let due = self.due.unwrap_or(now + INTERVAL);
        self.due = (table.connection_count() > 0).then_some(due);
    }

    /// Calls whose turn it is.
    pub(super) fn probe_next(
        &mut self,
        table: &mut LinkTable,
        now: Instant,
        outputs: &mut Outputs,
    ) {
        self.due = Some(now + INTERVAL);
        if let Some((name, link)) = table.connection_after(self.probed) {
            self.probed = Some(name);
            probe(link, table, outputs);
        }
    }

    /// Calls everybody, unless that was just done.
    pub(super) fn probe_all(&mut self, table: &mut LinkTable, now: Instant, outputs: &mut Outputs) {
        if self.all_probed_at.is_some_and(|at| now < at + ALL_INTERVAL) {
            return;
        }
        self.all_probed_at = Some(now);
        let links: Vec<LinkId> = table.connections().map(|(_, link)| link).collect();
        for link in links {
            probe(link, table, outputs);
        }
    }
}

/// What is still being written asks just as well.
fn probe(id: LinkId, table: &mut LinkTable, outputs: &mut Outputs) {
    if table.get(id).is_some_and(|link| link.unflushed_bytes == 0) {
        table.send_message(id, &Message::Heartbeat, outputs);
    }
}
