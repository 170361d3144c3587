//! The networks of the driver `weft`, which span all hosts that give them the same name (docs/internals/networks.md).

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use docker::network::{self, Network};
use docker_engine::client::DockerError;
use host::DOCKER;
use report::health::{Condition, Kind};
use wire::Ipv4Cidr;
use wire::quote::printable;

use super::drivers::{CallError, Plugin, unknown_network};
use super::messages::Pool;
use super::named_pools::wanted;
use crate::view::{NetworkRecord, Records};

fn has_gateway(record: &NetworkRecord, gateway: Ipv4Addr) -> bool {
    record
        .pool
        .as_ref()
        .is_some_and(|pool| pool.gateway == Some(gateway))
}

fn has_subnet(record: &NetworkRecord, subnet: Ipv4Cidr) -> bool {
    wanted(record).is_some_and(|wanted| wanted.subnet == Some(subnet))
}

impl Plugin {
    /// Returns the present subnet of a network, if it is one of the driver `weft`.
    pub(super) fn subnet_of(&self, record: &NetworkRecord) -> Option<Ipv4Cidr> {
        self.endpoints.networks().subnet_of(record.shared_name()?)
    }

    /// Returns the name of the network with this id, if it is one of the driver `weft`.
    pub(super) fn network_name(&self, id: &str) -> Option<String> {
        self.view.recorded(id)?.shared_name().map(str::to_owned)
    }

    /// Returns the pool that a gateway identifies, with the subnet in which to allocate now.
    pub(super) async fn chosen_pool(&self, gateway: Ipv4Addr) -> Result<Pool, CallError> {
        let subnet = self
            .join_network(|_, record| has_gateway(record, gateway))
            .await?;
        Ok(Pool {
            subnet,
            range: subnet,
        })
    }

    /// Joins the network of a pool outside the range, because the allocator manages its addresses only from then on.
    pub(super) async fn join_if_outside(&self, subnet: Ipv4Cidr) -> Result<(), CallError> {
        let is_inside = |range| wire::Cidr::from(range).overlaps(&subnet.into());
        if !self.setup.range.is_some_and(is_inside) {
            self.join_network(|_, record| has_subnet(record, subnet))
                .await?;
        }
        Ok(())
    }

    /// Fails unless this host can have another network, with this subnet or with one that Weft chooses.
    pub(super) async fn check_new(&self, subnet: Option<Ipv4Cidr>) -> Result<(), CallError> {
        if let Some(subnet) = subnet
            && let Some((_, record)) = self
                .view
                .find_recorded(|_, record| has_subnet(record, subnet))
        {
            return Err(CallError::Refused(format!(
                "the network {} has the subnet {subnet}: choose another, or leave it out",
                printable(&record.name)
            )));
        }

        let mut pending = self.view.records();
        pending.retain(|_, record| record.has_default_route && self.subnet_of(record).is_none());
        let checked = self.endpoints.networks().check_new(subnet, pending.len());
        checked.await.map_err(CallError::refused)
    }

    /// Forgets a network that the Engine is removing. A named one is left, so that its subnet is free at once.
    pub(super) async fn leave_network(&self, id: &str) {
        let record = self.view.recorded(id);
        let Some(subnet) = record.and_then(|record| self.subnet_of(&record)) else {
            return self.view.note_removed(id);
        };
        self.release_gateway(subnet).await;

        let _turn = self.listing_turn.lock().await;
        self.view.note_removed(id);
        self.retain_networks(self.view.records()).await;
    }

    /// Leaves all named networks but these.
    async fn retain_networks(&self, records: Records) {
        let names = records.values().filter_map(|record| record.shared_name());
        let names = names.map(str::to_owned).collect();
        if let Err(error) = self.endpoints.networks().retain(DOCKER, &names).await {
            tracing::debug!(%error, "cannot leave a removed network");
        }
    }

    /// Returns the present subnet of the pool that a gateway identifies.
    pub(super) fn subnet_of_pool(&self, gateway: Ipv4Addr) -> Option<Ipv4Cidr> {
        let (_, record) = self
            .view
            .find_recorded(|_, record| has_gateway(record, gateway))?;
        self.subnet_of(&record)
    }

    /// Fails unless a network is isolated, and an endpoint's address is in it.
    pub(super) async fn check_member(
        &self,
        network: &str,
        address: Option<Ipv4Cidr>,
    ) -> Result<(), CallError> {
        let subnet = self.join_network(|id, _| id == network).await?;
        if address.is_some_and(|cidr| wire::Cidr::from(cidr).network() == subnet.into()) {
            return Ok(());
        }
        Err(CallError::Refused(format!(
            "the network has just moved to {subnet}, to agree with other hosts: start the container again"
        )))
    }

    /// Makes the network that `is_meant` accepts one of this host's, and returns its subnet.
    async fn join_network(
        &self,
        is_meant: impl Fn(&str, &NetworkRecord) -> bool,
    ) -> Result<Ipv4Cidr, CallError> {
        let find = || {
            self.view
                .find_recorded(|id, record| record.pool.is_some() && is_meant(id, record))
        };
        if find().is_none() {
            self.note_networks()
                .await
                .map_err(|error| CallError::Refused(unknown_network(error)))?;
        }

        let found = find();
        let wanted = found.as_ref().and_then(|(_, record)| wanted(record)).ok_or_else(|| {
            let driver = self.setup.options.named_driver().unwrap_or_default();
            CallError::Refused(format!(
                "a network with the IPAM driver {driver} needs --driver {driver} or --subnet: create it again"
            ))
        })?;
        self.endpoints
            .networks()
            .join(wanted)
            .await
            .map_err(CallError::refused)
    }

    /// Records and returns the Engine's networks, after leaving the removed ones.
    async fn note_networks(&self) -> Result<Vec<Network>, DockerError> {
        // An older list must not be applied after a newer one.
        let _turn = self.listing_turn.lock().await;
        let networks = self.view.networks().await?;
        let mut before = self.view.note_list(&networks);
        before.retain(|_, record| record.pool.is_some());

        // The Engine stops listing a network before it tells the driver of the removal.
        let removed = before
            .iter()
            .filter(|(id, _)| self.view.recorded(id).is_none());
        for subnet in Vec::from_iter(removed.filter_map(|(_, record)| self.subnet_of(record))) {
            self.release_gateway(subnet).await;
        }

        // A network that was removed and created again may have other settings, so it is left first.
        let former_names = BTreeSet::from_iter(before.values().map(|record| &record.name));
        let mut lasting = self.view.records();
        lasting
            .retain(|id, record| before.contains_key(id) || !former_names.contains(&record.name));
        self.retain_networks(lasting).await;
        Ok(networks)
    }

    /// Returns the Engine's networks, after joining the new ones of this driver. A chosen subnet takes the place of the pool that
    /// Docker has. The conditions are those of networks that cannot be joined.
    pub(super) async fn list_networks(
        &self,
    ) -> Result<(Vec<Network>, Vec<Condition>), DockerError> {
        let mut networks = self.note_networks().await?;
        let records = self.view.records();
        let shared = self.endpoints.networks();
        let all = records.values().filter_map(|record| wanted(record));
        let new = Vec::from_iter(all.filter(|wanted| !shared.has_joined(wanted)));
        let refused = shared.join_all(&new).await.into_iter();
        let conditions = Vec::from_iter(refused.map(|(name, error)| {
            let name = printable(&name);
            let evidence = format!("the network {name} cannot be used: {error}");
            Condition::new(Kind::NetworkConflict, evidence).about(&name)
        }));

        for network in &mut networks {
            if let Some(record) = records.get(&network.id)
                && wanted(record).is_some_and(|wanted| wanted.subnet.is_none())
            {
                let subnet = self.subnet_of(record);
                network.ipam.config =
                    subnet.map(|subnet| vec![network::Pool::of(subnet.to_string())]);
            }
        }
        Ok((networks, conditions))
    }
}
