//! The containers that are starting. Docker Engine tells a driver no container, and an inspection blocks until the start is
//! complete. The view identifies a container once, from lists that do not block, and the driver's later calls reuse that.
//!
//! ```text
//!   RequestAddress ─► address, perhaps the container ─► CreateEndpoint ─► network, endpoint ─► Join ─► the container
//! ```
//!
//! An address returns to its container only if that is known at `RequestAddress`. From version 29 on, the Engine names it.
//! For an older one there are two cases with only one possible answer.
//! In any other case the container stays unknown, because a wrong guess would give it the address of another.
//!
//! * The Engine locks a container while it starts or connects it. If only one inspection blocks, that is the container.
//! * While the Engine boots it serves no requests, but a subnet may be known to have only one container.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use docker::network::Network;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use host::DOCKER;
use ipam::{Tenancy, Tenant};
use parking_lot::Mutex;
use platform::clock;
use tokio::time::timeout;
use wire::Ipv4Cidr;

use super::EngineView;
use crate::tenant::tenant;
use docker::container::ListEntry;
use docker_engine::client::DockerError;

/// The name of the record with the container of each subnet that has only one.
const SOLE_MEMBERS: &str = "docker_sole_members";
/// How long an Engine that has not served Weft yet may take to show a sign of life.
const BOOT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the Engine may take to list its containers.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the next inspection is waited for on an idle host. If none ends, several containers are locked.
const INSPECTION_TIMEOUT_MIN: Duration = Duration::from_millis(150);
/// The most containers that are inspected for one request.
const INSPECTIONS_MAX: usize = 256;
/// Docker's own networks, which never use this driver.
const PREDEFINED_NETWORKS: [&str; 3] = ["bridge", "host", "none"];

type SoleMembers = BTreeMap<String, Tenant>;

/// What the driver's calls have learned of one container that joins one network.
#[derive(Default)]
pub(crate) struct Start {
    /// The id of the network.
    pub(crate) network: String,
    /// The id of the endpoint.
    pub(crate) endpoint: String,
    pub(crate) address: Option<Ipv4Cidr>,
    /// The name that the user has chosen for the interface.
    pub(crate) interface_name: Option<String>,
    /// The container's name.
    pub(crate) name: Option<String>,
    pub(crate) container: Option<ListEntry>,
}

/// The starts between two calls, by their addresses.
#[derive(Default)]
pub(crate) struct Starts(Mutex<BTreeMap<Ipv4Addr, Start>>);

impl Starts {
    /// Keeps a start for the next call, in place of an earlier one with its address.
    pub(crate) fn put(&self, start: Start) {
        if let Some(cidr) = start.address {
            self.0.lock().insert(cidr.address(), start);
        }
    }

    pub(crate) fn take(&self, address: Ipv4Addr) -> Option<Start> {
        self.0.lock().remove(&address)
    }

    pub(crate) fn take_endpoint(&self, endpoint: &str) -> Option<Start> {
        let mut all = self.0.lock();
        let found = all
            .extract_if(.., |_, start| start.endpoint == endpoint)
            .next();
        found.map(|(_, start)| start)
    }
}

impl EngineView {
    /// Returns whether the Engine can be asked now. One that has not served Weft yet may be starting its containers.
    pub(crate) async fn answers(&self) -> bool {
        let ping = || timeout(BOOT_TIMEOUT, self.docker.ping());
        !self.is_without_engine() && (self.is_serving() || matches!(ping().await, Ok(Ok(()))))
    }

    /// Finds the container of a start, unless an earlier call has. Without a name, the start must have its endpoint.
    pub(crate) async fn identify(&self, start: &mut Start) -> Result<(), DockerError> {
        if start.name.is_none() {
            let mut members = self.members(&start.network).await?.into_iter();
            let member = members.find(|member| member.endpoint == start.endpoint);
            start.name = member.map(|member| member.name);
        }
        if let (Some(name), None) = (&start.name, &start.container) {
            start.container = self.docker.find_by_name(name).await?;
        }
        Ok(())
    }

    /// Returns the tenant of a start that has a name. With network policy, an address returns only to the same container or an
    /// equal one. A running container is being connected to the network, perhaps with other names or rules than before.
    pub(crate) async fn named_tenant(
        &self,
        start: &mut Start,
        enforces_policy: bool,
    ) -> Option<Tenant> {
        let unidentified = Tenant::new(DOCKER, start.name.as_ref()?, None);
        if !enforces_policy {
            return Some(unidentified);
        }

        match timeout(LIST_TIMEOUT, self.identify(start)).await {
            Ok(Ok(())) => tenant_of(
                start
                    .container
                    .as_ref()
                    .filter(|container| container.is_stopped())?,
            ),
            Ok(Err(_)) | Err(_) => (!self.is_serving()).then_some(unidentified),
        }
    }

    /// Returns the tenant of a start without a name, if that can be known and it has had an address in the subnet.
    pub(crate) async fn deduce_tenant(
        &self,
        start: &mut Start,
        subnet: Ipv4Cidr,
        tenancies: &[Tenancy],
    ) -> Option<Tenant> {
        let sole_member = self.sole_members().remove(&subnet.to_string());
        let is_serving = self.is_serving();
        if self.is_without_engine() || tenancies.is_empty() || !is_serving && sole_member.is_none()
        {
            return None;
        }

        let Ok(Ok(stopped)) = timeout(LIST_TIMEOUT, self.docker.stopped_containers()).await else {
            return sole_member.filter(|_| !is_serving);
        };
        stopped
            .iter()
            .find(|container| is_returning(container, tenancies))?;

        let began = clock::now();
        let containers = timeout(LIST_TIMEOUT, self.containers()).await.ok()?.ok()?;

        // The time that the list took shows how busy the host is.
        let inspection_timeout = INSPECTION_TIMEOUT_MIN + (clock::now() - began) * 4;
        let container = self
            .find_locked(containers, tenancies, inspection_timeout)
            .await?;
        start.name = container.name().map(str::to_owned);
        tenant_of(start.container.insert(container))
    }

    /// Returns the only container whose inspection blocks, if it is being started and has had an address.
    async fn find_locked(
        &self,
        mut candidates: Vec<ListEntry>,
        tenancies: &[Tenancy],
        inspection_timeout: Duration,
    ) -> Option<ListEntry> {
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

        let inspect = |id: String| async move { self.docker.describe(&id).await.map(|_| id) };
        let ids = Vec::from_iter(candidates.iter().map(|container| container.id.clone()));
        let mut inspections = FuturesUnordered::from_iter(ids.into_iter().map(inspect));

        let mut returning = candidates;
        returning.retain(|container| is_returning(container, tenancies));
        while inspections.len() > 1 && !returning.is_empty() {
            let unlocked = match timeout(inspection_timeout, inspections.next())
                .await
                .ok()??
            {
                Ok(id) | Err(DockerError::NoSuchContainer(id)) => id,
                Err(_) => return None,
            };
            returning.retain(|container| container.id != unlocked);
        }
        returning.pop()
    }

    /// Records which subnets of these networks have only one container, whether it runs or not. Returns how many containers
    /// each network has, by its id.
    pub(crate) async fn note_sole_members(&self, networks: &[Network]) -> BTreeMap<String, usize> {
        let Ok(containers) = self.containers().await else {
            return BTreeMap::new();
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
        if let Some(store) = self
            .store
            .get()
            .filter(|_| sole_members != self.sole_members())
        {
            store.put_eventually(SOLE_MEMBERS, &sole_members);
        }

        let count = |network: &Network| {
            let is_member =
                |container: &&ListEntry| container.networks().any(|name| name == network.name);
            (
                network.id.clone(),
                containers.iter().filter(is_member).count(),
            )
        };
        networks.iter().map(count).collect()
    }

    fn sole_members(&self) -> SoleMembers {
        let stored = self
            .store
            .get()
            .and_then(|store| store.get(SOLE_MEMBERS).ok()?);
        stored.unwrap_or_default()
    }
}

/// Returns whether a container is stopped, and has had an address.
fn is_returning(container: &ListEntry, tenancies: &[Tenancy]) -> bool {
    let had_address = |tenant: Tenant| tenancies.iter().any(|known| known.tenant.matches(&tenant));
    container.is_stopped() && tenant_of(container).is_some_and(had_address)
}

fn tenant_of(container: &ListEntry) -> Option<Tenant> {
    let name = container.name()?;
    Some(tenant(name, &container.id, container.labels.as_ref()))
}
