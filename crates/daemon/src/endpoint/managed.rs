//! Operations on the endpoints that a runtime addresses by their [`ManagedId`], as CNI's DEL, CHECK and GC do.

use std::collections::BTreeSet;

use host::{EndpointId, Job, ManagedId};
use ipam::WaitPolicy;
use wire::{Cidr, Ipv4Cidr};

use super::addresses::{AddressError, Owner};
use super::request::{Endpoint, EndpointResult, Request};
use super::service::Endpoints;
use super::steps::{Place, Spec};
use super::veth;
use crate::base::task;

/// The result of checking an endpoint.
pub(crate) struct Checked {
    /// The endpoint as the kernel has it, if it has an interface.
    pub(crate) endpoint: Option<Endpoint>,
    /// The addresses that are allocated to it.
    pub(crate) allocated: Vec<Ipv4Cidr>,
    /// What is not as it should be.
    pub(crate) problems: Vec<String>,
}

/// The result of a garbage collection.
#[derive(Default)]
pub(crate) struct Collected {
    pub(crate) deleted: Vec<ManagedId>,
    pub(crate) failed: Vec<(ManagedId, AddressError)>,
}

impl Endpoints {
    /// Adds an endpoint that has addresses and names but no interface of Weft's. Only its runtime can end it.
    pub(crate) async fn add_addresses(
        &self,
        id: &ManagedId,
        request: Request,
    ) -> Result<EndpointResult, AddressError> {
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
        self.workers.run(Job::Leave, spec).await
    }

    /// Compares an endpoint in the kernel with what is allocated to it.
    pub(crate) async fn check(&self, id: &ManagedId) -> Result<Checked, AddressError> {
        let ident = id.to_string();
        let holding = self.steps.allocator.holding(&ident).await?;
        let endpoint = self
            .list()
            .await?
            .into_iter()
            .find(|it| it.tag.ident() == ident);
        let mut problems = Vec::new();
        let has_port = task::aside(veth::tags)
            .await?
            .iter()
            .any(|tag| tag.ident() == ident);
        match (&endpoint, &holding) {
            (None, _) if has_port => problems.push("the interface cannot be inspected: it is not on the bridge, or its namespace has no process and is not in /run/netns".to_owned()),
            (None, None) => problems.push("the endpoint does not exist".to_owned()),
            (None, Some(holding)) if holding.is_container => {
                problems.push(format!("interface {} is missing", id.interface()));
            }
            (None, Some(_)) => {}
            (Some(endpoint), holding) => {
                if !endpoint.is_up {
                    problems.push(format!("interface {} is down", id.interface()));
                }
                if endpoint.interface.name != id.interface() {
                    problems.push(format!("interface {} was renamed", id.interface()));
                }
                let allocated = holding.iter().flat_map(|holding| &holding.cidrs);
                for cidr in
                    allocated.filter(|cidr| !endpoint.addresses.contains(&Cidr::from(**cidr)))
                {
                    problems.push(format!(
                        "interface {} lacks the address {cidr}",
                        id.interface()
                    ));
                }
            }
        }
        let allocated = holding.map(|holding| holding.cidrs).unwrap_or_default();
        Ok(Checked {
            endpoint,
            allocated,
            problems,
        })
    }

    /// Deletes the endpoints in one network of one runtime, except those to `keep`. It continues after an error.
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
                match self.delete_by_id(&id).await {
                    Ok(_) => collected.deleted.push(id),
                    Err(error) => collected.failed.push((id, error)),
                }
            }
        }
        Ok(collected)
    }
}
