//! The plugin's configuration: the drivers that Docker Engine can use.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use api::report::{Plugin as Shown, PluginConfig};
use docker::options::PluginOptions;
use wire::Ipv4Cidr;

use crate::client::Docker;

/// The network option that gives a network's containers a multicast route.
pub(crate) const MULTICAST: &str = "works.weave.multicast";

/// The drivers that are offered to Docker Engine, with their settings.
#[derive(Debug)]
pub(crate) struct DriverSetup {
    pub(crate) docker: Docker,
    pub(crate) options: PluginOptions,
    /// The subnet of networks that specify none; `None` if IPAM is off.
    pub(crate) default: Option<Ipv4Cidr>,
    /// The allocation range; `None` if IPAM is off.
    pub(crate) range: Option<Ipv4Cidr>,
    /// The DNS domain, without the final dot; empty with `--no-dns`.
    pub(crate) domain: String,
    /// One health condition for each network that has policy options where they have no effect, by the network's id.
    pub(crate) ignored_options: parking_lot::Mutex<BTreeMap<String, report::health::Condition>>,
    /// The health conditions of named networks that only Docker can show.
    pub(crate) network_conditions: parking_lot::Mutex<Vec<report::health::Condition>>,
}

impl DriverSetup {
    /// Returns the name of the local-scope driver, which Docker Engine takes from the socket's file name.
    pub(crate) fn mesh_driver(&self) -> Option<String> {
        self.options.mesh_socket.as_deref().map(driver_of)
    }

    /// Returns the name of the driver whose networks span hosts by their names.
    pub(crate) fn named_driver(&self) -> Option<String> {
        self.options.named_socket().as_deref().map(driver_of)
    }

    /// Returns the names of all drivers.
    pub(crate) fn drivers(&self) -> Vec<String> {
        let sockets = self.options.mesh_socket.iter().chain(&self.options.socket);
        sockets
            .map(|socket| driver_of(socket))
            .chain(self.named_driver())
            .collect()
    }

    /// Returns the health conditions of Docker's networks.
    pub(crate) fn conditions(&self) -> Vec<report::health::Condition> {
        let mut conditions = Vec::from_iter(self.ignored_options.lock().values().cloned());
        conditions.extend(self.network_conditions.lock().iter().cloned());
        conditions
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
                dns: !self.domain.is_empty(),
                default_subnet: self.default.map_or_default(|cidr| cidr.to_string()),
                proc_path: "/proc".to_owned(),
            },
            driver_name: options.socket.as_deref().map_or_default(driver_of),
            mesh_driver_name: self.mesh_driver().unwrap_or_default(),
        }
    }
}

/// Returns the driver name that Docker Engine derives from a socket's path.
fn driver_of(socket: &Path) -> String {
    let name = socket.file_stem().unwrap_or_default();
    name.to_string_lossy().into_owned()
}
