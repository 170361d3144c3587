//! Network policy: follows pods, namespaces and policies, and keeps the rules of this node's pods in the kernel
//! (docs/internals/network-policy.md).
//!
//! ```text
//!  watches ─► inbox ───────┐
//!  CNI ADD ────────────────┼─► enforcer (one turn at a time, on a thread) ─► nftables
//!  other nodes' answers ───┤        └─► view ─► status, conditions, log of blocked connections
//!  endpoints, nftables ────┘
//! ```

mod admit;
mod blocked;
mod enforcer;
mod inbox;
mod lookup;
pub(super) mod routes;
mod saved;
mod watches;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, bail};
use kube::node::Nodes;
use kube::watch::{Changes, Resource, Watch};
use policy::lookup::Lookups;
use policy::object::{NamespaceObject, PolicyObject};
use policy::{Interface, Settings};
use report::health::{Condition, Kind};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use super::client::Client;
use super::follow::{Api, complete, list, locked};
use crate::base::clock;
use crate::base::readiness::Readiness;
use crate::base::task::{self, Task};
use crate::endpoint::Endpoints;
use crate::runtime::Context;
use crate::status::model::PolicyCounters;
use enforcer::{Enforcer, View};
use inbox::Inbox;
use saved::Saved;

/// The interval between checks of what sends no notification, and between attempts after a failure.
const CHECK_PERIOD: Duration = Duration::from_secs(5);
/// The delay before the pods' interfaces are listed again after a failure.
const LIST_PAUSE: Duration = Duration::from_millis(200);
/// How many policies a health condition names.
const PROBLEMS_SHOWN: usize = 5;

/// The enforcement of NetworkPolicies on this node.
pub(crate) struct Policies {
    enforcer: Arc<tokio::sync::Mutex<Enforcer>>,
    inbox: Mutex<Inbox>,
    has_mail: Notify,
    /// Notified while a new pod waits for the watches.
    hurry: Notify,
    view: watch::Sender<Arc<View>>,
    blocked: Mutex<policy::blocked::Counters>,
    lookups: Mutex<Lookups>,
    has_lookups: Notify,
    /// Whether the cluster has any policy, as far as is known.
    has_policies: watch::Sender<bool>,
    settings: Settings,
    api: Arc<Api>,
}

impl Policies {
    /// Touches nothing yet, because another daemon may still run.
    pub(super) fn new(settings: Settings, run_dir: &Path, api: &Arc<Api>) -> Arc<Self> {
        Arc::new(Self {
            enforcer: Arc::new(Enforcer::new(settings.clone(), Saved::of(run_dir)).into()),
            inbox: Mutex::default(),
            has_mail: Notify::new(),
            hurry: Notify::new(),
            view: watch::Sender::default(),
            blocked: Mutex::default(),
            lookups: Mutex::default(),
            has_lookups: Notify::new(),
            has_policies: watch::Sender::default(),
            settings,
            api: Arc::clone(api),
        })
    }

    pub(super) fn start(
        self: &Arc<Self>,
        nodes: &watch::Sender<Option<Arc<Nodes>>>,
        context: &Context,
    ) -> [Task; 9] {
        let (own, tasks, endpoints) = (|| Arc::clone(self), &context.tasks, &context.endpoints);
        [
            tasks.spawn("watching this node's pods", own().watch_own_pods()),
            tasks.spawn("watching other nodes' pods", own().watch_other_pods()),
            tasks.spawn("watching namespaces", own().watch_namespaces()),
            tasks.spawn("watching policies", own().watch_policies()),
            tasks.spawn("addresses of Nodes", own().follow_nodes(nodes.subscribe())),
            tasks.spawn(
                "publishing the bridge address",
                own().publish_bridge_address(nodes.subscribe(), endpoints.clone()),
            ),
            tasks.keep("network policy", own().enforce(endpoints.clone())),
            tasks.spawn("blocked connections", own().report_blocked()),
            tasks.spawn("looking up pods", own().look_up(context.driver.clone())),
        ]
    }

    async fn enforce(self: Arc<Self>, endpoints: Endpoints) -> anyhow::Result<()> {
        let mut changes = endpoints.subscribe();
        let interfaces = loop {
            match endpoints.pod_interfaces().await {
                Ok(interfaces) => break interfaces,
                Err(error) => tracing::debug!(%error, "cannot list the pods' interfaces"),
            }
            sleep(LIST_PAUSE).await;
        };
        let notifications = self.turn(|it| it.open(interfaces)).await;
        let notifications = notifications.context("watching nftables for network policy")?;
        let notifications = Readiness::of(notifications)?;
        loop {
            let (endpoints, began) = (endpoints.clone(), clock::now());
            let is_settled = self.turn(move |enforcer| {
                enforcer.remove(&endpoints.ended(enforcer.endpoints()));
                enforcer.enforce()
            });
            let is_settled = is_settled.await;
            // A busy cluster, or a fight with another program, leaves time for new pods.
            sleep((clock::now() - began).min(LIST_PAUSE)).await;
            if is_settled {
                tokio::select! {
                    () = self.has_mail.notified() => {}
                    _ = changes.next_of_addresses() => {}
                    ready = notifications.wait() => ready?,
                    () = sleep(CHECK_PERIOD) => {}
                }
            }
        }
    }

    /// Brings the enforcer up to date with the watches, runs `work` on a thread, and publishes the result.
    async fn turn<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Enforcer) -> T + Send + 'static,
    ) -> T {
        let mut enforcer = Arc::clone(&self.enforcer).lock_owned().await;
        let (mail, view) = (locked(&self.inbox).take(), self.view.clone());
        task::run_blocking(move || {
            enforcer.apply(mail);
            let result = work(&mut enforcer);
            view.send_replace(enforcer.view());
            result
        })
        .await
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.borrow())
    }

    /// Returns whether all watches that matter deliver changes.
    fn is_current(&self) -> bool {
        self.view().is_compiled && locked(&self.inbox).is_current(clock::now())
    }

    /// Waits until the policies have been compiled for the first time. Fails if they are not in the kernel.
    pub(super) async fn wait_until_enforced(&self) -> anyhow::Result<()> {
        let view = Arc::clone(
            &*self
                .view
                .subscribe()
                .wait_for(|view| view.is_compiled)
                .await?,
        );
        match &view.error {
            Some(error) if view.counts.policies > 0 => bail!("{error}"),
            Some(_) | None => Ok(()),
        }
    }

    pub(super) fn counters(&self) -> PolicyCounters {
        PolicyCounters {
            blocked: locked(&self.blocked).clone(),
            errors: self.view().error_count,
        }
    }

    pub(super) fn conditions(&self) -> Vec<Condition> {
        let view = self.view();
        let failed = view
            .failure()
            .map(|what| Condition::new(Kind::PolicyRulesFailed, what));
        let problems = view
            .problems
            .iter()
            .take(PROBLEMS_SHOWN)
            .map(|(policy, why)| {
                Condition::new(
                    Kind::PolicyNotEnforced,
                    format!("the NetworkPolicy {policy} cannot be enforced: {why}"),
                )
            });
        failed.into_iter().chain(problems).collect()
    }
}

/// Loads the rules for these interfaces, before any daemon runs. Blocks between its requests.
pub(crate) async fn enforce_once(
    client: &Client,
    settings: Settings,
    run_dir: &Path,
    interfaces: BTreeMap<String, Interface>,
) -> anyhow::Result<()> {
    async fn all<R: Resource<Item: Send> + Send>(
        client: &Client,
        watch: Watch<R>,
    ) -> anyhow::Result<Changes<R>> {
        let items = complete(client, watch)
            .await
            .with_context(|| format!("cannot list {}", R::PATH))?;
        Ok(items
            .into_iter()
            .map(|(key, item)| (key, Some(item)))
            .collect())
    }
    let policies = all(client, Watch::<PolicyObject>::default()).await?;
    let mut mail = inbox::Mail {
        own_pods: all(client, kube::policy::pods_on(&settings.node)).await?,
        namespaces: all(client, Watch::<NamespaceObject>::default()).await?,
        policies,
        nodes: Some(kube::policy::node_addresses(
            &list::<kube::node::Object>(client).await?,
        )),
        is_listed: true,
        ..inbox::Mail::default()
    };
    if !mail.policies.is_empty() {
        mail.other_pods = all(client, kube::policy::pods_elsewhere(&settings.node)).await?;
    }
    // What an earlier daemon saved is about other pods.
    Saved::of(run_dir).remove();
    let mut enforcer = Enforcer::new(settings, Saved::of(run_dir));
    enforcer.open(interfaces)?;
    enforcer.apply(mail);
    enforcer.enforce();
    let view = enforcer.view();
    match view.failure() {
        Some(what) if view.counts.policies > 0 => bail!("{what}"),
        Some(_) | None => Ok(()),
    }
}

/// Removes the rules that a daemon with network policy has left. Blocks.
pub(super) fn turn_off(run_dir: &Path) -> anyhow::Result<()> {
    Saved::of(run_dir).remove();
    linux::policy_tables::remove().context("cannot remove the rules of network policy")
}
