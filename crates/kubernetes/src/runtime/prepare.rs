//! Makes the node ready for pods, and then this pod ready for the next step of an update.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context as _;
use daemon::runtime::{Endpoints, Peers, Request};
use ipam::WaitPolicy;
use linux::network::forwarding::{Family, Scope};
use platform::{clock, task};
use report::health::Kind;
use tokio::time::sleep;

use super::{Kubernetes, PodState, fall_back, update};
use crate::model::reach::Reach;

/// The interval between attempts to make the node ready.
const PREPARE_PAUSE: Duration = Duration::from_millis(500);
/// How long a daemon may lack its peers before that is a health condition.
const PEERING_QUIET: Duration = Duration::from_secs(5);
/// How long a fault may keep a new daemon from being ready before it gives the node back to the previous pod.
const FAULT_TIMEOUT: Duration = Duration::from_secs(25);
/// The interval between two checks of the other nodes' pods.
const PODS_POLL_PERIOD: Duration = Duration::from_secs(2);

impl Kubernetes {
    /// Sets the node up for pods and waits for its peers, retrying until both succeed. Then marks this pod as ready.
    pub(super) async fn prepare_node(self: Arc<Self>, endpoints: Endpoints, peers: Peers) {
        self.settings.save();
        update::end_replacement(&self.run_dir);
        if let Some(why) = &self.options.update.held_back {
            // The update may have been meant to turn encryption on.
            let encryption = if self.settings.is_encrypted() {
                ""
            } else {
                ", without encryption"
            };
            let why = format!("this node keeps its previous settings{encryption}, because {why}");
            self.set_findings(Kind::UpdateHeldBack, [why.clone()]);
            PodState::wait(why);
        }

        loop {
            let prepared = async {
                self.try_to_prepare(&endpoints).await?;
                self.is_prepared.store(true, Ordering::Release);
                self.wait_for_peers(&peers).await?;
                self.record_readiness()
            };
            let Err(error) = prepared.await else { break };
            *self.obstacle.lock() = Some(format!("{error:#}"));
            sleep(PREPARE_PAUSE).await;
        }

        *self.obstacle.lock() = None;
        self.is_ready.store(true, Ordering::Release);
        tracing::info!(node = self.options.node, "the node is ready for pods");
    }

    /// Records that the daemon ends, and that the next pod is expected.
    pub(crate) fn mark_replacement(&self) {
        update::begin_replacement(&self.run_dir);
    }

    /// If an update turns encryption on, restarts the daemon with its passphrase once the pods of all other nodes have
    /// been updated too.
    pub(super) async fn await_encryption(self: Arc<Self>) {
        if !self.options.update.awaits_encryption {
            return;
        }
        loop {
            sleep(PODS_POLL_PERIOD).await;
            if update::other_pods_remain(&self.api.client, &self.options.node).await == Some(false)
            {
                tracing::info!("all pods are replaced, so the daemon restarts with encryption");
                tracing::warn!("{:#}", update::restart(|_| ()));
            }
        }
    }

    /// Marks this pod as ready, and stores its settings as working. A pod that had to keep the node's previous
    /// settings never becomes ready, which stops the rolling update.
    fn record_readiness(&self) -> anyhow::Result<()> {
        let update = &self.options.update;
        if update.held_back.is_some() {
            return Ok(());
        }
        self.settings.save_as_working(&update.launch);
        PodState::Ready
            .write()
            .context("cannot record that this pod is ready")
    }

    /// Hands the node back to the previous pod, or returns to that pod's settings, if a fault keeps this pod from
    /// becoming ready. A slow download of a long list of pods does not count as a fault.
    pub(super) async fn give_back_on_fault(self: Arc<Self>) {
        let update = &self.options.update;
        let mut faulty_since = None;
        while (self.options.follows_daemon || update.may_fall_back)
            && !self.is_ready.load(Ordering::Acquire)
        {
            let fault = self.fault();
            let now = clock::now();
            faulty_since = fault.as_ref().map(|_| faulty_since.unwrap_or(now));

            if let Some(fault) = fault
                && faulty_since.is_some_and(|since| now >= since + FAULT_TIMEOUT)
            {
                if update.may_fall_back {
                    let why = format!(
                        "the new ones did not work: {fault}; undo the update, or delete this pod to try again"
                    );
                    return fall_back(&self.state_dir, &update.launch, &why);
                }
                PodState::wait(format!(
                    "this pod gave the node back to the previous one: {fault}; undo the update, or delete this pod to try again"
                ));
                return self.asked_to_give_way.notify_one();
            }
            sleep(PREPARE_PAUSE).await;
        }
    }

    /// Returns the fault that keeps this pod from becoming ready. Returns `None` if the pod is merely still starting.
    pub(super) fn fault(&self) -> Option<String> {
        let obstacle = self.obstacle.lock().clone();
        obstacle.or_else(|| {
            let failures = self.api.failures.lock();
            let (activity, why) = failures
                .iter()
                .find(|(activity, _)| activity.starts_with("watch"))?;
            Some(format!("cannot {activity}: {why}"))
        })
    }

    /// Makes one attempt to set the node up: IP forwarding, `br_netfilter`, the node's address, and network policy.
    async fn try_to_prepare(&self, endpoints: &Endpoints) -> anyhow::Result<()> {
        self.require_own_node()?;
        if self.policies().is_none() {
            let run_dir = self.run_dir.clone();
            task::run_blocking(move || crate::network_policy::turn_off(&run_dir)).await?;
        }

        let enabled = Family::Ipv4.set_scope(Scope::Everybody);
        enabled.context("cannot set net.ipv4.ip_forward=1")?;
        if self.families.prefix().is_some() {
            anyhow::ensure!(
                !endpoints.families().is_ipv6_off(),
                "the pods need IPv6, which is off on this node"
            );
            let enabled = task::run_blocking(|| Family::Ipv6.set_scope(Scope::Everybody)).await;
            enabled.context("cannot set net.ipv6.conf.all.forwarding=1")?;
        }

        let is_loaded = task::run_blocking(linux::netfilter::bridge_netfilter::load).await;
        anyhow::ensure!(
            is_loaded,
            "Services and NetworkPolicies need the kernel module br_netfilter, which cannot be loaded"
        );

        let request = Request::new(self.expose.clone(), WaitPolicy::Short);
        let exposed = endpoints.expose(request).await.map_err(|error| {
            // The allocator's error says only that this peer is an observer. Prefer the reason why there is no ring
            // yet.
            self.ring_wait
                .lock()
                .clone()
                .map_or_else(|| anyhow::Error::from(error), anyhow::Error::from)
        });
        exposed.context("the node has no address in the pod network")?;
        *self.obstacle.lock() = None;

        // Pods work already, but an update with a wrong address of the API server must not go on to other nodes.
        self.nodes
            .subscribe()
            .wait_for(Option::is_some)
            .await
            .map(drop)?;
        self.require_own_node()?;
        if let Some(policies) = self.policies() {
            policies.wait_until_enforced().await?;
        }
        Ok(())
    }

    /// Fails if this host's Node does not exist. A daemon that takes over from another one has not checked that before
    /// it started.
    fn require_own_node(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            !self.is_node_deleted(),
            crate::model::node::missing(&self.options.node)
        );
        Ok(())
    }

    /// Waits until the daemon reaches the other nodes, so that an update that breaks the connections stops here.
    async fn wait_for_peers(&self, peers: &Peers) -> anyhow::Result<()> {
        let began = clock::now();
        loop {
            // A peer that left for a restart may be back, and be unreachable only with this pod's settings.
            let reach = self.reach(peers.reachable_count().await?, &BTreeSet::new());
            if reach.is_peered() {
                return Ok(());
            }
            if clock::now() >= began + PEERING_QUIET {
                *self.obstacle.lock() = Some(format!("{reach}; see 'weft status connections'"));
            }
            sleep(PREPARE_PAUSE / 2).await;
        }
    }

    /// Compares the number of reachable peers with the cluster's Nodes.
    pub(super) fn reach(&self, reached: usize, between_pods: &BTreeSet<String>) -> Reach {
        Reach::new(&self.nodes(), &self.options.node, reached, between_pods)
    }
}
