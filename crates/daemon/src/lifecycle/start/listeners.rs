//! The listening sockets for peers and for the HTTP API, and the ports that the firewall keeps containers from.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use axum::{Extension, Router};
use linux::kernel::FirewallConfig;
use platform::http::listen;
use platform::net::{bind_error, mesh_bind_error};
use platform::task::{Task, Tasks};
use report::health::advice::Advice;
use wire::Cidr;

use crate::base::config::{self, Config, HostOptions, HttpOptions, MeshOptions};
use crate::cluster::links;
use crate::http::{self, Api, ControlSocket};

/// What a listener serves.
#[derive(Debug, Clone, Copy)]
enum Scope {
    Control,
    Status,
    Metrics,
    PolicyMetrics,
    Directory,
}

impl Scope {
    /// Name of the task that serves it.
    const fn server(self) -> &'static str {
        match self {
            Self::Control => "HTTP control",
            Self::Status => "HTTP status",
            Self::Metrics | Self::PolicyMetrics => "HTTP metrics",
            Self::Directory => "directory socket",
        }
    }

    fn router(self, api: Arc<Api>, runtime_routes: &Router) -> Router {
        match self {
            Self::Control => http::control(api, runtime_routes.clone()),
            Self::Status => http::status_only(api),
            Self::Metrics => http::metrics_only(api),
            Self::PolicyMetrics => http::policy_metrics_only(api),
            Self::Directory => crate::directory::socket::routes(
                Arc::clone(&api.directory),
                api.endpoints.networks().clone(),
            ),
        }
    }
}

/// All listening sockets, bound before anything on the host is changed.
pub(super) struct Listeners {
    pub(super) mesh: Vec<tokio::net::TcpListener>,
    pub(super) http: HttpListeners,
}

impl Listeners {
    pub(super) async fn bind(config: &Config) -> anyhow::Result<Self> {
        let mesh = &config.mesh;
        let host = &config.host;
        let options = &config.http;
        let listeners = links::listen(mesh.listen, mesh.port)
            .map_err(|error| mesh_bind_error(error, mesh.port))
            .with_context(|| {
                let address = mesh.listen.map(|address| format!(" of {address}"));
                format!(
                    "unable to listen for peers on port {}{}",
                    mesh.port,
                    address.unwrap_or_default()
                )
            })?;

        let mut http = Vec::new();
        let group = options.control_group.as_ref();
        let socket = host.run_dir.join(api::SOCKET_NAME);
        let socket = socket
            .to_str()
            .context("the run directory's name is not valid UTF-8")?
            .to_owned();
        for (address, scope, what) in [
            (Some(socket.as_str()), Scope::Control, "control"),
            (options.control.as_deref(), Scope::Control, "control"),
            (options.status.as_deref(), Scope::Status, "status"),
            (options.metrics.as_deref(), Scope::Metrics, "metrics"),
            (
                options.policy_metrics.as_deref(),
                Scope::PolicyMetrics,
                "npc-metrics",
            ),
        ] {
            let Some(address) = address else { continue };
            let bound = listen::bind(address, group).await;
            let listener = bound.map_err(|error| http_bind_error(error, what, address))?;
            match scope {
                Scope::Control => tracing::info!(address, "listening for HTTP control messages"),
                Scope::Status | Scope::Metrics | Scope::PolicyMetrics | Scope::Directory => {
                    tracing::info!("Listening for HTTP {what} messages on {address}");
                }
            }
            http.push((listener, scope));
        }

        if !config.shared_labels.is_empty() {
            http.push((bind_directory_socket(config).await?, Scope::Directory));
        }
        Ok(Self {
            mesh: listeners,
            http: HttpListeners {
                all: http,
                socket: ControlSocket(Path::new(&socket).into()),
            },
        })
    }
}

/// The socket's directory is never removed while Weft is installed, so that a container's mount of it stays valid.
async fn bind_directory_socket(config: &Config) -> anyhow::Result<listen::Listener> {
    let socket = config::directory_socket(&config.host.run_dir);
    let path = socket.to_string_lossy();
    let failure = || format!("unable to listen on the directory socket {path}");

    // The socket's own permissions decide who may use it.
    let directory = socket.parent().unwrap_or(&socket);
    std::fs::create_dir_all(directory).with_context(failure)?;
    std::fs::set_permissions(directory, Permissions::from_mode(0o755)).with_context(failure)?;
    listen::bind(&path, config.http.control_group.as_ref())
        .await
        .with_context(failure)
}

/// Returns the ports that containers must not reach: all of the daemon's, except DNS and the status and metrics ports
/// that the operator has exposed beyond loopback.
pub(super) fn ports_blocked_for_containers(
    mesh: &MeshOptions,
    host: &HostOptions,
    http: &HttpOptions,
) -> FirewallConfig {
    let control = http.control.as_deref().map_or(0, port_of);
    let readable = [&http.status, &http.metrics, &http.policy_metrics]
        .into_iter()
        .flatten();
    let private = readable.filter(|address| !config::is_beyond_loopback(address));
    let tcp = private
        .map(|address| port_of(address))
        .chain([control, mesh.port]);
    FirewallConfig {
        docker_bridge: Some(host.docker_bridge.clone()).filter(|name| *name != host.bridge),
        control_port: control,
        preserves_client_ip: host.keeps_clients,
        has_container_policy: host.enforces_policy,
        sources: host.expose_to.iter().map(Cidr::network).collect(),
        pod_bridge: None,
        blocked_tcp: tcp.filter(|port| *port != 0).collect(),
        blocked_udp: [0, 1, 2]
            .map(|offset| mesh.port.saturating_add(offset))
            .into(),
    }
}

pub(super) fn port_of(address: &str) -> u16 {
    address
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse().ok())
        .unwrap_or(0)
}

/// The HTTP sockets, bound but not serving yet.
pub(super) struct HttpListeners {
    all: Vec<(listen::Listener, Scope)>,
    socket: ControlSocket,
}

impl HttpListeners {
    /// Returns the URL of the status page, if the status listener is on TCP.
    pub(super) fn status_page(&self) -> Option<String> {
        self.all.iter().find_map(|listener| match listener {
            (listen::Listener::Tcp(socket), Scope::Status) => {
                socket.local_addr().ok().map(http::page_url)
            }
            _ => None,
        })
    }

    /// Serves requests for as long as the returned tasks live.
    pub(super) fn serve(self, api: &Arc<Api>, runtime_routes: &Router, tasks: &Tasks) -> Vec<Task> {
        let serving = self.all.into_iter().map(|(listener, scope)| {
            let router = scope.router(Arc::clone(api), runtime_routes);
            let router = router.layer(Extension(self.socket.clone()));
            listen::serve(tasks, scope.server(), listener, router, None)
        });
        serving.collect()
    }
}

/// Explains a failed bind of the address for one kind of request, which its flag is named after.
fn http_bind_error(error: io::Error, what: &str, address: &str) -> anyhow::Error {
    let flag = if what == "control" { "http" } else { what };
    let key = format!("{flag}-addr");
    let advice = Advice::Set(&key, "ADDRESS:PORT");
    bind_error(error, port_of(address), advice).context(format!(
        "unable to listen for HTTP {what} requests on {address}"
    ))
}
