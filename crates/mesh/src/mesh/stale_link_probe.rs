//! Probes links to detect that this host was suspended.
//!
//! A machine that slept or was restored from a snapshot is not notified. It keeps links that their other ends have
//! closed or have continued past, and TCP reveals that only on a write. All links are affected together, so one
//! heartbeat a second on each link in turn is enough. When one link turns out stale, all are probed at once.
//!
//! If two peers probe their tunnels, those probes reveal a suspension. The heartbeat then only has to find a TCP
//! connection that failed while its tunnels work, so the dialler sends one every ten seconds.

use std::time::{Duration, Instant};

use wire::message::Message;
use wire::{LinkId, PeerName};

use super::outputs::Outputs;
use super::table::LinkTable;

/// The interval between two probes.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval between two probes of a link whose tunnels are probed.
const QUIET_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest interval between two probes of all links, each of which may turn out stale.
const ALL_INTERVAL: Duration = Duration::from_secs(5);

/// Which connection is probed next, and when.
#[derive(Default)]
pub(super) struct StaleLinkProbe {
    due: Option<Instant>,
    /// The peer whose turn it was last.
    probed: Option<PeerName>,
    all_probed_at: Option<Instant>,
}

impl StaleLinkProbe {
    /// Returns when the next probe is due.
    pub(super) const fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Keeps the timer running while there are connections.
    pub(super) fn follow(&mut self, table: &LinkTable, now: Instant) {
        let due = self.due.unwrap_or(now + INTERVAL);
        self.due = (table.connection_count() > 0).then_some(due);
    }

    /// Sends a heartbeat on the next connection in turn.
    pub(super) fn probe_next(
        &mut self,
        table: &mut LinkTable,
        now: Instant,
        outputs: &mut Outputs,
    ) {
        self.due = Some(now + INTERVAL);
        if let Some((name, link)) = table.connection_after(self.probed) {
            self.probed = Some(name);
            let ready = table.ready_mut(link);
            if ready.has_independent_tunnels {
                let was_probed = ready.probed_at.is_some_and(|at| now < at + QUIET_INTERVAL);
                if was_probed || !link.is_outbound() {
                    return;
                }
                ready.probed_at = Some(now);
            }
            probe(link, table, outputs);
        }
    }

    /// Sends a heartbeat on every connection, unless that was just done.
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

/// Sends a heartbeat, unless unwritten bytes already probe the link.
fn probe(id: LinkId, table: &mut LinkTable, outputs: &mut Outputs) {
    if table.get(id).is_some_and(|link| link.unflushed_bytes == 0) {
        table.send_message(id, &Message::Heartbeat, outputs);
    }
}
