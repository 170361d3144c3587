//! The steps that take addresses away and release them. They ask the kernel and the allocator, never the table.

use std::net::Ipv4Addr;
use std::sync::Arc;

use host::{EndpointId, Outcome, TableEvent};
use ipam::{Delete, Free, Remember};
use linux::netfilter::isolation::Hold;
use wire::{Cidr, Ipv4Cidr};

use super::{Performed, Steps, forget_connections};
use crate::endpoint::addresses::{AddressError, Wanted};
use crate::endpoint::sandbox::OpenSandbox;
use crate::host::{Host, HostError};

impl Steps {
    /// Takes addresses off a sandbox's interface, and returns them to be released.
    pub(super) async fn detach(
        &self,
        id: &EndpointId,
        sandbox: &Arc<OpenSandbox>,
        wanted: &[Wanted],
    ) -> Result<Vec<Ipv4Cidr>, AddressError> {
        let chosen = self.allocator.look_up(id, wanted).await?;
        let addresses = chosen.as_deref().map(widen);
        let veths = self.veths.clone();
        let sandbox = Arc::clone(sandbox);
        let detach = move || veths.detach(&sandbox, addresses);
        let detached = self.in_turn(detach).await;

        if detached.as_ref().is_err_and(HostError::is_link_gone) {
            // Without an interface nobody uses the addresses.
            self.release(id, &chosen.unwrap_or_default()).await;
        }

        let detached = Vec::from_iter(detached?.into_iter().filter_map(Cidr::ipv4));
        for cidr in &detached {
            self.remember(Remember::Nothing(cidr.address())).await;
        }
        Ok(detached)
    }

    /// Takes addresses off the bridge, to be released. An address that containers route through is removed only if it
    /// is named exactly. Otherwise it remains as their gateway, which admits no connections from other networks.
    pub(super) async fn hide(
        &self,
        id: &EndpointId,
        wanted: &[Wanted],
    ) -> Result<Performed, AddressError> {
        let mut addresses = match self.allocator.look_up(id, wanted).await? {
            Some(chosen) => widen(&chosen),
            None => self.host.call(|host| Ok(host.exposed())).await?,
        };
        let is_named = |cidr: &Cidr| {
            cidr.ipv4()
                .is_some_and(|cidr| wanted.contains(&Wanted::Exactly(cidr)))
        };
        let unnamed = Vec::from_iter(addresses.iter().copied().filter(|cidr| !is_named(cidr)));
        let gateways = self.gateways_in_use(&unnamed).await?;
        addresses.retain(|cidr| !gateways.contains(cidr));
        let mut kept = gateways.clone();
        kept.extend(self.keep_held(&unnamed, &mut addresses).await);

        let warn = |gateway| {
            format!(
                "{gateway} remains as the gateway of containers; 'weft hide {gateway}' removes it anyway"
            )
        };
        let performed = Performed {
            warnings: gateways.iter().map(warn).collect(),
            ..Outcome::Ran(addresses.iter().copied().filter_map(Cidr::ipv4).collect()).into()
        };

        let hide = move |host: &mut Host| {
            for gateway in kept {
                host.expose_as_gateway(gateway)?;
            }
            addresses.iter().try_for_each(|cidr| host.hide(*cidr))
        };
        self.host.call(hide).await?;
        Ok(performed)
    }

    /// Takes those `unnamed` addresses out of the `hidden` ones that published ports or exposed networks need, and returns them.
    async fn keep_held(&self, unnamed: &[Cidr], hidden: &mut Vec<Cidr>) -> Vec<Cidr> {
        let mut kept = Vec::new();
        for subnet in self.networks.held().into_keys() {
            let is_held =
                |cidr: &mut Cidr| cidr.network() == subnet.into() && unnamed.contains(cidr);
            for address in Vec::from_iter(hidden.extract_if(.., is_held)) {
                self.networks.change_hold(subnet, Some(Hold::Guest)).await;
                kept.push(address);
            }
        }
        kept
    }

    /// Deletes the interface, names and record of an endpoint that a runtime added, and returns the addresses that it had or
    /// that are allocated to it. The caller releases those.
    pub(in crate::endpoint) async fn delete(
        &self,
        id: &EndpointId,
    ) -> Result<Vec<Ipv4Cidr>, AddressError> {
        let holding = self.allocator.holding(id).await?;
        let mut cidrs = holding.map_or_default(|holding| holding.cidrs);
        let veths = self.veths.clone();
        let owner = id.clone();
        let removed = self.in_turn(move || veths.delete(&owner)).await?;

        // Without an interface and an allocator, nothing else knows the addresses of these names.
        self.names.remove_all(id).await;
        self.table.apply(TableEvent::ReleasedAll(id.clone()));
        for cidr in removed.into_iter().filter_map(Cidr::ipv4) {
            if !cidrs.contains(&cidr) {
                cidrs.push(cidr);
            }
        }

        let addresses = Vec::from_iter(cidrs.iter().map(Ipv4Cidr::address));
        let prefix = self.host.families.configured.prefix();
        self.in_turn(move || forget_connections(&addresses, prefix))
            .await;

        // The record must be removed in the same commit as the last address. If it were removed
        // earlier and the daemon crashed, nothing would release the remaining addresses.
        if cidrs.len() == 1 {
            self.records.stage(id, None).await;
        } else if cidrs.is_empty() {
            self.records.save(id, None).await;
        }
        Ok(cidrs)
    }

    /// Releases one address, or all, in the allocator. The interface and its names stay, as in Weave Net.
    pub(super) async fn forget(
        &self,
        id: &EndpointId,
        address: Option<Ipv4Addr>,
    ) -> Result<(), AddressError> {
        let ident = id.to_string();
        if let Some(address) = address {
            self.allocator.ask(Free { ident, address }).await?;
            self.table.release(id, [address]);
        } else {
            self.allocator.ask(Delete { ident }).await?;
            self.table.apply(TableEvent::ReleasedAll(id.clone()));
        }

        let veths = self.veths.clone();
        let id = id.clone();
        self.in_turn(move || veths.release(&id, address)).await;
        Ok(())
    }

    /// Removes the names of these addresses, and then releases them.
    pub(in crate::endpoint) async fn release(&self, id: &EndpointId, cidrs: &[Ipv4Cidr]) {
        for cidr in cidrs {
            self.names.remove(&id.into(), cidr.address()).await;
        }
        self.table.release(id, cidrs.iter().map(Ipv4Cidr::address));
        self.allocator.free(id, cidrs).await;

        if id.managed().is_some() && matches!(self.allocator.holding(id).await, Ok(None)) {
            self.records.save(id, None).await;
        }
    }
}

fn widen(cidrs: &[Ipv4Cidr]) -> Vec<Cidr> {
    cidrs.iter().copied().map(Cidr::from).collect()
}
