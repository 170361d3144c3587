//! What network policy needs to know about Docker's networks. It is stored, because an Engine that starts its
//! containers at boot serves no requests until they run.

use std::collections::BTreeMap;
use std::net::IpAddr;

use docker::container::Endpoint;
use docker::network::{GATEWAY_NETWORK, Network};
use policy::containers::{Keys, Options, is_meant_as_key, resembles_key, select_network_keys};
use report::health::{Condition, Kind};
use serde::{Deserialize, Serialize};
use wire::quote::printable;

use super::drivers::Plugin;
use crate::client::DockerError;

/// The name of the record that stores [`NetworkPolicies`].
pub(super) const RECORD: &str = "docker_network_policies";

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NetworkPolicies {
    /// Weft's networks, by their ids.
    networks: BTreeMap<String, NetworkPolicy>,
    /// The host address on which a port is published if the user specifies no address.
    pub(super) default_port_address: Option<IpAddr>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct NetworkPolicy {
    /// The policy options that apply to all containers of the network.
    pub(super) keys: Keys,
    pub(super) is_internal: bool,
    /// Why the network's policy options are invalid or misplaced. Docker shows a driver only some of them when it
    /// creates the network.
    pub(super) slip: Option<String>,
}

impl NetworkPolicy {
    pub(super) fn of(network: &Network) -> Self {
        let keys = select_network_keys(network.options.clone().unwrap_or_default());
        let misplaced = || {
            let place = find_misplaced(network)?;
            Some(format!(
                "{place} would have no effect: give rules with -o, or in Compose as driver_opts"
            ))
        };
        Self {
            slip: keys.as_ref().err().cloned().or_else(misplaced),
            keys: keys.unwrap_or_default(),
            is_internal: network.internal,
        }
    }

    /// Fails if no container may start on the network.
    pub(super) fn check(&self) -> Result<(), String> {
        match &self.slip {
            Some(slip) => Err(format!("the network must be created again: {slip}")),
            None => Ok(()),
        }
    }
}

/// Returns whether a network of another driver would lead past rules that are enforced.
pub(super) fn forbids_other_drivers(options: &Options) -> bool {
    !options.without_audited_rules().tolerates(None)
}

/// Names a label or an IPAM option of a network that is meant as an option of policy.
fn find_misplaced(network: &Network) -> Option<String> {
    let find = |place: &str, all: Option<&Keys>| {
        let name = all?.keys().find(|name| is_meant_as_key(name))?;
        Some(format!("the {place} {}", printable(name)))
    };
    find("label", network.labels.as_ref())
        .or_else(|| find("IPAM option", network.ipam.options.as_ref()))
}

/// Returns the condition of a network whose policy options have no effect. `is_own` says that its driver is Weft's.
fn find_ignored(network: &Network, is_own: bool) -> Option<Condition> {
    // A network with the driver `null` is only a template (`--config-only`) for other networks.
    if network.driver == "null" {
        return None;
    }

    let mut options = network.options.iter().flat_map(Keys::keys);
    let place = match options.find(|name| !is_own && is_meant_as_key(name)) {
        Some(name) => format!(
            "the option {}, but its driver is not Weft's",
            printable(name)
        ),
        None => find_misplaced(network)?,
    };
    let name = printable(&network.name);
    let what = format!("the network {name} has {place}");
    Some(Condition::new(Kind::PolicyLabelIgnored, what).about(&name))
}

impl Plugin {
    /// Records the policy of a network, or that it is gone.
    pub(super) fn set_network_policy(&self, network: &str, policy: Option<NetworkPolicy>) {
        self.change_policies(|policies| {
            policies.networks.remove(network);
            if let Some(policy) = policy {
                policies.networks.insert(network.to_owned(), policy);
            }
        });
    }

    /// Returns the policy of a network for one of its containers. Asks Docker Engine if it is not recorded.
    pub(super) async fn network_policy(
        &self,
        network: &str,
        has_own_rules: bool,
    ) -> Result<NetworkPolicy, String> {
        if let Some(policy) = self.policies.lock().networks.get(network) {
            return Ok(policy.clone());
        }
        // A known network without a recorded policy was created under an earlier release. Those releases refused to
        // create a network with rules, so it has none.
        let has_no_rules = self.setup.options.is_managed || self.networks().contains_key(network);
        if has_no_rules && !has_own_rules {
            return Ok(NetworkPolicy::default());
        }

        let described = self.setup.docker.network(network).await;
        let described =
            described.map_err(|error| format!("unable to find network info: {error}"))?;
        let policy = NetworkPolicy::of(&described);
        self.set_network_policy(network, Some(policy.clone()));
        Ok(policy)
    }

    /// Returns the options of an endpoint with those of its network, and whether that is internal. Returns `None` if the
    /// network is not Weft's, or the options are invalid.
    fn options_of(&self, endpoint: &Endpoint) -> Option<(Options, bool)> {
        let network = self
            .policies
            .lock()
            .networks
            .get(&endpoint.network)
            .cloned()?;
        let mut keys = endpoint.options.clone().unwrap_or_default();
        keys.retain(|key, _| resembles_key(key));
        keys.extend(network.keys);

        let options = self.endpoints.check_policy(&keys).ok()?;
        Some((options, network.is_internal))
    }

    /// Returns whether an endpoint must use Weft's DNS server. That is so if its enforced rules restrict DNS queries,
    /// which another server would not enforce.
    pub(crate) fn needs_own_dns(&self, endpoint: &Endpoint) -> bool {
        self.options_of(endpoint)
            .is_some_and(|(options, is_internal)| !is_internal && options.restricts_lookups())
    }

    /// Returns whether a network of another driver would lead past the rules of an endpoint.
    pub(crate) fn must_be_only_network(&self, endpoint: &Endpoint) -> bool {
        self.options_of(endpoint)
            .is_some_and(|(options, _)| forbids_other_drivers(&options))
    }

    /// Records the rules that a container has on one of its networks. The error describes their loss.
    pub(crate) fn check_own_rules(
        &self,
        container_id: &str,
        endpoint: &Endpoint,
    ) -> Result<(), String> {
        let mut keys = endpoint.options.clone().unwrap_or_default();
        keys.retain(|key, _| resembles_key(key));

        // A container with invalid options does not start.
        let Ok(options) = self.endpoints.check_policy(&keys) else {
            return Ok(());
        };
        self.own_rules
            .check(container_id, &endpoint.network_name, &options)
    }

    /// Returns whether the network with this id has one of Weft's drivers.
    pub(crate) async fn is_own_network(&self, network: &str) -> Result<bool, DockerError> {
        if self.policies.lock().networks.contains_key(network) {
            return Ok(true);
        }
        let described = self.setup.docker.network(network).await?;
        Ok(self.setup.drivers().contains(&described.driver))
    }

    /// Returns what the network with this id has in place of rules that take effect.
    pub(crate) fn ignored_option(&self, network: &str) -> Option<String> {
        let ignored = self.setup.ignored_options.lock();
        Some(ignored.get(network)?.evidence.clone())
    }

    /// Records the policies of Weft's networks among `networks`, and reports policy options that have no effect.
    pub(super) fn note_policies(&self, networks: &[Network]) {
        let drivers = self.setup.drivers();
        let (own, foreign): (Vec<_>, Vec<_>) = networks
            .iter()
            .partition(|network| drivers.contains(&network.driver));

        self.change_policies(|policies| {
            for network in own {
                policies
                    .networks
                    .insert(network.id.clone(), NetworkPolicy::of(network));
            }
            let gateway = foreign
                .iter()
                .find(|network| network.name == GATEWAY_NETWORK);
            policies.default_port_address =
                gateway.and_then(|network| network.default_port_address());
        });

        let ignored = networks.iter().filter_map(|network| {
            let condition = find_ignored(network, drivers.contains(&network.driver))?;
            Some((network.id.clone(), condition))
        });
        *self.setup.ignored_options.lock() = ignored.collect();
    }

    fn change_policies(&self, change: impl FnOnce(&mut NetworkPolicies)) {
        let mut policies = self.policies.lock();
        let before = policies.clone();
        change(&mut policies);
        if *policies != before {
            self.store.put_eventually(RECORD, &*policies);
        }
    }
}
