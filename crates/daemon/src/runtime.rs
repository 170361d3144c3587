//! Container runtimes: the front ends of the endpoint service. Only Docker and Kubernetes need code in the daemon.
//!
//! This file is the only one that lists them.

mod context;
pub mod docker;
pub mod kubernetes;

use std::sync::Arc;

use axum::Router;

use crate::base::config::Config;
use crate::base::task::{Task, Tasks};
use crate::endpoint::{Gate, Runtime};
use crate::flows::{Flows, Sources};
use crate::host::BridgeSource;
use crate::policy::ContainerPolicy;
use crate::status::model::RuntimeSource;
pub(crate) use context::Context;
use docker::DockerRuntime;
use kubernetes::Kubernetes;

/// The runtimes that the settings ask for.
pub(crate) struct Runtimes {
    docker: Option<DockerRuntime>,
    pub(crate) kubernetes: Option<Arc<Kubernetes>>,
    /// Enforces network policy for containers outside Kubernetes. It is set once the state store is open.
    pub(crate) policy: Option<Arc<ContainerPolicy>>,
    /// Counts the connections of containers. It is set together with `policy`.
    pub(crate) flows: Option<Arc<Flows>>,
}

impl Runtimes {
    /// Checks the settings of the runtimes without touching the host.
    pub(crate) fn new(config: &Config, tasks: &Tasks) -> anyhow::Result<Self> {
        Ok(Self {
            docker: DockerRuntime::new(config, tasks)?,
            kubernetes: Kubernetes::new(config)?,
            policy: None,
            flows: None,
        })
    }

    /// Binds the runtimes' sockets, which do not serve yet.
    pub(crate) async fn bind(&mut self, config: &Config) -> anyhow::Result<()> {
        if let Some(docker) = &mut self.docker {
            docker.bind(config).await?;
        }
        Ok(())
    }

    /// Returns the runtimes that the endpoint service can ask about containers.
    pub(crate) fn for_endpoints(&self) -> Vec<Arc<dyn Runtime>> {
        self.docker
            .iter()
            .map(DockerRuntime::for_endpoints)
            .collect()
    }

    /// Returns the network policy that admits new containers and pods, and the observers of those admissions.
    pub(crate) fn for_admission(&self) -> Gate {
        let policy = match &self.policy {
            Some(policy) => policy.for_admission(),
            None => self
                .kubernetes
                .as_ref()
                .and_then(|kubernetes| Some(kubernetes.policies()?.clone() as _)),
        };
        let observers = Vec::from_iter(self.flows.clone().map(|flows| flows as _));
        Gate { policy, observers }
    }

    /// Returns the runtimes that have bridges of their own.
    pub(crate) fn for_firewall(&self) -> Vec<Box<dyn BridgeSource>> {
        self.docker
            .iter()
            .map(DockerRuntime::for_firewall)
            .collect()
    }

    /// Returns the sources of the runtimes' sections in the status report.
    pub(crate) fn for_status(&self) -> Vec<Arc<dyn RuntimeSource>> {
        let kubernetes = self
            .kubernetes
            .clone()
            .map(|kubernetes| kubernetes as Arc<dyn RuntimeSource>);
        self.docker
            .iter()
            .map(DockerRuntime::for_status)
            .chain(kubernetes)
            .chain(self.policy.iter().map(ContainerPolicy::for_status))
            .chain(
                self.flows
                    .clone()
                    .map(|flows| flows as Arc<dyn RuntimeSource>),
            )
            .collect()
    }

    /// Returns the runtimes' routes in the control API.
    pub(crate) fn routes(&self) -> Router {
        let policies = self
            .kubernetes
            .as_ref()
            .and_then(|kubernetes| kubernetes.policies().cloned());
        DockerRuntime::routes(self.docker.as_ref())
            .merge(crate::policy::routes::routes(policies, self.policy.clone()))
            .merge(
                self.kubernetes
                    .as_ref()
                    .map(Kubernetes::routes)
                    .unwrap_or_default(),
            )
    }

    /// Starts serving, for as long as the returned tasks live.
    pub(crate) async fn start(self, context: &Context) -> anyhow::Result<Vec<Task>> {
        let mut tasks = Vec::new();
        if let Some(flows) = &self.flows {
            let sources = Sources {
                endpoints: context.endpoints.clone(),
                dns: context.dns.clone(),
                runtimes: Vec::from_iter(self.kubernetes.clone().map(|kubernetes| kubernetes as _)),
            };
            tasks.extend(flows.start(sources, &context.tasks).await);
        }

        tasks.extend(
            self.kubernetes
                .iter()
                .flat_map(|kubernetes| kubernetes.start(context)),
        );

        if let Some(policy) = &self.policy {
            let services = (context.endpoints.clone(), context.dns.clone());
            tasks.extend(policy.start(
                services,
                self.flows.clone(),
                context.driver.clone(),
                &context.tasks,
            ));
        }

        if let Some(docker) = self.docker {
            tasks.extend(docker.start(context).await?);
        }
        Ok(tasks)
    }
}
