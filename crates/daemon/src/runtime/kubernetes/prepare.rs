//! Makes the node ready for pods, and then this pod ready for the next step of an update.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context as _;
use ipam::WaitPolicy;
use kube::reach::Reach;
use tokio::time::sleep;

use super::follow::locked;
use super::{Kubernetes, PodState, policies};
use crate::base::{clock, task};
use crate::cluster::driver::Handle;
use crate::endpoint::{Endpoints, Request};

/// The interval between attempts to make the node ready.
const PREPARE_PAUSE: Duration = Duration::from_millis(500);
/// How long a daemon may lack its peers before that is a health condition, and before it gives the node back to the previous pod.
const PEERING_QUIET: Duration = Duration::from_secs(5);
const PEERING_PATIENCE: Duration = Duration::from_secs(30);

impl Kubernetes {
    pub(super) async fn prepare_node(self: Arc<Self>, endpoints: Endpoints, driver: Handle) {
        self.settings.save();
        loop {
            let prepared = async {
                self.try_to_prepare(&endpoints).await?;
                self.is_prepared.store(true, Ordering::Release);
                self.wait_for_peers(&driver).await?;
                PodState::Ready
                    .write()
                    .context("cannot record that this pod is ready")
            };
            let Err(error) = prepared.await else { break };
            *locked(&self.obstacle) = Some(format!("{error:#}"));
            sleep(PREPARE_PAUSE).await;
        }
        *locked(&self.obstacle) = None;
        self.is_ready.store(true, Ordering::Release);
        tracing::info!(node = self.options.node, "the node is ready for pods");
    }

    async fn try_to_prepare(&self, endpoints: &Endpoints) -> anyhow::Result<()> {
        if self.policies.is_none() {
            let run_dir = self.run_dir.clone();
            task::aside(move || policies::turn_off(&run_dir)).await?;
        }
        linux::sysctl::enable_forwarding().context("cannot set net.ipv4.ip_forward=1")?;
        let is_loaded = task::aside(linux::sysctl::load_bridge_netfilter).await;
        anyhow::ensure!(
            is_loaded,
            "Services and NetworkPolicies need the kernel module br_netfilter, which cannot be loaded"
        );
        let request = Request::new(self.expose.clone(), WaitPolicy::Short);
        let exposed = endpoints.expose(request, true).await.map_err(|error| {
            // The allocator knows only that it is an observer.
            locked(&self.ring_wait)
                .clone()
                .map_or_else(|| anyhow::Error::from(error), anyhow::Error::from)
        });
        exposed.context("the node has no address in the pod network")?;
        *locked(&self.obstacle) = None;
        // Pods work already, but an update with a wrong address of the API server must not go on to other nodes.
        self.nodes
            .subscribe()
            .wait_for(Option::is_some)
            .await
            .map(drop)?;
        if let Some(policies) = &self.policies {
            policies.wait_until_enforced().await?;
        }
        Ok(())
    }

    /// Waits until the daemon reaches the other nodes, so that an update that breaks the connections stops here.
    async fn wait_for_peers(&self, driver: &Handle) -> anyhow::Result<()> {
        let began = clock::now();
        loop {
            let reach = self.reach(reached(driver).await?);
            if reach.is_peered() {
                return Ok(());
            }
            if clock::now() >= began + PEERING_QUIET {
                *locked(&self.obstacle) = Some(format!("{reach}; see 'weft status connections'"));
            }
            if self.options.follows_daemon && clock::now() >= began + PEERING_PATIENCE {
                PodState::wait(format!(
                    "this pod gave the node back to the previous one, because with its settings {reach}: undo the update, or delete this pod to try again"
                ));
                self.asked_to_give_way.notify_one();
                return std::future::pending().await;
            }
            sleep(PREPARE_PAUSE / 2).await;
        }
    }

    pub(super) fn reach(&self, reached: usize) -> Reach {
        Reach::new(&self.nodes(), &self.options.node, reached)
    }
}

/// Returns the number of other peers that frames can reach.
pub(super) async fn reached(driver: &Handle) -> anyhow::Result<usize> {
    let counts = driver.counts().await?;
    let mut connections = counts.connections.iter();
    let has_tunnel = connections.any(|(class, count)| class.established && *count > 0);
    Ok(if has_tunnel {
        counts.peers.saturating_sub(1)
    } else {
        0
    })
}
