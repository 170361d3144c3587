//! Peer address tracking: keeps the firewall and the accept queue informed of the peers' addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;

use super::HostHandle;
use crate::base::clock;
use crate::base::task::Tasks;
use crate::cluster::driver::Handle;

/// The interval between updates of the peer addresses.
const PERIOD: Duration = Duration::from_secs(5);

/// How long a departed peer's address keeps its priority over unknown sources in the accept queue.
const MEMORY: Duration = Duration::from_secs(3600);

/// Spawns a task that periodically sends the peers' addresses to the host's firewall and to `peers`.
pub fn follow(
    host: HostHandle,
    node: Handle,
    peers: watch::Sender<BTreeSet<IpAddr>>,
    tasks: &Tasks,
) {
    tasks.detach("surroundings", async move {
        let mut met = BTreeMap::new();
        loop {
            let Ok(counts) = node.counts().await else {
                return;
            };
            let now = clock::now();
            let known = counts.sure.union(&counts.told);
            met.extend(known.map(|ip| (*ip, now)));
            met.retain(|_, seen| now - *seen < MEMORY);
            peers.send_replace(met.keys().copied().collect());
            let told = host.call(move |host| {
                host.change_surroundings(|known| {
                    known.peers.clone_from(&counts.addresses);
                    known.sure.clone_from(&counts.sure);
                });
                Ok(())
            });
            if told.await.is_err() {
                return;
            }
            tokio::time::sleep(PERIOD).await;
        }
    });
}
