//! The options of network policy on Docker's networks and endpoints.

use docker::container::Endpoint;
use docker::network::Network;
use policy::containers::{Keys, Options, is_meant_as_key, resembles_key};
use report::health::{Condition, Kind};
use wire::quote::printable;

use super::drivers::Plugin;
use crate::view::find_misplaced;

/// Returns whether a network of another driver would lead past rules that are enforced.
pub(super) fn forbids_other_drivers(options: &Options) -> bool {
    !options.without_audited_rules().tolerates(None)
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
    /// Returns the options of an endpoint with those of its network, and whether that is internal. Returns `None` if the
    /// network is not Weft's, or the options are invalid.
    fn options_of(&self, endpoint: &Endpoint) -> Option<(Options, bool)> {
        let network = self
            .view
            .recorded(&endpoint.network)
            .filter(|record| record.is_own)?;
        let mut keys = endpoint.options.clone().unwrap_or_default();
        keys.retain(|key, _| resembles_key(key));
        keys.extend(network.rules.clone()?.keys);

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

    /// Returns what the network with this id has in place of rules that take effect.
    pub(crate) fn ignored_option(&self, network: &str) -> Option<String> {
        let ignored = self.setup.ignored_options.lock();
        Some(ignored.get(network)?.evidence.clone())
    }

    /// Reports the policy options of networks that have no effect.
    pub(super) fn note_ignored_options(&self, networks: &[Network]) {
        let drivers = self.setup.options.drivers();
        let ignored = networks.iter().filter_map(|network| {
            let condition = find_ignored(network, drivers.contains(&network.driver))?;
            Some((network.id.clone(), condition))
        });
        *self.setup.ignored_options.lock() = ignored.collect();
    }
}
