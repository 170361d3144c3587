//! Dials a peer again when its connection is silent on all paths (docs/internals/mesh.md).
//!
//! A changed route or NAT mapping ends a TCP connection without a reset. The old link stays until its read timeout, in
//! case the path returns, and a new one that completes its handshake replaces it (`duplicate_links`).

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tracing::info;
use wire::LinkId;

use super::Links;
use crate::MeshOutput;
use crate::dial_scheduler::{DialAttempt, ExpectedPeer};
use crate::link::{Link, READ_DEADLINE, REPLY_TIME, SILENCE_MAX};

/// The interval between two dials to a silent peer.
const REDIAL_INTERVAL: Duration = Duration::from_secs(5);

impl Links<'_> {
    /// Starts to watch the TCP link of a connection whose tunnels have just failed.
    pub(super) fn await_reply(&mut self, id: LinkId, now: Instant) {
        self.provoke_reply(id);
        self.schedule_redial(id, Some(now + REPLY_TIME));
    }

    /// Continues to watch a connection that was handed over without a working tunnel.
    pub(in crate::mesh) fn resume_without_tunnel(&mut self, id: LinkId, now: Instant) {
        let was_silent = self.table.ready(id).was_silent;
        let ago = |time| now.checked_sub(time).unwrap_or(now);
        let heard_at = ago(if was_silent { SILENCE_MAX } else { REPLY_TIME });
        let failed_at = if was_silent {
            heard_at + REPLY_TIME
        } else {
            now
        };
        if let Some(link) = self.table.get_mut(id) {
            link.deadline = heard_at + READ_DEADLINE;
        }
        self.table.due_at(heard_at + READ_DEADLINE);
        self.table.ready_mut(id).tunnel_failed_at = Some(failed_at);
        self.await_reply(id, now);
    }

    /// Dials the peers of the silent connections whose turn it is.
    pub(super) fn redial_silent(&mut self, now: Instant) {
        let all = self.table.connections().map(|(_, id)| id);
        let is_due = |id: &LinkId| self.table.ready(*id).redial_at.is_some_and(|at| at <= now);
        for id in Vec::from_iter(all.filter(is_due)) {
            let silence = self.table.get(id).and_then(Link::silence);
            self.table.ready_mut(id).was_silent = silence.is_some_and(|it| it.silent_at <= now);
            let next = match silence.map(|it| it.silent_at) {
                Some(at) if at <= now => {
                    self.redial(id, now);
                    Some(now + REDIAL_INTERVAL)
                }
                later => later,
            };
            self.schedule_redial(id, next);
        }
    }

    fn schedule_redial(&mut self, id: LinkId, at: Option<Instant>) {
        self.table.ready_mut(id).redial_at = at;
        at.into_iter().for_each(|at| self.table.due_at(at));
    }

    fn redial(&mut self, id: LinkId, now: Instant) {
        let (ready, link) = (self.table.ready(id), self.table.get(id));
        // Only an introduction can replace a simultaneous open.
        let Some(link) = link.filter(|_| ready.punched_port.is_none()) else {
            return;
        };
        let remote = match (id.is_outbound(), self.config.discovery) {
            (true, _) => link.remote,
            (false, true) => SocketAddr::new(link.remote.ip(), self.config.port),
            (false, false) => return,
        };
        info!(conn = %link.label(), "the connection is silent on all paths; dialling again");
        let attempt = DialAttempt {
            address: remote,
            expected: ExpectedPeer::Exactly(ready.remote()),
        };
        let (link, port) = (Some(self.dials.expect(attempt, now)), 0);
        self.outputs
            .push(MeshOutput::DialDirect { link, port, remote });
    }
}
