//! What the endpoint service asks of a container runtime. The implementations are in `crate::runtime`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use host::{DOCKER, EndpointId, InvalidId, ManagedId};

use super::admission::Confinement;

/// A pending answer of a runtime.
pub(crate) type Answer<'a, T> = Pin<Box<dyn Future<Output = Result<T, RuntimeError>> + Send + 'a>>;

/// A runtime that the daemon can ask about its containers.
///
/// A runtime that only calls the daemon, such as one that runs a CNI plugin, needs no implementation.
pub(crate) trait Runtime: Send + Sync {
    /// Returns the name that [`EndpointId::runtime`] has for its endpoints.
    fn name(&self) -> &'static str;

    /// Lists the ids of its running containers.
    fn running(&self) -> Answer<'_, BTreeSet<String>>;

    /// Looks up a container by id or name.
    fn inspect<'a>(&'a self, reference: &'a str) -> Answer<'a, Inspected>;

    /// Rewrites a container's `/etc/hosts` with its addresses and further `NAME:ADDRESS` entries.
    fn write_hosts<'a>(
        &'a self,
        id: &'a str,
        addresses: Vec<Ipv4Addr>,
        entries: Vec<String>,
    ) -> Answer<'a, ()>;
}

/// A container in one network of its runtime.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Container {
    pub(crate) runtime: String,
    /// The runtime's name for the network. Docker's endpoint ids do not include it.
    pub(crate) network: String,
    pub(crate) id: String,
    /// The name that users know it by.
    pub(crate) name: String,
}

impl Container {
    /// Returns the id of the endpoint at one of its interfaces. Docker has one id for each container.
    pub(crate) fn endpoint_id(&self, interface: &str) -> Result<EndpointId, InvalidId> {
        if self.runtime == DOCKER {
            return Ok(EndpointId::Container(self.id.clone()));
        }
        ManagedId::new(&self.runtime, &self.network, &self.id, interface).map(EndpointId::Managed)
    }
}

/// A container that a runtime has found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Inspected {
    pub(crate) container: Container,
    /// Its first process, if it runs.
    pub(crate) pid: Option<u32>,
    /// Whether `pid` means the same process to this daemon. It does not if the runtime is in
    /// another PID namespace.
    pub(crate) is_visible: bool,
    pub(crate) names: OwnNames,
    /// Whether Weft must enable IPv6 on the container's interface, because the runtime disables it
    /// by default.
    pub(crate) enables_ipv6: bool,
    /// What its configuration asks of network policy.
    pub(crate) confinement: Confinement,
}

/// The DNS names that a container has by its configuration, as opposed to those from `dns-add`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct OwnNames {
    /// Fully qualified names. Those outside the network's domain are ignored.
    pub(crate) hostnames: Vec<String>,
    /// Further names, which network policy counts but DNS does not answer.
    pub(crate) withheld: Vec<String>,
    /// Whether all names of the container are to be out of DNS for now.
    pub(crate) is_suspended: bool,
    /// Whether the container is being stopped, and so is removed from the DNS names that it shares
    /// with other containers.
    pub(crate) is_stopping: bool,
}

/// Why a runtime gave no answer. The texts are the runtime's own.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RuntimeError {
    #[error("container {0}: Docker is not used by this daemon")]
    NoRuntime(String),
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Unreachable(String),
    #[error("{0}")]
    Failed(String),
}

/// The runtimes that the daemon can ask; cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Runtimes(pub(super) Arc<[Arc<dyn Runtime>]>);

impl Runtimes {
    /// Looks up a container in the first runtime that knows it.
    pub(super) async fn inspect(&self, reference: &str) -> Result<Inspected, RuntimeError> {
        let mut answer = Err(RuntimeError::NoRuntime(reference.to_owned()));
        for runtime in self.0.iter() {
            answer = runtime.inspect(reference).await;
            if !matches!(answer, Err(RuntimeError::NotFound(_))) {
                break;
            }
        }
        answer
    }

    /// Lists the running containers of each runtime that answers within `timeout`.
    pub(super) async fn running(
        &self,
        timeout: Duration,
    ) -> BTreeMap<&'static str, BTreeSet<EndpointId>> {
        let mut all = BTreeMap::new();
        for runtime in self.0.iter() {
            let name = runtime.name();
            match tokio::time::timeout(timeout, runtime.running()).await {
                Ok(Ok(running)) => {
                    all.insert(
                        name,
                        running.into_iter().map(EndpointId::Container).collect(),
                    );
                }
                Ok(Err(error)) => {
                    tracing::debug!(runtime = name, %error, "cannot list running containers")
                }
                Err(_) => tracing::debug!(runtime = name, "the runtime is not up yet"),
            }
        }
        all
    }
}
