//! Makes this host the gateway and DNS server of an endpoint.

use std::future::pending;
use std::net::{IpAddr, Ipv4Addr};

use host::{EndpointId, Placement};
use ipam::address::Subnet;
use ipam::{Order, Refusal, WaitPolicy};
use linux::netfilter::isolation::Hold;
use linux::network::forwarding::{Family, Scope};
use linux::network::subnet_routes;
use platform::task;
use tokio::sync::Mutex;
use wire::{Cidr, IpFamilies, Ipv4Cidr};

use super::addresses::{AddressError, Owner, Wanted};
use super::record::{Gateway, Record};
use super::routing::Routing;
use super::service::Endpoints;
use super::steps::Steps;

/// A temporary owner in the allocator, which is used to find a free address for the host.
const FINDER: &str = "weave:gateway";

impl Endpoints {
    /// Makes this host the gateway of a container that has this address on a named network. Returns the host's address in each
    /// family, or none if Weft does not allocate in that subnet.
    pub async fn become_gateway(&self, member: Ipv4Cidr) -> Result<Vec<IpAddr>, AddressError> {
        let steps = &self.steps;
        let member = Cidr::from(member);
        let mut exposed = steps.host.call(|host| Ok(host.exposed())).await?;
        let find =
            |exposed: &[Cidr]| Routing::new(&Record::through_host(), &[member], exposed).gateway;
        if find(&exposed).is_none() {
            exposed.extend(steps.expose_in(member.network(), Order::High).await?);
        }
        let Some(gateway) = find(&exposed) else {
            return Ok(Vec::new());
        };
        steps.share_hold(member).await;
        self.route_for(gateway).await
    }

    /// Turns forwarding on for the host's address, and for the IPv6 address that is derived from it. Returns both.
    pub(crate) async fn route_for(&self, gateway: Ipv4Addr) -> Result<Vec<IpAddr>, AddressError> {
        let steps = &self.steps;
        let prefix = self.families().available().prefix();
        let mut gateways = vec![IpAddr::V4(gateway)];
        gateways.extend(prefix.map(|prefix| IpAddr::V6(prefix.address(gateway))));
        for family in gateways.iter().copied().map(Family::of) {
            if family.scope() == Scope::Nobody
                && let Some(warning) = steps.enable_forwarding(family).await?
            {
                tracing::warn!("{warning}");
            }
        }
        Ok(gateways)
    }

    /// Makes this host route no larger packets to a `member`'s network than its interfaces take. `gateways` are the host's addresses there.
    pub async fn limit_gateway_mtu(&self, member: Ipv4Cidr, gateways: &[IpAddr], mtu_bytes: u32) {
        let prefix = self.families().available().prefix();
        for &gateway in gateways {
            let subnet = match prefix.filter(|_| gateway.is_ipv6()) {
                Some(prefix) => prefix.cidr(member),
                None => member.into(),
            };
            let bridge = self.steps.veths.bridge.clone();
            let limit = move || subnet_routes::limit_mtu(&bridge, subnet, gateway, mtu_bytes);
            if let Err(error) = task::run_blocking(limit).await {
                tracing::warn!(%subnet, %error, "cannot lower the MTU of the route to a network");
            }
        }
    }

    /// Removes the address that this host has in a subnet only as a gateway, unless a container there may still need it.
    pub async fn release_gateway(&self, subnet: Ipv4Cidr) -> Result<(), AddressError> {
        let subnet = Cidr::from(subnet).network();
        let held = subnet
            .ipv4()
            .filter(|subnet| self.networks().held().contains_key(subnet));
        let holdings = self.steps.allocator.holdings().await?.unwrap_or_default();
        let of_containers = holdings
            .iter()
            .filter(|holding| holding.is_container)
            .flat_map(|holding| &holding.cidrs);
        let is_gateway_needed = |gateway: &Cidr| {
            of_containers.clone().any(|cidr| {
                Cidr::from(*cidr).contains(gateway.address())
                    && subnet.contains(cidr.address().into())
            })
        };

        let mut gateways = self.steps.host.call(|host| Ok(host.gateways())).await?;
        gateways.retain(|gateway| gateway.network() == subnet && !is_gateway_needed(gateway));
        let unused = Vec::from_iter(
            gateways
                .into_iter()
                .filter_map(Cidr::ipv4)
                .map(Wanted::Exactly),
        );
        match held {
            _ if unused.is_empty() => {}
            Some(held) => self.networks().change_hold(held, Some(Hold::Guest)).await,
            None => drop(self.hide(unused).await?),
        }
        Ok(())
    }
}

impl Steps {
    /// Notes that the host's address in a member's subnet has another purpose, in case it is held for published ports too.
    pub(super) async fn share_hold(&self, member: Cidr) {
        if let Some(subnet) = member.network().ipv4() {
            self.networks.change_hold(subnet, Some(Hold::Shared)).await;
        }
    }

    /// Returns those of the host's `addresses` that containers on this host need as their gateway.
    pub(super) async fn gateways_in_use(
        &self,
        addresses: &[Cidr],
    ) -> Result<Vec<Cidr>, AddressError> {
        if addresses.is_empty() {
            return Ok(Vec::new());
        }

        let exposed = self.host.call(|host| Ok(host.exposed())).await?;
        let mut gateways = Vec::new();
        for holding in self.allocator.holdings().await?.unwrap_or_default() {
            let record = self.records.get(&holding.id).await;
            let own = IpFamilies::Ipv4.addresses(&holding.cidrs);
            let gateway = record.and_then(|record| Routing::new(&record, &own, &exposed).gateway);
            gateways.extend(gateway.map(IpAddr::V4));
        }

        // A container with egress rules may have no route, and need the address only for its DNS server.
        let for_rules = match self.gate.for_containers() {
            Some(_) => self.host.call(|host| Ok(host.gateways())).await?,
            None => Vec::new(),
        };

        // Containers of Docker networks and of `weft attach` have no record, so their routes are read.
        let veths = self.veths.clone();
        let find = move || {
            for container in veths.attachments().unwrap_or_default() {
                let routes = container.routes().unwrap_or_default();
                gateways.extend(routes.iter().filter_map(|route| route.gateway));

                let is_in_subnet = |gateway: &&Cidr| {
                    let mut own = container.addresses.iter();
                    own.any(|own| own.network() == gateway.network())
                };
                gateways.extend(for_rules.iter().filter(is_in_subnet).map(Cidr::address));
            }
            gateways
        };
        let gateways = task::run_blocking(find).await;

        let prefix = self.host.families.configured.prefix();
        let is_gateway = |cidr: &Cidr| {
            let derived = prefix.zip(cidr.ipv4());
            let derived = derived.map(|(prefix, cidr)| prefix.address(cidr.address()));
            gateways.contains(&cidr.address())
                || derived.is_some_and(|address| gateways.contains(&address.into()))
        };
        Ok(addresses.iter().copied().filter(is_gateway).collect())
    }

    /// Returns the routing of an endpoint, and warnings if it is incomplete. If this host is to be
    /// the gateway, the host is exposed in the endpoint's subnet, at the first free address in `order`.
    pub(super) async fn prepare_routing(
        &self,
        record: &Record,
        allocated: &[Ipv4Cidr],
        addresses: &[Cidr],
        order: Order,
    ) -> Result<(Routing, Vec<String>), AddressError> {
        let allocated = IpFamilies::Ipv4.addresses(allocated);
        let (routing, mut warnings) = self.prepare_ipv4_routing(record, &allocated, order).await?;
        let routing = routing.for_addresses(record, addresses);

        if routing
            .routes
            .iter()
            .any(|route| route.destination.is_ipv6())
        {
            warnings.extend(self.enable_forwarding(Family::Ipv6).await?);
        }
        Ok((routing, warnings))
    }

    async fn prepare_ipv4_routing(
        &self,
        record: &Record,
        addresses: &[Cidr],
        order: Order,
    ) -> Result<(Routing, Vec<String>), AddressError> {
        let Some(own) = addresses
            .first()
            .filter(|_| record.gateway == Some(Gateway::Host))
        else {
            return Ok((Routing::new(record, addresses, &[]), Vec::new()));
        };

        let exposed = self.host.call(|host| Ok(host.exposed())).await?;
        let mut routing = Routing::new(record, addresses, &exposed);
        if routing.gateway.is_none() {
            let subnet = own.network();
            let Some(exposed) = self.expose_in(subnet, order).await? else {
                let warning = format!(
                    "the container has no gateway and no DNS server, because this host cannot allocate an address in \
                     {subnet}: give it one with 'weft expose ADDRESS'"
                );
                return Ok((routing, vec![warning]));
            };
            routing = Routing::new(record, addresses, &[exposed]);
        }

        self.share_hold(*own).await;

        let mut warnings = Vec::new();
        if !routing.routes.is_empty() {
            warnings.extend(self.enable_forwarding(Family::Ipv4).await?);
        }

        if let Some(dns) = &self.dns
            && let Some(gateway) = routing.gateway
        {
            if let Some(server) = dns.address_through_gateway(gateway.into()).await {
                routing.add_dns_server(server, addresses);
            } else if let Some(error) = dns.listen_error() {
                let warning = format!(
                    "the container cannot resolve Weft's names, because {error}; free that address, and restart the container"
                );
                // CNI runtimes discard the warnings of a plugin.
                tracing::warn!(address = %own, "{warning}");
                warnings.push(warning);
            }
        }
        Ok((routing, warnings))
    }

    /// Turns forwarding on if it is off. Returns a warning if that fails.
    async fn enable_forwarding(&self, family: Family) -> Result<Option<String>, AddressError> {
        let enable = move |host: &mut crate::host::Host| Ok(host.enable_forwarding(family));
        let sysctl = family.sysctl();
        match self.host.call(enable).await? {
            Ok(true) if family.scope() == Scope::Everybody => {
                tracing::info!("set {sysctl}=1 to route for containers");
            }
            Ok(true) => tracing::info!(
                "set {sysctl}=2 to route for containers alone; set it to 1 to route for other networks too"
            ),
            Ok(false) => {}
            Err(error) => {
                return Ok(Some(format!(
                    "the container cannot reach other networks: set {sysctl}=1 on the host ({error})"
                )));
            }
        }
        Ok(None)
    }

    /// Gives the host an address in a subnet. Returns `None` if the allocator does not manage that subnet.
    pub(super) async fn expose_in(
        &self,
        subnet: Cidr,
        order: Order,
    ) -> Result<Option<Cidr>, AddressError> {
        let Some(subnet) = subnet.ipv4().and_then(|cidr| Subnet::new(cidr).ok()) else {
            return Ok(None);
        };

        let owner = Owner::new(EndpointId::Bridge, false);
        let cidr = match self.allocate_gateway(&owner, subnet, order).await {
            Ok(cidr) => cidr,
            Err(AddressError::NotEnabled | AddressError::Refused(Refusal::OutOfRange { .. })) => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };

        let expose = move |host: &mut crate::host::Host| {
            if !host.exposed().contains(&cidr.into()) {
                host.expose_as_gateway(cidr.into())?;
                tracing::info!(addresses = %cidr, "exposed, as the gateway of containers");
            }
            Ok(())
        };
        self.host.call(expose).await?;
        self.table.assign(&owner.id, &[cidr], Placement::Interface);
        self.networks.keep_isolated().await;
        Ok(Some(cidr.into()))
    }

    /// Returns an address of the host whose prefix covers the whole subnet.
    async fn allocate_gateway(
        &self,
        host: &Owner,
        subnet: Subnet,
        order: Order,
    ) -> Result<Ipv4Cidr, AddressError> {
        /// Keeps concurrent requests from allocating one address each.
        static ALLOCATION_LOCK: Mutex<()> = Mutex::const_new(());
        let grant = async |owner, wanted| {
            let granted =
                self.allocator
                    .grant(owner, (wanted, order), WaitPolicy::Short, pending());
            granted.await.map(|grant| grant.cidr)
        };

        let subnet_cidr = subnet.cidr(subnet.base());
        let covers = |cidr: &Ipv4Cidr| {
            cidr.prefix_len() <= subnet_cidr.prefix_len()
                && Cidr::from(subnet_cidr).contains(cidr.address().into())
        };

        let first = grant(host, Wanted::In(Some(subnet))).await?;
        if covers(&first) {
            return Ok(first);
        }

        // The host already has an address in a smaller subnet, and the allocator returns that
        // address whenever the host asks. So a temporary owner allocates a free address and
        // releases it, and the host then claims it.
        let _guard = ALLOCATION_LOCK.lock().await;
        let held = self.allocator.holding(&host.id).await?;
        if let Some(cidr) = held
            .into_iter()
            .flat_map(|holding| holding.cidrs)
            .find(covers)
        {
            return Ok(cidr);
        }

        let finder = Owner::new(EndpointId::Container(FINDER.to_owned()), true);
        let free = grant(&finder, Wanted::In(Some(subnet))).await?;
        self.release(&finder.id, &[free]).await;
        grant(host, Wanted::Exactly(free)).await
    }
}
