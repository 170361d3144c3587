//! Tells the firewall and the accept queue where the peers are.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;

use super::HostHandle;
use crate::base::clock;
use crate::base::task::Tasks;
use crate::cluster::driver::Handle;

/// How often others are looked at.
const PERIOD: Duration = Duration::from_secs(5);

/// How long a peer that is gone is let in before strangers.
const MEMORY: Duration = Duration::from_secs(3600);

/// Keeps telling the host of them, and `peers` the addresses of peers.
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
