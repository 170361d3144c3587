//! Addresses that a runtime reserves by value, as Docker's libnetwork does. Each has an owner of
//! its own with a random id.
//!
//! There are two kinds. A reservation for a veth pair that is about to be created ends with that
//! pair. A *lasting* reservation, such as a network's gateway, has no interface of Weft's, and
//! stays until the runtime gives it up.
//!
//! The first kind is also granted while the state cannot be written, because Docker does not repeat a start that has failed. The
//! next daemon finds the address on the interface, or claims it again when the pair is created.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use host::EndpointId;
use ipam::address::Subnet;
use ipam::{Allocate, Claim, Free, Order, Refusal, Remember, Tenant, WaitPolicy};
use linux::container::attach::AttachError;
use platform::{random, task};
use wire::Ipv4Cidr;

use super::addresses::{AddressError, Holding};
use super::service::{EndpointError, Endpoints};
use super::veth;

/// Why a request for a reservation or a pair failed.
#[derive(Debug, thiserror::Error)]
pub enum PairError {
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error(transparent)]
    Interface(#[from] AttachError),
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error("address {0} is already in use on this host")]
    InUse(Ipv4Addr),
    #[error(
        "address {0} is this host's own in the network: choose another, or create the network with an --ip-range (in Compose ip_range) \
         that has no fixed address"
    )]
    OfHost(Ipv4Addr),
    #[error("cannot generate an endpoint id: {0}")]
    Random(#[from] std::io::Error),
}

impl PairError {
    /// Returns whether no host has a free address in the subnet.
    pub const fn is_exhausted(&self) -> bool {
        matches!(
            self,
            Self::Address(AddressError::Refused(Refusal::Exhausted { .. }))
        )
    }
}

impl Endpoints {
    /// Reserves any address of a subnet for a pair that does not exist yet. If the runtime knows its `tenant`, that gets
    /// the address that it had.
    pub async fn reserve_address(
        &self,
        subnet: Subnet,
        tenant: Option<&Tenant>,
    ) -> Result<Ipv4Addr, PairError> {
        let former = match tenant {
            Some(tenant) => self.steps.former_address(tenant, Some(subnet)).await,
            None => None,
        };
        // After a reboot, the runtime may not have released the reservation of the container's last run.
        if let Some(address) = former
            && let Some(holder) = self.holder_of(address).await?
            && holder.is_container
        {
            self.release_reservation(&holder, address).await?;
        }

        let allocate = Allocate {
            ident: new_id()?.to_string(),
            subnet: Some(subnet),
            order: Order::LongestFree {
                former,
                except: None,
            },
            is_container: true,
            wait: WaitPolicy::ShortEvenUnsaved,
        };
        let address = self.ask(allocate).await?.address();
        if let Some(tenant) = tenant {
            self.steps
                .remember(Remember::Tenant(address, tenant.clone()))
                .await;
        }
        Ok(address)
    }

    /// Reserves the fixed address of a pair that does not exist yet.
    pub async fn reserve_fixed(&self, cidr: Ipv4Cidr) -> Result<(), PairError> {
        self.networks().check_fixed_address(cidr)?;
        let holder = self.holder_of(cidr.address()).await?;
        if holder.is_some_and(|holder| holder.id == EndpointId::Bridge) {
            return Err(PairError::OfHost(cidr.address()));
        }
        self.ask(claim(&new_id()?, cidr, true)).await?;
        self.steps.remember(Remember::Fixed(cidr.address())).await;
        Ok(())
    }

    /// Makes sure that an address is not allocated to anything new. It also succeeds if the address is in use here or on
    /// another host; the caller repeats the request in case that use ends.
    pub async fn reserve_lasting(&self, cidr: Ipv4Cidr) -> Result<(), PairError> {
        let address = cidr.address();
        // Every host of a network asks for its gateway, and they would all get one that the allocator does not manage yet.
        if !self.networks().is_managed(address).await? {
            return Ok(());
        }

        let claim_request = self.ask(claim(&new_id()?, cidr, false));
        let claimed = match self.holder_of(address).await? {
            None => claim_request.await,
            Some(holder)
                if holder.is_container && self.is_idle_reservation(&holder, address).await? =>
            {
                // Both requests are sent before either is answered.
                let free = self.ask(Free {
                    ident: holder.id.to_string(),
                    address,
                });
                let (_, claimed) = tokio::join!(biased; free, claim_request);
                claimed
            }
            Some(_) => Ok(()),
        };

        match claimed {
            Err(AddressError::Refused(
                Refusal::OwnedElsewhere { .. } | Refusal::OwnedHere { .. } | Refusal::InUse { .. },
            )) => Ok(()),
            claimed => Ok(claimed?),
        }
    }

    /// Fails if a container on this host uses an address.
    pub async fn check_unused(&self, address: Ipv4Addr) -> Result<(), PairError> {
        match self.holder_of(address).await? {
            Some(holder)
                if holder.is_container && !self.is_idle_reservation(&holder, address).await? =>
            {
                Err(PairError::InUse(address))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Releases all lasting reservations except these.
    pub async fn retain_lasting(&self, keep: &BTreeSet<Ipv4Addr>) -> Result<(), PairError> {
        let holdings = self.holdings().await?;
        for holder in holdings.iter().filter(|holder| is_lasting(holder)) {
            for address in holder.cidrs.iter().map(Ipv4Cidr::address) {
                if !keep.contains(&address) {
                    self.release_reservation(holder, address).await?;
                }
            }
        }
        Ok(())
    }

    /// Releases a reserved address. Returns false if nothing holds it.
    ///
    /// A runtime may release an address that it got before a reset, and that has another owner by
    /// now. That owner keeps it. Without an interface, the old and the new reservation can be told
    /// apart only by comparing the prefix length with `prefix_lens`, those of the releasing pool.
    pub async fn release_address(
        &self,
        address: Ipv4Addr,
        prefix_lens: [u8; 2],
    ) -> Result<bool, PairError> {
        let Some(holder) = self.holder_of(address).await? else {
            return Ok(false);
        };

        if !holder.id.is_libnetwork()
            || holder
                .cidrs
                .iter()
                .any(|cidr| prefix_lens.contains(&cidr.prefix_len()))
        {
            self.release_reservation(&holder, address).await?;
        }
        Ok(true)
    }

    /// Releases an address if it is only reserved, and on no interface.
    async fn release_reservation(
        &self,
        holder: &Holding,
        address: Ipv4Addr,
    ) -> Result<(), AddressError> {
        let ident = holder.id.to_string();
        if self.is_idle_reservation(holder, address).await? {
            return self.ask(Free { ident, address }).await;
        }
        tracing::info!(%address, ident, "not releasing an address that is in use");
        Ok(())
    }

    /// Returns the id under which a new pair holds its address.
    pub(super) async fn reservation_for_pair(
        &self,
        cidr: Ipv4Cidr,
    ) -> Result<EndpointId, PairError> {
        let address = cidr.address();
        let Some(holder) = self.holder_of(address).await? else {
            // The runtime still remembers a reservation that the daemon has lost, so claim the
            // address again.
            let id = new_id()?;
            self.ask(claim(&id, cidr, true)).await?;
            return Ok(id);
        };

        if is_lasting(&holder) || !self.is_idle_reservation(&holder, address).await? {
            return Err(PairError::InUse(address));
        }
        Ok(holder.id)
    }

    async fn holdings(&self) -> Result<Vec<Holding>, AddressError> {
        let holdings = self.steps.allocator.holdings().await?;
        holdings.ok_or(AddressError::NotEnabled)
    }

    async fn holder_of(&self, address: Ipv4Addr) -> Result<Option<Holding>, AddressError> {
        let mut holdings = self.holdings().await?.into_iter();
        Ok(holdings.find(|holding| holding.cidrs.iter().any(|cidr| cidr.address() == address)))
    }

    /// Returns whether an address is held by a reservation, and is on no interface.
    async fn is_idle_reservation(
        &self,
        holder: &Holding,
        address: Ipv4Addr,
    ) -> Result<bool, AddressError> {
        // Weave Net's driver uses the address itself as the owner's id. No interface has such a
        // tag, so look for the address on the interfaces instead.
        if holder.id == EndpointId::Container(address.to_string()) {
            let mut in_use = self
                .list()
                .await?
                .into_iter()
                .flat_map(|endpoint| endpoint.addresses);
            return Ok(in_use.all(|cidr| cidr.address() != address));
        }

        let tags = task::run_blocking(veth::tags).await?;
        Ok(holder.id.is_libnetwork() && tags.iter().all(|tag| tag.id() != holder.id))
    }
}

fn claim(id: &EndpointId, cidr: Ipv4Cidr, is_container: bool) -> Claim {
    Claim {
        ident: id.to_string(),
        cidr,
        is_container,
        no_error_on_unknown: false,
        // A lasting reservation is on no interface, where the next daemon could find it.
        wait: match is_container {
            true => WaitPolicy::ShortEvenUnsaved,
            false => WaitPolicy::Short,
        },
    }
}

fn is_lasting(holder: &Holding) -> bool {
    !holder.is_container && holder.id.is_libnetwork()
}

/// Returns a random endpoint id, because the runtime asks for an address before it says for whom.
pub(super) fn new_id() -> std::io::Result<EndpointId> {
    let number = u64::from_ne_bytes(random::bytes()?);
    Ok(EndpointId::Libnetwork(format!("{number:016x}")))
}
