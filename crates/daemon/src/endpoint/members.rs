//! Joins and leaves the named networks to which plugins add endpoints.
//!
//! A plugin is not told when its runtime removes a network. So the host joins a network with its first endpoint, and leaves
//! it some time after the last one.

use std::collections::BTreeSet;
use std::time::Duration;

use host::EndpointId;
use platform::clock;
use tokio::sync::RwLockReadGuard;
use wire::Ipv4Cidr;

use super::networks::{NetworkError, WantedNetwork};
use super::service::Endpoints;

/// The name under which the networks of all plugins are joined.
const PLUGINS: &str = "plugins";
/// How long after the last change of endpoints the unused networks are left. A restarted container finds its network as it was.
const LINGER_TIME: Duration = Duration::from_secs(60);
/// How often they are left on a host whose endpoints keep changing.
const LINGER_TIME_MAX: Duration = Duration::from_mins(10);

/// A network that this host does not leave while this value lives.
pub(crate) struct Joined<'a> {
    pub(crate) subnet: Ipv4Cidr,
    _joining: RwLockReadGuard<'a, ()>,
}

impl Endpoints {
    /// Joins a network for an endpoint that is about to be added. See [`WantedNetwork`] for the arguments.
    pub(crate) async fn join_network(
        &self,
        name: &str,
        subnet: Option<Ipv4Cidr>,
        settings: u32,
    ) -> Result<Joined<'_>, NetworkError> {
        // A removed network may still have this subnet, or this name with another subnet.
        if let Some(subnet) = subnet
            && self.networks().subnet_of(name) != Some(subnet)
        {
            self.leave_unused_networks().await;
            self.networks().check_subnet(subnet).await?;
        }

        let joining = self.steps.joining.read().await;
        let wanted = WantedNetwork {
            runtime: PLUGINS,
            name,
            subnet,
            settings,
        };
        let joined = self.networks().join(wanted).await;
        // The network is left again if the endpoint is never added.
        self.steps.records.members.send_modify(|_| ());
        Ok(Joined {
            subnet: joined?,
            _joining: joining,
        })
    }

    /// Runs until the daemon stops.
    pub(super) async fn keep_leaving_unused_networks(self) {
        let mut members = self.steps.records.members.subscribe();
        let mut due = clock::now() + LINGER_TIME_MAX;
        loop {
            let is_quiet = tokio::time::timeout(LINGER_TIME, members.changed())
                .await
                .is_err();
            if (is_quiet || clock::now() >= due) && self.leave_unused_networks().await {
                if is_quiet {
                    let _ = members.changed().await;
                }
                due = clock::now() + LINGER_TIME_MAX;
            }
        }
    }

    /// Leaves the networks without an endpoint, and gives up the gateway in them. Returns whether that is done.
    async fn leave_unused_networks(&self) -> bool {
        let Ok(_leaving) = self.steps.joining.try_write() else {
            return false;
        };
        let network_of = |id: &EndpointId| Some(id.managed()?.network().to_owned());
        let used = BTreeSet::from_iter(
            self.steps
                .records
                .members
                .borrow()
                .keys()
                .filter_map(network_of),
        );

        let leave = async {
            for network in self.networks().of_runtime(PLUGINS) {
                if !used.contains(&network.name) {
                    self.release_gateway(network.subnet).await?;
                }
            }
            self.networks().retain(PLUGINS, &used).await
        };
        let left = leave.await;
        left.inspect_err(|error| tracing::debug!(%error, "cannot leave an unused network"))
            .is_ok()
    }
}
