//! Stops the running containers whose rules or labels have no effect.
//!
//! The proxy and the drivers refuse such a container before it starts, if they can. But Docker asks neither about a
//! container on another driver's network, and tells a driver nothing while the Engine itself starts.

use std::sync::Arc;

use docker::container::{Container, HEALTH_LABEL};
use jiff::Timestamp;
use platform::clock;
use policy::containers::{is_meant_as_key, resembles_rule_list};
use report::health::{Condition, Kind};
use wire::quote::printable;

use crate::health_conditions::{ContainerCondition, Troubles};
use crate::libnetwork::{Plugin, select_endpoint_keys};
use crate::view::EngineView;
use docker_engine::client::DockerError;
use docker_engine::labels::find_image;

/// The conditions that this module reports.
const KINDS: [Kind; 4] = [
    Kind::PolicyBypassed,
    Kind::PolicyLabelIgnored,
    Kind::PolicyRulesLost,
    Kind::HealthCheckMissing,
];

/// Checks running containers.
pub(crate) struct LateCheck {
    view: Arc<EngineView>,
    plugin: Option<Arc<Plugin>>,
    troubles: Arc<Troubles>,
    /// When this daemon started. A container that ran before is only reported, so that an upgrade stops none.
    since: Timestamp,
}

/// Something that a container asks for, and does not get.
struct Fault {
    kind: Kind,
    /// Continues a sentence about the container.
    what: String,
    /// Whether it is no reason to stop the container. That holds for what only its image asks for, because an image is built
    /// in containers that have its labels.
    is_only_reported: bool,
}

impl Fault {
    const fn new(kind: Kind, what: String) -> Self {
        Self {
            kind,
            what,
            is_only_reported: false,
        }
    }
}

/// Returns whether a name is certainly meant as a list of rules. A label such as `west.ingress` may be anybody's.
fn is_rule_list(name: &str) -> bool {
    is_meant_as_key(name) && resembles_rule_list(name)
}

impl LateCheck {
    pub(crate) fn new(
        view: Arc<EngineView>,
        plugin: Option<Arc<Plugin>>,
        troubles: Arc<Troubles>,
    ) -> Self {
        Self {
            view,
            plugin,
            troubles,
            since: clock::timestamp(clock::unix_time()),
        }
    }

    /// Reports a running container that has a fault, and stops a new one. Returns whether it was stopped.
    pub(crate) async fn check(&self, container: &Container) -> Result<bool, DockerError> {
        let Some(fault) = self.find_fault(container).await? else {
            let mut reported = self.troubles.containers.lock();
            let report = reported.get(&container.id);
            if report.is_some_and(|report| KINDS.contains(&report.condition.kind)) {
                reported.remove(&container.id);
            }
            return Ok(false);
        };

        let is_stopped = container.started >= self.since && !fault.is_only_reported;
        let name = printable(&container.name);
        let outcome = if is_stopped {
            " was stopped, because it"
        } else {
            ""
        };
        let evidence = format!("the container {name}{outcome} {}", fault.what);
        let condition = Condition::new(fault.kind, evidence).about(&name);

        if is_stopped {
            self.view.engine().kill(&container.id).await?;
            // The condition of a container with `--rm` ends before anybody has seen it.
            tracing::warn!("{condition}");
        }
        let report = ContainerCondition {
            condition,
            lasts_until_removal: is_stopped,
        };
        self.troubles
            .containers
            .lock()
            .insert(container.id.clone(), report);
        Ok(is_stopped)
    }

    async fn find_fault(&self, container: &Container) -> Result<Option<Fault>, DockerError> {
        if let Some(fault) = self.find_ignored_option(container).await? {
            return Ok(Some(fault));
        }
        if let Some(fault) = self.find_open_network(container).await? {
            return Ok(Some(fault));
        }

        if container.requires_health()
            && container.health.is_none()
            && self.has_names(container).await?
        {
            let what = format!("has the label {HEALTH_LABEL}, but no health check");
            let image = find_image(self.view.engine(), &container.image).await?;
            return Ok(Some(Fault {
                is_only_reported: image.label(HEALTH_LABEL).is_some(),
                ..Fault::new(Kind::HealthCheckMissing, what)
            }));
        }
        match self.find_ignored_label(container).await? {
            Some(fault) => Ok(Some(fault)),
            None => self.find_unknown_option(container).await,
        }
    }

    /// Looks for a driver option for which the container's next start will be refused.
    async fn find_unknown_option(
        &self,
        container: &Container,
    ) -> Result<Option<Fault>, DockerError> {
        for endpoint in &container.endpoints {
            let options = endpoint.options.clone().unwrap_or_default();
            if let Err(refusal) = select_endpoint_keys(options)
                && self.is_own_network(&endpoint.network).await?
            {
                let what = format!("will not start again: {refusal}");
                return Ok(Some(Fault {
                    is_only_reported: true,
                    ..Fault::new(Kind::PolicyLabelIgnored, what)
                }));
            }
        }
        Ok(None)
    }

    /// Looks for rules among the options of a container's endpoints and networks.
    async fn find_ignored_option(
        &self,
        container: &Container,
    ) -> Result<Option<Fault>, DockerError> {
        for endpoint in &container.endpoints {
            let mut names = endpoint.options.iter().flat_map(|options| options.keys());
            if let Some(key) = names.find(|name| is_rule_list(name))
                && !self.is_own_network(&endpoint.network).await?
            {
                let what = format!(
                    "has {} as an option of a network that is not Weft's",
                    printable(key)
                );
                return Ok(Some(Fault::new(Kind::PolicyLabelIgnored, what)));
            }

            let Some(plugin) = &self.plugin else {
                continue;
            };
            if let Some(cause) = plugin.ignored_option(&endpoint.network) {
                let what = format!("runs without its network's rules: {cause}");
                return Ok(Some(Fault::new(Kind::PolicyLabelIgnored, what)));
            }
            if let Err(loss) = plugin.check_own_rules(&container.id, endpoint) {
                return Ok(Some(Fault::new(Kind::PolicyRulesLost, loss)));
            }
        }
        Ok(None)
    }

    /// Looks for a network that leads past a container's egress rules. Network policy cuts off a bridge network at the
    /// host's end of its veth pair, but other drivers leave no such end on the host.
    async fn find_open_network(&self, container: &Container) -> Result<Option<Fault>, DockerError> {
        let endpoints = &container.endpoints;
        let is_confined = |plugin: &Plugin| {
            endpoints
                .iter()
                .any(|endpoint| plugin.must_be_only_network(endpoint))
        };
        if !self.plugin.as_deref().is_some_and(is_confined) {
            return Ok(None);
        }

        for endpoint in endpoints {
            if !self.is_own_network(&endpoint.network).await?
                && self.view.network(&endpoint.network).await?.driver != "bridge"
            {
                let name = printable(&endpoint.network_name);
                let what = format!("has egress rules, and the network {name} leads past them");
                return Ok(Some(Fault::new(Kind::PolicyBypassed, what)));
            }
        }
        Ok(None)
    }

    /// Looks for rules in labels. Those apply to the interface that Weft attaches, and so must be all that it has.
    async fn find_ignored_label(
        &self,
        container: &Container,
    ) -> Result<Option<Fault>, DockerError> {
        if container.is_from_proxy || container.has_no_docker_network() {
            return Ok(None);
        }
        let mut rules = Vec::from_iter(&container.labels);
        rules.retain(|(name, value)| is_rule_list(name) && !value.is_empty());
        let Some((first, _)) = rules.first() else {
            return Ok(None);
        };

        let image = find_image(self.view.engine(), &container.image).await?;
        let own = rules
            .iter()
            .find(|(name, value)| image.label(name) != Some(value));
        let key = printable(own.map_or(first, |(name, _)| name));
        Ok(Some(Fault {
            kind: Kind::PolicyLabelIgnored,
            what: format!("has {key} as a label, but the proxy has not attached it"),
            is_only_reported: own.is_none(),
        }))
    }

    /// Returns whether a container gets DNS names from Weft when it starts.
    async fn has_names(&self, container: &Container) -> Result<bool, DockerError> {
        for endpoint in &container.endpoints {
            if self.is_own_network(&endpoint.network).await? {
                return Ok(true);
            }
        }
        Ok(container.is_from_proxy)
    }

    async fn is_own_network(&self, network: &str) -> Result<bool, DockerError> {
        Ok(self.view.network(network).await?.is_own)
    }
}
