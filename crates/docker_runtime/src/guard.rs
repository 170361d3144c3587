//! The guard of listed Compose projects: it keeps a service from getting a second copy of its project's data
//! (docs/internals/compose.md#the-guard).
//!
//! The network drivers ask it at `Join`. A host that cannot be asked refuses nothing, so that a dead host stops no other.

mod left_behind;

use std::collections::BTreeMap;
use std::path::PathBuf;

use api::v1::containers::{Host, StorageUse};
use daemon::runtime::{Daemon, Peers};
use docker::compose::mounts::{Mount, MountPoint};
use docker::compose::{Listing, Placement, Service, Storage, WORKING_DIR_LABEL};
use docker::container::Container;
use platform::task;
use wire::quote::printable;

use crate::client::{Docker, ListEntry};
use crate::reports::storage_use;

/// Decides whether a container of a listed project may start.
pub(crate) struct Guard {
    listing: Listing,
    docker: Docker,
    peers: Peers,
    /// The path at which the host's root file system is visible.
    host_root: PathBuf,
}

/// A container that is about to start.
struct Starting<'a> {
    service: &'a Service,
    /// The id of its image.
    image: &'a str,
    /// The volumes and directories that must be compared with those of other hosts.
    mounts: Vec<Mount>,
}

impl Guard {
    pub(crate) fn new(listing: Listing, docker: Docker, daemon: &Daemon) -> Self {
        Self {
            listing,
            docker,
            peers: daemon.peers.clone(),
            host_root: daemon.host_root.clone(),
        }
    }

    /// Fails with the reason if a container must not join a network that spans hosts.
    pub(crate) async fn check_join(&self, container: &ListEntry) -> Result<(), String> {
        let Some(labels) = &container.labels else {
            return Ok(());
        };
        let Some(service) = Service::from_labels(labels) else {
            return Ok(());
        };
        let placement = self.listing.placement(&service);
        if placement == Placement::Unlisted {
            return Ok(());
        }
        let is_inherited = self.docker.has_inherited_service(&container.image, labels);
        if matches!(is_inherited.await, Ok(true)) {
            return Ok(());
        }
        if placement == Placement::Elsewhere && !service.is_one_off {
            return Err(self.listing.start_refusal(&service));
        }

        let starting = self.first_start(&service, container).await;
        let storage = Vec::from_iter(starting.mounts.iter().map(|mount| mount.storage.clone()));
        self.check_use(&service, &storage).await?;
        self.check_left_behind(&starting).await
    }

    /// Describes a container for the checks of its storage. One that has run before has nothing to compare, so that
    /// a restart is never refused for its storage.
    async fn first_start<'a>(
        &self,
        service: &'a Service,
        container: &'a ListEntry,
    ) -> Starting<'a> {
        let mut mounts = listed_mounts(service, container);
        mounts.retain(|mount| {
            container.state == "created"
                && !self.listing.is_shared(&service.project, &mount.storage)
        });
        Starting {
            service,
            image: &container.image,
            mounts: self.without_files(mounts).await,
        }
    }

    /// Fails if a running container on another host uses some of this storage, and either of the two can write to it.
    async fn check_use(&self, service: &Service, storage: &[Storage]) -> Result<(), String> {
        if storage.is_empty() {
            return Ok(());
        }
        let hosts = self
            .peers
            .containers()
            .await
            .map_err(|error| error.to_string())?;
        let others = hosts.get(1..).unwrap_or_default();

        let mut conflicts = storage.iter();
        let conflict = conflicts.find_map(|storage| self.find_conflict(service, storage, others));
        conflict.map_or(Ok(()), Err)
    }

    /// Returns an error message if a container on one of `hosts` uses `storage` in a conflicting way.
    fn find_conflict(
        &self,
        service: &Service,
        storage: &Storage,
        hosts: &[Host],
    ) -> Option<String> {
        let Service { project, name, .. } = service;
        let own = storage_use(&self.listing, project, storage)?;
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

    /// Returns the storage of a running container of a listed project, as other hosts compare it.
    pub(crate) async fn storage_in_use(&self, container: &Container) -> Vec<StorageUse> {
        let Some(service) = &container.service else {
            return Vec::new();
        };
        // A hook's storage is that of its service.
        if container.is_hook || self.listing.placement(service) == Placement::Unlisted {
            return Vec::new();
        }

        let mounts = mounts(service, &container.mounts, &container.labels);
        let directories = self.without_files(mounts).await;
        let hash = |mount: &Mount| storage_use(&self.listing, &service.project, &mount.storage);
        directories.iter().filter_map(hash).collect()
    }

    /// Leaves out the bind mounts of single files.
    async fn without_files(&self, mut mounts: Vec<Mount>) -> Vec<Mount> {
        if mounts.iter().all(|mount| mount.host_path.is_none()) {
            return mounts;
        }
        let host_root = self.host_root.clone();

        // Docker creates a directory for a path that is missing.
        let is_directory = move |path: &String| {
            let found = std::fs::metadata(host_root.join(path.trim_start_matches('/')));
            found.ok().is_none_or(|found| found.is_dir())
        };
        task::run_blocking(move || {
            mounts.retain(|mount| mount.host_path.iter().all(&is_directory));
            mounts
        })
        .await
    }
}

fn listed_mounts(service: &Service, container: &ListEntry) -> Vec<Mount> {
    match (&container.mounts, &container.labels) {
        (Some(points), Some(labels)) => mounts(service, points, labels),
        _ => Vec::new(),
    }
}

fn mounts(
    service: &Service,
    points: &[MountPoint],
    labels: &BTreeMap<String, String>,
) -> Vec<Mount> {
    let directory = labels.get(WORKING_DIR_LABEL).map_or("", String::as_str);
    let described = points
        .iter()
        .filter_map(|point| point.describe(service, directory));

    // Docker lists mounts in no fixed order.
    let mut mounts = Vec::from_iter(described);
    mounts.sort_by(|one, other| one.storage.name.cmp(&other.storage.name));
    mounts
}
