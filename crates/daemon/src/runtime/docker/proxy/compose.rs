//! The creation of Compose containers: refuses those that would split a project's data, and gives the others their project's names.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use api::v1::containers::Host;
use docker::compose::{Placement, Service, Storage};
use docker::container::Container;
use docker::rewrite::{Creation, Image, Mount, Names};
use policy::containers::{EGRESS, INGRESS, KEYS, RULES_MAX, qualify_rules};
use wire::quote::printable;

use super::refusal::Refusal;
use crate::base::task;
use crate::diagnostics::containers;
use crate::runtime::docker::client::{Docker, DockerError};
use crate::runtime::docker::projects::Projects;

const RULE_KEYS: [&str; 2] = [INGRESS, EGRESS];

/// The kind of network that a new container is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NetworkKind {
    /// At least one has a Weft driver.
    Weft,
    /// At least one is a bridge of Docker's.
    Bridge,
    /// It has none, that of the host or another container, or one from which it cannot reach Weft's DNS server.
    Other,
}

/// A container that Compose creates on behalf of a service, as for `pre_start`.
pub(super) struct Hook {
    pub(super) service: Service,
    /// The service's own container.
    parent: Container,
}

impl Hook {
    /// Gives the request the rules that Compose leaves out. Labels are rules only on a container that the proxy has created.
    pub(super) fn confine(&self, creation: &mut Creation) -> Result<(), Refusal> {
        let keys = KEYS.into_iter().filter(|_| self.parent.is_from_proxy);
        let rules = keys.filter_map(|key| Some((key, self.parent.label(key)?)));
        let given = rules.filter(|(_, value)| !value.is_empty());
        creation.confine_hook(given).map_err(Refusal::failed)
    }
}

/// Prepares the requests that create Compose containers.
pub(super) struct Compose {
    pub(super) projects: Arc<Projects>,
    pub(super) docker: Docker,
    /// The names of Weft's network drivers.
    pub(super) drivers: Vec<String>,
    /// The path at which the host's root file system is visible.
    pub(super) host_root: PathBuf,
}

impl Compose {
    /// Returns whether a service is of a listed project. Fails if it belongs on another host.
    pub(super) fn is_listed(&self, service: Option<&Service>) -> Result<bool, Refusal> {
        let listing = &self.projects.listing;
        match service.map(|service| (listing.placement(service), service)) {
            None | Some((Placement::Unlisted, _)) => Ok(false),
            Some((Placement::Here, _)) => Ok(true),
            Some((Placement::Elsewhere, service)) => Err(refused(listing.refusal(service))),
        }
    }

    /// Recognises the request for a hook's container, which shares the volumes of its service's.
    pub(super) async fn find_hook(&self, creation: &Creation) -> Result<Option<Hook>, Refusal> {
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

    pub(super) async fn network_kind(&self, creation: &Creation) -> NetworkKind {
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

    /// Records the storage of a listed project's container. Fails if another host has the same, and either can write.
    pub(super) async fn claim_storage(
        &self,
        creation: &mut Creation,
        service: &Service,
        image: &Image,
    ) -> Result<(), Refusal> {
        let mounts = creation.mounts(service, image).map_err(Refusal::failed)?;
        let host_root = self.host_root.clone();

        // Docker creates a directory for a path that is missing.
        let is_directory = move |path: &String| {
            let found = std::fs::metadata(host_root.join(path.trim_start_matches('/')));
            found.ok().is_none_or(|found| found.is_dir())
        };
        let keep_directories = move || {
            let kept = mounts
                .into_iter()
                .filter(|mount: &Mount| mount.host_path.iter().all(&is_directory));
            Vec::from_iter(kept.map(|mount| mount.storage))
        };
        let storage = task::run_blocking(keep_directories).await;

        if !storage.is_empty() {
            let hosts = containers::gather(&self.projects.peers)
                .await
                .map_err(Refusal::failed)?;
            let others = hosts.get(1..).unwrap_or_default();
            if let Some(conflict) = storage
                .iter()
                .find_map(|storage| self.find_conflict(service, storage, others))
            {
                return Err(refused(conflict));
            }
        }
        creation.mark_listed(&storage).map_err(Refusal::failed)
    }

    fn find_conflict(
        &self,
        service: &Service,
        storage: &Storage,
        hosts: &[Host],
    ) -> Option<String> {
        let Service { project, name, .. } = service;
        let own = self
            .projects
            .peers
            .containers
            .storage_use(project, storage)?;
        let mut all = hosts.iter().flat_map(|host| {
            host.containers
                .iter()
                .map(move |container| (host, container))
        });
        let (host, other) = all.find(|(_, container)| {
            container
                .storage
                .iter()
                .any(|theirs| own.conflicts_with(theirs))
        })?;

        let storage = printable(&storage.name);
        Some(format!(
            "{name} would get a separate copy of {storage}, which {} uses on {}: run both on one host, or, if they may have \
             separate copies or you share it yourself, add {project}={storage} to Weft's setting compose-shared",
            other.name,
            host.label()
        ))
    }
}

/// Makes a container's short names those of its project, in its resolver and in its rules.
pub(super) fn use_project_names(
    creation: &mut Creation,
    service: &Service,
    names: &Names,
    (network, is_listed): (NetworkKind, bool),
) -> Result<(), Refusal> {
    let domain = names.domain.trim_end_matches('.').to_ascii_lowercase();
    let qualify = |rules: &str| {
        // Outside a listed project, a rule also keeps its meaning. That doubles it, for which there must be room.
        let has_room = is_listed || rules.split_whitespace().count() <= RULES_MAX / 2;
        if has_room {
            qualify_rules(rules, &service.project, &domain, !is_listed)
        } else {
            rules.to_owned()
        }
    };

    let mut change = || {
        creation.change_labels(&RULE_KEYS, qualify)?;
        match network {
            NetworkKind::Weft => {
                if is_listed {
                    creation.change_driver_options(&RULE_KEYS, qualify)?;
                }
                if creation.search_project(service, names, is_listed)? {
                    creation.search_before_short_names()?;
                }
            }
            NetworkKind::Bridge if is_listed => {
                creation.search_project(service, names, is_listed)?;
                creation.join_beside();
            }
            NetworkKind::Bridge | NetworkKind::Other => {}
        }
        Ok::<_, docker::object::WrongType>(())
    };
    change().map_err(Refusal::failed)
}

/// Returns a warning if the file of a listed project has settings that work only within one host.
pub(super) fn warning(container: &Container, server: IpAddr) -> Option<String> {
    let service = &container.listed_service()?.name;
    let sets_ndots = |option: &String| option.starts_with("ndots:") && option != "ndots:0";
    let has_other_server = container
        .dns_servers
        .first()
        .is_some_and(|first| first.parse() != Ok(server));

    if !container.joins_beside() {
        None
    } else if has_other_server {
        Some(format!(
            "{service} sets dns, so it finds no service on another host unless that server forwards to Weft's at {server}"
        ))
    } else if container.dns_options.iter().any(sets_ndots) {
        Some(format!(
            "{service} sets ndots, so programs that ignore search domains find no service on another host"
        ))
    } else if container
        .endpoints
        .iter()
        .any(|endpoint| endpoint.has_fixed_address())
    {
        Some(format!(
            "the fixed address of {service} works only on this host; other hosts reach it by its name"
        ))
    } else {
        None
    }
}

const fn refused(message: String) -> Refusal {
    Refusal {
        status: 400,
        message,
    }
}
