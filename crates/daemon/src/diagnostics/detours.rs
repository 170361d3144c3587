//! Moves traffic to a relay while all tunnels of a link keep losing packets (docs/internals/datapath.md).
//!
//! The link's own tunnels are the overlay's choice. A relay needs the measurement of another host, so it is chosen here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::ping::{Loss, Tunnel};
use api::v1::query::Query;
use futures_util::future::join_all;
use node::{Detour, NodeSnapshot};
use overlay::TunnelStatus;
use overlay::loss::PathQuality;
use wire::PeerName;

use super::responder::Responder;

/// The longest and the shortest interval between two rounds.
const PERIOD: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_millis(1700);
/// The most links that can have a detour.
const DETOURS_MAX: usize = 8;
/// A path counts as clean if it has lost less than one in so many probes, and has had at least so many.
const CLEAN_PROBES: u32 = 50;

/// Starts and ends detours until the node stops. A link that replaces another takes over its detour.
pub(crate) async fn watch(peers: Arc<Responder>) {
    let mut relays: BTreeMap<PeerName, PeerName> = BTreeMap::new();
    let mut changes = peers.driver.peer_changes();
    while let Ok(snapshot) = peers.driver.snapshot().await {
        let tunnels = snapshot.tunnels();
        let lossy = Vec::from_iter(
            tunnels
                .iter()
                .filter(|it| it.loss.avoided.is_some())
                .take(DETOURS_MAX),
        );
        let choose = |it| choose_relay(&peers, &snapshot, it, &relays);
        let chosen = join_all(Vec::from_iter(lossy.iter().copied().map(choose))).await;
        let before = std::mem::replace(&mut relays, chosen.into_iter().flatten().collect());
        for &TunnelStatus { link, remote, .. } in tunnels {
            let is_wanted = relays.contains_key(&remote);
            if is_wanted || before.contains_key(&remote) {
                // The driver's end shows in the next snapshot.
                let _ = peers.driver.ask(Detour { link, is_wanted }).await;
            }
        }
        let is_idle = lossy.is_empty();
        drop(snapshot);
        if is_idle {
            tokio::time::sleep(PERIOD).await;
        } else {
            changes.mark_unchanged();
            tokio::time::sleep(PAUSE).await;
            let _ = tokio::time::timeout(PERIOD - PAUSE, changes.changed()).await;
        }
    }
}

/// Returns the peer and its relay, if the link is to have a detour. Both hops are measured before the other tunnels have had
/// their chance, so that the result is ready by then.
async fn choose_relay(
    peers: &Responder,
    snapshot: &NodeSnapshot,
    tunnel: &TunnelStatus,
    relays: &BTreeMap<PeerName, PeerName>,
) -> Option<(PeerName, PeerName)> {
    if tunnel.loss.avoided?.0.name() != tunnel.name {
        return None;
    }
    let relay = snapshot.detour_relay(tunnel.remote)?;
    let is_in_use = relays.get(&tunnel.remote) == Some(&relay);
    let mut is_proven = true;
    for (from, to) in [(peers.us, relay), (relay, tunnel.remote)] {
        let tested: Option<Tunnel> = peers.ask(from, Query::Test(to.to_string()), TIMEOUT).await;
        let loss = tested.and_then(|it| it.loss);
        if loss
            .as_ref()
            .is_some_and(|it| it.state == PathQuality::Lossy.name())
        {
            return None;
        }
        is_proven &= loss.as_ref().is_some_and(is_clean);
    }
    ((tunnel.loss.needs_relay && is_proven) || is_in_use).then_some((tunnel.remote, relay))
}

fn is_clean(loss: &Loss) -> bool {
    loss.state == PathQuality::Clean.name()
        && loss.probes_sent >= CLEAN_PROBES
        && loss.probes_lost < loss.probes_sent.div_ceil(CLEAN_PROBES)
}
