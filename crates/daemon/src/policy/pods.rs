//! Network policy: keeps the rules of this host's endpoints in the kernel (docs/internals/network-policy.md). The
//! endpoint table supplies the interfaces, and a runtime the pods, namespaces and policies. Outside Kubernetes, `containers`
//! does the same for the rules that containers state themselves.
//!
//! ```text
//!  runtime ─► inbox ───────┐
//!  admission ──────────────┼─► enforcer (one turn at a time, on a thread) ─► nftables
//!  other nodes' answers ───┤        └─► view ─► status, conditions, log of blocked connections
//!  endpoints, nftables ────┘
//! ```

mod admit;
mod blocked;
pub(crate) mod inbox;
mod lookup;
mod rules;
mod saved;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures_util::future::BoxFuture;
use policy::lookup::Lookups;
use policy::{Interface, Pod, Settings};
use report::health::{Condition, Kind};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use crate::base::clock;
use crate::base::readiness::Readiness;
use crate::base::sync::locked;
use crate::base::task::{self, Task, Tasks};
use crate::cluster::driver::Handle;
use crate::endpoint::Endpoints;
use crate::status::model::PolicyCounters;
use inbox::{Inbox, Mail};
use rules::{Enforcer, View};
use saved::Saved;

/// The interval between checks of what sends no notification, and between attempts after a failure.
const CHECK_PERIOD: Duration = Duration::from_secs(5);
/// The delay before the pods' interfaces are listed again after a failure.
const LIST_PAUSE: Duration = Duration::from_millis(200);
/// How many policies a health condition names.
const PROBLEMS_SHOWN: usize = 5;

/// The runtime that supplies the objects, for the requests that go the other way.
pub(crate) trait Source: Send + Sync {
    /// Looks for the pods with this name or address, beyond those that were delivered. The error is for the user.
    fn find_pods<'a>(&'a self, pod: &'a str) -> BoxFuture<'a, Result<Vec<Pod>, String>>;

    /// Reconnects at once if it is not up to date, because a new pod is waiting.
    fn hurry(&self);
}

/// The enforcement of NetworkPolicies on this node.
pub(crate) struct Policies {
    enforcer: Arc<tokio::sync::Mutex<Enforcer>>,
    pub(super) inbox: Mutex<Inbox>,
    has_mail: Notify,
    view: watch::Sender<Arc<View>>,
    blocked: Mutex<policy::blocked::Counters>,
    lookups: Mutex<Lookups>,
    has_lookups: Notify,
    pub(super) settings: Settings,
    source: Arc<dyn Source>,
}

impl Policies {
    /// Touches nothing yet, because another daemon may still run.
    pub(crate) fn new(settings: Settings, run_dir: &Path, source: Arc<dyn Source>) -> Arc<Self> {
        Arc::new(Self {
            enforcer: Arc::new(Enforcer::new(settings.clone(), Saved::of(run_dir)).into()),
            inbox: Mutex::default(),
            has_mail: Notify::new(),
            view: watch::Sender::default(),
            blocked: Mutex::default(),
            lookups: Mutex::default(),
            has_lookups: Notify::new(),
            settings,
            source,
        })
    }

    /// Starts enforcing. The rules follow once a runtime has delivered its objects with [`update`](Self::update).
    pub(crate) fn start(
        self: &Arc<Self>,
        endpoints: Endpoints,
        driver: Handle,
        tasks: &Tasks,
    ) -> [Task; 3] {
        let own = || Arc::clone(self);
        let reporter = own();
        [
            tasks.keep("network policy", own().enforce(endpoints)),
            tasks.spawn(
                "blocked connections",
                super::packet_log::listen(move |blocked| reporter.report(&blocked)),
            ),
            tasks.spawn("looking up pods", own().look_up(driver)),
        ]
    }

    /// Changes the inbox, and wakes the enforcer if `change` returns `true`.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Inbox) -> bool) {
        if change(&mut locked(&self.inbox)) {
            self.has_mail.notify_one();
        }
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
    pub(super) async fn turn<T: Send + 'static>(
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

    pub(super) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.borrow())
    }

    /// Returns whether all watches that matter deliver changes.
    pub(super) fn is_current(&self) -> bool {
        self.view().is_compiled && locked(&self.inbox).is_current(clock::now())
    }

    /// Waits until the policies have been compiled for the first time. Fails if they are not in the kernel.
    pub(crate) async fn wait_until_enforced(&self) -> anyhow::Result<()> {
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

    /// Returns `NAMESPACE/NAME` and the labels of an endpoint's pod.
    pub(crate) fn pod_of(&self, endpoint: &host::EndpointId) -> Option<(String, policy::Labels)> {
        let view = self.view();
        let pod = view.objects.get(&endpoint.to_string())?;
        Some((pod.key().to_owned(), pod.labels()))
    }

    pub(crate) fn counters(&self) -> PolicyCounters {
        PolicyCounters {
            blocked: locked(&self.blocked).clone(),
            errors: self.view().error_count,
        }
    }

    pub(crate) fn conditions(&self) -> Vec<Condition> {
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

/// Loads the rules for these interfaces and objects, before any daemon runs. Blocks.
pub(crate) fn enforce_once(
    mail: Mail,
    settings: Settings,
    run_dir: &Path,
    interfaces: BTreeMap<String, Interface>,
) -> anyhow::Result<()> {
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
pub(crate) fn turn_off(run_dir: &Path) -> anyhow::Result<()> {
    Saved::of(run_dir).remove();
    linux::policy_tables::remove().context("cannot remove the rules of network policy")
}
