//! Makes this host the gateway and DNS server of an endpoint.

use host::EndpointId;
use ipam::address::Subnet;
use ipam::{Order, Refusal, WaitPolicy};
use wire::Cidr;

use super::addresses::{AddressError, Owner, Wanted};
use super::record::{Gateway, Record};
use super::routing::Routing;
use super::steps::Steps;

impl Steps {
    /// Returns the routing of an endpoint, and a warning if it is incomplete. If this host is to be the gateway, it is
    /// exposed in the endpoint's subnet, and stays so.
    pub(super) async fn prepare_routing(
        &self,
        record: &Record,
        addresses: &[Cidr],
    ) -> Result<(Routing, Option<String>), AddressError> {
        let Some(own) = addresses
            .first()
            .filter(|_| record.gateway == Some(Gateway::Host))
        else {
            return Ok((Routing::new(record, addresses, &[]), None));
        };
        let exposed = self.host.call(|host| Ok(host.exposed())).await?;
        let mut routing = Routing::new(record, addresses, &exposed);
        if routing.gateway.is_none() {
            let subnet = own.network();
            let Some(exposed) = self.expose_in(subnet).await? else {
                let warning = format!(
                    "the container has no gateway and no DNS server, because this host cannot allocate an address in \
                     {subnet}: give it one with 'weft expose ADDRESS'"
                );
                return Ok((routing, Some(warning)));
            };
            routing = Routing::new(record, addresses, &[exposed]);
        }
        let mut warning = None;
        if !routing.routes.is_empty() {
            match linux::sysctl::enable_forwarding() {
                Ok(true) => tracing::info!("set net.ipv4.ip_forward=1 to route for containers"),
                Ok(false) => {}
                Err(error) => {
                    warning = Some(format!(
                        "the container cannot reach other networks: set net.ipv4.ip_forward=1 on the host ({error})"
                    ));
                }
            }
        }
        if let Some(dns) = &self.dns
            && let Some(server) = dns.address_through_gateway().await
        {
            routing.add_dns_server(server, addresses);
        }
        Ok((routing, warning))
    }

    /// Gives the host an address in a subnet. Returns `None` if the allocator does not manage that subnet.
    async fn expose_in(&self, subnet: Cidr) -> Result<Option<Cidr>, AddressError> {
        let Some(subnet) = subnet.ipv4().and_then(|cidr| Subnet::new(cidr).ok()) else {
            return Ok(None);
        };
        let owner = Owner::new(&EndpointId::Bridge, false);
        let wanted = (Wanted::In(Some(subnet)), Order::Lowest);
        let never = std::future::pending();
        // Concurrent requests have the same owner, so they get the same address.
        let granted = self
            .allocator
            .grant(&owner, wanted, WaitPolicy::Short, never);
        let cidr = match granted.await {
            Ok(grant) => grant.cidr,
            Err(AddressError::NotEnabled | AddressError::Refused(Refusal::OutOfRange { .. })) => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let expose = move |host: &mut crate::host::Host| {
            if !host.exposed().contains(&cidr.into()) {
                host.expose(cidr.into(), true)?;
                tracing::info!(addresses = %cidr, "exposed, as the gateway of containers");
            }
            Ok(())
        };
        self.host.call(expose).await?;
        self.changes.add(&owner.ident, &[cidr.address()]);
        Ok(Some(cidr.into()))
    }
}
