//! Endpoints whose runtime moves the interface into the sandbox and configures it, as Docker's libnetwork does.
//!
//! The runtime first reserves an address, then creates the veth pair, and names the container only after it has started.
//! It knows a pair by an id of its own; the pair's tag leads from that to the endpoint and its worker.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use api::v1::endpoint::PublishedPort;
use host::{EndpointId, IfaliasTag, PairUser, Placement, TableEvent};
use linux::container::attach::AttachError;
use linux::container::libnetwork_veth::LibnetworkVeth;
use platform::task;
use policy::containers::Options;
use wire::ethernet::MacAddr;
use wire::{Cidr, Ipv4Cidr};

use super::addresses::AddressError;
use super::admission::{Candidate, Confinement, WayOut};
use super::names::{Adding, NameOwner};
use super::operation::Operation;
use super::record::Record;
use super::request::Interface;
use super::reservations::{PairError, new_id};
use super::routing::Routing;
use super::runtime::OwnNames;
use super::service::Endpoints;
use super::steps::Steps;
use super::table::ipv4;
use crate::host::HostError;

/// How long a runtime may keep an interface out of its container while it changes the container's networks.
const ABANDONED_AFTER: Duration = Duration::from_secs(4);
/// How long a runtime may take to continue with a pair of the previous daemon. Docker retries a call for up to 30 s, with pauses
/// of at most 16 s.
const UNFINISHED_AFTER: Duration = Duration::from_secs(30);

impl Endpoints {
    /// Creates a pair and returns its MAC address. `is_reserved` says whether its address comes from Weft's allocator.
    pub async fn create_pair(
        &self,
        pair: &str,
        (cidr, is_reserved): (Option<Ipv4Cidr>, bool),
        mac: Option<MacAddr>,
        confinement: Confinement,
    ) -> Result<MacAddr, PairError> {
        let has_rules = self.check_policy(&confinement.keys)?.has_rules();
        let has_default_route = has_rules && confinement.way_out == WayOut::InPlaceOfRuntime;
        if has_default_route {
            self.route_pair(cidr, is_reserved).await?;
        }

        let id = match cidr.filter(|_| is_reserved) {
            Some(cidr) => self.reservation_for_pair(cidr).await?,
            None => new_id()?,
        };

        if let Some(mac) = mac {
            self.steps.macs.check(&id, mac).await?;
        }

        let create = Operation::CreatePair {
            pair: pair.to_owned(),
            cidr,
            mac,
        };
        let created = self.workers.run(&id, create).await?;
        let interface = created.interface.ok_or(AttachError::LinkNotFound)?;
        if let Some(mac) = mac {
            self.steps.macs.add(&id, mac);
        }

        let candidate = Candidate {
            id: id.clone(),
            pod: None,
            port: interface.host_name,
            mac: interface.mac,
            addresses: cidr.into_iter().map(Cidr::from).collect(),
            is_new: true,
            confinement,
            has_default_route,
        };

        if let Err(refusal) = self.steps.admit(candidate).await {
            self.workers
                .run(&id, Operation::DeletePair(pair.to_owned()))
                .await?;
            return Err(refusal.into());
        }
        Ok(interface.mac)
    }

    /// Lets a pair enter the sandbox with this runtime key. Returns its network policy options, and its gateways,
    /// which it has only with rules.
    pub async fn join_pair(
        &self,
        pair: &LibnetworkVeth,
        sandbox: &str,
    ) -> Result<(Arc<Options>, Routing), AddressError> {
        let Some(policy) = self.steps.gate.for_containers() else {
            return Ok(Default::default());
        };
        let (options, routed_address) = policy.join(pair.port_name(), sandbox).await?;

        let routing = match routed_address {
            Some(cidr) => self.route_pair(Some(cidr), false).await?,
            None => Routing::default(),
        };
        Ok((options, routing))
    }

    /// Publishes the ports of a pair's container, if the container has rules. The runtime publishes
    /// the ports of containers without rules.
    pub async fn publish_for_pair(
        &self,
        pair: &LibnetworkVeth,
        ports: Vec<PublishedPort>,
    ) -> Result<(), AddressError> {
        match self.steps.gate.for_containers() {
            Some(policy) => policy.publish(pair.port_name(), ports).await,
            None => Ok(()),
        }
    }

    /// Moves the published ports of a pair that leaves its container to the container's other gateway, or withdraws them.
    ///
    /// A pair has none by then, unless Docker 29 has restored it: that version forgets to ask for either step.
    pub async fn leave_pair(&self, pair: &LibnetworkVeth) -> Result<(), AddressError> {
        if let Some(policy) = self.steps.gate.for_containers()
            && let Some(handover) = policy.leave(pair.port_name()).await?
        {
            policy.publish(&handover.successor, handover.ports).await?;
        }
        Ok(())
    }

    /// Makes this host the gateway of a pair. If another allocator manages the subnet, Weft cannot choose the gateway's address.
    async fn route_pair(
        &self,
        cidr: Option<Ipv4Cidr>,
        is_reserved: bool,
    ) -> Result<Routing, AddressError> {
        let record = Record::through_host();
        let allocated = cidr.as_slice();
        let addresses = self.families().available().addresses(allocated);
        let (_, exposed) = self.bridge().await?;
        if is_reserved
            || Routing::new(&record, &addresses, &exposed)
                .gateway
                .is_some()
        {
            let (routing, warnings) = self
                .steps
                .prepare_routing(&record, allocated, &addresses, ipam::Order::High)
                .await?;
            for warning in &warnings {
                tracing::warn!("{warning}");
            }
            if routing.gateway.is_some() {
                return Ok(routing);
            }
        }

        Err(AddressError::InvalidPolicy(
            "a container with rules needs this host as its gateway: give the host an address in the network's subnet with \
             'weft expose ADDRESS'"
                .to_owned(),
        ))
    }

    /// Records that the runtime gives a pair's container a route for multicast.
    pub async fn note_multicast_route(&self, pair: &str) {
        if let Ok(Some(id)) = owner_of(pair).await {
            self.steps.table.apply(TableEvent::MulticastRoute(id, true));
        }
    }

    /// Records the name of a pair's container, which has not started yet.
    pub async fn name_pair(&self, pair: &str, name: String) {
        if let Ok(Some(id)) = owner_of(pair).await {
            self.steps.table.apply(TableEvent::Named(id, name));
            let gate = self.steps.gate.clone();
            task::run_blocking(move || gate.notify_observers()).await;
        }
    }

    /// Returns whether network policy or an observer wants to know of containers before they start.
    pub fn has_admission(&self) -> bool {
        self.steps.gate.is_used()
    }

    /// Returns the addresses of a container's pairs.
    pub fn pair_addresses(&self, container: &str) -> Vec<Ipv4Addr> {
        self.steps.table.pair_addresses(container)
    }

    /// Returns the address of a pair, if the pair exists.
    pub async fn address_of_pair(&self, pair: &str) -> Option<Ipv4Cidr> {
        let entry = self.steps.table.get(&owner_of(pair).await.ok()??)?;
        entry.placed(Placement::Interface).find_map(Cidr::ipv4)
    }

    /// Records the user of a pair, and brings its DNS names up to date. Returns whether the pair exists and had no user.
    pub async fn set_pair_user(&self, pair: &str, user: PairUser, names: OwnNames) -> bool {
        let Ok(Some(id)) = owner_of(pair).await else {
            return false;
        };

        let before = self.steps.user_of(&id, pair);
        let operation = Operation::SetPairUser(pair.to_owned(), user, names);
        // The operation is cancelled if the pair is being deleted.
        let result = self.workers.run(&id, operation).await;
        result.is_ok() && before.is_none() && self.steps.user_of(&id, pair).is_some()
    }

    /// Deletes a pair and its DNS names. The runtime releases the address afterwards.
    pub async fn delete_pair(&self, pair: &str) -> Result<(), PairError> {
        // The kernel may have removed the pair with its container's namespace.
        let id = owner_of(pair).await?.or_else(|| {
            self.steps.table.read(|table| {
                let mut entries = table.entries();
                let entry =
                    entries.find(|entry| entry.users.keys().any(|id| id.starts_with(pair)))?;
                Some(entry.id.clone())
            })
        });

        // A daemon that was killed can leave a pair without a tag.
        let id = id.unwrap_or(EndpointId::Anonymous);
        let delete = Operation::DeletePair(pair.to_owned());
        Ok(self.workers.run(&id, delete).await.map(drop)?)
    }

    /// Returns a task that deletes the pairs that are in no container now, unless their runtime goes on with them. It has given up
    /// one that its container left while no daemon ran. It also cannot go on if the previous daemon died while it created or
    /// deleted one, because Docker repeats such a request without its body.
    pub(super) async fn delete_inherited_pairs(self) -> impl Future<Output = ()> {
        let unused = async || {
            task::run_blocking(LibnetworkVeth::unused)
                .await
                .unwrap_or_default()
        };
        let has_user = |(_, tag): &(String, Option<IfaliasTag>)| {
            tag.as_ref().and_then(IfaliasTag::pair_user).is_some()
        };
        let (abandoned, unfinished): (Vec<_>, _) = unused().await.into_iter().partition(has_user);
        async move {
            for (inherited, wait) in [(abandoned, ABANDONED_AFTER), (unfinished, UNFINISHED_AFTER)]
            {
                if inherited.is_empty() {
                    continue;
                }
                tokio::time::sleep(wait).await;
                let mut remaining = unused().await;
                remaining.retain(|pair| inherited.contains(pair));
                for (pair, tag) in remaining {
                    if let Err(error) = self.discard_pair(&pair, tag.as_ref()).await {
                        tracing::warn!(endpoint = pair, %error, "cannot remove an unused interface");
                    }
                }
            }
        }
    }

    /// Deletes a pair that its runtime has given up, and releases its address.
    async fn discard_pair(&self, pair: &str, tag: Option<&IfaliasTag>) -> Result<(), PairError> {
        self.delete_pair(pair).await?;
        if let Some(id) = tag.map(IfaliasTag::id) {
            let reserved = self.steps.reserved_for(&id).await?;
            self.steps.allocator.free(&id, &reserved).await;
        }
        tracing::info!(
            endpoint = pair,
            "removed an interface that is in no container"
        );
        Ok(())
    }
}

/// The operations on pairs. Only the endpoint's worker may call them.
impl Steps {
    pub(super) async fn create_pair(
        &self,
        id: &EndpointId,
        pair: &str,
        cidr: Option<Ipv4Cidr>,
        mac: Option<MacAddr>,
    ) -> Result<Interface, HostError> {
        let veth = LibnetworkVeth::new(pair)?;
        let bridge = self.veths.bridge.clone();
        let name = veth.container_end_name().to_owned();
        let tag = IfaliasTag::new(id, "");
        let create = move || veth.create(&bridge, mac, &tag);
        let (port, mac) = self.in_turn(create).await?;

        let confinement = self.networks.confinement_of(cidr.as_slice());
        if let Some(subnet) = confinement {
            self.networks.confine(port.name.clone(), subnet).await?;
        }

        // The garbage collector may have considered the reservation dead while it had no interface.
        self.gc.pair_created(id).await;
        self.table.catch_up().await;
        self.table.assign(id, cidr.as_slice(), Placement::Interface);
        self.networks
            .admit_unconfined(cidr.as_slice(), confinement.is_some())
            .await;

        Ok(Interface {
            name,
            host_name: port.name,
            host_mac: port.mac,
            mac,
            mtu_bytes: port.mtu_bytes,
            routes: Vec::new(),
            given: Vec::new(),
            routing: Routing::default(),
        })
    }

    pub(super) async fn set_pair_user(
        &self,
        id: &EndpointId,
        pair: &str,
        user: &PairUser,
        names: &OwnNames,
    ) {
        let set_user = |user| {
            let event = TableEvent::User(id.clone(), pair.to_owned(), user);
            self.table.apply(event);
        };

        // Record the user first, so that a deletion finds the endpoint if the kernel removes the
        // pair meanwhile.
        let before = self.user_of(id, pair);
        set_user(Some(user.clone()));
        if tag_pair(pair, &user.container).await.is_none() {
            return set_user(before);
        }

        let owner = NameOwner::of_pair(id, &user.container);
        let addresses = Vec::from_iter(ipv4(user.address));
        let assigned = self
            .names
            .assign(&owner, &addresses, names, Adding::NewOfPair);
        if let Some(warning) = assigned.await {
            tracing::warn!(id = user.container, "{warning}");
        }

        // The garbage collector may have released the address just as the pair was created.
        if !self
            .table
            .get(id)
            .is_some_and(|entry| entry.has_address(user.address))
        {
            let found = self.table.list(Some(id.clone())).await.unwrap_or_default();
            let cidrs = found.into_iter().flat_map(|endpoint| endpoint.addresses);
            let cidrs = cidrs.filter(|cidr| cidr.address() == user.address);
            let cidrs = Vec::from_iter(cidrs.filter_map(Cidr::ipv4));
            self.table.assign(id, &cidrs, Placement::Interface);
        }

        if self.host.families.configured.prefix().is_some() {
            // The runtime has configured the interface by now.
            self.table.catch_up().await;
        }
    }

    /// Deletes a pair and its DNS names. `pair` may be a prefix of the runtime's id.
    pub(super) async fn delete_pair(
        &self,
        id: &EndpointId,
        pair: &str,
    ) -> Result<(), AddressError> {
        let veth = LibnetworkVeth::new(pair).map_err(HostError::from)?;
        let delete = move || {
            let tag = veth.tag()?;
            veth.remove().map(|()| tag)
        };
        let tag = self.in_turn(delete).await.map_err(HostError::from)?;

        let mut users = self
            .table
            .get(id)
            .map_or_default(|entry| entry.users.clone());
        users.retain(|known, _| known.starts_with(pair));

        // After a handover, a pair has its names before the runtime has reported its user.
        let tagged = tag.as_ref().and_then(IfaliasTag::pair_user);
        if users.is_empty()
            && let Some(container) = tagged
        {
            let owner = NameOwner::of_pair(id, container);
            for cidr in self.reserved_for(id).await? {
                self.names.remove(&owner, cidr.address()).await;
            }
        }

        // The pairs that Weave Net created for one container all have the container's id.
        if id.is_libnetwork() || users.is_empty() {
            self.table.apply(TableEvent::ReleasedAll(id.clone()));
        }
        for (pair, user) in users {
            if let Some(address) = ipv4(user.address) {
                let owner = NameOwner::of_pair(id, &user.container);
                self.names.remove(&owner, address).await;
                self.table.release(id, [address]);
            }
            self.table.apply(TableEvent::User(id.clone(), pair, None));
        }
        Ok(())
    }

    fn user_of(&self, id: &EndpointId, pair: &str) -> Option<PairUser> {
        self.table.get(id)?.users.get(pair).cloned()
    }

    async fn reserved_for(&self, id: &EndpointId) -> Result<Vec<Ipv4Cidr>, AddressError> {
        let holding = self.allocator.holding(id).await?;
        Ok(holding.map_or_default(|holding| holding.cidrs))
    }
}

/// Returns the endpoint of a pair, if the pair exists and has a tag.
async fn owner_of(pair: &str) -> Result<Option<EndpointId>, AttachError> {
    let veth = LibnetworkVeth::new(pair)?;
    Ok(task::run_blocking(move || veth.tag())
        .await?
        .map(|tag| tag.id()))
}

/// Writes the container's id into the tag of a pair. Returns `None` if the pair does not exist.
async fn tag_pair(pair: &str, container: &str) -> Option<()> {
    let veth = LibnetworkVeth::new(pair).ok()?;
    let container = container.to_owned();
    task::run_blocking(move || {
        let before = veth.tag().ok()??;
        let tag = IfaliasTag::new(&before.id(), &container);
        if tag != before
            && let Err(error) = veth.set_tag(&tag)
        {
            tracing::debug!(container, %error, "cannot tag the interface");
        }
        Some(())
    })
    .await
}
