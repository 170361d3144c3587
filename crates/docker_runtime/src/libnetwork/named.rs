//! The networks of the driver `weft`, which span all hosts that give them the same name (docs/internals/networks.md).

use std::net::Ipv4Addr;

use docker::network::{self, GATEWAY_NETWORK, Network};
use host::DOCKER;
use report::health::{Condition, Kind};
use wire::Ipv4Cidr;

use super::drivers::{CallError, Plugin};
use super::messages::Pool;
use super::named_pools::{ANY_POOL, Entry, Listed, RECORD};
use crate::client::DockerError;

/// The option of a bridge network that says whether its containers reach each other.
const ICC: &str = "com.docker.network.bridge.enable_icc";

/// A network of the driver `weft`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NamedNetwork {
    pub(crate) name: String,
    pub(crate) subnet: Ipv4Cidr,
    pub(crate) is_internal: bool,
}

impl Plugin {
    /// Returns the network with this id, if it is one of the driver `weft`.
    pub(crate) fn named_network(&self, id: &str) -> Option<NamedNetwork> {
        let entry = self.named.lock().get(id).cloned()?;
        Some(NamedNetwork {
            subnet: self.endpoints.networks().subnet_of(&entry.name)?,
            name: entry.name,
            is_internal: entry.is_internal,
        })
    }

    /// Returns the name of the network with this id, if it is one of the driver `weft`.
    pub(super) fn network_name(&self, id: &str) -> Option<String> {
        self.named.lock().get(id).map(|entry| entry.name.clone())
    }

    /// Returns the pool that a gateway identifies, with the subnet in which to allocate now.
    pub(super) async fn chosen_pool(&self, gateway: Ipv4Addr) -> Result<Pool, CallError> {
        let subnet = self
            .join_network(|_, entry| entry.gateway == Some(gateway))
            .await?;
        Ok(Pool {
            subnet,
            range: subnet,
        })
    }

    /// Fails if another network of this Engine was given a subnet.
    pub(super) fn check_unlisted(&self, subnet: Ipv4Cidr) -> Result<(), CallError> {
        let listed = self.named.lock();
        match listed
            .values()
            .find(|entry| entry.wanted().subnet == Some(subnet))
        {
            Some(entry) => Err(CallError::Refused(format!(
                "the network {} has the subnet {subnet}: choose another, or leave it out",
                wire::quote::printable(&entry.name)
            ))),
            None => Ok(()),
        }
    }

    /// Leaves a network that the Engine is removing, so that its subnet is free at once.
    pub(super) async fn leave_network(&self, id: &str) {
        let Some(network) = self.named_network(id) else {
            return;
        };
        self.release_gateway(network.subnet).await;

        let _turn = self.listing_turn.lock().await;
        let mut listed = self.named.lock().clone();
        listed.remove(id);
        self.store.put_eventually(RECORD, &listed);
        let names = listed.values().map(|entry| entry.name.clone()).collect();
        *self.named.lock() = listed;
        if let Err(error) = self.endpoints.networks().retain(DOCKER, &names).await {
            tracing::debug!(%error, "cannot leave a removed network");
        }
    }

    /// Returns the present subnet of the pool that a gateway identifies.
    pub(super) fn subnet_of_pool(&self, gateway: Ipv4Addr) -> Option<Ipv4Cidr> {
        let listed = self.named.lock();
        let entry = listed
            .values()
            .find(|entry| entry.gateway == Some(gateway))?;
        self.endpoints.networks().subnet_of(&entry.name)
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
        is_meant: impl Fn(&str, &Entry) -> bool,
    ) -> Result<Ipv4Cidr, CallError> {
        let find = || {
            let listed = self.named.lock();
            listed
                .iter()
                .find(|(id, entry)| is_meant(id, entry))
                .map(|(_, entry)| entry.clone())
        };
        if find().is_none() {
            let unknown =
                |error| CallError::Refused(format!("unable to find network info: {error}"));
            self.list_networks().await.map_err(unknown)?;
        }

        let entry = find().ok_or_else(|| {
            let driver = self.setup.named_driver().unwrap_or_default();
            CallError::Refused(format!(
                "a network with the IPAM driver {driver} needs --driver {driver} or --subnet: create it again"
            ))
        })?;
        let joined = self.endpoints.networks().join(entry.wanted()).await;
        joined.map_err(CallError::refused)
    }

    /// Returns the Engine's networks, after joining the new ones of this driver and leaving the removed ones. A chosen subnet
    /// takes the place of the pool that Docker has.
    pub(super) async fn list_networks(&self) -> Result<Vec<Network>, DockerError> {
        // An older list must not be applied after a newer one.
        let _turn = self.listing_turn.lock().await;
        let mut networks = self.setup.docker.networks().await?;
        let driver = self.setup.named_driver();
        let named = networks
            .iter()
            .filter(|network| Some(&network.driver) == driver.as_ref());
        let listed = Listed::from_iter(
            named.filter_map(|network| Some((network.id.clone(), Entry::of(network)?))),
        );
        let before = std::mem::replace(&mut *self.named.lock(), listed.clone());
        if before != listed {
            self.store.put_eventually(RECORD, &listed);
        }

        // A network that was removed and created again may have other settings, so it is left first.
        let shared = self.endpoints.networks();
        let lasting = listed.iter().filter(|(id, entry)| {
            before.contains_key(*id) || before.values().all(|former| former.name != entry.name)
        });
        let names = lasting.map(|(_, entry)| entry.name.clone()).collect();
        if let Err(error) = shared.retain(DOCKER, &names).await {
            tracing::debug!(%error, "cannot leave a removed network");
        }

        let mut conditions = Vec::from_iter(open_gateway(&networks).filter(|_| !listed.is_empty()));
        for (id, entry) in &listed {
            if (!before.contains_key(id) || shared.subnet_of(&entry.name).is_none())
                && let Err(error) = shared.join(entry.wanted()).await
            {
                let name = wire::quote::printable(&entry.name);
                let evidence = format!("the network {name} cannot be used: {error}");
                conditions.push(Condition::new(Kind::NetworkConflict, evidence).about(&name));
            }
        }
        conditions.extend(self.stranded_conditions());
        *self.setup.network_conditions.lock() = conditions;

        for network in &mut networks {
            if listed
                .get(&network.id)
                .is_some_and(|entry| entry.pool == ANY_POOL)
            {
                let subnet = shared.subnet_of(&network.name);
                network.ipam.config =
                    subnet.map(|subnet| vec![network::Pool::of(subnet.to_string())]);
            }
        }
        Ok(networks)
    }
}

/// Returns the condition if containers can reach each other on the network that gives them their default route.
fn open_gateway(networks: &[Network]) -> Option<Condition> {
    let gateway = networks
        .iter()
        .find(|network| network.name == GATEWAY_NETWORK)?;
    let option = gateway
        .options
        .as_ref()
        .and_then(|options| options.get(ICC));
    let is_closed =
        option.is_some_and(|value| ["false", "f", "0"].contains(&value.to_lowercase().as_str()));
    let evidence = format!(
        "{GATEWAY_NETWORK} was created without {ICC}=false, so the containers of all networks reach each other there"
    );
    (!is_closed).then(|| Condition::new(Kind::NetworksNotIsolated, evidence))
}
