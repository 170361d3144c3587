//! The entry points of the endpoint service for sandboxes and for the host's own addresses.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use host::{EndpointId, IfaliasTag, Job};
use ipam::{Ask, Refusal, WaitPolicy};
use linux::netns::Identity;
use tokio::sync::broadcast;
use wire::Cidr;

use super::addresses::{AddressError, Owner, Wanted};
use super::admission::Admission;
use super::changes::Change;
use super::expiry;
use super::gc::{GarbageCollector, RUNTIME_TIMEOUT};
use super::gc_handle::GcHandle;
use super::names::{Adding, Names};
use super::pairs::{PairUsers, user_of};
use super::refresh::{Refresh, interface_of};
use super::request::{Endpoint, EndpointResult, Request, Sandbox, Target};
use super::restore::Restorer;
use super::runtime::{Runtime, RuntimeError, Runtimes};
use super::sandbox::{self, OpenSandbox, TargetError};
use super::steps::{Place, Spec, Steps};
use super::veth;
use super::worker::Workers;
use crate::base::store::Store;
use crate::base::task::{self, Task, Tasks};
use crate::cluster::driver::Handle;
use crate::dns::Dns;
use crate::host::{HostError, HostHandle};

/// The most addresses that one request may name, and that get DNS names for one interface at a start.
pub(crate) const ADDRESSES_MAX: usize = 256;
/// How often `add` starts again because another request attached the same namespace meanwhile.
const RETRIES_MAX: usize = 3;

/// The endpoint service; cheap to clone.
#[derive(Clone)]
pub(crate) struct Endpoints {
    pub(super) steps: Steps,
    pub(super) workers: Workers,
    pub(super) pair_users: PairUsers,
    pub(super) admission: Option<Arc<dyn Admission>>,
    runtimes: Runtimes,
    gc: GcHandle,
}

/// Why an endpoint was not added or deleted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EndpointError {
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("{prefix}: {0}", prefix = api::v1::policy::NOT_ADMITTED)]
    NotAdmitted(String),
}

/// The endpoint that a target means, whether or not it exists.
pub(crate) struct Resolved {
    pub(crate) id: String,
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
        runtimes: Vec<Arc<dyn Runtime>>,
        admission: Option<Arc<dyn Admission>>,
        dns: Option<Dns>,
        store: Arc<Store>,
        tasks: &Tasks,
    ) -> (Self, GarbageCollector) {
        let (gc, reports) = GcHandle::new();
        let plugged = host.plugged();
        let names = Names::new(driver, dns.is_some(), Arc::clone(&store));
        let steps = Steps::new(host, names, dns, store, gc.clone());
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
            pair_users: PairUsers::default(),
            admission,
            runtimes: Runtimes(runtimes.into()),
            gc,
        };
        (service, collector)
    }

    /// Claims the addresses in use, releases those of ended owners, registers the names again, and starts the collector.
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
        };
        let mut kept = Vec::new();
        let present = match restorer.adopt(store).await {
            Ok((claims, present)) => {
                kept.push(restorer.claim(claims, tasks).await);
                present
            }
            Err(error) => {
                tracing::warn!(%error, "cannot claim the addresses of existing containers");
                BTreeSet::new()
            }
        };
        kept.push(collector.start(&present, &self.runtimes, tasks).await);
        self.restore_names(store, keeps_extern_names).await;
        let scanning = expiry::keep_scanning(self.steps.clone(), self.workers.clone());
        kept.push(tasks.keep("expiry of endpoints", scanning));
        kept.push(tasks.spawn("allocated addresses", self.clone().publish_allocated()));
        kept
    }

    /// Registers the host names and stored names of the existing endpoints (docs/protocol/dns.md 4).
    async fn restore_names(&self, store: &Store, keeps_extern: bool) {
        let mut present = BTreeSet::new();
        let mut record = |id: &str, cidrs: Vec<Cidr>| {
            let addresses = cidrs
                .into_iter()
                .filter_map(|cidr| Some(cidr.ipv4()?.address()));
            let addresses: Vec<Ipv4Addr> = addresses.take(ADDRESSES_MAX).collect();
            present.extend(addresses.iter().map(|address| (id.to_owned(), *address)));
            self.steps.changes.add(id, &addresses);
            addresses
        };
        let exposed = self.steps.host.call(|host| Ok(host.exposed())).await;
        record(&EndpointId::Bridge.to_string(), exposed.unwrap_or_default());
        for holding in self
            .steps
            .allocator
            .holdings()
            .await
            .ok()
            .flatten()
            .unwrap_or_default()
        {
            // These may have no interface, or a namespace that `list` cannot find.
            if matches!(EndpointId::parse(&holding.ident), EndpointId::Managed(_)) {
                record(
                    &holding.ident,
                    holding.cidrs.into_iter().map(Cidr::from).collect(),
                );
            }
        }
        let (mut of_pairs, mut is_responsive) = (Vec::new(), true);
        for endpoint in self.list().await.unwrap_or_default() {
            let addresses = record(endpoint.tag.ident(), endpoint.addresses.clone());
            if let Some(container) = user_of(&endpoint.tag) {
                of_pairs.extend(
                    addresses
                        .iter()
                        .map(|address| (container.to_owned(), *address)),
                );
            }
            if let Some(warning) = self
                .restore_own_names(&endpoint, &addresses, &mut is_responsive)
                .await
            {
                tracing::warn!(ident = endpoint.tag.ident(), "{warning}");
            }
        }
        present.extend(of_pairs);
        self.steps
            .names
            .restore(store, &present, keeps_extern)
            .await;
    }

    /// Registers an endpoint's own names: those that its runtime reports, or else its host name. After one timeout, the
    /// runtimes are not asked again.
    async fn restore_own_names(
        &self,
        endpoint: &Endpoint,
        addresses: &[Ipv4Addr],
        is_responsive: &mut bool,
    ) -> Option<String> {
        let (tag, names) = (&endpoint.tag, &self.steps.names);
        let id = user_of(tag).unwrap_or_else(|| tag.ident());
        // The runtime reports the names of a pair later; only a suspension has to precede the stored names.
        let is_named_later = matches!(
            EndpointId::parse(tag.ident()),
            EndpointId::Libnetwork(_) | EndpointId::Managed(_)
        );
        let addresses = if is_named_later { &[] } else { addresses };
        if tag.is_container() && *is_responsive {
            match tokio::time::timeout(RUNTIME_TIMEOUT, self.runtimes.inspect(id)).await {
                Ok(Ok(found)) => {
                    return names.assign(id, addresses, &found.names, Adding::All).await;
                }
                Ok(Err(error)) => tracing::debug!(id, %error, "cannot inspect the container"),
                Err(_) => *is_responsive = false,
            }
        }
        names
            .add_hostname(id, endpoint.pid.filter(|_| !is_named_later)?, addresses)
            .await
    }

    /// Brings the names of a running container's default interface up to date.
    pub(crate) async fn refresh(&self, container: &str, refresh: Refresh) {
        // The interface may have been attached under the id of its namespace.
        let found = interface_of(refresh.pid).await.ok().flatten();
        let mut owners = BTreeSet::from_iter(found.map(|found| found.owner));
        owners.retain(|id| !matches!(EndpointId::parse(id), EndpointId::Managed(_)));
        if !self.steps.changes.addresses(container).is_empty() {
            owners.insert(container.to_owned());
        }
        for id in owners {
            let spec = Spec {
                owner: Owner::new(&id, true),
                request: Request::new(Vec::new(), WaitPolicy::Forever),
                place: Place::Names(refresh.clone()),
            };
            if let Err(error) = self.join(spec).await {
                tracing::debug!(id, %error, "cannot refresh DNS names");
            }
        }
    }

    /// Returns whether a process has the placeholder interface of an attachment that waited for its address.
    pub(crate) async fn has_placeholder(&self, container: &str, pid: u32) -> bool {
        self.steps.changes.addresses(container).is_empty()
            && matches!(interface_of(pid).await, Ok(Some(found)) if found.addresses.is_empty())
    }

    /// Has a container's runtime rewrite its `/etc/hosts`, with further `NAME:ADDRESS` entries.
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
                .find(|it| it.name() == container.runtime)
        {
            runtime
                .write_hosts(&container.id, addresses, entries)
                .await?;
        }
        Ok(())
    }

    /// Gives a sandbox an interface with addresses and names. On failure, or if the caller goes away while an address is
    /// awaited, nothing new remains. Repeating a request changes nothing.
    pub(crate) async fn add(
        &self,
        target: &Target,
        request: Request,
    ) -> Result<EndpointResult, EndpointError> {
        let mut retries = 0..RETRIES_MAX;
        loop {
            let sandbox = self.enter(target).await?;
            let id = sandbox.tag.ident().to_owned();
            let spec = Spec {
                owner: Owner::new(&id, true),
                request: request.clone(),
                place: Place::Sandbox(sandbox),
            };
            match self.join(spec).await {
                Err(AddressError::Host(error)) if error.is_taken() && retries.next().is_some() => {}
                result => {
                    let (added, pod) = (result?, request.record.and_then(|record| record.pod));
                    return self.admit(&id, pod.as_ref(), &added).await.map(|()| added);
                }
            }
        }
    }

    /// Allocates addresses for a later [`add`](Self::add). Until then the interface exists but is down.
    pub(crate) async fn reserve(
        &self,
        target: &Target,
        addresses: Vec<Wanted>,
        wait: WaitPolicy,
    ) -> Result<EndpointResult, EndpointError> {
        let sandbox = self.enter(target).await?;
        let owner = Owner::new(sandbox.tag.ident(), true);
        let spec = Spec {
            owner,
            request: Request::new(addresses, wait),
            place: Place::Reserved(sandbox),
        };
        Ok(self.join(spec).await?)
    }

    /// Claims addresses for a target without putting them on an interface.
    pub(crate) async fn claim(
        &self,
        target: &Target,
        addresses: Vec<Wanted>,
        wait: WaitPolicy,
    ) -> Result<EndpointResult, EndpointError> {
        let sandbox = self.enter(target).await?;
        // Nothing would notice the end of a bare namespace without an interface.
        let owner = Owner::new(
            sandbox.tag.ident(),
            sandbox.is_attached || sandbox.tag.is_container(),
        );
        let spec = Spec {
            owner,
            request: Request::new(addresses, wait),
            place: Place::Nowhere,
        };
        Ok(self.join(spec).await?)
    }

    /// Removes addresses with their names, and the interface with the last one. It never waits for other peers.
    pub(crate) async fn delete(
        &self,
        target: &Target,
        addresses: Vec<Wanted>,
    ) -> Result<EndpointResult, EndpointError> {
        let sandbox = self.enter(target).await?;
        let owner = Owner::new(sandbox.tag.ident(), true);
        Ok(self
            .leave(owner, addresses, Place::Sandbox(sandbox))
            .await?)
    }

    /// Gives the host itself addresses and names, on the bridge.
    pub(crate) async fn expose(
        &self,
        request: Request,
        masquerade: bool,
    ) -> Result<EndpointResult, AddressError> {
        let owner = Owner::new(&EndpointId::Bridge, false);
        self.join(Spec {
            owner,
            request,
            place: Place::Bridge { masquerade },
        })
        .await
    }

    /// Puts an address that the caller has allocated on the bridge. Returns it with the prefix length that it has there.
    pub(crate) async fn expose_allocated(
        &self,
        cidr: Cidr,
        masquerade: bool,
    ) -> Result<Cidr, HostError> {
        let exposed = self.steps.host.call(move |host| {
            host.expose(cidr, masquerade)?;
            let mut all = host.exposed().into_iter();
            Ok(all
                .find(|had| had.address() == cidr.address())
                .unwrap_or(cidr))
        });
        let exposed = exposed.await?;
        let address = cidr.ipv4().map(|cidr| cidr.address());
        self.steps
            .changes
            .add(&EndpointId::Bridge.to_string(), address.as_slice());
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
        let owner = Owner::new(&EndpointId::Bridge, false);
        self.leave(owner, addresses, Place::Bridge { masquerade: false })
            .await
    }

    /// Has the allocator release one address of an owner, or all, whatever its interface has.
    pub(crate) async fn forget(
        &self,
        id: &str,
        address: Option<Ipv4Addr>,
    ) -> Result<(), AddressError> {
        let result = self
            .leave(Owner::new(id, false), Vec::new(), Place::List(address))
            .await;
        name_the_owner(result).await.map(drop)
    }

    /// Sends a request straight to the allocator. Dropping the future cancels it.
    pub(crate) async fn ask<Q: Ask>(&self, request: Q) -> Result<Q::Answer, AddressError> {
        name_the_owner(self.steps.allocator.ask(request).await).await
    }

    /// Returns whether address allocation is on.
    pub(crate) async fn is_allocating(&self) -> Result<bool, AddressError> {
        Ok(self.steps.allocator.holdings().await?.is_some())
    }

    /// Lists the endpoints that have an interface.
    pub(crate) async fn list(&self) -> Result<Vec<Endpoint>, HostError> {
        let veths = self.steps.veths.clone();
        task::aside(move || veths.found()).await
    }

    /// Returns the MAC address of the bridge, if that exists, and the host's addresses on it.
    pub(crate) async fn bridge(&self) -> Result<(Option<String>, Vec<Cidr>), HostError> {
        self.steps
            .host
            .call(|host| Ok((host.bridge_mac()?, host.exposed())))
            .await
    }

    /// Subscribes to the changes from now on. A subscriber that falls behind is told so, and must list again.
    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Change> {
        self.steps.changes.subscribe()
    }

    /// Returns the handle through which runtimes report the liveness of their containers.
    pub(crate) fn gc(&self) -> GcHandle {
        self.gc.clone()
    }

    /// Asks the runtimes where a running container is. The target has the default interface.
    pub(crate) async fn locate(&self, container: &str) -> Result<Target, TargetError> {
        let found = self.runtimes.inspect(container).await?;
        let pid = found
            .pid
            .ok_or_else(|| TargetError::NotRunning(container.to_owned()))?;
        if !found.is_visible {
            return Err(TargetError::NotVisible {
                container: found.container.name,
                pid,
            });
        }
        Ok(Target {
            names: Some(found.names),
            container: Some(found.container),
            ..Target::bare(Sandbox::Process(pid))
        })
    }

    /// Returns the endpoint that a target means.
    pub(crate) async fn resolve(&self, target: &Target) -> Result<Resolved, TargetError> {
        let (sandbox, veths) = (self.enter(target).await?, self.steps.veths.clone());
        let resolve = move || Resolved {
            id: sandbox.tag.ident().to_owned(),
            pid: sandbox.pid,
            addresses: veths.addresses(&sandbox),
        };
        Ok(task::aside(resolve).await)
    }

    /// Returns the identity of a namespace, for comparison with [`Endpoint::netns`].
    pub(crate) async fn identity(sandbox: Sandbox) -> Result<Identity, HostError> {
        task::aside(move || sandbox::open(&sandbox).map(|netns| netns.identity())).await
    }

    /// Returns the name of a container, if a runtime knows it.
    pub(crate) async fn name_of(&self, container: &str) -> Option<String> {
        let found = self.runtimes.inspect(container).await;
        found.ok().map(|found| found.container.name)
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

    async fn enter(&self, target: &Target) -> Result<Arc<OpenSandbox>, TargetError> {
        let (target, veths) = (target.clone(), self.steps.veths.clone());
        task::aside(move || OpenSandbox::enter(target, &veths).map(Arc::new)).await
    }

    pub(super) async fn join(&self, spec: Spec) -> Result<EndpointResult, AddressError> {
        let count = spec.request.addresses.len();
        name_the_owner(self.workers.run(Job::Join { count }, spec).await).await
    }

    async fn leave(
        &self,
        owner: Owner,
        addresses: Vec<Wanted>,
        place: Place,
    ) -> Result<EndpointResult, AddressError> {
        let request = Request::new(addresses, WaitPolicy::Short);
        self.workers
            .run(
                Job::Leave,
                Spec {
                    owner,
                    request,
                    place,
                },
            )
            .await
    }
}

/// Replaces the id in an "already owned" refusal by the name that the user knows.
async fn name_the_owner<T>(result: Result<T, AddressError>) -> Result<T, AddressError> {
    match result {
        Err(AddressError::Refused(Refusal::OwnedHere { cidr, holder })) => {
            let tags = task::aside(veth::tags).await.unwrap_or_default();
            let tag = tags.iter().find(|tag| tag.ident() == holder);
            let holder = tag.map_or_else(|| holder.clone(), display_name);
            Err(Refusal::OwnedHere { cidr, holder }.into())
        }
        other => other,
    }
}

/// Names a container by its id, and a bare namespace as the user gave it.
fn display_name(tag: &IfaliasTag) -> String {
    if EndpointId::parse(tag.ident()).runtime().is_some() {
        return tag.ident().to_owned();
    }
    let called = tag.called();
    let directories = ["/run/netns/", "/var/run/netns/"];
    let name = directories.iter().find_map(|dir| called.strip_prefix(dir));
    if called.starts_with("pid:") {
        called.to_owned()
    } else {
        format!("netns:{}", name.unwrap_or(called))
    }
}
