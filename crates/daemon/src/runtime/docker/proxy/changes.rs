//! Request and response rewriting: supplies `docker::rewrite` with data from Docker Engine and the daemon.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use docker::call::{Asked, Call};
use docker::container::Container;
use docker::object::Object;
use docker::rewrite::{self, Address, Creation, Gifts, Image, Names, RewriteError};
use wire::Cidr;

use super::joins::Joins;
use super::refusal::Refusal;
use crate::base::config::ProxyOptions;
use crate::dns::Dns;
use crate::endpoint::Endpoints;
use crate::runtime::context::Context;
use crate::runtime::docker::client::{Docker, DockerError};

/// This file exists if SELinux is enabled. Containers can then read only files with a suitable SELinux label.
const SELINUX: &str = "/sys/fs/selinux/enforce";

/// Rewrites requests and responses.
pub(super) struct Changes {
    endpoints: Endpoints,
    dns: Option<Dns>,
    docker: Docker,
    options: Arc<ProxyOptions>,
    joins: Joins,
    state_dir: PathBuf,
    has_labels: bool,
}

impl Changes {
    pub(super) fn new(
        context: &Context,
        docker: Docker,
        options: Arc<ProxyOptions>,
        joins: Joins,
    ) -> Self {
        Self {
            endpoints: context.endpoints.clone(),
            dns: context.dns.clone(),
            docker,
            options,
            joins,
            state_dir: context.state_dir.clone(),
            has_labels: Path::new(SELINUX).exists(),
        }
    }

    /// Returns the Docker Engine client.
    pub(super) const fn docker(&self) -> &Docker {
        &self.docker
    }

    /// Returns the tracker of container attachments.
    pub(super) const fn joins(&self) -> &Joins {
        &self.joins
    }

    /// Rewrites a request body. Returns `None` to leave it unchanged.
    pub(super) async fn change(
        &self,
        call: &Call,
        body: &[u8],
    ) -> Result<Option<Vec<u8>>, Refusal> {
        let changed = match call {
            Call::Create(name) => return self.create(name.as_deref(), body).await,
            Call::Exec(id) => {
                let container = self.container(id).await?;
                let joins = container.addresses(self.options.gives_unasked).is_ok();
                if !container.has_program || !joins {
                    return Ok(None);
                }
                rewrite::exec(body)
            }
            Call::Start(id) | Call::Restart(id) => {
                if !self.container(id).await?.waits {
                    return Ok(None);
                }
                rewrite::start(body, &self.gifts().await)
            }
            Call::Inspect(_) | Call::InspectExec(_) | Call::Other => Ok(None),
        };
        changed.map_err(Refusal::failed)
    }

    async fn container(&self, reference: &str) -> Result<Container, Refusal> {
        let told = self.docker.describe(reference).await.map_err(|error| {
            let status = if matches!(error, DockerError::NoSuchContainer(_)) {
                404
            } else {
                500
            };
            let words = error.to_string();
            Refusal { status, words }
        })?;
        Container::parse(&told).map_err(Refusal::failed)
    }

    async fn create(&self, name: Option<&str>, body: &[u8]) -> Result<Option<Vec<u8>>, Refusal> {
        let Some(creation) = Creation::parse(body).map_err(Refusal::failed)? else {
            return Ok(None);
        };
        let joined = match creation.addresses(true) {
            Ok(_) => {
                let image = creation.image().map_err(Refusal::failed)?;
                let image = match self.docker.describe_image(&image).await {
                    Ok(told) => Image::parse(&told).map_err(Refusal::failed)?,
                    // The Engine reports this itself, and clients recognise its message and pull the image.
                    Err(DockerError::NoSuchImage(_)) => return Ok(None),
                    Err(error) => return Err(Refusal::failed(error)),
                };
                creation.join(name.unwrap_or_default(), image, &self.gifts().await)
            }
            Err(error) => Err(error),
        };
        match joined {
            Ok(joined) => {
                let addresses = joined.addresses.join(" ");
                tracing::info!("Creating container with WEAVE_CIDR \"{addresses}\"");
                if let Some(warning) = joined.warning {
                    tracing::warn!("{warning}");
                }
                Ok(Some(joined.body))
            }
            Err(RewriteError::Alone(exclusion)) => {
                tracing::info!("Leaving container alone because {exclusion}");
                Ok(None)
            }
            Err(RewriteError::NoCommand) => Ok(None),
            Err(error @ RewriteError::Type(_)) => Err(Refusal::failed(error)),
        }
    }

    /// Returns whether the response to `call` may have to be rewritten.
    pub(super) fn describes(&self, call: &Call) -> bool {
        self.options.rewrite_inspect && matches!(call, Call::Inspect(_) | Call::InspectExec(_))
    }

    /// Returns the settings that are currently injected into containers.
    async fn gifts(&self) -> Gifts {
        let options = &self.options;
        let maps_users = options.names.is_some() && self.docker.maps_users().await;
        let directory = |name: &str| self.state_dir.join(name).to_string_lossy().into_owned();
        let dns = self.dns.as_ref();
        let names = dns.zip(options.names.as_ref()).map(|(dns, naming)| {
            let server = dns.address().map(|address| address.ip());
            Names {
                // With a loopback address, containers would send DNS queries to themselves.
                server: server.filter(|server| !server.is_loopback()),
                domain: dns.domain().to_string(),
                naming: naming.clone(),
                maps_users,
            }
        });
        Gifts {
            program: directory(if options.multicast_route {
                "w"
            } else {
                "w-nomcast"
            }),
            idle_program: directory("w-noop"),
            mount_options: if self.has_labels { ",z" } else { "" }.to_owned(),
            wait_secs: options.wait_secs,
            gives_unasked: options.gives_unasked,
            names,
        }
    }

    /// Puts the container's Weft address into an inspect response. Returns `None` if the response is to stay unchanged,
    /// as when the container has no address.
    pub(super) async fn describe(&self, asked: &Asked, body: &[u8]) -> Option<Vec<u8>> {
        let told = Object::parse(body)?;
        let is_process = matches!(asked.call, Call::InspectExec(_));
        let id = told
            .text(if is_process { "ContainerID" } else { "Id" })
            .ok()?;
        self.joins.settled(&id).await;
        let found = self.endpoints.list().await.ok()?;
        let found = found.into_iter().find(|found| found.tag.ident() == id)?;
        let cidr = found.addresses.into_iter().find_map(Cidr::ipv4)?;
        let address = Address {
            mac: found.interface.mac.to_string(),
            ip: cidr.address(),
            prefix_len: cidr.prefix_len(),
        };
        let version = match asked.version {
            Some(version) => version,
            None => self.docker.newest().await.ok()?,
        };
        let changed = if is_process {
            rewrite::inspect_exec(body, &address, version)
        } else {
            rewrite::inspect(body, &address, version)
        };
        changed.unwrap_or_else(|error| {
            tracing::warn!(id, %error, "cannot parse container description");
            None
        })
    }
}
