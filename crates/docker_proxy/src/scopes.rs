//! The DNS scopes of the Compose containers that the proxy has created (docs/internals/compose.md).

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use daemon::runtime::Resolver;
use docker::compose::mounts::MountPoint;
use docker::container::Container;
use docker::network::GATEWAY_NETWORK;
use docker_engine::client::{Docker, DockerError};
use names::Network;
use names::answer::Scope;
use parking_lot::Mutex;

/// Keeps short names within their Compose project. It is also needed while the proxy is off.
pub struct Scopes {
    dns: Option<Resolver>,
    docker: Docker,
    /// The addresses that have a project's scope in DNS, each with the id of its container.
    scoped: Mutex<BTreeMap<Ipv4Addr, String>>,
}

impl Scopes {
    /// Begins without any scope.
    pub fn new(dns: Option<Resolver>, docker: Docker) -> Self {
        Self {
            dns,
            docker,
            scoped: Mutex::default(),
        }
    }

    /// Makes the DNS server look a container's short names up in its Compose project, if the proxy has created it for a
    /// listed project or has given it a resolver file. Otherwise they could lead to another project's containers.
    pub async fn enter_project(&self, container: &Container) -> Result<(), DockerError> {
        let Some(service) = &container.service else {
            return Ok(());
        };

        let mut networks = vec![Network::of_project(&service.project)];
        if container.listed_service().is_none() {
            if !container.mounts.iter().any(MountPoint::is_resolver_file) {
                return Ok(());
            }
            networks.push(Network::shared());
        }

        let forwards = !self.is_internal(container).await?;
        let scope = Scope::Networks { networks, forwards };
        self.set_scope(container, &scope).await;
        Ok(())
    }

    /// Gives a scope to each address from which a container's queries can come, and takes it from its former ones.
    async fn set_scope(&self, container: &Container, scope: &Scope) {
        let Some(dns) = &self.dns else {
            return;
        };

        let endpoints = container.endpoints.iter();
        let mut addresses =
            Vec::from_iter(endpoints.flat_map(|endpoint| endpoint.address.parse::<Ipv4Addr>()));
        if !container.is_split_by_proxy() {
            addresses.extend(self.gateway_network_address(container).await);
        }

        let mut scoped = self.scoped.lock();
        let is_former = |address: &Ipv4Addr, owner: &mut String| {
            *owner == container.id && !addresses.contains(address)
        };
        for (address, _) in scoped.extract_if(.., is_former) {
            dns.set_scope(address.into(), Scope::Domain);
        }

        for address in addresses {
            scoped.insert(address, container.id.clone());
            dns.set_scope(address.into(), scope.clone());
        }
    }

    /// Returns a container's address on the network of its default route, which its description leaves out. That network
    /// does not exist until a container needs it.
    async fn gateway_network_address(&self, container: &Container) -> Option<Ipv4Addr> {
        let network = self.docker.network(GATEWAY_NETWORK).await.ok()?;
        let member = network.containers?.remove(&container.id)?;
        let (address, _) = member.address.split_once('/')?;
        address.parse().ok()
    }

    /// Returns whether the container is on bridge networks that are all internal.
    async fn is_internal(&self, container: &Container) -> Result<bool, DockerError> {
        if !container.is_split_by_proxy() || container.has_no_docker_network() {
            return Ok(false);
        }
        for endpoint in &container.endpoints {
            if !self.docker.network(&endpoint.network).await?.internal {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Takes the scope from the addresses of a container that has exited.
    pub fn forget(&self, id: &str) {
        for (address, _) in self.scoped.lock().extract_if(.., |_, owner| owner == id) {
            if let Some(dns) = &self.dns {
                dns.set_scope(address.into(), Scope::Domain);
            }
        }
    }
}
