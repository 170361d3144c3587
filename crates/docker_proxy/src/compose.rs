//! The creation of Compose containers on the shared network: gives each the DNS names of its project, and a hook's
//! container the rules of its service.

use docker::compose::{Listing, Placement, Service};
use docker::container::Container;
use docker::object::WrongType;
use docker::rewrite::{Creation, Names};
use policy::containers::{EGRESS, INGRESS, KEYS, RULES_MAX, qualify_rules};

use crate::refusal::Refusal;
use docker::compose::advice::advice_to_move;
use docker_engine::client::{Docker, DockerError};

const RULE_KEYS: [&str; 2] = [INGRESS, EGRESS];

/// The kind of network that a new container is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NetworkKind {
    /// At least one of the container's networks has a Weft driver.
    Weft,
    /// At least one of the container's networks is a Docker bridge.
    Bridge,
    /// The container has no network, uses that of the host or of another container, or is on a network from which it
    /// cannot reach Weft's DNS server.
    Other,
}

/// A container that Compose creates on behalf of a service, as for `pre_start`.
pub(crate) struct Hook {
    pub(crate) service: Service,
    /// The service's own container.
    parent: Container,
}

impl Hook {
    /// Copies the policy labels of the service's container into the hook's create request, because Compose leaves them
    /// out. The labels count as rules only if the proxy has created the service's container.
    pub(crate) fn confine(&self, creation: &mut Creation) -> Result<(), Refusal> {
        let keys = KEYS.into_iter().filter(|_| self.parent.is_from_proxy);
        let rules = keys.filter_map(|key| Some((key, self.parent.label(key)?)));
        let given = rules.filter(|(_, value)| !value.is_empty());
        creation.confine_hook(given).map_err(Refusal::failed)
    }
}

/// Prepares the requests that create Compose containers.
pub(crate) struct Compose {
    pub(crate) listing: Listing,
    pub(crate) docker: Docker,
    /// The names of Weft's network drivers.
    pub(crate) drivers: Vec<String>,
    /// The name of the driver whose networks span hosts by their name.
    pub(crate) named_driver: Option<String>,
}

impl Compose {
    /// Returns whether `--compose-projects` lists the service's project.
    pub(crate) fn is_listed(&self, service: &Service) -> bool {
        self.listing.placement(service) != Placement::Unlisted
    }

    /// Fails if a container of a listed project would be on bridge networks, where other hosts cannot reach it.
    pub(crate) async fn refuse_bridges(
        &self,
        creation: &Creation,
        service: &Service,
    ) -> Result<(), Refusal> {
        if !self.is_listed(service) || self.network_kind(creation).await != NetworkKind::Bridge {
            return Ok(());
        }

        let labels = creation.labels().map_err(Refusal::failed)?;
        let advice = advice_to_move(&self.listing, service, &labels);
        let Service { project, name, .. } = service;
        Err(Refusal {
            status: 400,
            message: format!(
                "the project {project} spans hosts, but {name} would be on bridge networks of this host alone: \
                 {advice}, and then run the commands that it prints; if {name} is to stay on a bridge, use Docker's own socket"
            ),
        })
    }

    /// Returns whether one of these networks has the named driver. The proxy leaves such a container alone.
    pub(crate) async fn has_named_network(&self, networks: Vec<String>) -> bool {
        let Some(driver) = &self.named_driver else {
            return false;
        };
        for name in networks {
            let is_predefined = ["", "default", "bridge", "host", "none"].contains(&name.as_str());
            if !is_predefined
                && let Ok(network) = self.docker.network(&name).await
                && network.driver == *driver
            {
                return true;
            }
        }
        false
    }

    /// Recognises a create request for a hook's container, which shares the volumes of the service's own container.
    pub(crate) async fn find_hook(&self, creation: &Creation) -> Result<Option<Hook>, Refusal> {
        let Some(service) = Service::of_possible_hook(&creation.labels().map_err(Refusal::failed)?)
        else {
            return Ok(None);
        };

        for source in creation.volume_sources().map_err(Refusal::failed)? {
            let parent = match self.docker.inspect(&source).await {
                // The Engine reports this itself.
                Err(DockerError::NoSuchContainer(_)) => continue,
                inspected => inspected?,
            };
            let is_same_service =
                |other: &Service| other.project == service.project && other.name == service.name;
            if parent.service.as_ref().is_some_and(is_same_service) {
                return Ok(Some(Hook { service, parent }));
            }
        }
        Ok(None)
    }

    pub(crate) async fn network_kind(&self, creation: &Creation) -> NetworkKind {
        let mut kind = NetworkKind::Other;
        for network in creation.networks().unwrap_or_default() {
            let network = if ["", "default"].contains(&network.as_str()) {
                "bridge"
            } else {
                &network
            };
            // The Engine reports an unknown network itself.
            match self.docker.network(network).await {
                Ok(found) if self.drivers.contains(&found.driver) => return NetworkKind::Weft,
                Ok(found) if found.driver == "bridge" => kind = NetworkKind::Bridge,
                Ok(_) | Err(_) => {}
            }
        }
        kind
    }
}

/// Makes short names refer to the container's Compose project, both in its DNS search list and in its policy rules.
pub(crate) fn use_project_names(
    creation: &mut Creation,
    service: &Service,
    names: &Names,
    (network, is_listed): (NetworkKind, bool),
) -> Result<(), WrongType> {
    let domain = names.domain.trim_end_matches('.').to_ascii_lowercase();
    let qualify = |rules: &str| {
        // If the project is not in `--compose-projects`, the unqualified rule is kept beside the qualified one. That
        // can double the number of rules, so it is done only if the result stays within `RULES_MAX`.
        let has_room = is_listed || rules.split_whitespace().count() <= RULES_MAX / 2;
        if has_room {
            qualify_rules(rules, &service.project, &domain, !is_listed)
        } else {
            rules.to_owned()
        }
    };

    creation.change_labels(&RULE_KEYS, qualify)?;
    if network != NetworkKind::Weft {
        return Ok(());
    }
    if is_listed {
        creation.change_driver_options(&RULE_KEYS, qualify)?;
    }
    creation.search_project(service, names, is_listed)
}
