//! Gives a container that returns the address that it had (docs/internals/ipam.md).

use std::net::Ipv4Addr;

use host::EndpointId;
use ipam::address::Subnet;
use ipam::{DividedSubnet, Recall, Remember, Tenancy, Tenant};

use super::service::Endpoints;
use super::steps::Steps;

impl Endpoints {
    /// Lists the containers that have or had an address in a subnet.
    pub async fn tenancies(&self, subnet: Subnet) -> Vec<Tenancy> {
        let recall = Recall {
            subnet: Some(subnet),
            tenant: None,
        };
        self.ask(recall).await.unwrap_or_default()
    }

    /// Remembers the addresses of a running Docker container under its name: those of its pairs, and those of the
    /// interface that Weft has attached if `includes_attached`.
    pub async fn remember_container(&self, id: &str, mut tenant: Tenant, includes_attached: bool) {
        let table = &self.steps.table;
        for address in table.pair_addresses(id) {
            let request = Remember::Tenant(address, tenant.clone());
            self.steps.remember(request).await;
        }

        // The attachment has recorded a fingerprint of its own.
        tenant.fingerprint = None;
        let attached = table.configured(&EndpointId::Container(id.to_owned()));
        for address in attached.into_iter().filter(|_| includes_attached) {
            let request = Remember::Tenant(address, tenant.clone());
            self.steps.remember(request).await;
        }
    }

    /// Keeps the rest of these subnets for fixed addresses, for as long as others are free. They replace those of the previous call.
    pub async fn set_aside(&self, subnets: Vec<DividedSubnet>) {
        self.steps.remember(Remember::SetAside(subnets)).await;
    }
}

impl Steps {
    /// Returns the address that a tenant had in a subnet, if it may have it again.
    ///
    /// Rules identify a container by its address, and other hosts learn of its end with a delay. So with network policy,
    /// a container with other names or rules must not continue where its predecessor left off.
    pub(super) async fn former_address(
        &self,
        tenant: &Tenant,
        subnet: Option<Subnet>,
    ) -> Option<Ipv4Addr> {
        let recall = Recall {
            subnet,
            tenant: Some(tenant.clone()),
        };
        let tenancies = self.allocator.ask(recall).await.ok()?;

        let has_policy = self.gate.for_containers().is_some();
        let former = tenancies
            .iter()
            .find(|tenancy| !has_policy || tenancy.is_unchanged_for(tenant))?;
        Some(former.address)
    }

    /// Tells the allocator who has an address. That fails only if allocation is off or the daemon stops.
    pub(super) async fn remember(&self, request: Remember) {
        let _ = self.allocator.ask(request).await;
    }
}
