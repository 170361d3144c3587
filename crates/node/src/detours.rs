//! Moves traffic to a relay while all tunnels of a link keep losing packets (docs/internals/datapath.md#packet-loss).
//!
//! The overlay chooses among the tunnels of one link. A detour also needs the topology, and the relay's measurement of its
//! own link, which the shell fetches.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mesh::Mesh;
use overlay::loss::{LossSummary, PathQuality};
use wire::PeerName;

use crate::command::{RelayReport, RelayTest};
use crate::output::Output;
use crate::tunnels::Tunnels;
use crate::turn::Turn;

/// The interval between two measurements of a relay.
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// The most links that can have a detour.
const DETOURS_MAX: usize = 8;
/// A hop counts as clean if it has had at least this many probes, and has lost less than one in this many.
const CLEAN_PROBES: u32 = 50;

/// The relay that routes would choose if a link were avoided.
#[derive(Debug, Clone, Copy)]
struct Relay {
    name: PeerName,
    is_in_use: bool,
}

/// The relays of the neighbours whose links lose packets. A new link to such a neighbour takes over the detour.
#[derive(Debug, Default)]
pub(crate) struct Detours {
    relays: BTreeMap<PeerName, Relay>,
    round_at: Option<Instant>,
}

impl Detours {
    pub(crate) fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        self.round_at.map(|at| (at, "measurement of a relay"))
    }

    /// Starts the rounds when the first link turns out lossy. Both hops are measured while the link's other tunnels have
    /// their chance, so that the result is ready by then.
    pub(crate) fn watch(&mut self, tunnels: &mut Tunnels, now: Instant) {
        if self.round_at.is_none() && tunnels.overlay().lossy().len() > 0 {
            self.round_at = Some(now);
        }
    }

    /// Runs a round if it is due: finds the relay of each lossy link, has it measured, and ends the other detours.
    pub(crate) fn handle_timeout(
        &mut self,
        mesh: &mut Mesh,
        tunnels: &mut Tunnels,
        turn: &mut Turn,
        now: Instant,
    ) {
        if self.round_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        let lossy = Vec::from_iter(tunnels.overlay().lossy().take(DETOURS_MAX));
        self.round_at = (!lossy.is_empty()).then_some(now + ROUND_INTERVAL);

        let mut former = std::mem::take(&mut self.relays);
        for tunnel in lossy {
            let peer = tunnel.remote;
            let avoided_name = tunnel.loss.avoided.map(|(kind, _)| kind.name());
            let has_no_clean_tunnel = avoided_name == Some(tunnel.name);
            let Some(name) = mesh
                .first_common_neighbour(peer)
                .filter(|_| has_no_clean_tunnel)
            else {
                continue;
            };

            let known = former.remove(&peer);
            let is_in_use = known.is_some_and(|known| known.name == name && known.is_in_use);
            self.relays.insert(peer, Relay { name, is_in_use });
            if known.is_some_and(|known| known.is_in_use) {
                mesh.set_detour(tunnel.link, is_in_use, now);
            }

            if let Some(first_hop) = tunnels.overlay().status_of(name) {
                tunnels.test(first_hop.link, now);
            }
            turn.push(Output::TestRelay(RelayTest { relay: name, peer }));
        }

        for (peer, _) in former.into_iter().filter(|(_, relay)| relay.is_in_use) {
            if let Some(tunnel) = tunnels.overlay().status_of(peer) {
                mesh.set_detour(tunnel.link, false, now);
            }
        }
    }

    /// Starts a detour if both hops have proved clean, and ends it if one is lossy.
    pub(crate) fn handle_report(
        &mut self,
        report: RelayReport,
        mesh: &mut Mesh,
        tunnels: &mut Tunnels,
        now: Instant,
    ) {
        let RelayTest { relay, peer } = report.test;
        let Some(known) = self
            .relays
            .get_mut(&peer)
            .filter(|known| known.name == relay)
        else {
            return;
        };
        let Some(tunnel) = tunnels.overlay().status_of(peer) else {
            return;
        };

        let first_hop = tunnels.overlay().status_of(relay);
        let hops = [first_hop.and_then(|hop| hop.loss.active), report.loss];
        let is_lossy = hops
            .iter()
            .flatten()
            .any(|hop| hop.quality == PathQuality::Lossy);
        let is_proven = hops.iter().all(|hop| hop.as_ref().is_some_and(is_clean));

        let is_wanted = !is_lossy && (known.is_in_use || (is_proven && tunnel.loss.needs_relay));
        if std::mem::replace(&mut known.is_in_use, is_wanted) != is_wanted {
            mesh.set_detour(tunnel.link, is_wanted, now);
        }
    }
}

fn is_clean(loss: &LossSummary) -> bool {
    loss.quality == PathQuality::Clean
        && loss.sent >= CLEAN_PROBES
        && loss.lost < loss.sent.div_ceil(CLEAN_PROBES)
}
