//! What the firewall has to know of others: where peers are, and which bridges are the engine's.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use linux::kernel::Surroundings;
use tokio::sync::watch;

use super::{HostError, HostHandle};
use crate::base::clock;
use crate::base::task::Tasks;
use crate::cluster::driver::Handle;
use crate::runtime::docker::client::Docker;

/// How often others are looked at.
const PERIOD: Duration = Duration::from_secs(5);

/// How long a peer that is gone is let in before strangers.
const MEMORY: Duration = Duration::from_secs(3600);

/// Keeps telling the host of them, and `peers` the addresses of peers.
pub fn follow(
    host: HostHandle,
    node: Handle,
    docker: Option<Docker>,
    peers: watch::Sender<BTreeSet<IpAddr>>,
    tasks: &Tasks,
) {
    tasks.detach("surroundings", async move {
        let mut engine = Bridges::default();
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
            let surroundings = Surroundings {
                peers: counts.addresses.clone(),
                sure: counts.sure.clone(),
                engine_bridges: engine.named(docker.as_ref()).await,
            };
            let told = host.call(move |host| host.know(surroundings)).await;
            match told {
                Ok(()) => {}
                Err(HostError::Stopped) => return,
                Err(error) => {
                    tracing::debug!(%error, "firewall does not know its surroundings yet")
                }
            }
            tokio::time::sleep(PERIOD).await;
        }
    });
}

/// The engine's bridges. It is asked again when bridges have come or gone.
#[derive(Default)]
struct Bridges {
    seen: BTreeSet<String>,
    named: BTreeSet<String>,
}

impl Bridges {
    async fn named(&mut self, docker: Option<&Docker>) -> BTreeSet<String> {
        let present = present();
        if let Some(docker) = docker.filter(|_| present != self.seen)
            && let Ok(named) = docker.bridges().await
        {
            (self.seen, self.named) = (present, named);
        }
        self.named.clone()
    }
}

/// Names of all bridges of this host.
fn present() -> BTreeSet<String> {
    let links = std::fs::read_dir("/sys/class/net").into_iter().flatten();
    let bridges = links
        .flatten()
        .filter(|link| link.path().join("bridge").exists());
    bridges
        .filter_map(|link| link.file_name().into_string().ok())
        .collect()
}
