//! The libnetwork plugin: Docker's network and IPAM drivers. A container on one of their networks has its address and
//! name when it is started (docs/protocol/docker.md D, `docs/docker.md`).
//!
//! ```text
//!   Docker Engine ── calls ──► drivers ───► addresses, the veth pair; the Engine moves one end into the container
//!                 ── events ─► networks ──► the network `weave`, gateways and auxiliary addresses
//! ```

mod addresses;
mod default_network;
mod drivers;
mod gateway_network;
mod inside;
mod messages;
mod named;
mod named_pools;
mod network_names;
mod network_policies;
mod networks;
mod own_rules;
mod pools;
mod start_check;
mod stranded;

use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use anyhow::Context;
use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use daemon::runtime::Daemon;
use parking_lot::Mutex;
use platform::http::listen::{self, Listener};
use platform::store::StoreError;
use platform::task::Task;

use crate::guard::Guard;
use crate::plugin_config::DriverSetup;
use crate::sandboxes::Sandboxes;
use crate::view::Starts;
pub(crate) use default_network::DefaultNetwork;
use drivers::CallError;
pub(crate) use drivers::Plugin;
pub(crate) use gateway_network::GatewayNetwork;
pub(crate) use messages::select_endpoint_keys;

/// The content type of the plugin protocol.
const CONTENT_TYPE: &str = "application/vnd.docker.plugins.v1+json";
/// The maximum size of a request, in bytes. Docker Engine sends about 110 bytes for each published port.
const BODY_BYTES_MAX: u32 = 15 << 20;

/// The scope of the driver behind a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Local scope: networks of one Docker Engine, with addresses from Weft's IPAM.
    Mesh,
    /// Like `Mesh`, but networks of the same name are one network, with a subnet of its own.
    Named,
    /// Global scope: networks of a cluster of Docker Engines, which allocate the addresses.
    Global,
}

/// The drivers with their sockets, which do not serve yet.
pub(crate) struct Bound {
    sockets: Vec<(Listener, Kind)>,
    setup: Arc<DriverSetup>,
    pub(crate) default_network: Arc<DefaultNetwork>,
    /// Present once the drivers serve.
    pub(crate) gateway_network: Arc<OnceLock<Arc<GatewayNetwork>>>,
}

impl Bound {
    /// Binds the sockets of the configured drivers.
    pub(crate) async fn new(setup: DriverSetup) -> anyhow::Result<Self> {
        let options = &setup.options;
        let mut sockets = Vec::new();
        let wanted = [
            (&options.mesh_socket, Kind::Mesh),
            (&options.named_socket(), Kind::Named),
            (&options.socket, Kind::Global),
        ];
        for (path, kind) in wanted {
            if let Some(path) = path {
                sockets.push((bind(path).await?, kind));
            }
        }

        let setup = Arc::new(setup);
        Ok(Self {
            sockets,
            gateway_network: Arc::default(),
            default_network: Arc::new(DefaultNetwork::new(Arc::clone(&setup))),
            setup,
        })
    }

    /// Returns the drivers' configuration.
    pub(crate) fn setup(&self) -> Arc<DriverSetup> {
        Arc::clone(&self.setup)
    }

    /// Starts serving requests, for as long as the tasks in `kept` live. Returns the plugin if it may call the Engine.
    pub(crate) fn start(
        self,
        daemon: &Daemon,
        guard: &Arc<Guard>,
        kept: &mut Vec<Task>,
    ) -> Result<Option<Arc<Plugin>>, StoreError> {
        let Daemon { store, tasks, .. } = daemon;
        let view = Arc::clone(&self.setup.view);
        view.load(store)?;
        let has_ipv6 = daemon.endpoints.families().available().prefix().is_some();
        let gateway_network = Arc::new(GatewayNetwork::new(
            Arc::clone(&view),
            Arc::clone(store),
            has_ipv6,
        ));
        self.gateway_network
            .get_or_init(|| Arc::clone(&gateway_network));
        let (sandboxes, task) = Sandboxes::start(daemon, &view)?;
        kept.push(task);
        let plugin = Arc::new(Plugin {
            sandboxes,
            endpoints: daemon.endpoints.clone(),
            default_network: self.default_network,
            pools: Mutex::default(),
            pass_wanted: tokio::sync::Notify::new(),
            setup: self.setup,
            view,
            starts: Starts::default(),
            gateway_network,
            listing_turn: tokio::sync::Mutex::default(),
            own_rules: own_rules::OwnRules::load(Arc::clone(store))?,
            guard: Arc::clone(guard),
            store: Arc::clone(store),
        });

        for (listener, kind) in self.sockets {
            let router = Router::new()
                .fallback(post(answer))
                .layer(DefaultBodyLimit::disable())
                .layer(axum::middleware::from_fn(
                    platform::http::body::read::<BODY_BYTES_MAX>,
                ))
                .layer(axum::middleware::map_response(close_connection))
                .with_state((Arc::clone(&plugin), kind));
            kept.push(listen::serve(
                tasks,
                "Docker plugin",
                listener,
                router,
                Some(Arc::clone(&daemon.commands)),
            ));
        }

        Ok((!plugin.view.is_without_engine()).then_some(plugin))
    }
}

async fn bind(path: &Path) -> anyhow::Result<Listener> {
    let text = path.to_string_lossy();
    let bound = async {
        if let Some(directory) = path.parent() {
            std::fs::create_dir_all(directory)?;
        }
        listen::bind(&text, None).await
    };
    bound
        .await
        .with_context(|| format!("Could not start plugin: unable to listen on {text}"))
}

/// Removes sockets without a listener, because a client that finds one waits for a response.
pub fn remove_stale(sockets: &[PathBuf]) {
    for socket in sockets {
        let is_socket =
            std::fs::symlink_metadata(socket).is_ok_and(|file| file.file_type().is_socket());
        if is_socket && std::os::unix::net::UnixStream::connect(socket).is_err() {
            // Another process may have removed it.
            let _ = std::fs::remove_file(socket);
        }
    }
}

/// Closes each connection after its response, so that Docker Engine keeps no idle one on which its next call could
/// fail during a handover.
async fn close_connection(response: Response) -> impl IntoResponse {
    ([(header::CONNECTION, "close")], response)
}

/// Handles one request from Docker Engine.
async fn answer(
    State((plugin, kind)): State<(Arc<Plugin>, Kind)>,
    uri: Uri,
    body: Bytes,
) -> Response {
    let call = uri.path().trim_start_matches('/');
    let (status, text) = match plugin.call(kind, call, &body).await {
        Ok(answer) => (StatusCode::OK, answer.to_string()),
        Err(CallError::Unknown) => return StatusCode::NOT_FOUND.into_response(),
        // Docker Engine repeats an interrupted call without its body.
        Err(CallError::Malformed(_)) if body.is_empty() => {
            let error = "Weft's daemon restarted during this request: try again\n";
            return (StatusCode::BAD_REQUEST, error).into_response();
        }
        Err(CallError::Malformed(error)) => {
            return (StatusCode::BAD_REQUEST, error + "\n").into_response();
        }
        Err(CallError::Refused(error)) => {
            tracing::warn!(
                call,
                error,
                "refused a network or address request from Docker"
            );
            let answer = serde_json::json!({ "Err": error });
            (StatusCode::INTERNAL_SERVER_ERROR, answer.to_string())
        }
    };
    (status, [(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response()
}
