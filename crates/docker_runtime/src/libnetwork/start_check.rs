//! Refuses to start a container whose policy rules would not be enforced: because it or its network has them as
//! labels, because Docker has dropped them, or because the container has a second network. It also asks the guard of Compose
//! projects.
//!
//! At boot the Engine serves no requests until its containers run. They then start unchecked, and reconciliation checks
//! them afterwards.

use docker::compose::Service;
use docker::compose::mounts::MountPoint;
use docker::container::ListEntry;
use docker_engine::client::DockerError;
use docker_engine::labels::{labels_for_policy, select_labels};
use host::PairUser;
use policy::Direction;
use policy::containers::{EGRESS, INGRESS, Options, second_network_refusal};
use report::health::advice::Advice;
use report::health::{Condition, Kind};
use wire::quote::printable;

use super::drivers::Plugin;
use super::network_policies::forbids_other_drivers;
use crate::view::Start;

impl Plugin {
    /// Checks a joining container, whose interface has these options, and prepares the gateway network if it `needs_gateway`.
    pub(super) async fn check_start(
        &self,
        start: &mut Start,
        options: &Options,
        needs_gateway: bool,
    ) -> Result<(), String> {
        if !self.view.answers().await {
            return if needs_gateway {
                self.gateway_network.check_at_boot()
            } else {
                Ok(())
            };
        }
        self.gateway_network.prepare(needs_gateway).await?;

        match self.find_refusal(start, options).await {
            Ok(refusal) => refusal.map_or(Ok(()), Err),
            Err(error) if forbids_other_drivers(options) => Err(format!(
                "cannot check the container's other networks: {error}"
            )),
            Err(error) => {
                tracing::warn!(%error, "cannot check a container before its start");
                Ok(())
            }
        }
    }

    /// Returns why a joining container must not start. If it may, and policy is on, this registers its names.
    async fn find_refusal(
        &self,
        start: &mut Start,
        options: &Options,
    ) -> Result<Option<String>, DockerError> {
        self.view.identify(start).await?;
        // Policy and flows get the name now, because a short-lived container leaves the network before it can be inspected.
        if let Some(name) = start
            .name
            .clone()
            .filter(|_| self.endpoints.has_admission())
        {
            self.endpoints.name_pair(&start.endpoint, name).await;
        }
        let Some(container) = &start.container else {
            return Ok(None);
        };
        let network = self.view.network(&start.network).await?;

        if let Err(refusal) = self.guard.check_join(container).await {
            return Ok(Some(refusal));
        }
        if let Err(refusal) = network.policy_keys() {
            return Ok(Some(refusal));
        }
        if let Some(refusal) = self.find_rules_in_labels(container, options).await? {
            return Ok(Some(refusal));
        }
        if let Err(loss) = self.own_rules.check(&container.id, &network.name, options) {
            let refusal = Condition::new(Kind::PolicyRulesLost, format!("the container {loss}"));
            return Ok(Some(refusal.to_string()));
        }
        if forbids_other_drivers(options)
            && let Some(other) = self.find_other_network(container).await?
        {
            return Ok(Some(second_network_refusal(&format!(
                "its network {other}"
            ))));
        }

        if self.endpoints.enforces_policy() {
            self.register_early_names(container, start).await;
        }
        Ok(None)
    }

    /// Returns the name of a container's network that has another driver. Network policy itself compares the
    /// interfaces in Weft's networks.
    async fn find_other_network(
        &self,
        container: &ListEntry,
    ) -> Result<Option<String>, DockerError> {
        for name in container.networks() {
            if !self.view.network(name).await?.is_own {
                return Ok(Some(printable(name)));
            }
        }
        Ok(None)
    }

    /// Registers the DNS names that a starting container is known to get, so that rules which refer to those names
    /// already apply to its first connection. On a named network DNS answers for them at once, as Docker's does, and
    /// otherwise when the container runs. The reconciler then adds its other aliases.
    async fn register_early_names(&self, listed: &ListEntry, start: &Start) {
        let Some(address) = start.address.filter(|_| listed.is_stopped()) else {
            return;
        };

        let labels = listed.labels.clone().unwrap_or_default();
        let mut service = Service::from_labels(&labels);
        if service.is_some() {
            let is_inherited = self
                .view
                .engine()
                .has_inherited_service(&listed.image, &labels)
                .await;
            service = service.filter(|_| matches!(is_inherited, Ok(false)));
        }
        let container = listed.starting(&start.network, service);

        let mut names = self.view.own_names(&container, container.endpoints.first());
        names.is_suspended =
            self.network_name(&start.network).is_none() || container.requires_health();
        let user = PairUser {
            container: container.id,
            name: container.name,
            address: address.address().into(),
        };
        self.endpoints
            .set_pair_user(&start.endpoint, user, names)
            .await;
    }

    /// Returns an error message if the container has labels that are invalid, or that would be ignored. Labels cannot
    /// stand in for driver options, because the driver cannot read them when the Engine starts the container at boot.
    async fn find_rules_in_labels(
        &self,
        container: &ListEntry,
        options: &Options,
    ) -> Result<Option<String>, DockerError> {
        let Some(labels) = &container.labels else {
            return Ok(None);
        };
        let labels = labels_for_policy(self.view.engine(), &container.image, labels).await?;
        let mut keys = match select_labels(labels) {
            Ok(keys) => keys,
            Err(why) => return Ok(Some(why)),
        };

        // The labels of a container of the proxy apply to its other interface. This one needs rules of its own.
        if container
            .mounts
            .iter()
            .flatten()
            .any(MountPoint::is_wait_program)
        {
            keys.retain(|key, _| match key.as_str() {
                INGRESS => options.own_rules(Direction::Ingress).is_none(),
                EGRESS => options.own_rules(Direction::Egress).is_none(),
                _ => false,
            });
        }

        let Some(key) = keys.keys().next_back() else {
            return Ok(None);
        };
        let mut refusal = format!(
            "the label {key} would have no effect on a Weft network: remove it (an image's with --label {key}=), and give it as \
             --network name=NETWORK,driver-opt={key}=VALUE, or in Compose under the service's networks as driver_opts"
        );
        if !self.endpoints.enforces_policy() {
            refusal += &format!("; also {}", Advice::Set("policy", "true"));
        }
        Ok(Some(refusal))
    }
}
