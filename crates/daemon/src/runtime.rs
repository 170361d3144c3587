//! The interface between the daemon and a container runtime. A runtime may use nothing else of this crate.
//!
//! A runtime implements [`Runtime`], through which the daemon starts it and asks it. It gets a [`Daemon`], through which
//! it acts.
//!
//! | subject | the runtime calls | the daemon calls |
//! |---|---|---|
//! | endpoints | [`Endpoints`]; [`Daemon::directory`] takes a [`ContainerReport`] | [`ContainerSource`] |
//! | networks | [`Endpoints::networks`], with a [`WantedNetwork`] | |
//! | names | [`Endpoints`], with [`OwnNames`]; [`Resolver`] | |
//! | rules | [`Endpoints`], with a [`Confinement`]; or [`rules`], if it has policies of its own | [`rules::Admission`] |
//! | queries to peers | [`Peers`] | [`StatusSource`] |
//! | health conditions | [`Daemon::conditions`] | [`StatusSource::conditions`] |
//!
//! [`stopped`] works on the stored state while no daemon runs. Tasks, the clock, the log and the store are in the crate
//! `platform`.

mod peers;
mod resolver;
pub mod stopped;

use std::path::PathBuf;
use std::sync::Arc;

use api::v1::query::AbsenceCause;
use axum::Router;
use futures_util::future::LocalBoxFuture;
use platform::http::commands::Commands;
use platform::store::Store;
use platform::task::{Task, Tasks};
use report::health::Condition;
use tokio::sync::watch;
use wire::PeerName;

pub use crate::base::config::{Config, DEFAULT_PORT, Orchestration};
pub use crate::diagnostics::responder::ComposeRequest;
pub use crate::directory::own::ContainerReport;
use crate::directory::own::OwnContainers;
pub use crate::endpoint::{
    Confinement, ContainerSource, Endpoints, Inspected, NamedNetworks, NetworkError, OwnNames,
    Request, RuntimeError, TemporaryEndpoint, Wanted, WantedNetwork, WayOut,
};
use crate::status::collector::Collector;
pub use crate::status::model::{RuntimeStatus, StatusSource};
pub use dns_server::{ContainerId, ContainerView};
pub use peers::Peers;
pub use resolver::Resolver;

/// For a runtime with network policies of its own. It compiles them in a [`RuleSource`](rules::RuleSource), and a
/// [`Service`](rules::Service) keeps the result in the kernel.
pub mod rules {
    pub use crate::endpoint::{AddressError, Admission, Admitted, Candidate, pod_name};
    pub use crate::policy::{
        Enforcer, IsForbidden, RuleSource, Service, Status, listen_for_blocked,
    };
    pub use crate::status::model::{NoExplanation, PolicyCounters};
}

/// A container runtime that the daemon follows. The methods are first called in the order in which they stand here.
///
/// A runtime that only calls the daemon, as through a CNI plugin, needs no implementation.
pub trait Runtime {
    /// Binds the runtime's sockets, which must not serve yet. The host is still unchanged, so a failure leaves nothing behind.
    fn bind<'a>(&'a mut self, _config: &'a Config) -> LocalBoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async { Ok(()) })
    }

    /// Returns whether the runtime may give running containers a scope in DNS when it starts.
    fn has_dns_scopes(&self) -> bool {
        false
    }

    /// Returns what the daemon asks about containers, if commands should find them by name. Such a runtime must also
    /// report its containers to [`Daemon::directory`], and mark that complete.
    fn containers(&self) -> Option<Arc<dyn ContainerSource>> {
        None
    }

    /// Returns what admits new interfaces, if the runtime enforces network policies of its own.
    fn admission(&self) -> Option<Arc<dyn rules::Admission>> {
        None
    }

    /// Returns the runtime's part of the status, with its health conditions.
    fn status(&self) -> Option<Arc<dyn StatusSource>> {
        None
    }

    /// Returns the runtime's routes in the control API.
    fn routes(&self) -> Router {
        Router::new()
    }

    /// Starts the runtime, once the endpoints are restored. It runs for as long as the returned tasks live.
    fn start<'a>(&'a mut self, daemon: &'a Daemon)
    -> LocalBoxFuture<'a, anyhow::Result<Vec<Task>>>;

    /// Completes when the runtime wants the daemon to end.
    fn wait_for_departure(&self) -> LocalBoxFuture<'_, Departure> {
        Box::pin(std::future::pending())
    }

    /// Returns how the daemon ends on a signal, if it is not simply to stop.
    fn departure_on_signal(&self) -> Option<Departure> {
        None
    }
}

/// How a daemon ends.
pub struct Departure {
    /// What the peers are told.
    pub cause: AbsenceCause,
    /// Ends or replaces the process once the state is closed, so that the kernel keeps forwarding. It returns only if that
    /// fails. Without it the daemon shuts down, and forwarding stops.
    pub replace_process: Option<Box<dyn FnOnce() -> anyhow::Error>>,
}

/// The running daemon, as a runtime may use it; cheap to clone.
#[derive(Clone)]
pub struct Daemon {
    /// This host's peer name.
    pub name: PeerName,
    /// Gives containers their addresses, interfaces, names and rules.
    pub endpoints: Endpoints,
    /// Describes this host's containers to other hosts.
    pub directory: Arc<OwnContainers>,
    /// The DNS server. It is absent with `--no-dns`.
    pub dns: Option<Resolver>,
    /// The other hosts.
    pub peers: Peers,
    /// Holds the runtime's own records. Their names must not collide with those of other parts.
    pub store: Arc<Store>,
    /// The directory of durable state.
    pub state_dir: PathBuf,
    /// The path at which the host's root file system is visible.
    pub host_root: PathBuf,
    /// The requests in progress. A handover to a new daemon waits until they are complete.
    pub commands: Arc<Commands>,
    /// Starts tasks.
    pub tasks: Tasks,
    pub(crate) status: Arc<Collector>,
}

impl Daemon {
    /// Subscribes to the daemon's health conditions, as of their last periodic check.
    pub fn conditions(&self) -> watch::Receiver<Vec<Condition>> {
        self.status.subscribe()
    }
}
