//! All DNS names of one interface of a container, from whatever is known of the container so far.

use super::{Container, Endpoint};
use crate::naming::Naming;

/// The settings from which names follow.
#[derive(Debug, Default)]
pub struct NameSettings {
    /// The DNS domain, without the final dot; empty with `--no-dns`.
    pub domain: String,
    /// How the proxy derives host names, if it does.
    pub naming: Option<Naming>,
}

/// The fully qualified names of an interface.
#[derive(Debug, PartialEq, Eq)]
pub struct InterfaceNames {
    /// The names that DNS answers. The first is the reverse name.
    pub hostnames: Vec<String>,
    /// Further names, which only network policy counts.
    pub withheld: Vec<String>,
}

impl Container {
    /// Returns the names of an endpoint in a Docker network, or else of the interface that Weft attaches. `suffix_of`
    /// returns `NETWORK.DOMAIN` for an endpoint in a named network.
    pub fn own_names(
        &self,
        endpoint: Option<&Endpoint>,
        settings: &NameSettings,
        suffix_of: impl Fn(&Endpoint) -> Option<String>,
    ) -> InterfaceNames {
        let domain = &settings.domain;
        let hostnames = match endpoint.and_then(|endpoint| Some((endpoint, suffix_of(endpoint)?))) {
            Some((endpoint, suffix)) => self.network_names(endpoint, &suffix, domain),
            None => self.shared_names(endpoint, settings),
        };

        // The name table keeps one list of these for all addresses of a container.
        let mut withheld = self.withheld_names(domain);
        let suffixes = Vec::from_iter(self.endpoints.iter().filter_map(suffix_of));
        if !suffixes.is_empty() && suffixes.len() == self.endpoints.len() {
            // The first is the name in its project, and the other one of the shared domain.
            withheld.truncate(1);
        }
        withheld.extend(
            suffixes
                .iter()
                .filter_map(|suffix| self.withheld_network_name(suffix)),
        );
        InterfaceNames {
            hostnames,
            withheld,
        }
    }

    /// Returns the host names of an interface that is not in a named network.
    fn shared_names(&self, endpoint: Option<&Endpoint>, settings: &NameSettings) -> Vec<String> {
        let domain = &settings.domain;
        let naming = settings.naming.as_ref();
        let mut hostnames = match endpoint {
            _ if self.listed_service().is_some() => Vec::new(),
            Some(endpoint) => self.endpoint_names(endpoint, domain, naming),
            None => self.interface_names(domain, naming),
        };

        // The interface that Weft attaches belongs to no Docker network, so it gets the aliases that the container has
        // in all its Docker networks.
        let endpoints = endpoint.map_or(&self.endpoints[..], std::slice::from_ref);
        let mut in_project = self.project_names(endpoints, domain);
        in_project.retain(|name| !hostnames.contains(name));
        hostnames.extend(in_project);

        // `weft attach` registers a host name only if that is in the domain.
        if endpoint.is_some() || self.is_from_proxy {
            let name = self.qualified_host_name(domain);
            hostnames.extend(name.filter(|name| !hostnames.contains(name)));
        }

        // The container of a Compose hook keeps only the name that is made from its random container name. It needs
        // one name, because network policy applies the `withheld` names only to an address that also has another.
        if let Some(service) = self.service.as_ref().filter(|_| self.is_hook) {
            hostnames = vec![service.qualify(&self.name, domain)];
        }
        hostnames
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::compose::Service;
    use crate::container::ListEntry;

    #[test]
    fn a_starting_container_has_only_names_that_it_keeps() {
        let settings = NameSettings {
            domain: "weave.local".to_owned(),
            naming: None,
        };
        for (one_off, aliases) in [("False", vec!["db", "store"]), ("True", vec![])] {
            let labels = json!({"com.docker.compose.project": "shop", "com.docker.compose.service": "db",
                "com.docker.compose.oneoff": one_off, "com.docker.compose.config-hash": "1"});
            let id = "0123456789abcdef";
            let listed: ListEntry =
                serde_json::from_value(json!({"Id": id, "Names": ["/one"], "Labels": labels}))
                    .unwrap();
            let service = Service::from_labels(listed.labels.as_ref().unwrap());
            let starting = listed.starting("n", service);
            let running = json!({"Id": id, "Name": "/one", "Config": {"Hostname": "main", "Labels": labels},
                "NetworkSettings": {"Networks": {"back": {"Aliases": aliases}}}});
            let running = Container::parse(running.to_string().as_bytes()).unwrap();

            for suffix in [None, Some("back.weave.local".to_owned())] {
                let [early, late] = [&starting, &running].map(|container| {
                    container.own_names(container.endpoints.first(), &settings, |_| suffix.clone())
                });
                assert!(
                    early
                        .hostnames
                        .iter()
                        .all(|name| late.hostnames.contains(name)),
                    "{early:?}"
                );
                assert_eq!(early.withheld, late.withheld);
                let of_service = format!("db.{}", suffix.as_deref().unwrap_or("weave.local"));
                assert_eq!(early.hostnames.contains(&of_service), one_off == "False");
                assert_eq!(early.withheld.contains(&of_service), one_off == "True");
            }
        }
    }
}
