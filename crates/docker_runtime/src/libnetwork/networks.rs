//! Reconciliation of Docker's networks: the default network and reserved addresses.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use docker::network::Network;
use ipam::DividedSubnet;
use ipam::address::Subnet;
use platform::clock;
use tokio::sync::mpsc;
use wire::Ipv4Cidr;

use super::drivers::Plugin;
use docker_engine::client::{DockerError, Event};

/// The least time between two searches for removed containers that had rules.
const SWEEP_PAUSE: Duration = Duration::from_secs(4);
/// With this many containers in a network, one more or less needs no pass.
const CROWD_MIN: usize = 8;

impl Plugin {
    /// Schedules a reconciliation pass over the networks.
    pub(crate) fn request_pass(&self) {
        self.pass_wanted.notify_one();
    }

    /// Schedules a pass if an event calls for one.
    pub(crate) fn handle_event(&self, event: &Event) {
        match event {
            Event::NetworkCreated => {}
            Event::NetworkRemoved { name, .. } => self.default_network.handle_removed(name),
            Event::NetworksPruned => self.default_network.handle_pruned(),
            Event::Connected { network, .. } | Event::Disconnected { network, .. } => {
                let is_own = self
                    .view
                    .recorded(network)
                    .is_some_and(|record| record.is_own);
                let mut pools = self.pools();
                // A pass lists all containers, only to learn whether the network has just one.
                let is_crowded = pools.member_counts.get_mut(network).is_some_and(|count| {
                    *count =
                        count.saturating_sub(matches!(event, Event::Disconnected { .. }).into());
                    *count >= CROWD_MIN
                });
                if (is_crowded || !is_own) && !pools.foreign_networks.contains(network) {
                    return;
                }
            }
            Event::Created(_)
            | Event::Started(_)
            | Event::Signalled(..)
            | Event::Died(_)
            | Event::Destroyed(_)
            | Event::Changed(_) => return,
        }
        self.request_pass();
    }

    /// Runs a reconciliation pass now and whenever one is requested. `starting` is dropped after the first pass, which
    /// lets the daemon's start continue.
    pub(crate) async fn reconcile_networks(
        self: Arc<Self>,
        starting: mpsc::Sender<()>,
    ) -> Result<(), !> {
        let mut starting = Some(starting);
        let mut next_sweep = clock::now();
        let mut has_found_stranded = false;
        loop {
            if let Err(error) = self.pass().await {
                tracing::debug!(%error, "cannot reconcile Docker's networks");
            }

            if clock::now() >= next_sweep {
                next_sweep = clock::now() + SWEEP_PAUSE;
                if let Err(error) = self.own_rules.forget_removed(&self.view).await {
                    tracing::debug!(%error, "cannot list Docker's containers");
                }
            }

            if !has_found_stranded {
                has_found_stranded = self.disconnect_stranded().await.is_ok();
            }
            starting.take();
            self.connect_stranded().await;

            let requested = self.pass_wanted.notified();
            match self.default_network.pause() {
                Some(pause) => drop(tokio::time::timeout(pause, requested).await),
                None => requested.await,
            }
        }
    }

    /// Reconciles once: records the networks, creates the network `weave`, and reserves addresses.
    async fn pass(&self) -> Result<(), DockerError> {
        self.pools().begin_listing(clock::now());
        let (mut networks, mut conditions) = self.list_networks().await?;
        self.note_ignored_options(&networks);
        let has_named = self
            .view
            .find_recorded(|_, record| record.pool.is_some())
            .is_some();
        conditions.extend(self.gateway_network.conditions(has_named).await);
        conditions.extend(self.stranded_conditions());
        *self.setup.network_conditions.lock() = conditions;

        let Some(driver) = self
            .setup
            .options
            .mesh_driver()
            .filter(|_| self.setup.default.is_some())
        else {
            return Ok(());
        };
        let default = self.default_network.reconcile(&networks).await;
        let drivers = Vec::from_iter(
            [driver]
                .into_iter()
                .chain(self.setup.options.named_driver()),
        );
        networks.retain(|network| drivers.contains(&network.ipam.driver));
        let divided = divided_subnets(&networks, self.setup.default);
        self.endpoints.set_aside(divided).await;
        let member_counts = self.view.note_sole_members(&networks).await;
        self.pools().member_counts = member_counts;
        default.and(self.reserve_addresses(&networks, &drivers).await)
    }

    /// Reserves the addresses that the networks of Weft's IPAM driver need, such as gateways and auxiliary addresses,
    /// and releases those that no network needs any more.
    async fn reserve_addresses(
        &self,
        networks: &[Network],
        drivers: &[String],
    ) -> Result<(), DockerError> {
        let mut wanted: Vec<Ipv4Cidr> = Vec::new();
        for network in networks {
            for pool in network.ipam.config.iter().flatten() {
                let subnet = pool.subnet.parse::<Ipv4Cidr>().ok();
                let Some(subnet) = subnet.filter(|subnet| subnet.prefix_len() > 0) else {
                    continue;
                };
                wanted.extend(
                    pool.reserved()
                        .filter_map(|address| Ipv4Cidr::new(address, subnet.prefix_len())),
                );
                if !drivers.contains(&network.driver)
                    && !self.pools().foreign_networks.contains(&network.id)
                {
                    self.pools().finish(subnet);
                }
            }
        }
        let is_complete = self
            .pools()
            .set_reserved(wanted.iter().map(Ipv4Cidr::address));

        // With another network driver, such as macvlan, no interface of Weft's shows that an address is in use.
        let foreign = networks
            .iter()
            .filter(|network| !drivers.contains(&network.driver));
        let foreign: BTreeSet<String> = foreign.map(|network| network.id.clone()).collect();
        self.pools().foreign_networks.clone_from(&foreign);
        for id in foreign {
            let members = self.view.members(&id).await?;
            wanted.extend(
                members
                    .iter()
                    .filter_map(|member| member.address.parse::<Ipv4Cidr>().ok()),
            );
        }

        let keep = wanted.iter().map(Ipv4Cidr::address).collect();
        if is_complete && let Err(error) = self.endpoints.retain_lasting(&keep).await {
            tracing::warn!(%error, "cannot release the addresses of removed Docker networks");
        }
        for cidr in wanted {
            if let Err(error) = self.endpoints.reserve_lasting(cidr).await {
                tracing::warn!(%cidr, %error, "cannot reserve an address of a Docker network yet");
            }
        }
        Ok(())
    }
}

/// Returns the subnets that have an `--ip-range`. One that covers the default subnet is left out, because other containers
/// would have nowhere else to go.
fn divided_subnets(networks: &[Network], default: Option<Ipv4Cidr>) -> Vec<DividedSubnet> {
    let range_of = |cidr: Ipv4Cidr| Some(Subnet::new(cidr).ok()?.range());
    let default = default.and_then(range_of);
    let pools = networks
        .iter()
        .flat_map(|network| network.ipam.config.iter().flatten());
    let divided = pools.filter_map(|pool| {
        Some(DividedSubnet {
            subnet: range_of(pool.subnet.parse().ok()?)?,
            dynamic: range_of(pool.ip_range.parse().ok()?)?,
        })
    });
    divided
        .filter(|divided| default.is_none_or(|default| !divided.subnet.encloses(default)))
        .collect()
}
