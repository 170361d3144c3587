//! Kubernetes: follows the Nodes, makes this node ready for pods, enforces NetworkPolicies, and reclaims the addresses of deleted Nodes
//! (docs/internals/kubernetes.md). Pods themselves arrive through the CNI plugin.

mod client;
mod follow;
mod nodes;
mod policies;
mod reclaim;
mod settings;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context as _;
use api::v1::policy::Explanation;
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{get, post};
use futures_util::future::BoxFuture;
use ipam::WaitPolicy;
use kube::node::Nodes;
use report::health::{Condition, Kind};
use tokio::sync::{Notify, watch};

use super::Context;
use crate::base::config::{Config, KubernetesOptions};
use crate::base::task::{self, Task};
use crate::endpoint::{Endpoints, Request, Wanted};
use crate::http::text;
use crate::status::model::{RuntimeSource, RuntimeStatus};
pub(crate) use client::{Client, random};
pub(crate) use follow::list;
use follow::{Api, locked};
pub(crate) use nodes::targets;
use policies::Policies;
pub(crate) use policies::{enforce_once, routes::routes as policy_routes};
pub(crate) use reclaim::NODE_UID;
pub use settings::SETTINGS_FILE;
use settings::Settings;

/// The route by which a new pod on the same node asks this daemon to end.
pub(crate) const GIVE_WAY_ROUTE: &str = "/v1/kubernetes/give-way";
/// The file in the pod's own file system that says that its daemon has been ready. It contains [`STANDBY`] while that has
/// given way.
pub const READY_FILE: &str = "/run/weft-pod-ready";
/// See [`READY_FILE`].
pub const STANDBY: &str = "standby";
/// The interval between attempts to make the node ready.
const PREPARE_PAUSE: Duration = Duration::from_millis(500);

/// The daemon's part in a Kubernetes cluster.
pub(crate) struct Kubernetes {
    options: KubernetesOptions,
    pub(crate) settings: Settings,
    /// Absent unless NetworkPolicies are enforced.
    pub(super) policies: Option<Arc<Policies>>,
    run_dir: std::path::PathBuf,
    api: Arc<Api>,
    mesh_port: u16,
    expose: Vec<Wanted>,
    /// The Nodes, once they have been listed.
    nodes: watch::Sender<Option<Arc<Nodes>>>,
    is_ready: watch::Sender<bool>,
    /// Why the node is not ready.
    obstacle: Mutex<Option<String>>,
    asked_to_give_way: Notify,
}

impl Kubernetes {
    /// Checks the settings. Returns `None` unless the daemon runs as `weft kube`.
    pub(crate) fn new(config: &Config) -> anyhow::Result<Option<Arc<Self>>> {
        let Some(options) = config.kubernetes.clone() else {
            return Ok(None);
        };
        let expose = options.expose.iter().map(|text| Wanted::parse(text));
        let mut expose: Vec<Wanted> = expose
            .collect::<Result<_, _>>()
            .context("invalid WEAVE_EXPOSE_IP")?;
        if expose.is_empty() {
            expose.push(Wanted::In(None));
        }
        Ok(Some(Arc::new(Self {
            api: Arc::new(Api::new(Client::new(&options))),
            policies: options
                .policy
                .clone()
                .map(|settings| Policies::new(settings, &config.host.run_dir)),
            run_dir: config.host.run_dir.clone(),
            options,
            settings: Settings::of(config),
            mesh_port: config.mesh.port,
            expose,
            nodes: watch::Sender::default(),
            is_ready: watch::Sender::default(),
            obstacle: Mutex::default(),
            asked_to_give_way: Notify::new(),
        })))
    }

    pub(super) fn routes(self: &Arc<Self>) -> Router {
        Router::new()
            .route(kube::READY_ROUTE, get(ready))
            .route(GIVE_WAY_ROUTE, post(give_way))
            .with_state(Arc::clone(self))
    }

    pub(super) fn start(self: &Arc<Self>, context: &Context) -> Vec<Task> {
        let (own, tasks) = (|| Arc::clone(self), &context.tasks);
        let mut all = vec![
            tasks.spawn(
                "preparing the node",
                own().prepare_node(context.endpoints.clone()),
            ),
            tasks.spawn("watching Nodes", own().watch_nodes()),
            tasks.spawn(
                "connecting to Nodes",
                own().follow_nodes(context.driver.clone()),
            ),
            tasks.spawn("node condition", own().keep_condition()),
            tasks.keep(
                "reclaiming addresses",
                reclaim::Reclaimer::new(own(), context).run(),
            ),
        ];
        all.extend(
            self.policies
                .iter()
                .flat_map(|it| it.start(&self.api, context)),
        );
        all
    }

    /// Waits until a new pod on this node asks for the daemon's place.
    pub(crate) async fn asked_to_give_way(&self) {
        self.asked_to_give_way.notified().await;
    }

    /// Returns whether this node is known to be deleted, so that no daemon will follow this one.
    pub(crate) fn is_node_deleted(&self) -> bool {
        let nodes = self.nodes.borrow();
        nodes
            .as_ref()
            .is_some_and(|nodes| !nodes.contains_key(&self.options.node))
    }

    async fn prepare_node(self: Arc<Self>, endpoints: Endpoints) {
        self.settings.save();
        while let Err(error) = self.try_to_prepare(&endpoints).await {
            *locked(&self.obstacle) = Some(format!("{error:#}"));
            tokio::time::sleep(PREPARE_PAUSE).await;
        }
        *locked(&self.obstacle) = None;
        self.is_ready.send_replace(true);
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
        let exposed = endpoints.expose(request, true).await;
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
        std::fs::write(READY_FILE, "").with_context(|| format!("cannot write {READY_FILE}"))
    }
}

impl RuntimeSource for Kubernetes {
    fn describe(&self, status: &mut RuntimeStatus) {
        status.policy = self.policies.as_ref().map(|it| it.counters());
    }

    fn explain_policy(
        &self,
        ends: [String; 2],
        port: Option<String>,
    ) -> Option<BoxFuture<'static, Option<Explanation>>> {
        let explained = policies::routes::explanation(self.policies.clone()?, ends, port);
        Some(Box::pin(async { Some(explained.await.ok()?.0) }))
    }

    fn conditions(&self) -> Vec<Condition> {
        let failures = locked(&self.api.failures);
        let failed = failures.iter().map(|(activity, why)| {
            Condition::new(Kind::KubernetesApi, format!("cannot {activity}: {why}"))
        });
        let obstacle = locked(&self.obstacle).clone();
        failed
            .chain(obstacle.map(|why| Condition::new(Kind::KubernetesNotReady, why)))
            .chain(self.policies.iter().flat_map(|it| it.conditions()))
            .collect()
    }
}

async fn ready(State(kubernetes): State<Arc<Kubernetes>>) -> Response {
    if *kubernetes.is_ready.borrow() {
        return text(StatusCode::OK, "ready\n".to_owned());
    }
    let why = locked(&kubernetes.obstacle).clone();
    let why = why.or_else(|| locked(&kubernetes.api.failures).values().next().cloned());
    text(
        StatusCode::SERVICE_UNAVAILABLE,
        format!("{}\n", why.as_deref().unwrap_or("starting")),
    )
}

async fn give_way(State(kubernetes): State<Arc<Kubernetes>>) -> StatusCode {
    kubernetes.asked_to_give_way.notify_one();
    StatusCode::ACCEPTED
}
