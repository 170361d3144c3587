//! Docker's containers as the endpoint service sees them: their processes and their DNS names.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use api::v1::containers::InactiveContainer;
use daemon::runtime::{ContainerSource, Inspected, OwnNames, RuntimeError};
use docker::compose::{PROJECT_LABEL, SERVICE_LABEL};
use docker::container::{Container, Endpoint};
use futures_util::future::BoxFuture;
use host::DOCKER;
use platform::clock;

use crate::bridges::Bridges;
use crate::health_conditions::Troubles;
use crate::policy_options::{Findings, confinement};
use crate::signals::Signals;
use crate::view::{EngineView, runtime_error};
use docker::container::ListEntry;
use docker_engine::{hosts_file, process};

/// The containers of one Docker Engine.
pub(crate) struct Containers {
    pub(crate) view: Arc<EngineView>,
    pub(crate) findings: Arc<Findings>,
    pub(crate) signals: Signals,
    pub(crate) troubles: Arc<Troubles>,
    /// Only one task uses it.
    pub(crate) bridges: tokio::sync::Mutex<Bridges>,
}

impl Containers {
    /// Returns the DNS names of a container's endpoint in a Docker network, or else of the interface that Weft
    /// attaches.
    pub(crate) fn names(&self, container: &Container, endpoint: Option<&Endpoint>) -> OwnNames {
        OwnNames {
            is_stopping: self.signals.is_stopping(container, clock::now()),
            ..self.view.own_names(container, endpoint)
        }
    }
}

impl ContainerSource for Containers {
    fn name(&self) -> &'static str {
        DOCKER
    }

    fn running(&self) -> BoxFuture<'_, Result<BTreeSet<String>, RuntimeError>> {
        Box::pin(async { self.view.running().await.map_err(runtime_error) })
    }

    fn inactive(&self) -> BoxFuture<'_, Result<Vec<InactiveContainer>, RuntimeError>> {
        let describe = |listed: ListEntry| {
            let label = |name| listed.labels.as_ref()?.get(name);
            let service = label(SERVICE_LABEL).zip(label(PROJECT_LABEL));
            InactiveContainer {
                name: listed.name().unwrap_or(&listed.id).to_owned(),
                service: service.map(|(service, project)| format!("{service}.{project}")),
                id: listed.id,
                state: listed.state,
            }
        };
        Box::pin(async move {
            let all = self
                .view
                .containers()
                .await
                .map_err(runtime_error)?
                .into_iter();
            Ok(all
                .filter(|listed| listed.state != "running")
                .map(describe)
                .collect())
        })
    }

    fn inspect<'a>(&'a self, reference: &'a str) -> BoxFuture<'a, Result<Inspected, RuntimeError>> {
        Box::pin(async {
            let found = self.view.inspect(reference).await.map_err(runtime_error)?;
            Ok(Inspected {
                pid: found.pid,
                enables_ipv6: !found.disables_ipv6,
                is_visible: process::visible_pid(&found).await.is_some(),
                names: self.names(&found, None),
                confinement: confinement(&self.view, &found)
                    .await
                    .map_err(runtime_error)?,
                runtime: DOCKER,
                id: found.id,
                name: found.name,
            })
        })
    }

    fn bridges(
        self: Arc<Self>,
        present: BTreeSet<String>,
        examined: BTreeSet<String>,
    ) -> BoxFuture<'static, BTreeSet<String>> {
        Box::pin(async move {
            let mut bridges = self.bridges.lock().await;
            bridges.names(self.view.engine(), [present, examined]).await
        })
    }

    fn write_hosts<'a>(
        &'a self,
        id: &'a str,
        addresses: Vec<Ipv4Addr>,
        entries: Vec<String>,
    ) -> BoxFuture<'a, Result<(), RuntimeError>> {
        Box::pin(async {
            let mut container = self.view.inspect(id).await.map_err(runtime_error)?;
            container.extra_hosts.extend(entries);
            hosts_file::write(container, addresses)
                .await
                .map_err(RuntimeError::Failed)
        })
    }
}
