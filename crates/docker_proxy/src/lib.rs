//! The Docker API proxy: a container that is started through it is attached to the network before its first instruction
//! runs (docs/protocol/docker.md A, `docs/docker-proxy.md`).
//!
//! ```text
//!   client ─► listen ─► exchange ─► Docker Engine    some messages are rewritten on the way (`docker::rewrite`)
//!                          │ start: waits for
//!                          ▼
//!   reconciliation ──► joins ─► attach ─► names      once per container start, whichever side reports it first
//! ```

mod access;
mod changes;
mod compose;
mod exchange;
mod joins;
mod listen;
mod refusal;
mod scopes;
mod streams;
mod wait_program;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use daemon::runtime::Daemon;
use docker::compose::Listing;
use docker::container::Container;
use docker::options::ProxyOptions;
use docker_engine::client::Docker;
use platform::task::Task;
use wait::directories::FOREIGN_DIRECTORIES;

pub use access::{TcpPorts, local_engine_tls};
use changes::Changes;
use compose::Compose;
use joins::Joins;
use listen::Sockets;
pub use scopes::Scopes;
pub use wait_program::WaitPrograms;
use wait_program::WeaveNetPrograms;
pub use wait_program::install_program;

/// What the proxy needs from the rest of the Docker runtime.
pub struct Context {
    /// The Compose projects that span hosts.
    pub listing: Listing,
    /// The DNS scopes of their containers.
    pub scopes: Arc<Scopes>,
    /// The names of Weft's network drivers.
    pub drivers: Vec<String>,
    /// The name of the driver whose networks span hosts by their name.
    pub named_driver: Option<String>,
}

/// A proxy with its sockets, which does not serve yet.
pub struct Bound {
    sockets: Sockets,
    options: Arc<ProxyOptions>,
    docker: Docker,
    /// The wait programs that it mounts into containers.
    pub programs: Arc<WaitPrograms>,
}

impl Bound {
    /// Binds the sockets that the options name.
    pub async fn new(
        options: ProxyOptions,
        docker: &Docker,
        state_dir: &Path,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            sockets: Sockets::bind(&options, docker.socket()).await?,
            options: Arc::new(options),
            docker: docker.clone(),
            programs: Arc::new(WaitPrograms::new(state_dir.to_owned())),
        })
    }

    /// Returns the listen addresses as URLs, TCP first.
    pub fn addresses(&self) -> Vec<String> {
        self.sockets.addresses().to_vec()
    }

    /// Returns the proxy's TCP ports, if it has any.
    pub fn tcp_ports(&self) -> Option<TcpPorts> {
        self.sockets.tcp_ports()
    }

    /// Starts serving requests, for as long as the tasks in `kept` live.
    pub fn start(
        self,
        daemon: &Daemon,
        context: Context,

        kept: &mut Vec<Task>,
    ) -> anyhow::Result<Proxy> {
        let Daemon { store, tasks, .. } = daemon;
        let Self {
            sockets,
            options,
            docker,
            programs,
        } = self;

        let is_first_start = !programs.exist();
        programs.install(options.multicast_route)?;
        let foreign = Arc::new(WeaveNetPrograms {
            directories: store.get(FOREIGN_DIRECTORIES)?.unwrap_or_default(),
            multicast_route: options.multicast_route,
        });
        foreign.install(|_| true);
        if !foreign.directories.is_empty() {
            kept.push(tasks.spawn("wait programs", Arc::clone(&foreign).keep()));
        }

        let joins = Joins::new(
            daemon,
            docker.clone(),
            Arc::clone(&options),
            &context.scopes,
        );
        let compose = Compose {
            listing: context.listing,
            docker: docker.activating(),
            drivers: context.drivers,
            named_driver: context.named_driver,
        };
        let changes = Changes::new(daemon, docker.activating(), options, joins.clone(), compose);

        let proxy = Proxy {
            joins,
            sockets: sockets.files,
            engine: docker.socket().map(|socket| socket.path().to_owned()),
            programs,
            foreign,
            is_first_start,
        };
        proxy.sync_permissions();

        kept.extend(
            sockets
                .access
                .map(|access| tasks.keep("docker TLS", access.run())),
        );
        let changes = Arc::new(changes);
        for (listener, access) in sockets.listeners {
            let serving = listen::serve(Arc::clone(&changes), listener, access);
            kept.push(tasks.keep("docker proxy", serving));
        }
        Ok(proxy)
    }
}

/// A running proxy, as reconciliation drives it.
pub struct Proxy {
    joins: Joins,
    /// The paths of the proxy's Unix sockets.
    sockets: Vec<PathBuf>,
    /// The Engine's Unix socket.
    engine: Option<PathBuf>,
    programs: Arc<WaitPrograms>,
    foreign: Arc<WeaveNetPrograms>,
    /// Whether no proxy has run since the last reset, which removed the interfaces of all containers.
    pub is_first_start: bool,
}

impl Proxy {
    /// Gives the proxy's sockets the owner and mode of the Engine's socket. This is repeated whenever Weft connects to
    /// the Engine, which may have started after this daemon.
    pub fn sync_permissions(&self) {
        self.programs.admit(self.engine.as_deref());
        for socket in &self.sockets {
            if let Err(error) = listen::copy_permissions(socket, self.engine.as_deref()) {
                let socket = socket.display();
                tracing::warn!(%socket, %error, "cannot give the proxy socket the permissions of Docker's socket");
            }
        }
    }

    /// Attaches a running container if it waits for the network, even if it was not started through the proxy.
    pub async fn reconcile(&self, container: &Container, has_started: bool) {
        self.joins.reconcile(container, has_started).await;
    }

    /// Handles the exit or removal of a container.
    pub fn forget(&self, id: &str) {
        self.joins.forget(id);
        self.foreign.reinstall_missing();
    }
}
