//! The Docker runtime: the Engine client, the API proxy and the libnetwork drivers. No other module talks to the Engine.

mod bridges;
mod client;
pub mod libnetwork;
mod liveness;
mod offer;
pub mod proxy;
mod proxy_access;

use std::sync::Arc;

use api::v1::Guests;
use axum::http::StatusCode;
use axum::routing::{delete, get};
use axum::{Json, Router};
use report::health::Condition;

use super::context::Context;
use crate::base::config::Config;
use crate::base::task::{Task, Tasks};
use crate::endpoint::{Runtime, RuntimeError};
use crate::host::BridgeSource;
use crate::http::{self, Answer};
use crate::status::model::{RuntimeSource, RuntimeStatus};
use client::{Docker, DockerError};
use offer::Offer;
use proxy_access::TcpPorts;

/// The Docker runtime, before it is started.
pub(super) struct DockerRuntime {
    client: Docker,
    proxy: Option<proxy::Bound>,
    libnetwork: Option<libnetwork::Bound>,
}

impl DockerRuntime {
    /// Returns `None` if Docker is not used.
    pub(super) fn new(config: &Config, tasks: &Tasks) -> Result<Option<Self>, DockerError> {
        let Some(address) = &config.host.docker_address else {
            return Ok(None);
        };
        let client = Docker::new(address, tasks.clone())?;
        Ok(Some(Self {
            client,
            proxy: None,
            libnetwork: None,
        }))
    }

    pub(super) async fn bind(&mut self, config: &Config) -> anyhow::Result<()> {
        if let Some(options) = &config.proxy {
            self.proxy = Some(proxy::Bound::new(options.clone(), &self.client).await?);
        }
        if let Some(options) = &config.plugin {
            let default = config.ipam.as_ref().map(|ipam| ipam.default_subnet);
            let offer = Offer {
                docker: self.client.clone(),
                options: options.clone(),
                default: default.map(|subnet| subnet.cidr(subnet.base())),
                has_names: config.dns.is_some(),
            };
            self.libnetwork = Some(libnetwork::Bound::new(offer).await?);
        }
        Ok(())
    }

    pub(super) fn for_endpoints(&self) -> Arc<dyn Runtime> {
        Arc::new(self.client.clone())
    }

    pub(super) fn for_firewall(&self) -> Box<dyn BridgeSource> {
        Box::new(bridges::Bridges::new(self.client.clone()))
    }

    pub(super) fn for_status(&self) -> Arc<dyn RuntimeSource> {
        Arc::new(self.services())
    }

    fn services(&self) -> Services {
        Services {
            proxy_addresses: self.proxy.as_ref().map(proxy::Bound::addresses),
            proxy_ports: self.proxy.as_ref().and_then(proxy::Bound::tcp_ports),
            offer: self.libnetwork.as_ref().map(libnetwork::Bound::offer),
        }
    }

    /// Returns Docker's routes in the control API. They also exist if Docker is not used.
    pub(super) fn routes(this: Option<&Self>) -> Router {
        let Services {
            proxy_addresses,
            offer,
            ..
        } = this.map(Self::services).unwrap_or_default();
        let show_addresses = move || async move {
            match proxy_addresses {
                Some(all) => http::text(
                    StatusCode::OK,
                    all.iter().map(|it| format!("{it}\n")).collect(),
                ),
                None => http::not_found().await,
            }
        };
        Router::new()
            .route("/proxyaddrs", get(show_addresses))
            .route("/v1/docker-network", delete(move || remove_network(offer)))
    }

    pub(super) fn start(self, context: &Context) -> anyhow::Result<Vec<Task>> {
        let reports = liveness::report(self.client, context.endpoints.gc());
        let mut kept = vec![context.tasks.keep("docker watch", reports)];
        if let Some(proxy) = self.proxy {
            let drivers = self.libnetwork.as_ref().map(|it| it.offer().drivers());
            kept.extend(proxy.start(context, drivers.unwrap_or_default())?);
        }
        if let Some(libnetwork) = self.libnetwork {
            kept.extend(libnetwork.start(context)?);
        }
        Ok(kept)
    }
}

/// Removes the Docker network `weave`, or lists the containers that still use it.
async fn remove_network(offer: Option<Arc<Offer>>) -> Answer<Guests> {
    let containers = match offer {
        Some(offer) => offer.remove_network().await.map_err(RuntimeError::from)?,
        None => Vec::new(),
    };
    Ok(Json(Guests { containers }))
}

/// The proxy and the drivers as the status shows them. Each is absent if it is off.
#[derive(Default)]
struct Services {
    proxy_addresses: Option<Vec<String>>,
    proxy_ports: Option<TcpPorts>,
    offer: Option<Arc<Offer>>,
}

impl RuntimeSource for Services {
    fn describe(&self, status: &mut RuntimeStatus) {
        status.proxy.clone_from(&self.proxy_addresses);
        status.plugin = self.offer.as_ref().map(|offer| offer.shown());
    }

    fn conditions(&self) -> Vec<Condition> {
        self.proxy_ports
            .iter()
            .filter_map(TcpPorts::condition)
            .collect()
    }
}
