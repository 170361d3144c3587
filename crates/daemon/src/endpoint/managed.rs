//! Operations on the endpoints that a runtime addresses by their [`ManagedId`], as CNI's DEL, CHECK and GC do.

use std::collections::BTreeSet;
use std::net::IpAddr;

use api::v1::endpoint::Pod;
use host::{CNI, EndpointId, Job, ManagedId};
use ipam::WaitPolicy;
use linux::attachments::Attachment;
use linux::namespace_watch::Watched;
use linux::netlink::Route;
use wire::{Cidr, Ipv4Cidr};

use super::addresses::{AddressError, Owner};
use super::record::{Gateway, NamespaceRecord, Record};
use super::request::{Endpoint, EndpointResult, Request, Sandbox};
use super::routing::Routing;
use super::service::Endpoints;
use super::steps::{Place, Spec};
use super::{expiry, sandbox, veth};
use crate::base::task;
use crate::host::HostError;

/// The result of checking an endpoint.
pub(crate) struct Checked {
    /// The endpoint as the kernel has it, if it has an interface.
    pub(crate) endpoint: Option<Endpoint>,
    /// The addresses that are allocated to it.
    pub(crate) allocated: Vec<Ipv4Cidr>,
    /// What is not as it should be.
    pub(crate) problems: Vec<String>,
    /// All IPv4 routes in its namespace.
    pub(crate) routes: Vec<Route>,
    pub(crate) record: Record,
}

/// The result of a garbage collection.
#[derive(Default)]
pub(crate) struct Collected {
    pub(crate) deleted: Vec<ManagedId>,
    /// Not listed, but possibly in use.
    pub(crate) spared: Vec<ManagedId>,
    pub(crate) failed: Vec<(ManagedId, AddressError)>,
}

impl Endpoints {
    /// Adds an endpoint that has addresses and names but no interface of Weft's. It ends with the sandbox, if there is one
    /// that can be watched, and otherwise only when its runtime deletes it.
    pub(crate) async fn add_addresses(
        &self,
        id: &ManagedId,
        sandbox: Option<Sandbox>,
        mut request: Request,
    ) -> Result<EndpointResult, AddressError> {
        if let Some(sandbox) = sandbox {
            let watch = move || Ok::<_, HostError>(Watched::new(sandbox::open(&sandbox)?)?);
            match task::aside(watch).await {
                Ok(watched) => {
                    let record = request.record.get_or_insert_default();
                    record.namespace = Some(NamespaceRecord::new(watched));
                }
                Err(error) => {
                    tracing::warn!(%id, %error, "only its runtime can release this endpoint's addresses");
                }
            }
        }
        // Only the allocator would remember the endpoint.
        if !self.is_allocating().await? {
            return Err(AddressError::NotEnabled);
        }
        let owner = Owner::new(id, false);
        self.join(Spec {
            owner,
            request,
            place: Place::Nowhere,
        })
        .await
    }

    /// Lists the endpoints that are missing from [`list`](Self::list), with their addresses: the host itself, and those
    /// added by [`add_addresses`](Self::add_addresses).
    pub(crate) async fn list_without_interface(
        &self,
    ) -> Result<Vec<(String, Vec<Cidr>)>, AddressError> {
        let (_, exposed) = self.bridge().await?;
        let mut all = Vec::from_iter(
            (!exposed.is_empty()).then(|| (EndpointId::Bridge.to_string(), exposed)),
        );
        for holding in self.steps.allocator.holdings().await?.unwrap_or_default() {
            if !holding.is_container
                && matches!(EndpointId::parse(&holding.ident), EndpointId::Managed(_))
            {
                all.push((
                    holding.ident,
                    holding.cidrs.into_iter().map(Cidr::from).collect(),
                ));
            }
        }
        Ok(all)
    }

    /// Deletes the interface, names and addresses of an endpoint. It succeeds whatever is missing.
    pub(crate) async fn delete_by_id(
        &self,
        id: &ManagedId,
    ) -> Result<EndpointResult, AddressError> {
        let spec = Spec {
            owner: Owner::new(id, true),
            request: Request::new(Vec::new(), WaitPolicy::Short),
            place: Place::AnySandbox,
        };
        let deleted = self.workers.run(Job::Leave, spec).await?;
        // Weave Net's plugin allocated under the container's id, and its containers outlive a migration.
        if deleted.cidrs.is_empty()
            && id.runtime() == CNI
            && let Some(holding) = self.steps.allocator.holding(id.container()).await?
            && !holding.is_container
            && (id.interface() == "eth0" || !has_weave_port(id.container()).await)
        {
            self.forget(id.container(), None).await?;
        }
        Ok(deleted)
    }

    /// Returns the pod that an endpoint belongs to.
    pub(crate) async fn pod_of(&self, id: &str) -> Option<Pod> {
        ManagedId::parse(id)?;
        self.steps.records.get(id).await?.pod
    }

    /// Returns the ids of the endpoints that runtimes added for a container and that have addresses.
    pub(crate) async fn ids_of(&self, container: &str) -> Result<Vec<String>, AddressError> {
        let holdings = self.steps.allocator.holdings().await?.unwrap_or_default();
        let ids = holdings.into_iter().map(|holding| holding.ident);
        let is_meant =
            |id: &String| ManagedId::parse(id).is_some_and(|it| it.container() == container);
        Ok(ids.filter(is_meant).collect())
    }

    /// Compares an endpoint in the kernel with what is allocated to it. Its interface must be in `sandbox`, if that is given.
    pub(crate) async fn check(
        &self,
        id: &ManagedId,
        sandbox: Option<Sandbox>,
    ) -> Result<Checked, AddressError> {
        let (ident, name) = (id.to_string(), id.interface());
        let holding = self.steps.allocator.holding(&ident).await?;
        let (veths, own) = (self.steps.veths.clone(), ident.clone());
        let (port, attachment, routes) = task::aside(move || {
            let Some(port) = veth::port_of(&own)? else {
                return Ok::<_, HostError>((None, None, Vec::new()));
            };
            let netns = sandbox.as_ref().map(sandbox::open).transpose()?;
            let attachment = veths.attachment_at(&port, netns)?;
            let routes = attachment.as_ref().map(Attachment::routes).transpose()?;
            Ok((Some(port), attachment, routes.unwrap_or_default()))
        })
        .await?;
        let endpoint = attachment.map(Endpoint::from);
        let allocated = holding.as_ref().map_or(&[][..], |holding| &holding.cidrs);
        let mut problems = match (&endpoint, &holding) {
            (Some(endpoint), _) => problems_of(endpoint, name, allocated),
            (None, _) if port.is_some() => vec![format!(
                "interface {name} is not in its namespace, or the daemon cannot see that namespace"
            )],
            (None, None) => vec!["the endpoint does not exist".to_owned()],
            (None, Some(holding)) if holding.is_container => {
                vec![format!("interface {name} is missing")]
            }
            (None, Some(_)) => Vec::new(),
        };
        if let Some(port) = port.filter(|port| !port.up || port.master.is_none()) {
            problems.push(format!(
                "host interface {} is down or not on the bridge",
                port.name
            ));
        }
        let record = self.steps.records.get(&ident).await.unwrap_or_default();
        if let Some(endpoint) = &endpoint
            && record.gateway == Some(Gateway::Host)
        {
            let (_, exposed) = self.bridge().await?;
            let is_local = |ip: &IpAddr| endpoint.addresses.iter().any(|own| own.contains(*ip));
            let used = routes
                .iter()
                .filter(|route| route.gateway.iter().any(is_local));
            if Routing::new(&record, &endpoint.addresses, &exposed)
                .gateway
                .is_none()
                && used.count() > 0
            {
                problems.push(
                    "the gateway is missing: this host has no address in the container's subnet"
                        .to_owned(),
                );
            }
        }
        Ok(Checked {
            endpoint,
            allocated: allocated.to_vec(),
            problems,
            routes,
            record,
        })
    }

    /// Deletes the endpoints in one network of one runtime, except those to `keep` and those of CNI containers that may
    /// be running. It continues after an error.
    pub(crate) async fn collect_garbage(
        &self,
        runtime: &str,
        network: &str,
        keep: &BTreeSet<ManagedId>,
    ) -> Result<Collected, AddressError> {
        let holdings = self.steps.allocator.holdings().await?.unwrap_or_default();
        let tags = task::aside(veth::tags).await?;
        let ids = holdings.iter().map(|holding| holding.ident.as_str());
        let ids: BTreeSet<&str> = ids.chain(tags.iter().map(|tag| tag.ident())).collect();
        let mut collected = Collected::default();
        for id in ids {
            if let EndpointId::Managed(id) = EndpointId::parse(id)
                && (id.runtime(), id.network()) == (runtime, network)
                && !keep.contains(&id)
            {
                match self.collect(&id, !keep.is_empty()).await {
                    Ok(true) => collected.deleted.push(id),
                    Ok(false) => collected.spared.push(id),
                    Err(error) => collected.failed.push((id, error)),
                }
            }
        }
        Ok(collected)
    }

    /// Deletes an endpoint that its runtime has not listed, and returns whether it did.
    ///
    /// A CNI runtime lists only what it attached itself, which is nothing if a plugin such as Multus did that. So the
    /// namespace decides, and the list only for an endpoint that has neither an interface nor a namespace to watch.
    async fn collect(&self, id: &ManagedId, lists_others: bool) -> Result<bool, AddressError> {
        if id.runtime() == CNI {
            let ident = id.to_string();
            expiry::check(&self.workers, &ident).await?;
            let (veths, own) = (self.steps.veths.clone(), ident.clone());
            if task::aside(move || veths.has_interface(&own)).await? {
                return Ok(false);
            }
            let Some(holding) = self.steps.allocator.holding(&ident).await? else {
                return Ok(true);
            };
            let record = self.steps.records.get(&ident).await;
            let is_watched = record.is_some_and(|record| record.namespace.is_some());
            if holding.is_container || is_watched || !lists_others {
                return Ok(false);
            }
        }
        self.delete_by_id(id).await.map(|_| true)
    }
}

/// Returns what is wrong with an interface that should have this name and these addresses.
fn problems_of(endpoint: &Endpoint, name: &str, allocated: &[Ipv4Cidr]) -> Vec<String> {
    let down = (!endpoint.is_up).then(|| format!("interface {name} is down"));
    let renamed =
        (endpoint.interface.name != name).then(|| format!("interface {name} was renamed"));
    let lost = allocated
        .iter()
        .filter(|cidr| !endpoint.addresses.contains(&Cidr::from(**cidr)))
        .map(|cidr| format!("interface {name} lacks the address {cidr}"));
    down.into_iter().chain(renamed).chain(lost).collect()
}

/// Returns whether a container still has an interface of Weave Net's plugin, which a DEL of another network must not disturb.
async fn has_weave_port(container: &str) -> bool {
    let name = linux::weave::port_of_container(container);
    let find = move || linux::netlink::Netlink::open()?.link(&name);
    !matches!(task::aside(find).await, Ok(None))
}
