//! The plugin's configuration: the drivers that Docker Engine can use, and the default Docker network `weave`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use api::report::{Plugin as Shown, PluginConfig};
use serde::Deserialize;
use serde_json::json;
use wire::Ipv4Cidr;

use super::client::{Docker, DockerError};
use crate::base::config::PluginOptions;

/// The network option that gives a network's containers a multicast route.
pub(crate) const MULTICAST: &str = "works.weave.multicast";
/// The name of the default Docker network.
const NETWORK: &str = "weave";
/// The length of a short container id, in characters.
const ID_CHARS_SHOWN: usize = 12;

/// The drivers that are offered to Docker Engine, with their settings.
#[derive(Debug)]
pub(crate) struct Offer {
    pub(crate) docker: Docker,
    pub(crate) options: PluginOptions,
    /// The subnet of networks that specify none; `None` if IPAM is off.
    pub(crate) default: Option<Ipv4Cidr>,
    /// Whether DNS is enabled.
    pub(crate) has_names: bool,
}

/// The fields of a Docker network that Weft reads.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Network {
    #[serde(default)]
    driver: String,
    /// The attached containers, by id.
    #[serde(default)]
    containers: BTreeMap<String, serde::de::IgnoredAny>,
}

impl Offer {
    /// Returns the name of the local-scope driver, which Docker Engine takes from the socket's file name.
    fn mesh_driver(&self) -> Option<String> {
        self.options.mesh_socket.as_deref().map(driver_of)
    }

    /// Returns the names of both drivers.
    pub(crate) fn drivers(&self) -> Vec<String> {
        let sockets = self.options.mesh_socket.iter().chain(&self.options.socket);
        sockets.map(|socket| driver_of(socket)).collect()
    }

    /// Returns the plugin's section of the status report.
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

    /// Creates the default network, unless Docker Engine already has one of that name.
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

    /// Removes the default network. Call it while the driver still runs, because Docker Engine waits for the driver of
    /// each network. Returns the short ids of the containers that prevent the removal.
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
