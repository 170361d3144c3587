//! Container runtimes: the front ends of the endpoint service. Only Docker needs code in the daemon.
//!
//! This file is the only one that lists them.

mod context;
pub mod docker;

use std::sync::Arc;

use axum::Router;

use crate::base::config::Config;
use crate::base::task::{Task, Tasks};
use crate::endpoint::Runtime;
use crate::host::BridgeSource;
use crate::status::model::RuntimeSource;
pub(crate) use context::Context;
use docker::DockerRuntime;

/// The runtimes that the settings ask for.
pub(crate) struct Runtimes {
    docker: Option<DockerRuntime>,
}

impl Runtimes {
    /// Checks the settings of the runtimes without touching the host.
    pub(crate) fn new(config: &Config, tasks: &Tasks) -> anyhow::Result<Self> {
        Ok(Self {
            docker: DockerRuntime::new(config, tasks)?,
        })
    }

    /// Binds their sockets, which do not serve yet.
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

    /// Returns the runtimes that have bridges of their own.
    pub(crate) fn for_firewall(&self) -> Vec<Box<dyn BridgeSource>> {
        self.docker
            .iter()
            .map(DockerRuntime::for_firewall)
            .collect()
    }

    /// Returns their parts of the status.
    pub(crate) fn for_status(&self) -> Vec<Arc<dyn RuntimeSource>> {
        self.docker.iter().map(DockerRuntime::for_status).collect()
    }

    /// Returns their routes in the control API.
    pub(crate) fn routes(&self) -> Router {
        DockerRuntime::routes(self.docker.as_ref())
    }

    /// Starts serving, for as long as the returned tasks live.
    pub(crate) async fn start(self, context: &Context) -> anyhow::Result<Vec<Task>> {
        match self.docker {
            Some(docker) => docker.start(context).await,
            None => Ok(Vec::new()),
        }
    }
}
