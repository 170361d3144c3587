//! Lets a service use only the valid copy of its data, by the [ledger](super::ledger).

use std::path::{Path, PathBuf};

use api::v1::compose::{Claimed, HostParts, ServiceName};
use daemon::runtime::RuntimeError;
use docker::compose::mounts::Mount;
use docker::compose::placement::ServiceHosts;
use docker::compose::{Placement, Service};
use docker::container::{Container, ListEntry};
use docker_engine::client::DockerError;
use jiff::Timestamp;
use platform::task;
use wire::quote::printable;

use super::ledger::{Member, Place, Rival, Standing, generation_above, rivals};
use super::{Guard, Starting, now};
use crate::view::runtime_error;

impl Guard {
    /// Returns where this host keeps a mount that a container can write to. A volume plugin's storage is not tied to a host.
    pub(super) async fn place_of(&self, project: &str, mount: &Mount) -> Option<Place> {
        if !mount.storage.is_writable {
            return None;
        }
        self.any_place_of(project, mount).await
    }

    /// Like [`place_of`](Self::place_of), also for a mount that is only read.
    async fn any_place_of(&self, project: &str, mount: &Mount) -> Option<Place> {
        let path = self.locate(mount).await?;
        Some(Place {
            project: project.to_owned(),
            name: mount.storage.name.clone(),
            owner: mount.storage.owner.clone(),
            born: self.birth_of(&path).await,
            path,
        })
    }

    async fn places_of(&self, project: &str, mounts: &[Mount]) -> Vec<Place> {
        let mut places = Vec::new();
        for mount in mounts {
            places.extend(self.place_of(project, mount).await);
        }
        places
    }

    /// Returns when a directory was created, if it exists. A file system that does not say makes it the Unix epoch.
    async fn birth_of(&self, path: &Path) -> Option<Timestamp> {
        let path = self.on_host(path);
        let metadata = task::run_blocking(move || path.metadata()).await.ok()?;
        let born = metadata.created().ok();
        Some(
            born.and_then(|born| born.try_into().ok())
                .unwrap_or_default(),
        )
    }

    pub(super) fn on_host(&self, path: &Path) -> PathBuf {
        self.host_root.join(path.trim_prefix("/"))
    }

    /// Forgets the copies that have been removed.
    pub(super) async fn check_places(&self) {
        let places = self.ledger.lock().own_places();
        for place in places {
            let born = self.birth_of(&place.path).await;
            self.change(|ledger| ledger.check_place(&place, born, now()));
        }
    }

    /// Fails if a starting container's copy of some storage is not the valid one. Returns the mounts that must be compared with
    /// other hosts: directories that are in doubt, and for a container that `is_new` all that the ledger lacks.
    pub(super) async fn check_standing(
        &self,
        service: &Service,
        mounts: Vec<Mount>,
        is_new: bool,
    ) -> Result<Vec<Mount>, String> {
        let mut unknown = Vec::new();
        for mount in mounts {
            let place = self.any_place_of(&service.project, &mount).await;
            let is_written_directory = mount.host_path.is_some() && mount.storage.is_writable;
            let ledger = self.ledger.lock();
            let has_rivals = place
                .as_ref()
                .is_some_and(|place| !rivals(ledger.others(), place).is_empty());
            match place.map(|place| ledger.standing(&place)) {
                // It may still equal the valid copy, as the scripts of a job that runs on each host do.
                Some(Standing::Outranked(_)) if mount.host_path.is_some() => unknown.push(mount),
                Some(Standing::Outranked(host) | Standing::Void(host)) if !service.is_one_off => {
                    let why = format!("the valid copy of {} is on {host}", mount.storage.name);
                    return Err(refusal(service, &why, &host));
                }
                Some(Standing::Unknown) | None if is_new || has_rivals && is_written_directory => {
                    unknown.push(mount)
                }
                Some(_) | None => {}
            }
        }
        Ok(unknown)
    }

    /// Enters new storage, unless other `hosts` have data that it lacks. Its own files may be anything: a seed from version
    /// control, half a copy, or a backup. So they must equal the others, or the user must claim them.
    pub(super) async fn take_over(
        &self,
        starting: &Starting<'_>,
        fresh: &[&Mount],
        hosts: &[HostParts],
    ) -> Result<(), String> {
        let mut entries = Vec::new();
        for mount in &starting.mounts {
            let Some(place) = self.place_of(&starting.service.project, mount).await else {
                continue;
            };
            let rivals = rivals(hosts, &place);
            let generation = generation_above(&rivals);
            let is_fresh_volume = mount.host_path.is_none() && fresh.contains(&mount);
            let mut ours = None;
            if !rivals.is_empty() {
                ours = self.fingerprint(&place.path).await;
            }

            let is_lost = |rival: &&Rival<'_>| match &rival.copy.fingerprint {
                // The times of the files have shown that the other has only what came from the image, too.
                _ if is_fresh_volume && !rival.host.is_absent => false,
                Some(theirs) => !theirs.is_empty() && Some(theirs) != ours.as_ref(),
                None => true,
            };
            let valid = rivals
                .iter()
                .filter(|rival| rival.copy.generation.saturating_add(1) == generation);
            if let Some(Rival { host, .. }) = valid.into_iter().find(is_lost) {
                let state = if host.is_absent {
                    ", which does not answer"
                } else {
                    ""
                };
                let why = format!("{} is on {}{state}", place.name, host.nickname);
                return Err(refusal(starting.service, &why, &host.nickname));
            }
            entries.push((place, generation));
        }

        self.change(|ledger| {
            for (place, generation) in entries {
                ledger.enter(place, generation, now());
            }
        });
        Ok(())
    }

    /// Enters a running container of a known project, and returns the worst standing of its copies.
    pub(super) async fn enter_running(
        &self,
        (container, service): (&Container, &Service),
        placement: ServiceHosts,
        is_guarded: bool,
    ) -> Standing {
        let mounts = self.own_mounts(service, &container.mounts, &container.labels);
        let places = self.places_of(&service.project, &mounts.await).await;
        let member = Member {
            project: service.project.clone(),
            name: container.name.clone(),
            placement,
            places: places.clone(),
            running_since: Some(container.started.as_second()),
            is_outranked: false,
        };

        self.change(|ledger| {
            ledger.members.insert(container.id.clone(), member);
            for place in &places {
                ledger.discover(place, is_guarded, now());
            }
            let is_outranked = ledger.is_outranked(&places);
            if let Some(member) = ledger.members.get_mut(&container.id) {
                member.is_outranked = is_outranked;
            }
            let standings = places.iter().map(|place| ledger.standing(place));
            standings.max().unwrap_or(Standing::Unknown)
        })
    }

    /// Returns the places of a project's containers that have run, whether the ledger has them or not.
    pub(super) async fn used_places(&self, project: &str) -> Result<Vec<Place>, DockerError> {
        let mut places = Vec::new();
        for container in self.view.containers().await? {
            let labels = container.labels.unwrap_or_default();
            let service = Service::from_labels(&labels)
                .filter(|service| service.project == project && !service.is_one_off);
            if let Some(service) = service.filter(|_| container.state != "created") {
                let points = container.mounts.unwrap_or_default();
                let mounts = self.own_mounts(&service, &points, &labels).await;
                places.extend(self.places_of(project, &mounts).await);
            }
        }
        Ok(places)
    }

    /// Returns a service's containers on this host, of which there is at least one.
    pub(super) async fn containers_of(
        &self,
        name: &ServiceName,
    ) -> Result<(Service, Vec<ListEntry>), RuntimeError> {
        let is_meant = |service: &Service| {
            let is_in_project = name
                .project
                .as_ref()
                .is_none_or(|meant| *meant == service.project);
            service.name == name.service && !service.is_one_off && is_in_project
        };
        let with_service = |container: ListEntry| {
            let service = Service::from_labels(container.labels.as_ref()?).filter(is_meant)?;
            Some((service, container))
        };
        let all = self.view.containers().await.map_err(runtime_error)?;
        let (mut services, containers): (Vec<_>, _) =
            all.into_iter().filter_map(with_service).unzip();

        let shown = printable(&name.service);
        match services.pop() {
            None => Err(RuntimeError::NotFound(format!(
                "this host has no container of the service {shown}: check the name, or run 'docker compose create {shown}' in the project's directory"
            ))),
            Some(service) if services.iter().any(|other| *other != service) => {
                Err(RuntimeError::NotFound(format!(
                    "several projects have a service {shown}: name one with -p"
                )))
            }
            Some(service) => Ok((service, containers)),
        }
    }

    /// Makes this host's copy of a service's data the valid one, whatever it holds.
    pub(crate) async fn claim(&self, name: &ServiceName) -> Result<Claimed, RuntimeError> {
        let (service, containers) = self.containers_of(name).await?;
        let mut places = Vec::new();
        for container in &containers {
            let labels = container.labels.clone().unwrap_or_default();
            if self.placement(&service, &labels) == Placement::Elsewhere {
                return Err(RuntimeError::NotFound(
                    self.listing.start_refusal(&service, &labels),
                ));
            }
            let mounts = self.own_mounts(
                &service,
                container.mounts.as_deref().unwrap_or_default(),
                &labels,
            );
            places.extend(self.places_of(&service.project, &mounts.await).await);
        }

        if let Some(place) = places
            .iter()
            .find(|place| self.ledger.lock().is_partial(place))
        {
            return Err(RuntimeError::NotFound(format!(
                "{} has only a part of a copy here: repeat the move on the old host, or remove it and create the service again",
                printable(&place.name)
            )));
        }

        let hosts = self.gather(&service.project).await;
        let mut others = places.iter().flat_map(|place| rivals(&hosts, place));
        if containers.iter().all(ListEntry::is_stopped)
            && let Some(Rival { host, copy }) = others.find(|rival| rival.running_since().is_some())
        {
            return Err(RuntimeError::NotFound(printable(&format!(
                "a container on {} is using its {} of the project {}: stop that first, or move the service",
                host.nickname, copy.name, service.project
            ))));
        }

        let mut claimed = Claimed {
            project: service.project,
            ..Claimed::default()
        };
        for place in places {
            let rivals = rivals(&hosts, &place);
            let nicknames = rivals.iter().map(|rival| rival.host.nickname.clone());
            claimed.outranked_hosts.extend(nicknames);
            claimed.storage.insert(place.name.clone());
            self.change(|ledger| ledger.enter(place, generation_above(&rivals), now()));
        }
        Ok(claimed)
    }
}

/// Says that a service would start without its data, `why`, and what to do. `host` has the data.
pub(super) fn refusal(service: &Service, why: &str, host: &str) -> String {
    let Service { project, name, .. } = service;
    printable(&format!(
        "{name} would start without its data: {why}. To bring it here, run 'weft compose -p {project} --move {name}' on {host}. \
         To go on with what this host has, even if that is nothing, run 'weft compose -p {project} --claim {name}' here"
    ))
}
