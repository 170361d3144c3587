//! The plugin's configuration: the drivers that Docker Engine can use.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::report::{Plugin as Shown, PluginConfig};
use docker::options::PluginOptions;
use wire::Ipv4Cidr;

use crate::view::EngineView;

/// The drivers that are offered to Docker Engine, with their settings.
pub(crate) struct DriverSetup {
    pub(crate) view: Arc<EngineView>,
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
            driver_name: options.global_driver().unwrap_or_default(),
            mesh_driver_name: options.mesh_driver().unwrap_or_default(),
        }
    }
}
