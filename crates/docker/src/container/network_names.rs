//! A container's DNS names on a named network: `NAME.NETWORK.DOMAIN` (docs/internals/dns.md#networks).
//!
//! `suffix` is always `NETWORK.DOMAIN`.

use std::collections::BTreeSet;

use super::{Container, Endpoint};
use crate::naming::SHORT_ID_CHARS;

impl Container {
    /// Returns the names of an endpoint: those that Docker's resolver has for it on one host, and then those in its
    /// Compose project. The first is the reverse name.
    pub fn network_names(&self, endpoint: &Endpoint, suffix: &str, domain: &str) -> Vec<String> {
        let mut short = vec![self.name.as_str()];
        // A hook's container has the aliases of its service, and must not answer for that.
        if !self.is_hook {
            short.extend(self.chosen_host_name().map(String::as_str));
            short.extend(self.aliases(endpoint).map(String::as_str));
        }
        // It is the default host name, which programs advertise to each other.
        short.extend(self.id.get(..SHORT_ID_CHARS));
        short.retain(|name| !name.eq_ignore_ascii_case("localhost"));

        let short = short.into_iter().map(|name| name.trim_end_matches('.'));
        let mut all = Vec::from_iter(short.map(|name| format!("{name}.{suffix}")));
        if let Some(service) = self.service.as_ref().filter(|_| !self.is_hook) {
            // A name that is complete already would be one of the shared domain.
            let project_suffix = format!(".{}.{domain}", service.project);
            let in_project = self.project_names(std::slice::from_ref(endpoint), domain);
            all.extend(
                in_project
                    .into_iter()
                    .filter(|name| name.ends_with(&project_suffix)),
            );
        }

        let mut names = Vec::new();
        for name in all {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        names
    }

    /// Returns the names that Docker's resolver has for an endpoint. Before version 25, the aliases are all of them but one.
    pub(crate) fn docker_names(&self, endpoint: &Endpoint) -> BTreeSet<String> {
        let listed = endpoint.dns_names.iter().chain(&endpoint.aliases).flatten();
        listed.chain([&self.name]).cloned().collect()
    }

    /// For a container of `compose run`, returns the name of its service on a network. See
    /// [`withheld_names`](Self::withheld_names).
    pub fn withheld_network_name(&self, suffix: &str) -> Option<String> {
        let service = self.service.as_ref().filter(|service| service.is_one_off)?;
        Some(format!("{}.{suffix}", service.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(host_name: &str, labels: &serde_json::Value, network: &str) -> String {
        let json = serde_json::json!({"Id": "0123456789abcdef", "Name": "/shop-db-1",
            "Config": {"Hostname": host_name, "Labels": labels},
            "NetworkSettings": {"Networks": {network: {"Aliases": ["db", "0123456789ab", "db.example.com."]}}}});
        let container = Container::parse(json.to_string().as_bytes()).unwrap();
        let suffix = format!("{network}.weave.local");
        let names = container.network_names(&container.endpoints[0], &suffix, "weave.local");
        names.join(" ").replace(".weave.local", "")
    }

    #[test]
    fn every_name_is_in_the_network() {
        assert_eq!(
            names("rabbit", &serde_json::json!({}), "back"),
            "shop-db-1.back rabbit.back db.back db.example.com.back 0123456789ab.back"
        );
    }

    #[test]
    fn a_compose_container_keeps_its_project_names_but_gets_none_in_the_shared_domain() {
        let labels = serde_json::json!({"com.docker.compose.project": "shop",
            "com.docker.compose.service": "db", "com.docker.compose.oneoff": "False"});
        assert_eq!(
            names("main.weave.local", &labels, "back"),
            "shop-db-1.back main.back db.back db.example.com.back 0123456789ab.back \
             shop-db-1.shop db.shop db.example.com.shop"
        );
        assert_eq!(
            names("0123456789ab", &labels, "shop"),
            "shop-db-1.shop db.shop db.example.com.shop 0123456789ab.shop"
        );
    }
}
