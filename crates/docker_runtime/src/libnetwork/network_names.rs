//! The driver's part in the names of named networks (docs/internals/dns.md#networks).

use std::collections::BTreeMap;

use docker::container::Container;
use names::Network;
use policy::containers::{Keys, has_rule_list, qualify_rules};

use super::drivers::Plugin;
use super::messages::EndpointRequest;

impl Plugin {
    /// Makes the short names in an endpoint's rules those of its network, if that is a named one.
    pub(super) fn qualify_keys(&self, network: &str, keys: &mut Keys) {
        let Some(name) = self.network_name(network) else {
            return;
        };
        let domain = self.setup.domain.to_ascii_lowercase();
        if domain.is_empty() {
            return;
        }
        for (_, rules) in keys.iter_mut().filter(|(key, _)| has_rule_list(key)) {
            *rules = qualify_rules(rules, &Network::suffix(&name), &domain, false);
        }
    }

    /// Puts Weft's DNS server into a container that joins a named network.
    pub(super) async fn enter_sandbox(&self, request: &EndpointRequest) -> Result<(), String> {
        let Some(network) = self.network_name(&request.network) else {
            return Ok(());
        };
        let ports = request.ports(None)?.into_iter();
        let ports = ports.map(|published| (published.protocol, published.port));

        let path = request.sandbox.clone();
        let endpoint = (request.endpoint.as_str(), network);
        self.sandboxes.join(path, endpoint, ports.collect()).await
    }

    /// Corrects what Weft has put into a running container.
    pub(crate) async fn reconcile_sandbox(&self, container: &Container) {
        let endpoints = container.endpoints.iter();
        let networks = endpoints.filter_map(|endpoint| {
            Some((endpoint.id.clone(), self.network_name(&endpoint.network)?))
        });
        let networks = BTreeMap::from_iter(networks);
        let is_member = !networks.is_empty();
        self.sandboxes
            .reconcile(container, networks, container.is_suspended())
            .await;
        if is_member {
            let order = self.order_of(&container.endpoints).await;
            self.sandboxes.reorder(&container.sandbox_path, order).await;
        }
    }
}
