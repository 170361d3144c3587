//! The entry points of the endpoint service for sandboxes and for the host's own addresses.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::sync::Arc;

use dns_server::Dns;
use host::{EndpointId, Placement, display_name};
use ipam::{Ask, Refusal, WaitPolicy};
use linux::netlink::Netlink;
use platform::store::Store;
use platform::task::{self, Task, Tasks};
use policy::containers::{Keys, Options};
use wire::Cidr;

use super::addresses::{AddressError, Wanted};
use super::admission::Gate;
use super::expiry;
use super::gc::GarbageCollector;
use super::gc_handle::GcHandle;
use super::macs::GivenMacs;
use super::networks::NamedNetworks;
use super::operation::Operation;
use super::published;
use super::recognition::tenant_of;
use super::refresh::{Refresh, interface_of};
use super::request::{Endpoint, EndpointResult, Request, Sandbox, Target};
use super::restore::{Adopted, Restorer};
use super::runtime::{ContainerSource, OwnNames, RuntimeError, Runtimes};
use super::sandbox::{self, OpenSandbox, TargetError};
use super::steps::Steps;
use super::table::Changes;
use super::worker::Workers;
use crate::cluster::driver::Handle;
use crate::host::{Exposure, Families, HostError, HostHandle};

/// The most addresses that one request may name, and that get DNS names for one interface at a start.
pub(crate) const ADDRESSES_MAX: usize = 256;
/// How often `add` starts again because another request attached the same namespace meanwhile.
const RETRIES_MAX: usize = 3;

/// The endpoint service; cheap to clone.
#[derive(Clone)]
pub struct Endpoints {
    pub(super) steps: Steps,
    pub(super) workers: Workers,
    pub(super) runtimes: Runtimes,
}

/// Why an endpoint was not added or deleted.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error(transparent)]
    Address(#[from] AddressError),
}

impl EndpointError {
    /// Returns whether the request failed because the container has exited.
    pub fn has_ended(&self) -> bool {
        match self {
            Self::Address(AddressError::Cancelled) => true,
            Self::Address(AddressError::Host(error)) => error.is_death(),
            Self::Address(_) => false,
            Self::Target(error) => matches!(
                error,
                TargetError::NotRunning(_) | TargetError::Runtime(RuntimeError::NotFound(_))
            ),
        }
    }

    /// Returns whether the cause lies with the requested addresses, and not with the container.
    pub const fn is_about_addresses(&self) -> bool {
        matches!(self, Self::Address(_))
    }
}

/// The endpoint that a target means, whether or not it exists.
pub(crate) struct Resolved {
    pub(crate) id: EndpointId,
    /// The process by which its namespace was found.
    pub(crate) pid: Option<u32>,
    /// The addresses on its interface.
    pub(crate) addresses: Vec<Cidr>,
}

impl Endpoints {
    /// Creates the service. Pass the collector to [`restore`](Self::restore) before the first request.
    pub(crate) fn new(
        driver: Handle,
        host: HostHandle,
        runtimes: Vec<Arc<dyn ContainerSource>>,
        gate: Gate,
        dns: Option<Dns>,
        store: Arc<Store>,
        tasks: &Tasks,
    ) -> (Self, GarbageCollector) {
        let (gc, reports) = GcHandle::new();
        let plugged = host.plugged();
        let steps = Steps::new(driver, host, (dns.is_some(), dns), store, gc, gate);
        let workers = Workers::new(steps.clone(), tasks.clone());
        let collector = GarbageCollector {
            steps: steps.clone(),
            workers: workers.clone(),
            plugged,
            reports,
        };
        let service = Self {
            steps,
            workers,
            runtimes: Runtimes(runtimes.into()),
        };
        (service, collector)
    }

    /// Claims the addresses in use, releases those of ended owners, rebuilds the table and the names, and starts the collector.
    /// Names without an endpoint are kept if `keeps_extern_names` is true.
    pub(crate) async fn restore(
        &self,
        collector: GarbageCollector,
        store: &Store,
        keeps_extern_names: bool,
        tasks: &Tasks,
    ) -> Vec<Task> {
        let restorer = Restorer {
            allocator: self.steps.allocator.clone(),
            host: self.steps.host.clone(),
            veths: self.steps.veths.clone(),
            runtimes: self.runtimes.clone(),
            records: self.steps.records.clone(),
            table: self.steps.table.clone(),
        };
        let mut running = Vec::new();
        let adopted = match restorer.adopt(store).await {
            Ok((claims, adopted)) => {
                running.push(restorer.claim(claims, tasks).await);
                adopted
            }
            Err(error) => {
                tracing::warn!(%error, "cannot claim the addresses of existing containers");
                Adopted::default()
            }
        };

        running.push(
            collector
                .start(&adopted.present, &self.runtimes, tasks)
                .await,
        );

        let living = self.rebuild_table(&adopted).await;
        running.extend(self.steps.networks.start(tasks).await);
        running.push(tasks.spawn("MAC addresses", self.macs().keep_published()));
        self.steps.publish_ipv6_addresses().await;
        self.restore_names((&living, &adopted), store, keeps_extern_names)
            .await;

        let inherited = self.clone().delete_inherited_pairs().await;
        running.push(tasks.spawn("unused interfaces", inherited));
        let following = self.steps.table.clone().follow(self.steps.host.plugged());
        running.push(tasks.spawn("endpoint table", following));
        let scanning = expiry::keep_scanning(self.steps.clone(), self.workers.clone());
        running.push(tasks.keep("expiry of endpoints", scanning));
        running.push(tasks.spawn("allocated addresses", self.clone().publish_allocated()));
        running.push(tasks.spawn("published ports", self.steps.clone().keep_ports_published()));
        running.push(tasks.spawn(
            "scopes of endpoints",
            Arc::clone(&self.steps.scopes).keep_current(),
        ));
        running.push(tasks.spawn(
            "unused networks",
            self.clone().keep_leaving_unused_networks(),
        ));
        running.push(tasks.spawn(
            "IPv6 names",
            self.steps.clone().keep_publishing_ipv6_addresses(),
        ));
        running
    }

    /// Returns the networks that span hosts by their names.
    pub const fn networks(&self) -> &NamedNetworks {
        &self.steps.networks
    }

    /// Returns the MAC addresses that users have given to containers.
    pub(crate) fn macs(&self) -> Arc<GivenMacs> {
        Arc::clone(&self.steps.macs)
    }

    /// Returns the address families that are configured, and those that are available.
    pub const fn families(&self) -> &Families {
        &self.steps.host.families
    }

    /// Brings the names of a running container's default interface up to date. If it `has_started` just now, the
    /// addresses of its previous run also lose the names that were added with `dns-add`.
    pub async fn refresh(&self, container: &str, pid: u32, names: OwnNames, has_started: bool) {
        let refresh = Refresh {
            container: container.to_owned(),
            pid,
            names,
            has_started,
        };

        // The interface may have been attached under the id of its namespace.
        let found = interface_of(refresh.pid).await.ok().flatten();
        let mut owners = BTreeSet::from_iter(found.map(|found| found.owner));
        owners.retain(|id| id.managed().is_none());
        let container = EndpointId::Container(refresh.container.clone());
        if !self.steps.table.configured(&container).is_empty() {
            owners.insert(container);
        }

        for id in owners {
            let operation = Operation::RefreshNames(refresh.clone());
            if let Err(error) = self.run(&id, operation).await {
                tracing::debug!(%id, %error, "cannot refresh DNS names");
            }
        }
    }

    /// Returns whether a process has the placeholder interface of an attachment that waited for its address.
    pub async fn has_placeholder(&self, container: &str, pid: u32) -> bool {
        let id = EndpointId::Container(container.to_owned());
        self.steps.table.configured(&id).is_empty()
            && matches!(interface_of(pid).await, Ok(Some(found)) if found.addresses.is_empty())
    }

    /// Asks a container's runtime to rewrite its `/etc/hosts`, with further `NAME:ADDRESS` entries.
    pub(crate) async fn write_hosts(
        &self,
        target: &Target,
        entries: Vec<String>,
    ) -> Result<(), TargetError> {
        let addresses = self.resolve(target).await?.addresses.into_iter();
        let addresses = addresses
            .filter_map(|cidr| Some(cidr.ipv4()?.address()))
            .collect();

        if let Some(container) = &target.container
            && let Some(runtime) = self
                .runtimes
                .0
                .iter()
                .find(|runtime| runtime.name() == container.runtime)
        {
            runtime
                .write_hosts(&container.id, addresses, entries)
                .await?;
        }
        Ok(())
    }

    /// Gives a sandbox an interface with addresses and names. On failure, or if the caller goes away while an address is
    /// awaited, nothing new remains. Repeating a request changes nothing.
    pub async fn add(
        &self,
        target: &Target,
        mut request: Request,
    ) -> Result<EndpointResult, EndpointError> {
        // A pod's name says nothing about its next run, and `weft attach` keeps the order of Weave Net.
        if request
            .record
            .as_ref()
            .is_some_and(|record| record.pod.is_none())
        {
            request.tenant = tenant_of(target, &request);
        }

        let given = std::mem::replace(&mut request.confinement, target.confinement.clone());
        request.confinement.keys.extend(given.keys);
        request.confinement.ports.extend(given.ports);
        self.check_policy(&request.confinement.keys)?;
        if !self.enforces_policy() {
            published::record_ports(target, &mut request)?;
        }

        // A virtual machine that migrates has one MAC address in two pods.
        let is_pod = request
            .record
            .as_ref()
            .is_some_and(|record| record.pod.is_some());
        let mac = request.mac.filter(|_| !is_pod);

        let mut retries = 0..RETRIES_MAX;
        loop {
            let sandbox = self.enter(target).await?;
            let id = sandbox.tag.id();
            if let Some(mac) = mac {
                self.steps.macs.check(&id, mac).await?;
            }
            let attach = Operation::Attach(Arc::clone(&sandbox), request.clone());
            let result = self.workers.run(&id, attach).await;
            if let (Some(mac), Ok(_)) = (mac, &result) {
                self.steps.macs.add(&id, mac);
            }

            let may_succeed_now = match &result {
                Err(AddressError::Host(error)) => error.is_taken(),
                Err(AddressError::Refused(Refusal::OwnedHere { holder, .. })) => {
                    self.wait_for_end(&EndpointId::parse(holder)).await
                }
                _ => false,
            };
            if !may_succeed_now || retries.next().is_none() {
                return Ok(self.name_the_owner(result).await?);
            }
        }
    }

    /// Checks the options of network policy for a container.
    pub fn check_policy(&self, keys: &Keys) -> Result<Options, AddressError> {
        self.steps.gate.check(keys)
    }

    /// Returns whether the options of network policy are enforced.
    pub fn enforces_policy(&self) -> bool {
        self.steps.gate.for_containers().is_some()
    }

    /// Allocates addresses for a later [`add`](Self::add). Until then the interface exists but is down. A container
    /// gets the addresses that it had under the same name, if they are free.
    pub async fn reserve(
        &self,
        target: &Target,
        addresses: Vec<Wanted>,
        wait: WaitPolicy,
    ) -> Result<EndpointResult, EndpointError> {
        let sandbox = self.enter(target).await?;
        let id = sandbox.tag.id();
        let mut request = Request::new(addresses, wait);
        request.tenant = tenant_of(target, &request);
        Ok(self.run(&id, Operation::Reserve(sandbox, request)).await?)
    }

    /// Claims addresses for a target without putting them on an interface.
    pub(crate) async fn claim(
        &self,
        target: &Target,
        addresses: Vec<Wanted>,
        wait: WaitPolicy,
    ) -> Result<EndpointResult, EndpointError> {
        let sandbox = self.enter(target).await?;
        let claim = Operation::Claim {
            request: Request::new(addresses, wait),
            // Nothing would notice the end of a bare namespace without an interface.
            ends_with_owner: sandbox.is_attached || sandbox.tag.is_container(),
        };
        Ok(self.run(&sandbox.tag.id(), claim).await?)
    }

    /// Removes addresses with their names, and the interface with the last one. It never waits for other peers.
    pub(crate) async fn delete(
        &self,
        target: &Target,
        addresses: Vec<Wanted>,
    ) -> Result<EndpointResult, EndpointError> {
        let sandbox = self.enter(target).await?;
        let id = sandbox.tag.id();
        Ok(self.run(&id, Operation::Detach(sandbox, addresses)).await?)
    }

    /// Gives the host itself masqueraded addresses and names, on the bridge. An address that it has already stays open to the same machines.
    pub async fn expose(&self, request: Request) -> Result<EndpointResult, AddressError> {
        let exposure = Exposure {
            masquerade: true,
            is_open: None,
        };
        self.expose_as(request, exposure).await
    }

    /// Like [`expose`](Self::expose), as an operator has asked for it.
    pub(crate) async fn expose_as(
        &self,
        request: Request,
        exposure: Exposure,
    ) -> Result<EndpointResult, AddressError> {
        self.run(&EndpointId::Bridge, Operation::Expose { request, exposure })
            .await
    }

    /// Puts an address that the caller has allocated on the bridge. Returns it with the prefix length that it has there.
    pub(crate) async fn expose_allocated(
        &self,
        cidr: Cidr,
        exposure: Exposure,
    ) -> Result<Cidr, HostError> {
        let exposed = self.steps.host.call(move |host| {
            host.expose(cidr, exposure)?;
            let mut addresses = host.exposed().into_iter();
            Ok(addresses
                .find(|known| known.address() == cidr.address())
                .unwrap_or(cidr))
        });
        let exposed = exposed.await?;
        let cidr = exposed.ipv4();
        self.steps
            .table
            .assign(&EndpointId::Bridge, cidr.as_slice(), Placement::Interface);
        Ok(exposed)
    }

    /// Makes another bridge part of the network. Weft does not manage the addresses behind it.
    pub(crate) async fn attach_bridge(&self, bridge: String) -> Result<(), HostError> {
        self.steps
            .host
            .call(move |host| host.attach_bridge(&bridge))
            .await
    }

    /// Removes addresses of the host with their names. It never waits for other peers.
    pub(crate) async fn hide(
        &self,
        addresses: Vec<Wanted>,
    ) -> Result<EndpointResult, AddressError> {
        self.run(&EndpointId::Bridge, Operation::Hide(addresses))
            .await
    }

    /// Releases one address of an owner, or all, in the allocator, regardless of what is on its interface.
    pub(crate) async fn forget(
        &self,
        id: &EndpointId,
        address: Option<Ipv4Addr>,
    ) -> Result<(), AddressError> {
        self.run(id, Operation::Release(address)).await.map(drop)
    }

    /// Sends a request straight to the allocator. Dropping the future cancels it.
    pub(crate) async fn ask<Q: Ask>(&self, request: Q) -> Result<Q::Answer, AddressError> {
        self.name_the_owner(self.steps.allocator.ask(request).await)
            .await
    }

    /// Returns whether address allocation is on.
    pub(crate) async fn is_allocating(&self) -> Result<bool, AddressError> {
        Ok(self.steps.allocator.holdings().await?.is_some())
    }

    /// Lists the endpoints that have an interface.
    pub(crate) async fn list(&self) -> Result<Vec<Endpoint>, HostError> {
        self.steps.table.list(None).await
    }

    /// Lists at most `count_max` of the network namespaces that were attached without a container runtime.
    pub(crate) fn namespaces(&self, count_max: usize) -> Vec<api::v1::overview::Namespace> {
        self.steps.table.read(|table| {
            let bare = table.entries().filter(|entry| entry.id.runtime().is_none());
            let described = bare.filter_map(|entry| {
                let first = Vec::from_iter(
                    entry
                        .addresses
                        .first()
                        .and_then(|assigned| assigned.cidr.ipv4()),
                );
                let both = self.families().configured.addresses(&first).into_iter();
                let mut derived = both.filter(Cidr::is_ipv6).map(|cidr| cidr.address());
                Some(api::v1::overview::Namespace {
                    name: display_name(entry.tag()?),
                    id: entry.id.to_string(),
                    address: entry
                        .addresses
                        .first()
                        .map(|assigned| assigned.cidr.address()),
                    ipv6_address: derived.find(|address| entry.has_on_interface(*address)),
                })
            });
            described.take(count_max).collect()
        })
    }

    /// Lists the interfaces of one endpoint.
    pub(crate) async fn inspect(&self, id: EndpointId) -> Result<Vec<Endpoint>, HostError> {
        self.steps.table.list(Some(id)).await
    }

    /// Returns the MAC address of the bridge, if that exists, and the host's addresses on it.
    pub async fn bridge(&self) -> Result<(Option<String>, Vec<Cidr>), HostError> {
        self.steps
            .host
            .call(|host| Ok((host.bridge_mac()?, host.addresses())))
            .await
    }

    /// Subscribes to the changes from now on. A subscriber that falls behind is told so, and must list again.
    pub(crate) fn subscribe(&self) -> Changes {
        self.steps.table.subscribe()
    }

    /// Returns a receiver that changes after each pass of the host reconciler, and so after any link of the host has changed.
    pub(crate) fn host_passes(&self) -> tokio::sync::watch::Receiver<BTreeSet<EndpointId>> {
        self.steps.host.plugged()
    }

    /// Returns the IPv4 addresses on the bridge and on attached interfaces, each with whether Weft assigned it. They can
    /// lag behind the kernel by a reconcile pass.
    pub(crate) fn addresses_in_use(&self) -> std::collections::BTreeMap<Ipv4Addr, bool> {
        self.steps.table.addresses_in_use()
    }

    /// Returns a copy of the table.
    #[cfg(test)]
    pub(crate) fn table(&self) -> host::EndpointTable {
        self.steps.table.read(Clone::clone)
    }

    /// Returns the handle through which runtimes report the liveness of their containers.
    pub fn gc(&self) -> GcHandle {
        self.steps.gc.clone()
    }

    /// Asks the runtimes for their containers that do not run.
    pub(crate) async fn inactive_containers(&self) -> Vec<api::v1::containers::InactiveContainer> {
        self.runtimes.inactive().await
    }

    /// Asks the runtimes where a running container is. The target has the default interface.
    pub async fn locate(&self, container: &str) -> Result<Target, TargetError> {
        let found = self.runtimes.inspect(container).await?;
        let pid = found
            .pid
            .ok_or_else(|| TargetError::NotRunning(container.to_owned()))?;
        if !found.is_visible {
            return Err(TargetError::NotVisible {
                container: found.name,
                pid,
            });
        }
        Ok(Target {
            container: Some(found.container()),
            names: Some(found.names),
            enables_ipv6: found.enables_ipv6,
            confinement: found.confinement,

            ..Target::bare(Sandbox::Process(pid))
        })
    }

    /// Returns the endpoint that a target means.
    pub(crate) async fn resolve(&self, target: &Target) -> Result<Resolved, TargetError> {
        let sandbox = self.enter(target).await?;
        let veths = self.steps.veths.clone();
        let resolve = move || Resolved {
            id: sandbox.tag.id(),
            pid: sandbox.pid,
            addresses: veths.addresses(&sandbox),
        };
        Ok(task::run_blocking(resolve).await)
    }

    /// Returns the host's id for a namespace, for comparison with [`Endpoint::netns_id`]. One without an interface may have none.
    pub(crate) async fn netns_id(sandbox: Sandbox) -> Result<Option<i32>, HostError> {
        task::run_blocking(move || {
            let netns = sandbox::open(&sandbox)?;
            Ok(Netlink::open()?.netns_id(netns.as_fd())?)
        })
        .await
    }

    /// Returns the name of a container, if a runtime knows it.
    pub(crate) async fn name_of(&self, container: &str) -> Option<String> {
        let found = self.runtimes.inspect(container).await;
        found.ok().map(|found| found.name)
    }

    /// Returns whether the runtimes say that a container does not run.
    pub(crate) async fn has_ended(&self, container: &str) -> bool {
        match self.runtimes.inspect(container).await {
            Ok(found) => found.pid.is_none(),
            Err(RuntimeError::NotFound(_)) => true,
            Err(error) => {
                tracing::debug!(container, %error, "cannot inspect the container");
                false
            }
        }
    }

    /// Opens the network namespace of a target on a blocking thread.
    async fn enter(&self, target: &Target) -> Result<Arc<OpenSandbox>, TargetError> {
        let target = target.clone();
        let veths = self.steps.veths.clone();
        task::run_blocking(move || OpenSandbox::enter(target, &veths).map(Arc::new)).await
    }

    /// Runs an operation on an endpoint's worker.
    pub(super) async fn run(
        &self,
        id: &EndpointId,
        operation: Operation,
    ) -> Result<EndpointResult, AddressError> {
        self.name_the_owner(self.workers.run(id, operation).await)
            .await
    }

    /// Replaces the id in an "already owned" refusal by the name that the user knows.
    async fn name_the_owner<T>(&self, result: Result<T, AddressError>) -> Result<T, AddressError> {
        let Err(AddressError::Refused(Refusal::OwnedHere { cidr, holder })) = result else {
            return result;
        };

        self.steps.table.catch_up().await;
        let entry = self.steps.table.get(&EndpointId::parse(&holder));
        let tag = entry.as_ref().and_then(|entry| entry.tag());
        let holder = tag.map_or(holder, display_name);
        Err(Refusal::OwnedHere { cidr, holder }.into())
    }
}
