//! Finds out for which container Docker Engine requests an address, so that it gets the one that it had.
//!
//! From version 29 on, the Engine names the container. For an older one there are two cases with only one possible answer.
//! In any other case the container stays unknown, because a wrong guess would give it the address of another.
//!
//! * The Engine locks a container while it starts or connects it. If only one inspection blocks, that is the container.
//! * While the Engine boots it serves no requests, but a subnet may be known to have only one container.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use docker::network::Network;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use host::DOCKER;
use ipam::address::Subnet;
use ipam::{Tenancy, Tenant};
use platform::clock;
use tokio::time::timeout;

use super::drivers::Plugin;
use super::messages::{AddressRequest, Pool};
use crate::client::{DockerError, ListEntry};
use crate::tenant::tenant;

/// The name of the record with the container of each subnet that has only one.
const SOLE_MEMBERS: &str = "docker_sole_members";
/// How long the Engine may take to list its containers.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the next inspection is waited for on an idle host. If none ends, several containers are locked.
const INSPECTION_TIMEOUT_MIN: Duration = Duration::from_millis(150);
/// The most containers that are inspected for one request.
const INSPECTIONS_MAX: usize = 256;
/// Docker's own networks, which never use this driver.
const PREDEFINED_NETWORKS: [&str; 3] = ["bridge", "host", "none"];

type SoleMembers = BTreeMap<String, Tenant>;

impl Plugin {
    /// Returns the container for which an address is requested, if that can be known. `range` is that of the pool.
    pub(super) async fn requester(
        &self,
        request: &AddressRequest,
        pool: Pool,
        range: Subnet,
    ) -> Option<Tenant> {
        if let Some(name) = request.container_name() {
            return self.named_requester(name).await;
        }

        let tenancies = self.endpoints.tenancies(range).await;
        let sole_member = self.sole_members().remove(&pool.subnet.to_string());
        let is_serving = self.is_engine_serving.load(Ordering::Relaxed);
        if self.setup.options.is_managed
            || tenancies.is_empty()
            || !is_serving && sole_member.is_none()
        {
            return None;
        }

        let began = clock::now();
        let Ok(Ok(containers)) = timeout(LIST_TIMEOUT, self.setup.docker.all_containers()).await
        else {
            return sole_member.filter(|_| !is_serving);
        };

        // The time that the list took shows how busy the host is.
        let inspection_timeout = INSPECTION_TIMEOUT_MIN + (clock::now() - began) * 4;
        self.find_locked(containers, &tenancies, inspection_timeout)
            .await
    }

    /// With network policy, the address returns only to the same container or an equal one, so the Engine is asked. A running container is
    /// being connected to the network, perhaps with other names or rules than before.
    async fn named_requester(&self, name: &str) -> Option<Tenant> {
        let unidentified = Tenant::new(DOCKER, name, None);
        if !self.endpoints.enforces_policy() {
            return Some(unidentified);
        }

        match timeout(LIST_TIMEOUT, self.setup.docker.find_by_name(name)).await {
            Ok(Ok(container)) => tenant_of(&container.filter(ListEntry::is_stopped)?),
            Ok(Err(_)) | Err(_) => {
                (!self.is_engine_serving.load(Ordering::Relaxed)).then_some(unidentified)
            }
        }
    }

    /// Returns the only container whose inspection blocks, if it is being started and has had an address.
    async fn find_locked(
        &self,
        mut candidates: Vec<ListEntry>,
        tenancies: &[Tenancy],
        inspection_timeout: Duration,
    ) -> Option<Tenant> {
        // A running container may be in the course of being connected, which the list does not show yet.
        candidates.retain(|container| {
            !container.is_stopped()
                || container
                    .networks()
                    .any(|name| !PREDEFINED_NETWORKS.contains(&name))
        });
        if candidates.len() > INSPECTIONS_MAX {
            return None;
        }

        let had_address = |tenant: &Tenant| {
            tenancies
                .iter()
                .any(|tenancy| tenancy.tenant.matches(tenant))
        };
        let stopped = candidates.iter().filter(|container| container.is_stopped());
        let mut returning = Vec::from_iter(stopped.filter_map(tenant_of).filter(had_address));

        let inspect = |id: String| async move { self.setup.docker.describe(&id).await.map(|_| id) };
        let mut inspections = FuturesUnordered::from_iter(
            candidates
                .into_iter()
                .map(|container| inspect(container.id)),
        );
        while inspections.len() > 1 && !returning.is_empty() {
            let unlocked = match timeout(inspection_timeout, inspections.next())
                .await
                .ok()??
            {
                Ok(id) | Err(DockerError::NoSuchContainer(id)) => id,
                Err(_) => return None,
            };
            returning.retain(|tenant| tenant.container.as_ref() != Some(&unlocked));
        }
        returning.pop()
    }

    /// Records which subnets of these networks have only one container, whether it runs or not.
    pub(super) async fn note_sole_members(&self, networks: &[Network]) {
        let Ok(containers) = self.setup.docker.all_containers().await else {
            return;
        };

        let mut names_by_subnet = BTreeMap::<&str, BTreeSet<&str>>::new();
        for network in networks {
            for pool in network.ipam.config.iter().flatten() {
                let names = names_by_subnet.entry(&pool.subnet).or_default();
                names.extend([network.name.as_str(), network.id.as_str()]);
            }
        }

        let mut sole_members = SoleMembers::new();
        for (subnet, names) in names_by_subnet {
            let mut members = containers
                .iter()
                .filter(|container| container.networks().any(|name| names.contains(name)));
            if let (Some(member), None) = (members.next().and_then(tenant_of), members.next()) {
                sole_members.insert(subnet.to_owned(), member);
            }
        }
        if sole_members != self.sole_members() {
            self.store.put_eventually(SOLE_MEMBERS, &sole_members);
        }
    }

    fn sole_members(&self) -> SoleMembers {
        self.store
            .get(SOLE_MEMBERS)
            .ok()
            .flatten()
            .unwrap_or_default()
    }
}

fn tenant_of(container: &ListEntry) -> Option<Tenant> {
    let name = container.name()?;
    Some(tenant(name, &container.id, container.labels.as_ref()))
}
