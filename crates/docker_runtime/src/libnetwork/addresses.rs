//! The request handlers of the libnetwork IPAM driver.

use std::net::Ipv4Addr;

use ipam::address::Subnet;
use platform::clock;
use serde_json::json;
use wire::Ipv4Cidr;
use wire::quote::printable;

use super::drivers::{Answer, CallError, Plugin, read};
use super::messages::{AddressRequest, Pool, RequestPool};
use super::{Kind, named_pools};
use crate::view::Start;

/// How many times the driver proposes the default subnet for one network before it returns an error. Docker Engine
/// repeats its request for as long as it rejects the proposed subnet.
const POOL_REQUESTS_MAX: u32 = 32;

impl Plugin {
    /// Handles a call to the IPAM driver.
    pub(super) async fn address(&self, kind: Kind, method: &str, body: &[u8]) -> Answer {
        match method {
            "GetCapabilities" => {
                Ok(json!({ "RequiresMACAddress": false, "RequiresRequestReplay": false }))
            }
            // The Engine does not compare a pool of the global address space with the host's routes.
            "GetDefaultAddressSpaces" => Ok(json!({
                "LocalDefaultAddressSpace": if kind == Kind::Named { named_pools::ADDRESS_SPACE } else { "weavelocal" },
                "GlobalDefaultAddressSpace": if kind == Kind::Named { named_pools::ADDRESS_SPACE } else { "weaveglobal" }
            })),
            "RequestPool" => self.request_pool(kind, &read(body)?).await,
            "ReleasePool" => {
                if let Ok(pool) = self.pool(&read::<AddressRequest>(body)?.pool) {
                    // A network that failed to be created causes no event.
                    if self.pools().is_creating(pool.subnet, clock::now()) {
                        self.pools().finish(pool.subnet);
                        self.request_pass();
                    } else {
                        self.release_gateway(pool.subnet).await;
                    }
                }
                Ok(json!({}))
            }
            "RequestAddress" => self.request_address(kind, &read(body)?).await,
            "ReleaseAddress" => self.release_address(&read(body)?).await,
            _ => Err(CallError::Unknown),
        }
    }

    /// Removes the address that the host has taken as the gateway of a removed network.
    pub(super) async fn release_gateway(&self, subnet: Ipv4Cidr) {
        if let Err(error) = self.endpoints.release_gateway(subnet).await {
            tracing::warn!(%subnet, %error, "cannot remove the gateway of a removed network");
        }
    }

    fn default_subnet(&self) -> Result<Ipv4Cidr, CallError> {
        let off =
            "IP address allocation is off (--ipalloc-range=): give the network another IPAM driver";
        self.setup.default.ok_or_else(|| CallError::refused(off))
    }

    async fn request_pool(&self, kind: Kind, request: &RequestPool) -> Answer {
        request.refuse_options().map_err(CallError::Refused)?;
        if request.v6 {
            return Err(CallError::refused(
                match self.endpoints.families().configured.prefix() {
                    Some(_) => {
                        "leave out --ipv6: containers get their IPv6 addresses from Weft's --ipv6-prefix"
                    }
                    None => {
                        "leave out --ipv6: containers get IPv6 addresses if all hosts have Weft's setting ipv6-prefix"
                    }
                },
            ));
        }

        let networks = self.endpoints.networks();
        if kind == Kind::Named && request.pool.is_empty() {
            self.check_new(None).await?;
            let release = self.view.engine().release().await.ok().flatten();
            let range = self
                .setup
                .range
                .filter(|_| release >= Some(named_pools::ACCEPTS_RANGE));
            return named_pools::any_pool(range).map_err(CallError::refused);
        }

        let parse_or = |text: &str, otherwise| match text {
            "" => Ok(otherwise),
            text => text.parse::<Ipv4Cidr>().map_err(CallError::refused),
        };
        let subnet = parse_or(&request.pool, self.default_subnet()?)?;
        if subnet.address().is_unspecified() {
            // Hosts would have to agree on the choice, and each Engine has its own networks.
            return Err(CallError::Refused(format!(
                "Weft does not choose a subnet by its size: name a subnet of its range in place of {subnet}, the same on all hosts"
            )));
        }
        let range = parse_or(&request.sub_pool, subnet)?;

        if kind == Kind::Named {
            self.check_new(Some(subnet)).await?;
        } else if let Some(other) = networks.overlapping(subnet)
            && other.subnet.prefix_len() <= subnet.prefix_len()
        {
            return Err(CallError::Refused(format!(
                "the subnet {subnet} lies in {} of the network {}: choose another",
                other.subnet,
                printable(&other.name)
            )));
        }

        if self.pools().begin(subnet, clock::now()) > POOL_REQUESTS_MAX && request.pool.is_empty() {
            return Err(CallError::Refused(format!(
                "Docker rejects the default subnet {subnet}, because it overlaps a route or a name server of this \
                 host, as after 'weft expose': give --subnet"
            )));
        }

        let pool = Pool { subnet, range };
        // A dummy gateway: without one, Docker Engine would allocate an address of the network for it.
        Ok(json!({
            "PoolID": pool.to_string(),
            "Pool": subnet.to_string(),
            "Data": { "com.docker.network.gateway": subnet.to_string() }
        }))
    }

    fn pool(&self, text: &str) -> Result<Pool, CallError> {
        Pool::parse(text, self.default_subnet()?).map_err(CallError::Refused)
    }

    async fn request_address(&self, kind: Kind, request: &AddressRequest) -> Answer {
        let pool = match named_pools::gateway_of_pool(&request.pool) {
            Some(gateway) => self.chosen_pool(gateway).await?,
            None => self.pool(&request.pool)?,
        };
        let is_creating = self.pools().is_creating(pool.subnet, clock::now());
        let is_given = named_pools::gateway_of_pool(&request.pool).is_none();
        if kind == Kind::Named && is_given && !is_creating && !request.is_gateway() {
            self.join_if_outside(pool.subnet).await?;
        }

        let mut start = Start {
            name: request.container_name().map(str::to_owned),
            ..Start::default()
        };
        let address = if request.address.is_empty() {
            self.allocate(pool, &mut start).await?
        } else {
            let address: Ipv4Addr = request.address.parse().map_err(CallError::refused)?;
            if named_pools::gateway_of_pool(&request.pool).is_some()
                && !wire::Cidr::from(pool.subnet).contains(address.into())
            {
                return Err(CallError::refused(
                    "a fixed address needs a network that was created with --subnet",
                ));
            }
            self.claim(pool, address, request.is_gateway()).await?
        };
        start.address = pool.cidr(address);
        let cidr = start.address.map(|cidr| cidr.to_string());
        self.starts.put(start);
        Ok(json!({ "Address": cidr, "Data": {} }))
    }

    /// Allocates any free address of the pool that is neither a gateway nor an auxiliary address.
    async fn allocate(&self, pool: Pool, start: &mut Start) -> Result<Ipv4Addr, CallError> {
        let subnet = Subnet::new(pool.range).map_err(CallError::refused)?;
        let tenant = if start.name.is_some() {
            self.view
                .named_tenant(start, self.endpoints.enforces_policy())
                .await
        } else {
            let tenancies = self.endpoints.tenancies(subnet).await;
            self.view
                .deduce_tenant(start, pool.subnet, &tenancies)
                .await
        };
        loop {
            let address = self
                .endpoints
                .reserve_address(subnet, tenant.as_ref())
                .await
                .map_err(|error| match self.endpoints.networks().containing(pool.subnet.address()) {
                    Some(network) if error.is_exhausted() => CallError::Refused(format!(
                        "the network {} is full: create it again on all hosts with a larger --subnet ({error})",
                        printable(&network.name)
                    )),
                    Some(_) | None => CallError::refused(error),
                })?;
            if !self.pools().reserved.contains(&address) {
                return Ok(address);
            }
            // IPAM returned a gateway or auxiliary address, because the host that had reserved it has just released
            // it. Reserve it on this host, and allocate another address.
            let cidr = pool.cidr(address).ok_or(CallError::Unknown)?;
            self.endpoints
                .reserve_lasting(cidr)
                .await
                .map_err(CallError::refused)?;
        }
    }

    /// Reserves the address that the Engine names: a gateway, an auxiliary address, or a container's `--ip`.
    async fn claim(
        &self,
        pool: Pool,
        address: Ipv4Addr,
        is_gateway: bool,
    ) -> Result<Ipv4Addr, CallError> {
        let cidr = pool.cidr(address).ok_or(CallError::Unknown)?;
        if is_gateway || self.pools().is_creating(pool.subnet, clock::now()) {
            self.endpoints
                .check_unused(address)
                .await
                .map_err(CallError::refused)?;
            self.pools().begin(pool.subnet, clock::now());
            self.pools().reserved.insert(address);
            self.endpoints
                .reserve_lasting(cidr)
                .await
                .map_err(CallError::refused)?;
            return Ok(address);
        }

        if self.pools().reserved.contains(&address) {
            return Err(CallError::Refused(format!(
                "{address} is a gateway or an auxiliary address of a Docker network: choose another address"
            )));
        }
        let reserved = self.endpoints.reserve_fixed(cidr).await;
        reserved.map(|()| address).map_err(CallError::refused)
    }

    async fn release_address(&self, request: &AddressRequest) -> Answer {
        // An IPv6 address is derived from the container's IPv4 address, and is released with it. Docker Engine knows
        // no pool for the IPv6 address.
        if request.address.parse::<std::net::Ipv6Addr>().is_ok() {
            return Ok(json!({}));
        }
        let address: Ipv4Addr = request.address.parse().map_err(CallError::refused)?;
        self.starts.take(address);
        let pool = match named_pools::gateway_of_pool(&request.pool) {
            Some(gateway) => match self.subnet_of_pool(gateway).filter(|_| address != gateway) {
                Some(subnet) => Pool {
                    subnet,
                    range: subnet,
                },
                None => return Ok(json!({})),
            },
            None => self.pool(&request.pool)?,
        };
        // The dummy gateway was never allocated. Reconciliation releases a reserved address with its last network.
        if address == pool.subnet.address() || self.pools().reserved.contains(&address) {
            return Ok(json!({}));
        }

        let released = self
            .endpoints
            .release_address(address, [pool.subnet.prefix_len(), pool.range.prefix_len()])
            .await;
        if !released.map_err(CallError::refused)? {
            let error = format!("400 Bad Request: Delete: no addresses for {address}\n");
            return Err(CallError::Refused(error));
        }
        Ok(json!({}))
    }
}
