//! A container in the Engine's list. Unlike an inspection, the list does not wait for a container that is starting.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::{Container, Endpoint, NetworkSettings};
use crate::compose::mounts::MountPoint;
use crate::compose::{LISTED_LABEL, Service};

/// The states of a container that has no process.
pub const STOPPED_STATES: [&str; 3] = ["created", "exited", "restarting"];

/// An entry in the response to `GET /containers/json`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListEntry {
    /// The full id.
    pub id: String,
    /// Such as `created` or `running`.
    #[serde(default)]
    pub state: String,
    /// The id of its image.
    #[serde(default, rename = "ImageID")]
    pub image: String,
    /// Its labels, with those of its image.
    pub labels: Option<BTreeMap<String, String>>,
    names: Option<Vec<String>>,
    /// Its networks. The endpoints lack their aliases.
    pub network_settings: Option<NetworkSettings>,
    /// Its volumes and bind mounts.
    pub mounts: Option<Vec<MountPoint>>,
}

impl ListEntry {
    /// Returns the container's own name. Its other names are those of links, which have a second slash.
    pub fn name(&self) -> Option<&str> {
        let mut names = self
            .names
            .iter()
            .flatten()
            .filter_map(|name| name.strip_prefix('/'));
        names.find(|name| !name.contains('/'))
    }

    /// Returns the names of the container's networks, also while it is stopped.
    pub fn networks(&self) -> impl Iterator<Item = &str> {
        let networks = self
            .network_settings
            .iter()
            .flat_map(|settings| &settings.networks);
        networks.flat_map(BTreeMap::keys).map(String::as_str)
    }

    /// Returns what is known of the container while it joins the network with this id. `service` is its Compose service, whose
    /// name Compose always makes an alias.
    pub fn starting(&self, network: &str, service: Option<Service>) -> Container {
        let alias = service.iter().filter(|service| !service.is_one_off);
        let endpoint = Endpoint {
            network: network.to_owned(),
            aliases: Some(alias.map(|service| service.name.clone()).collect()),
            ..Endpoint::default()
        };
        Container {
            id: self.id.clone(),
            name: self.name().unwrap_or_default().to_owned(),
            labels: self.labels.clone().unwrap_or_default(),
            endpoints: vec![endpoint],
            service,
            ..Container::default()
        }
    }

    /// Returns whether the container has no process, and so can be started.
    pub fn is_stopped(&self) -> bool {
        STOPPED_STATES.contains(&self.state.as_str())
    }

    /// Returns whether the container may depend on something that the proxy no longer does for Compose.
    pub fn may_be_outdated(&self) -> bool {
        let mut labels = self.labels.iter().flat_map(BTreeMap::keys);
        labels.any(|name| name == LISTED_LABEL)
            || self
                .mounts
                .iter()
                .flatten()
                .any(MountPoint::is_resolver_file)
    }
}
