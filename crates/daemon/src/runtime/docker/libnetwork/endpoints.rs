//! Endpoints on the plugin's networks: their DNS names, and updates of neighbour caches (docs/protocol/docker.md D3).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;

use ipam::ContainerEvent;
use linux::endpoint::introduce;
use linux::netns::Netns;
use names::Hostname;
use serde::Deserialize;

use super::drivers::Plugin;
use crate::base::task::{self, Tasks};
use crate::endpoint::PairUser;
use crate::runtime::docker::client::{DockerError, Follower, Heard};

/// Follows the Engine's events: creates the default network, and sets up each container that starts on a Weft network.
pub(super) async fn follow(plugin: Arc<Plugin>, tasks: Tasks) -> Result<(), Infallible> {
    let mut engine = Follower::new(plugin.offer.docker.clone());
    loop {
        let started = match engine.next().await {
            Heard::Running(running) => {
                plugin.offer.make_network().await;
                running.into_iter().collect()
            }
            Heard::Event(id, ContainerEvent::Started) => vec![id],
            Heard::Event(_, ContainerEvent::Died | ContainerEvent::Destroyed) => Vec::new(),
        };
        for id in started {
            let plugin = Arc::clone(&plugin);
            tasks.detach("container on a network", async move {
                if let Err(error) = plugin.welcome(&id).await {
                    tracing::debug!(id, %error, "container not looked at");
                }
            });
        }
    }
}

/// The names and networks in a container's description.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Inspected {
    id: String,
    #[serde(default)]
    name: String,
    state: State,
    config: Config,
    network_settings: Settings,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct State {
    #[serde(default)]
    pid: u32,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Config {
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    domainname: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Settings {
    #[serde(default)]
    networks: BTreeMap<String, EndpointSettings>,
}

/// A container's endpoint in one network.
#[derive(Debug, Deserialize)]
struct EndpointSettings {
    #[serde(rename = "NetworkID", default)]
    network: String,
    #[serde(rename = "EndpointID", default)]
    endpoint: String,
    #[serde(rename = "IPAddress", default)]
    address: String,
    #[serde(rename = "Aliases", default)]
    aliases: Option<Vec<String>>,
}

impl Inspected {
    /// Returns the container's fully qualified names: its host name, its container name and its aliases.
    fn names(&self, settings: &EndpointSettings, domain: &Hostname) -> Vec<Hostname> {
        let Config {
            hostname,
            domainname,
        } = &self.config;
        let own = (!domainname.is_empty()).then(|| format!("{hostname}.{domainname}"));
        let called = format!("{}.{domain}", self.name.trim_start_matches('/'));
        let aliases = settings.aliases.iter().flatten().cloned();
        let all = own.into_iter().chain([called]).chain(aliases);
        let whole = all.filter(|name| name.trim_end_matches('.').contains('.'));
        whole
            .filter_map(|name| Hostname::parse(&name).ok())
            .collect()
    }
}

impl Plugin {
    /// Registers a container's names and announces its addresses, if it is on a Weft network.
    async fn welcome(&self, id: &str) -> Result<(), DockerError> {
        let described = self.offer.docker.describe(id).await?;
        let guest: Inspected = serde_json::from_slice(&described)
            .map_err(|error| DockerError::Refused(error.to_string()))?;
        let mut is_ours = false;
        for settings in guest.network_settings.networks.values() {
            let Ok(address) = settings.address.parse::<Ipv4Addr>() else {
                continue;
            };
            let names = self
                .domain
                .as_ref()
                .map(|domain| guest.names(settings, domain));
            let user = PairUser {
                container: guest.id.clone(),
                address,
                names: names.unwrap_or_default(),
            };
            if self.endpoints.set_pair_user(&settings.endpoint, user).await {
                is_ours = true;
                // Weave Net may have created the network. The Engine can be asked now, but not during its next start.
                let _ = self.is_multicast(&settings.network).await;
            }
        }
        if !is_ours {
            return Ok(());
        }
        let pid = guest.state.pid;
        let introduced = task::aside(move || introduce(&Netns::of_process(pid)?)).await;
        if let Err(error) = introduced {
            tracing::debug!(id, %error, "container not introduced");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_is_called_by_its_names_in_the_network() {
        let described = r#"{"Id":"abc","Name":"/web","State":{"Pid":7},
            "Config":{"Hostname":"h","Domainname":"weave.local","New":1},
            "NetworkSettings":{"Networks":{"weave":{"EndpointID":"e","IPAddress":"10.32.0.1",
            "Aliases":["short","other.weave.local"]},"none":{"EndpointID":"","Aliases":null}}}}"#;
        let guest: Inspected = serde_json::from_str(described).expect("a container");
        let domain = Hostname::parse("weave.local").expect("a domain");
        let names = guest.names(&guest.network_settings.networks["weave"], &domain);
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let expected = ["h.weave.local.", "web.weave.local.", "other.weave.local."];
        assert_eq!(names, expected);
    }
}
