//! The Docker runtime: the libnetwork drivers, and reconciliation with the Engine. It also starts the API proxy. The
//! formats and decisions are in the pure crate `docker`.

mod bridges;
mod compose_api;
mod containers;
mod guard;
mod health_conditions;
mod libnetwork;
mod name_order;
mod outage;
mod plugin_config;
mod policy_options;
mod projects;
mod published_ports;
mod reconcile;
mod reports;
mod sandboxes;
mod signals;
mod tenant;
mod unenforced;
mod view;

use std::sync::{Arc, OnceLock};

use api::v1::Guests;
use axum::http::{StatusCode, Uri};
use axum::routing::{delete, get};
use axum::{Json, Router};
use daemon::runtime::{
    Config, ContainerSource, Daemon, Runtime, RuntimeError, RuntimeStatus, StatusSource,
};
use docker::compose::Listing;
use docker::container::NameSettings;
use docker::network::options::Bridges;
use docker::options::PluginOptions;
use docker_engine::client::Docker;
use docker_proxy::TcpPorts;
use futures_util::future::LocalBoxFuture;
use platform::http::text::{not_found, text};
use platform::task::Task;
use report::health::Condition;

use containers::Containers;
pub use libnetwork::remove_stale;
use libnetwork::{DefaultNetwork, GatewayNetwork};
use plugin_config::DriverSetup;
use projects::Projects;
use reconcile::Reconciler;
use view::{EngineView, runtime_error};

/// Checks Docker's settings, and returns its runtime. Nothing on the host changes.
pub fn prepare(config: &Config) -> anyhow::Result<Box<dyn Runtime>> {
    Ok(match &config.host.docker_address {
        Some(address) => Box::new(DockerRuntime::new(Docker::new(address)?, config)),
        None => Box::new(Unused),
    })
}

/// The runtime of a daemon that does not use Docker. Its routes exist all the same.
struct Unused;

impl Runtime for Unused {
    fn routes(&self) -> Router {
        Services::default().routes()
    }

    fn start<'a>(&'a mut self, _: &'a Daemon) -> LocalBoxFuture<'a, anyhow::Result<Vec<Task>>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}

/// The runtime of a daemon that uses Docker. The sockets are present between `bind` and `start`.
struct DockerRuntime {
    containers: Arc<Containers>,
    /// The Compose projects that span hosts, with the services that this host runs (`--compose-projects`).
    listing: Listing,
    nickname: String,
    selector: compose_api::Selector,
    /// Present once the runtime has started.
    projects: Arc<OnceLock<Arc<Projects>>>,
    /// The prefixes of the labels that other hosts may read.
    shared_labels: Vec<String>,
    proxy: Option<docker_proxy::Bound>,
    libnetwork: Option<libnetwork::Bound>,
}

impl DockerRuntime {
    fn new(client: Docker, config: &Config) -> Self {
        let domain = config.dns.as_ref().map_or("", |dns| dns.domain.as_str());
        let names = NameSettings {
            domain: domain.trim_end_matches('.').to_owned(),
            naming: config.proxy.as_ref().and_then(|proxy| proxy.names.clone()),
        };
        Self {
            containers: Arc::new(Containers {
                view: Arc::new(EngineView::new(client, names, config.plugin.clone())),
                findings: Arc::default(),
                signals: signals::Signals::default(),
                troubles: Arc::default(),
                bridges: tokio::sync::Mutex::default(),
            }),
            listing: config.compose.clone(),
            nickname: config.mesh.nickname.clone(),
            selector: compose_api::Selector::new(config),
            projects: Arc::default(),
            shared_labels: config.shared_labels.clone(),
            proxy: None,
            libnetwork: None,
        }
    }

    async fn bind_sockets(&mut self, config: &Config) -> anyhow::Result<()> {
        if let Some(options) = &config.proxy {
            self.proxy = Some(
                docker_proxy::Bound::new(
                    options.clone(),
                    self.containers.view.engine(),
                    &config.host.state_dir,
                )
                .await?,
            );
        }

        if let Some(options) = &config.plugin {
            let default = config.ipam.as_ref().map(|ipam| ipam.default_subnet);
            let setup = DriverSetup {
                view: Arc::clone(&self.containers.view),
                options: options.clone(),
                default: default.map(|subnet| subnet.cidr(subnet.base())),
                range: config
                    .ipam
                    .as_ref()
                    .map(|ipam| ipam.universe.cidr(ipam.universe.base())),
                domain: self.containers.view.names.domain.clone(),
                ignored_options: parking_lot::Mutex::default(),
                network_conditions: parking_lot::Mutex::default(),
            };
            self.libnetwork = Some(libnetwork::Bound::new(setup).await?);
        }
        Ok(())
    }

    /// Starts the proxy, the drivers and reconciliation. They run for as long as the returned tasks live.
    async fn start_tasks(&mut self, daemon: &Daemon) -> anyhow::Result<Vec<Task>> {
        if let Err(error) = self.selector.write() {
            tracing::warn!("Compose cannot read placed projects: {error:#}");
        }
        let troubles = Arc::clone(&self.containers.troubles);
        let projects = Projects::new(
            (self.listing.clone(), self.nickname.clone()),
            self.shared_labels.clone(),
            Arc::clone(&self.containers.view),
            troubles,
            daemon,
        )?;
        self.projects.get_or_init(|| Arc::clone(&projects));
        let mut kept = vec![
            daemon
                .tasks
                .spawn("ambiguous names", Arc::clone(&projects).watch_names()),
            daemon.tasks.spawn(
                "Compose questions",
                Arc::clone(&projects.guard).answer_peers(),
            ),
            daemon
                .tasks
                .spawn("Compose ledger", Arc::clone(&projects.guard).keep_in_step()),
        ];

        let setup = self.libnetwork.as_ref().map(libnetwork::Bound::setup);
        let options = setup.as_ref().map(|setup| &setup.options);
        let context = docker_proxy::Context {
            listing: self.listing.clone(),
            scopes: Arc::clone(&projects.scopes),
            drivers: options.map_or_default(PluginOptions::drivers),
            named_driver: options.and_then(PluginOptions::named_driver),
        };
        let proxy = self
            .proxy
            .take()
            .map(|proxy| proxy.start(daemon, context, &mut kept))
            .transpose()?;
        let plugin = self
            .libnetwork
            .take()
            .map(|bound| bound.start(daemon, &projects.guard, &mut kept))
            .transpose()?
            .flatten();

        let reconciler = Reconciler::new(
            Arc::clone(&self.containers),
            projects,
            (proxy, plugin),
            daemon,
        );
        kept.extend(reconciler.start().await);
        Ok(kept)
    }

    /// Collects the shared state that the status report and the control API read.
    fn services(&self) -> Services {
        Services {
            projects: Arc::clone(&self.projects),
            findings: Arc::clone(&self.containers.findings),
            troubles: Arc::clone(&self.containers.troubles),
            proxy_addresses: self.proxy.as_ref().map(docker_proxy::Bound::addresses),
            proxy_ports: self.proxy.as_ref().and_then(docker_proxy::Bound::tcp_ports),
            setup: self.libnetwork.as_ref().map(libnetwork::Bound::setup),
            programs: self.proxy.as_ref().map(|proxy| Arc::clone(&proxy.programs)),
            network: self
                .libnetwork
                .as_ref()
                .map(|bound| Arc::clone(&bound.default_network)),
            gateway: self
                .libnetwork
                .as_ref()
                .map_or_default(|bound| Arc::clone(&bound.gateway_network)),
        }
    }
}

impl Runtime for DockerRuntime {
    fn bind<'a>(&'a mut self, config: &'a Config) -> LocalBoxFuture<'a, anyhow::Result<()>> {
        Box::pin(self.bind_sockets(config))
    }

    fn has_dns_scopes(&self) -> bool {
        !self.listing.is_empty()
    }

    fn containers(&self) -> Option<Arc<dyn ContainerSource>> {
        Some(Arc::<Containers>::clone(&self.containers))
    }

    fn status(&self) -> Option<Arc<dyn StatusSource>> {
        Some(Arc::new(self.services()))
    }

    fn routes(&self) -> Router {
        self.services().routes()
    }

    fn start<'a>(
        &'a mut self,
        daemon: &'a Daemon,
    ) -> LocalBoxFuture<'a, anyhow::Result<Vec<Task>>> {
        Box::pin(self.start_tasks(daemon))
    }
}

/// Removes the Docker network `weave`, or lists the containers that still refer to it. With the query `named=true`, it
/// also removes the named networks.
async fn remove_network(
    network: Option<Arc<DefaultNetwork>>,
    uri: Uri,
) -> Result<Json<Guests>, RuntimeError> {
    let Some(network) = network else {
        return Ok(Json(Guests::default()));
    };
    let mut guests = network.remove().await.map_err(runtime_error)?;
    if uri.query() == Some("named=true") {
        guests.networks = network.remove_named().await.map_err(runtime_error)?;
    }
    Ok(Json(guests))
}

/// Returns Docker's settings for bridges, which decide whether a network can be Weft's.
async fn show_bridges(gateway: Option<Arc<GatewayNetwork>>) -> Result<Json<Bridges>, RuntimeError> {
    match gateway {
        Some(gateway) => gateway.outlook().await.map(Json).map_err(runtime_error),
        None => Ok(Json(Bridges::default())),
    }
}

/// The proxy and the drivers as the status shows them. Each is absent if it is off.
#[derive(Default)]
struct Services {
    projects: Arc<OnceLock<Arc<Projects>>>,
    findings: Arc<policy_options::Findings>,
    troubles: Arc<health_conditions::Troubles>,
    proxy_addresses: Option<Vec<String>>,
    proxy_ports: Option<TcpPorts>,
    setup: Option<Arc<DriverSetup>>,
    programs: Option<Arc<docker_proxy::WaitPrograms>>,
    network: Option<Arc<DefaultNetwork>>,
    gateway: Arc<OnceLock<Arc<GatewayNetwork>>>,
}

impl Services {
    /// Returns Docker's routes in the control API.
    fn routes(self) -> Router {
        let Self {
            proxy_addresses,
            network,
            gateway,
            projects,
            ..
        } = self;
        let show_addresses = move || async move {
            match proxy_addresses {
                Some(all) => text(
                    StatusCode::OK,
                    all.iter().map(|address| format!("{address}\n")).collect(),
                ),
                None => not_found().await,
            }
        };

        compose_api::routes(projects)
            .route("/proxyaddrs", get(show_addresses))
            .route(
                "/v1/docker-bridges",
                get(move || show_bridges(gateway.get().cloned())),
            )
            .route(
                "/v1/docker-network",
                delete(move |uri| remove_network(network, uri)),
            )
    }
}

impl StatusSource for Services {
    fn describe(&self, status: &mut RuntimeStatus) {
        status.proxy.clone_from(&self.proxy_addresses);
        status.plugin = self.setup.as_ref().map(|setup| setup.shown());
    }

    fn conditions(&self) -> Vec<Condition> {
        self.proxy_ports
            .iter()
            .filter_map(TcpPorts::condition)
            .chain(self.findings.conditions())
            .chain(self.troubles.conditions())
            .chain(
                self.projects
                    .get()
                    .map_or_default(|projects| projects.conditions()),
            )
            .chain(self.setup.iter().flat_map(|setup| setup.conditions()))
            .chain(
                self.programs
                    .as_ref()
                    .and_then(|programs| programs.condition()),
            )
            .chain(
                self.network
                    .as_ref()
                    .and_then(|network| network.condition()),
            )
            .collect()
    }
}
