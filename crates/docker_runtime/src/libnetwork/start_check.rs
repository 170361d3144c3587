//! Refuses to start a container whose policy rules would not be enforced: because it or its network has them as
//! labels, because Docker has dropped them, or because the container has a second network. It also asks the guard of Compose
//! projects.
//!
//! Docker Engine tells a driver neither a container's labels nor its other networks, and an inspection of the
//! container blocks until its start is complete. This module therefore reads the list of the network's members and the
//! list of all containers, which do not block.

use std::sync::atomic::Ordering;
use std::time::Duration;

use daemon::runtime::OwnNames;
use docker::compose::mounts::MountPoint;
use docker::compose::{LISTED_LABEL, Service};
use docker::container::HEALTH_LABEL;
use docker::network::{Member, Network};
use host::PairUser;
use policy::Direction;
use policy::containers::{EGRESS, INGRESS, Options, second_network_refusal};
use report::health::advice::Advice;
use report::health::{Condition, Kind};
use wire::Cidr;
use wire::quote::printable;

use super::drivers::Plugin;
use super::messages::EndpointRequest;
use super::network_policies::{NetworkPolicy, forbids_other_drivers};
use crate::client::{DockerError, ListEntry};
use crate::labels::{labels_for_policy, select_labels};

/// How long the check waits for a sign of life from an Engine that has not served Weft yet. At boot, the Engine serves
/// no requests until its containers run. They then start unchecked, and reconciliation checks them afterwards.
const BOOT_TIMEOUT: Duration = Duration::from_millis(500);

/// A container that is joining one of Weft's networks.
struct Joining {
    network: Network,
    member: Member,
    container: ListEntry,
}

impl Plugin {
    /// Checks a joining container, whose interface has these options, and records its name.
    pub(super) async fn check_start(
        &self,
        request: &EndpointRequest,
        options: &Options,
    ) -> Result<(), String> {
        if !self.can_ask_engine().await {
            return Ok(());
        }

        match self.find_refusal(request, options).await {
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

    async fn can_ask_engine(&self) -> bool {
        if self.setup.options.is_managed {
            return false;
        }
        if self.is_engine_serving.load(Ordering::Relaxed) {
            return true;
        }
        let ping = tokio::time::timeout(BOOT_TIMEOUT, self.setup.docker.ping());
        matches!(ping.await, Ok(Ok(())))
    }

    /// Finds the container of an endpoint, and records its name for policy and flows. That is done now, because a
    /// short-lived container leaves the network before it can be inspected.
    async fn find_joining(
        &self,
        request: &EndpointRequest,
    ) -> Result<Option<Joining>, DockerError> {
        let docker = &self.setup.docker;
        let mut network = docker.network(&request.network).await?;
        let mut members = network.containers.take().unwrap_or_default().into_values();
        let Some(member) = members.find(|member| member.endpoint == request.endpoint) else {
            return Ok(None);
        };
        if self.endpoints.has_admission() {
            self.endpoints
                .name_pair(&request.endpoint, member.name.clone())
                .await;
        }

        let container = docker.find_by_name(&member.name).await?;
        Ok(container.map(|container| Joining {
            network,
            member,
            container,
        }))
    }

    /// Returns why a joining container must not start. If it may, and policy is on, this registers its names.
    async fn find_refusal(
        &self,
        request: &EndpointRequest,
        options: &Options,
    ) -> Result<Option<String>, DockerError> {
        let Some(Joining {
            network,
            member,
            container,
        }) = self.find_joining(request).await?
        else {
            return Ok(None);
        };

        if let Err(refusal) = self.guard.check_join(&container).await {
            return Ok(Some(refusal));
        }
        if let Err(refusal) = NetworkPolicy::of(&network).check() {
            return Ok(Some(refusal));
        }
        if let Some(refusal) = self.find_rules_in_labels(&container, options).await? {
            return Ok(Some(refusal));
        }
        if let Err(loss) = self.own_rules.check(&container.id, &network.name, options) {
            let refusal = Condition::new(Kind::PolicyRulesLost, format!("the container {loss}"));
            return Ok(Some(refusal.to_string()));
        }
        if forbids_other_drivers(options)
            && let Some(other) = self.find_other_network(&container, &network).await?
        {
            return Ok(Some(second_network_refusal(&format!(
                "its network {other}"
            ))));
        }

        if self.endpoints.enforces_policy() {
            self.register_early_names(&container, member, &request.network)
                .await;
        }
        Ok(None)
    }

    /// Returns the name of a container's network that has another driver. Network policy itself compares the
    /// interfaces in Weft's networks.
    async fn find_other_network(
        &self,
        container: &ListEntry,
        joined: &Network,
    ) -> Result<Option<String>, DockerError> {
        for name in container.networks() {
            let is_joined = name == joined.name || name == joined.id;
            if !is_joined && !self.is_own_network(name).await? {
                return Ok(Some(printable(name)));
            }
        }
        Ok(None)
    }

    /// Registers the DNS names that a starting container is known to get, so that rules which refer to those names
    /// already apply to its first connection. DNS does not answer for them until the container runs, when the
    /// reconciler adds its other aliases.
    async fn register_early_names(&self, container: &ListEntry, member: Member, network: &str) {
        let address = member
            .address
            .parse::<Cidr>()
            .ok()
            .filter(|_| container.is_stopped());
        let Some(address) = address else {
            return;
        };

        let names = self.early_names(container, &member.name, network).await;
        let user = PairUser {
            container: container.id.clone(),
            name: member.name,
            address: address.address(),
        };
        self.endpoints
            .set_pair_user(&member.endpoint, user, names)
            .await;
    }

    /// Returns the names that follow from a container's name and its Compose service.
    async fn early_names(&self, container: &ListEntry, name: &str, network: &str) -> OwnNames {
        let domain = &self.setup.domain;
        let labels = container.labels.clone().unwrap_or_default();
        let mut service = Service::from_labels(&labels);
        if service.is_some() {
            let is_inherited = self
                .setup
                .docker
                .has_inherited_service(&container.image, &labels)
                .await;
            service = service.filter(|_| matches!(is_inherited, Ok(false)));
        }

        if let Some(suffix) = self.name_suffix(network) {
            let may_be_suspended = labels.contains_key(HEALTH_LABEL);
            return self.early_network_names((name, service.as_ref()), &suffix, may_be_suspended);
        }

        let is_listed = service.is_some()
            && labels
                .get(LISTED_LABEL)
                .is_some_and(|value| value == "true");
        let full_names = |name: &str| {
            let short = (!is_listed).then(|| format!("{name}.{domain}"));
            short.into_iter().chain(
                service
                    .as_ref()
                    .map(|service| service.qualify(name, domain)),
            )
        };

        let mut names = OwnNames {
            hostnames: full_names(name).collect(),
            is_suspended: true,
            ..OwnNames::default()
        };
        match &service {
            Some(service) if service.is_one_off => names.withheld.extend(full_names(&service.name)),
            Some(service) => names.hostnames.extend(full_names(&service.name)),
            None => {}
        }
        names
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
        let labels = labels_for_policy(&self.setup.docker, &container.image, labels).await?;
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
