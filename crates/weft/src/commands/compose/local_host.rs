//! What `weft compose` does in addition where a daemon runs: it checks the plan against that, and keeps `compose-projects` current.

use std::collections::{BTreeMap, BTreeSet};

use daemon::base::config::Config;
use docker::compose::plan::{Plan, Refusal};
use docker::options::PluginOptions;
use ipam::address::SubnetError;
use ipam::network::check_subnet;
use wire::Ipv4Cidr;

use crate::base::error::Failure;
use crate::base::hints;
use crate::base::privilege::need_root;
use crate::client::Client;
use crate::config::{Options, settings};
use crate::lifecycle::running::Running;
use crate::lifecycle::set::set_in_daemon;

/// The setting that lists this host's services.
const SETTING: &str = "compose-projects";

/// This host's daemon.
pub(super) struct LocalHost {
    running: Running,
    /// The settings that the daemon has after a reload.
    config: Config,
}

impl LocalHost {
    /// Finds the daemon. Unless it `is_required`, there is none for another user than root, or if it does not serve Docker.
    pub(super) fn find(client: &Client, is_required: bool) -> Result<Option<Self>, Failure> {
        let program = client.program;
        let find = || {
            need_root(program)?;
            let not_running =
                || Failure::exit(client.codes.unreachable, hints::not_running(program));
            let running = Running::find(program)?.ok_or_else(not_running)?;
            let config = Options::new(&running.args, &running.given).config_without_password()?;
            Ok::<_, Failure>(Self { running, config })
        };
        if is_required {
            return find().map(Some);
        }
        Ok(find().ok().filter(|host| host.driver().is_ok()))
    }

    pub(super) fn name(&self) -> &str {
        &self.config.mesh.nickname
    }

    /// Returns this host's services of a project, if `compose-projects` has that.
    pub(super) fn listed(&self, project: &str) -> Option<&BTreeSet<String>> {
        self.config.compose.projects().get(project)
    }

    /// Sets this host's services of a project in `compose-projects`. Returns whether the daemon was reloaded.
    pub(super) fn list(
        &self,
        client: &Client,
        project: &str,
        services: Option<&BTreeSet<String>>,
    ) -> Result<bool, Failure> {
        let in_daemon: BTreeMap<String, String> = client.get_json("/v1/settings")?;
        let is_current = in_daemon.get(SETTING) == self.running.given.redacted().get(SETTING);
        if is_current && self.listed(project) == services {
            return Ok(false);
        }

        // Another command may have changed the settings since they were read.
        let _lock = settings::lock()?;
        let Some(Self { running, config }) = Self::find(client, true)? else {
            return Ok(false);
        };
        let values = config.compose.values_with(project, services);
        set_in_daemon(client, &running, SETTING, values)?;
        Ok(true)
    }

    /// Returns the name of the daemon's driver for networks that span hosts.
    pub(super) fn driver(&self) -> Result<String, Refusal> {
        let plugin = self
            .config
            .plugin
            .as_ref()
            .filter(|_| self.config.ipam.is_some());
        plugin.and_then(PluginOptions::named_driver).ok_or_else(|| Refusal {
            cause: "the daemon offers Docker no driver for networks that span hosts".to_owned(),
            hint: "it needs Docker, the plugin and address allocation: remove plugin = false, or an empty docker-api or ipalloc-range, from its settings".to_owned(),
        })
    }

    pub(super) fn check_subnets(&self, plan: &Plan) -> Result<(), Refusal> {
        let Some(ipam) = &self.config.ipam else {
            return Ok(());
        };
        let check = |subnet: &str| {
            let subnet = subnet.parse::<Ipv4Cidr>().map_err(SubnetError::from)?;
            check_subnet(subnet, ipam.universe, ipam.default_subnet)
        };

        for (network, subnet) in &plan.subnets {
            check(subnet).map_err(|error| Refusal {
                cause: format!("the network {network} cannot span hosts: {error}"),
                hint: "choose another subnet; or, if no service needs this one, remove it and let Weft choose".to_owned(),
            })?;
        }
        Ok(())
    }
}
