//! The steps that allocate addresses and put them in place.

use std::net::Ipv4Addr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use host::{EndpointId, Grant, Outcome, Placement, TableEvent};
use ipam::{Order, Remember};
use linux::container::attach::Placeholder;
use linux::netlink::StaticRoute;
use tokio::sync::Notify;
use wire::{Cidr, Ipv4Cidr};

use super::{Performed, Steps};
use crate::endpoint::addresses::{AddressError, Owner, Wanted, refuse_other_prefix};
use crate::endpoint::admission::{Candidate, WayOut};
use crate::endpoint::names::Adding;
use crate::endpoint::operation::Operation;
use crate::endpoint::record::{Gateway, Record};
use crate::endpoint::request::Request;
use crate::endpoint::routing::Routing;
use crate::endpoint::sandbox::OpenSandbox;
use crate::endpoint::veth::Veths;
use crate::host::{Exposure, Host, HostError};

/// How long a sandbox waits for an address before it gets a placeholder interface without one.
const PLACEHOLDER_DELAY: Duration = Duration::from_millis(300);
/// The delay before a failed attempt to create the placeholder is repeated.
const PLACEHOLDER_RETRY_DELAY: Duration = Duration::from_secs(2);
const NO_IPV6: &str = "the container has no IPv6 address, because its sysctl disable_ipv6 is set or its MTU is below 1280";
const NO_WAY_OUT: &str = "the container reaches only its subnet, because a rule does not undo --net none; to reach what its rules name, create it on a Weft network";

impl Steps {
    /// Allocates the `nth` address of a request.
    pub(super) async fn allocate(
        &self,
        id: &EndpointId,
        operation: &Operation,
        (request, nth): (&Request, usize),
        unwanted: &Notify,
    ) -> Performed {
        let ended = async {
            match operation.sandbox() {
                Some(sandbox) => sandbox.ended().await,
                None => std::future::pending().await,
            }
        };
        let cancelled = async {
            tokio::select! {
                () = unwanted.notified() => {}
                () = ended => {}
            }
        };

        if let Wanted::Exactly(cidr) = request.addresses[nth]
            && let Err(error) = self.networks.check_fixed_address(cidr)
        {
            return Performed::failed(Outcome::Failed, error);
        }

        // Only a first request stages its record now. A repeated request may fail, so it replaces
        // the existing record only once it has succeeded.
        if request.record.is_some() && nth == 0 && self.records.get(id).await.is_none() {
            self.records.stage(id, request.record.as_ref()).await;
        }

        let owner = Owner::new(id.clone(), operation.ends_with_owner());
        let wanted = request.addresses[nth];
        let former = match (wanted, &request.tenant) {
            (Wanted::In(subnet), Some(tenant)) => self.former_address(tenant, subnet).await,
            (Wanted::In(_), None) | (Wanted::Exactly(_), _) => None,
        };
        let order = request.order(former, self.default_order());
        let mut granted =
            pin!(
                self.allocator
                    .grant(&owner, (wanted, order), request.wait, cancelled)
            );

        // If the address takes long, the sandbox gets a placeholder interface meanwhile.
        let mut delay = PLACEHOLDER_DELAY;
        let answer = loop {
            if let Ok(answer) = tokio::time::timeout(delay, &mut granted).await {
                break answer;
            }
            let Some(sandbox) = operation.sandbox() else {
                break granted.await;
            };
            match self.announce(sandbox).await {
                Ok(_) => break granted.await,
                Err(error) if error.is_death() => {}
                Err(error) => {
                    let who = &sandbox.tag;
                    tracing::warn!(%who, %error, "cannot create interface yet");
                }
            }
            delay = PLACEHOLDER_RETRY_DELAY;
        };

        let performed = match answer {
            Ok(grant) => {
                if operation.sandbox().is_some() {
                    self.remember_grant(request, wanted, grant).await;
                }
                return Outcome::Granted(grant).into();
            }
            Err(AddressError::Cancelled) => Outcome::Cancelled.into(),
            Err(error) => Performed::failed(Outcome::Failed, error),
        };
        if let Some(sandbox) = operation.sandbox() {
            self.withdraw(sandbox).await;
        }
        performed
    }

    /// Has the allocator keep a container's address for it after it has ended.
    async fn remember_grant(&self, request: &Request, wanted: Wanted, grant: Grant) {
        let address = grant.cidr.address();
        if grant.is_new && matches!(wanted, Wanted::Exactly(_)) {
            self.remember(Remember::Fixed(address)).await;
        }
        if let Some(tenant) = &request.tenant {
            self.remember(Remember::Tenant(address, tenant.clone()))
                .await;
        }
    }

    /// Puts the addresses and names in place. If that fails, [`release`](Self::release) undoes what was new.
    pub(super) async fn configure(
        &self,
        id: &EndpointId,
        operation: &Operation,
        request: &Request,
        cidrs: &[Ipv4Cidr],
    ) -> Performed {
        if let Some(refused) = self.check_prefix_lengths(operation, request, cidrs).await {
            return refused;
        }

        let (mut performed, placement) = if let Operation::Attach(sandbox, _) = operation {
            let attached = self.attach(id, sandbox, request, cidrs).await;
            (attached, Some(Placement::Interface))
        } else if let Operation::Expose { exposure, .. } = operation {
            (
                self.expose(cidrs, *exposure).await,
                Some(Placement::Interface),
            )
        } else if let Operation::Reserve(sandbox, _) = operation
            && let Err(error) = self.announce(sandbox).await
        {
            return Performed::not_configured(error, &[]);
        } else if let Operation::Delegate(_) = operation {
            (Outcome::Configured.into(), Some(Placement::Delegated))
        } else {
            (Outcome::Configured.into(), None)
        };
        if performed.error.is_some() {
            return performed;
        }

        let addresses: Vec<Ipv4Addr> = cidrs.iter().map(Ipv4Cidr::address).collect();
        for alias in &request.aliases {
            let warning = self.names.add_alias(&id.into(), alias, &addresses).await;
            performed.warnings.extend(warning);
        }

        if let Some(record) = &request.record {
            self.records.save(id, Some(record)).await;
        }
        if let Some(placement) = placement {
            self.table.assign(id, cidrs, placement);
            let is_confined =
                request.record.is_some() && self.networks.confinement_of(cidrs).is_some();
            self.networks.admit_unconfined(cidrs, is_confined).await;
            self.publish_ipv6_addresses().await;
            self.publish_ports_of(id).await;
            if !self.records.members.borrow().is_empty() {
                self.scopes.update().await;
            }
        }
        performed
    }

    /// Registers the sandbox's names, configures its interface, and updates the table.
    async fn attach(
        &self,
        id: &EndpointId,
        sandbox: &Arc<OpenSandbox>,
        request: &Request,
        cidrs: &[Ipv4Cidr],
    ) -> Performed {
        let addresses: Vec<Ipv4Addr> = cidrs.iter().map(Ipv4Cidr::address).collect();
        let owner = id.into();
        // Names come first, because a container that waits for its interface may look itself up at once.
        let warning = match (&sandbox.names, sandbox.pid, request.register_hostname) {
            (Some(own), _, is_named) => {
                let is_unnamed = !is_named && !own.hostnames.is_empty();
                self.names.set_unnamed(&owner, &addresses, is_unnamed).await;
                self.names
                    .assign(&owner, &addresses, own, Adding::All)
                    .await
            }
            (None, Some(pid), true) => self.names.add_hostname(&owner, pid, &addresses).await,
            (None, _, _) => None,
        };

        let mut performed = self.plug(sandbox, request, cidrs).await;
        if performed.error.is_none() {
            performed.warnings.extend(warning);
            self.gc.attached(id).await;
            self.table.catch_up().await;
            // A repeated request without `multicast_route` does not remove an existing multicast
            // route.
            if request.multicast_route || !sandbox.is_attached {
                let event = TableEvent::MulticastRoute(id.clone(), request.multicast_route);
                self.table.apply(event);
            }
        }
        performed
    }

    /// Creates or updates the sandbox's interface with these addresses, after its routing and rules
    /// are prepared.
    async fn plug(
        &self,
        sandbox: &Arc<OpenSandbox>,
        request: &Request,
        allocated: &[Ipv4Cidr],
    ) -> Performed {
        // Only endpoints that a runtime added can be IPv6-only.
        let families = self.host.families.available();
        let families = if request.record.is_some() {
            families
        } else {
            families.with_ipv4()
        };
        let addresses = families.addresses(allocated);

        let mut request = request.clone();
        let prepared = self
            .prepare(sandbox, &mut request, allocated, &addresses)
            .await;
        let veths = self.veths.clone();
        let sandbox = Arc::clone(sandbox);
        let (routing, routing_warnings) = match prepared {
            Ok(prepared) => prepared,
            Err(error) => {
                self.withdraw(&sandbox).await;
                let present = self.in_turn(move || veths.addresses(&sandbox)).await;
                return Performed::not_configured(error, &present);
            }
        };

        let attach = move || {
            let attached = veths.overlaps(&addresses).and_then(|mut warnings| {
                let interface = veths.attach(&sandbox, &addresses, &request, routing)?;
                if interface.given.len() < addresses.len() {
                    warnings.push(NO_IPV6.to_owned());
                }

                warnings.extend(routing_warnings);
                let actual = interface.mtu_bytes;
                if let Some(bytes) = request.mtu_bytes
                    && bytes > actual
                {
                    warnings.push(format!(
                        "the MTU is {actual} instead of {bytes}: it cannot exceed that of the bridge"
                    ));
                }

                Ok(Performed {
                    interface: Some(interface),
                    warnings,
                    ..Outcome::Configured.into()
                })
            });
            attached.unwrap_or_else(|error| {
                Performed::not_configured(error, &veths.addresses(&sandbox))
            })
        };
        self.in_turn(attach).await
    }

    /// Prepares the routing of an interface, and has its rules loaded while it is still down. Returns warnings too.
    async fn prepare(
        &self,
        sandbox: &Arc<OpenSandbox>,
        request: &mut Request,
        allocated: &[Ipv4Cidr],
        addresses: &[Cidr],
    ) -> Result<(Routing, Vec<String>), AddressError> {
        let options = self.gate.check(&request.confinement.keys)?;
        let way_out = request.confinement.way_out;
        let record = request
            .record
            .clone()
            .or_else(|| Record::for_rules(&options, way_out));

        // A runtime that asks for a gateway expects the usual, low address. Nobody expects the one that rules need.
        let gateway_order = if request.record.is_some() {
            Order::Lowest
        } else {
            Order::High
        };
        let (mut routing, mut warnings) = match &record {
            Some(record) => {
                self.prepare_routing(record, allocated, addresses, gateway_order)
                    .await?
            }
            None => Default::default(),
        };

        if way_out == WayOut::OfRuntime
            && options.names_the_outside()
            && !options.allows_other_networks()
        {
            warnings.push(NO_WAY_OUT.to_owned());
        }

        // Only a runtime's interface is confined. One from `weft attach` may get addresses of other subnets later.
        if request.record.is_some()
            && let Some(subnet) = self.networks.confinement_of(allocated)
        {
            let port = self.announce(sandbox).await?.port;
            self.networks.confine(port, subnet).await?;
            let parts = self.networks.parts_of(subnet).into_iter();
            routing
                .routes
                .extend(parts.map(|part| StaticRoute::new(part.into(), None)));
        }

        if self.gate.is_used() {
            let Placeholder { port, mac, is_bare } = self.announce(sandbox).await?;
            let candidate = Candidate {
                id: sandbox.tag.id(),
                pod: record.as_ref().and_then(Record::pod),
                port,
                mac: *request.mac.get_or_insert(mac),
                addresses: allocated.iter().copied().map(Cidr::from).collect(),
                is_new: is_bare,
                confinement: request.confinement.clone(),
                has_default_route: routing.has_default_route()
                    && record.is_some_and(|record| record.gateway == Some(Gateway::Host)),
            };
            self.admit(candidate).await?;
        }
        Ok((routing, warnings))
    }

    async fn expose(&self, cidrs: &[Ipv4Cidr], exposure: Exposure) -> Performed {
        for &cidr in cidrs {
            self.share_hold(cidr.into()).await;
        }
        let cidrs = cidrs.to_vec();
        let expose = move |host: &mut Host| {
            for cidr in cidrs {
                if let Err(error) = host.expose(cidr.into(), exposure) {
                    return Ok(Performed::not_configured(error, &host.exposed()));
                }
            }
            Ok(Outcome::Configured.into())
        };
        let exposed = self.host.call(expose).await;
        self.networks.keep_isolated().await;
        exposed.unwrap_or_else(|error| Performed::not_configured(error, &[]))
    }

    /// Gives a sandbox that waits for an address an interface that is down. The program that waits in the container
    /// then knows that the request is in progress (docs/protocol/docker.md B).
    async fn announce(&self, sandbox: &Arc<OpenSandbox>) -> Result<Placeholder, HostError> {
        let veths = self.veths.clone();
        let sandbox = Arc::clone(sandbox);
        self.in_turn(move || veths.announce(&sandbox)).await
    }

    /// Removes the placeholder interface that [`Self::announce`] created.
    async fn withdraw(&self, sandbox: &Arc<OpenSandbox>) {
        let sandbox = Arc::clone(sandbox);
        if let Err(error) = self.in_turn(move || Veths::withdraw(&sandbox)).await {
            tracing::debug!(%error, "interface without address not removed");
        }
    }

    /// Returns a failure if a requested address is present with another prefix length. The allocator may not know of
    /// the address, or may be off.
    async fn check_prefix_lengths(
        &self,
        operation: &Operation,
        request: &Request,
        cidrs: &[Ipv4Cidr],
    ) -> Option<Performed> {
        let is_exact = |wanted: &Wanted| matches!(wanted, Wanted::Exactly(_));
        if !request.addresses.iter().any(is_exact) {
            return None;
        }

        let present = if let Operation::Attach(sandbox, _) = operation {
            let veths = self.veths.clone();
            let sandbox = Arc::clone(sandbox);
            self.in_turn(move || veths.addresses(&sandbox)).await
        } else if let Operation::Expose { .. } = operation {
            self.host.call(|host| Ok(host.exposed())).await.ok()?
        } else {
            return None;
        };

        let present: Vec<Ipv4Cidr> = present.into_iter().filter_map(Cidr::ipv4).collect();
        let all = || present.iter().chain(cidrs).copied();
        let error = cidrs
            .iter()
            .find_map(|cidr| refuse_other_prefix(all(), *cidr).err())?;
        let present = present.iter().map(|cidr| cidr.address()).collect();
        Some(Performed::failed(Outcome::NotConfigured(present), error))
    }
}
