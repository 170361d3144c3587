//! What an engine is offered: the drivers, and the network that users expect every engine to have.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use api::report::{Plugin as Shown, PluginConfig};
use serde::Deserialize;
use serde_json::json;
use wire::Ipv4Cidr;

use super::client::{Docker, DockerError};
use crate::base::config::PluginOptions;

/// Option of a network of ours: whether its containers send multicast by it.
pub(crate) const MULTICAST: &str = "works.weave.multicast";
/// The network every engine has.
const NETWORK: &str = "weave";
/// Characters of a container's id that people are shown.
const ID_CHARS_SHOWN: usize = 12;

/// The drivers as an engine knows them.
#[derive(Debug)]
pub(crate) struct Offer {
    pub(crate) docker: Docker,
    pub(crate) options: PluginOptions,
    /// The subnet of networks that ask for none; `None` where no addresses are allocated.
    pub(crate) default: Option<Ipv4Cidr>,
    /// Whether containers have names.
    pub(crate) has_names: bool,
}

/// A network as far as we look at it.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Network {
    #[serde(default)]
    driver: String,
    /// By id.
    #[serde(default)]
    containers: BTreeMap<String, serde::de::IgnoredAny>,
}

impl Offer {
    /// How the engine calls the driver of its own networks: like the file of the socket.
    fn mesh_driver(&self) -> Option<String> {
        self.options.mesh_socket.as_deref().map(driver_of)
    }

    /// What reports tell.
    pub(crate) fn shown(&self) -> Shown {
        let options = &self.options;
        let text = |path: &Option<PathBuf>| {
            let path = path.as_deref().map(Path::to_string_lossy);
            path.unwrap_or_default().into_owned()
        };
        Shown {
            config: PluginConfig {
                socket: text(&options.socket),
                mesh_socket: text(&options.mesh_socket),
                enable: !options.is_managed,
                enable_v2: options.is_managed,
                enable_v2_multicast: options.multicast,
                dns: self.has_names,
                default_subnet: self
                    .default
                    .map(|cidr| cidr.to_string())
                    .unwrap_or_default(),
                proc_path: "/proc".to_owned(),
            },
            driver_name: options.socket.as_deref().map(driver_of).unwrap_or_default(),
            mesh_driver_name: self.mesh_driver().unwrap_or_default(),
        }
    }

    /// Makes the network that users expect, unless the engine has one of that name.
    pub(crate) async fn make_network(&self) {
        let Some((driver, subnet)) = self.mesh_driver().zip(self.default) else {
            return;
        };
        match self.docker.describe_network(NETWORK).await {
            Err(DockerError::NoSuchNetwork(_)) => {}
            Ok(_) => return,
            Err(error) => return tracing::debug!(%error, "networks of Docker not known"),
        }
        let wanted = json!({
            "Name": NETWORK,
            "CheckDuplicate": true,
            "Driver": driver,
            "IPAM": { "Driver": driver, "Config": [{ "Subnet": subnet.to_string() }] },
            "Options": { MULTICAST: "true" },
        });
        let wanted = wanted.to_string().into_bytes();
        match self.docker.create_network(wanted).await {
            Ok(()) => tracing::info!("created the Docker network {NETWORK:?}"),
            Err(error) => {
                tracing::warn!(%error, "cannot create the Docker network {NETWORK:?}");
            }
        }
    }

    /// Removes that network, before we are gone: an engine waits for the driver of each it has. Returns the
    /// containers that prevent it, in short.
    pub(crate) async fn remove_network(&self) -> Result<Vec<String>, DockerError> {
        let described = match self.docker.describe_network(NETWORK).await {
            Ok(described) => described,
            Err(DockerError::NoSuchNetwork(_)) => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let malformed = |error: serde_json::Error| DockerError::Refused(error.to_string());
        let network: Network = serde_json::from_slice(&described).map_err(malformed)?;
        if Some(network.driver) != self.mesh_driver() {
            return Ok(Vec::new());
        }
        let containers = network.containers.into_keys();
        let containers: Vec<String> = containers
            .map(|id| id.chars().take(ID_CHARS_SHOWN).collect())
            .collect();
        if containers.is_empty() {
            self.docker.remove_network(NETWORK).await?;
        }
        Ok(containers)
    }
}

fn driver_of(socket: &Path) -> String {
    let name = socket.file_stem().unwrap_or_default();
    name.to_string_lossy().into_owned()
}
