//! The guard of Compose projects that span hosts: it keeps a service on its hosts, and from getting a second copy of its data
//! (docs/internals/compose.md#the-guard).
//!
//! The network drivers ask it at `Join`. A container that meets no driver, or starts at boot, is examined when it runs.

mod copies;
mod exchange;
mod ledger;
mod left_behind;
mod move_in;
mod move_out;
mod moving;
mod status;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use api::v1::compose::MoveProgress;
use api::v1::containers::{Host, StorageUse};
use daemon::runtime::{Daemon, Endpoints, Peers};
use docker::compose::mounts::{Mount, MountPoint};
use docker::compose::placement::{self, PlacementFile, ServiceHosts};
use docker::compose::{
    HOST_LABEL, Labels, Listing, PROJECT_LABEL, Placement, SEPARATE_LABEL, Service,
    WORKING_DIR_LABEL,
};
use docker::container::{Container, ListEntry};
use jiff::Timestamp;
use parking_lot::Mutex;
use platform::store::{Store, StoreError};
use platform::task::Tasks;
use platform::text::decode_lossy;
use platform::{clock, task};
use report::health::{Condition, Kind};
use tokio::sync::Notify;
use wire::PeerName;
use wire::quote::printable;

use crate::reports::storage_use;
use crate::view::EngineView;
use ledger::{Ledger, Standing};

/// The name of the stored [`ledger::Record`].
const RECORD: &str = "compose_ledger";

/// Decides whether a container of a Compose project may start.
pub(crate) struct Guard {
    listing: Listing,
    view: Arc<EngineView>,
    peers: Peers,
    store: Arc<Store>,
    us: PeerName,
    pub(crate) nickname: String,
    /// The path at which the host's root file system is visible.
    host_root: PathBuf,
    ledger: Mutex<Ledger>,
    /// The peers that have announced a change of their parts.
    announcers: Mutex<BTreeSet<PeerName>>,
    round_wanted: Notify,
    /// Is notified when a running container may have to enter or leave DNS.
    members_outdated: Notify,
    endpoints: Endpoints,
    tasks: Tasks,
    /// The last move from this host, and the bytes that it has sent.
    departure: Mutex<Option<(MoveProgress, Arc<AtomicU64>)>>,
    /// Held while a service moves to this host.
    move_in_turn: Arc<tokio::sync::Mutex<()>>,
}

/// A container that is about to start.
struct Starting<'a> {
    service: &'a Service,
    /// The id of its image.
    image: &'a str,
    /// The volumes and directories that must be compared with those of other hosts.
    mounts: Vec<Mount>,
}

/// The placement in the directory of a container's project.
pub(crate) struct Checkout {
    pub(crate) placement: PlacementFile,
    pub(crate) written: Timestamp,
}

/// What the ledger says of a running container.
pub(crate) enum Verdict {
    Fine,
    /// It must get no traffic.
    Outranked,
    /// It must be stopped, for this reason.
    WithoutData(String),
}

fn now() -> Timestamp {
    clock::timestamp(clock::unix_time())
}

impl Guard {
    pub(crate) fn new(
        (listing, nickname): (Listing, String),
        view: Arc<EngineView>,
        daemon: &Daemon,
    ) -> Result<Self, StoreError> {
        let record = daemon.store.get(RECORD)?.unwrap_or_default();
        Ok(Self {
            listing,
            view,
            peers: daemon.peers.clone(),
            store: Arc::clone(&daemon.store),
            us: daemon.name,
            host_root: daemon.host_root.clone(),
            ledger: Mutex::new(Ledger::new(
                (daemon.name.to_string(), nickname.clone()),
                record,
            )),
            nickname,
            announcers: Mutex::default(),
            round_wanted: Notify::new(),
            members_outdated: Notify::new(),
            endpoints: daemon.endpoints.clone(),
            tasks: daemon.tasks.clone(),
            departure: Mutex::default(),
            move_in_turn: Arc::default(),
        })
    }

    /// Changes the ledger, and stores it if that is needed.
    fn change<T>(&self, change: impl FnOnce(&mut Ledger) -> T) -> T {
        let mut ledger = self.ledger.lock();
        let before = ledger.record.clone();
        let result = change(&mut ledger);
        if ledger.record != before {
            self.store.put_eventually(RECORD, &ledger.record);
            self.round_wanted.notify_one();
            self.members_outdated.notify_one();
        }
        result
    }

    /// Like [`change`](Self::change), for a change that other hosts are going to rely on. It is undone if it cannot be stored.
    fn change_durably(&self, change: impl FnOnce(&mut Ledger)) -> Result<(), StoreError> {
        self.change(|ledger| {
            let before = ledger.record.clone();
            change(ledger);
            self.store
                .put(RECORD, &ledger.record)
                .inspect_err(|_| ledger.record = before)
        })
    }

    /// Returns where the service of a container with these labels runs.
    pub(crate) fn placement(&self, service: &Service, labels: &Labels) -> Placement {
        self.listing.placement_by(service, labels, &self.nickname)
    }

    /// Returns whether any host is known to run a part of this project.
    pub(crate) fn knows(&self, project: &str) -> bool {
        self.ledger.lock().knows(project)
    }

    /// Reads the placement of a container's project. It is missing if Compose has run on another machine.
    pub(crate) async fn checkout(&self, labels: &Labels) -> Option<Checkout> {
        let path = self.on_host(&placement::path_for(labels)?);
        let read = move || {
            let metadata = path.metadata().ok().filter(std::fs::Metadata::is_file)?;
            let bytes = linux::system::file::read(&path, placement::FILE_BYTES_MAX).ok()?;
            Some(Checkout {
                placement: PlacementFile::parse(&decode_lossy(&bytes)).ok()?,
                written: metadata.modified().ok()?.try_into().ok()?,
            })
        };
        task::run_blocking(read).await
    }

    /// Returns as much of its project's placement as a container leads to.
    async fn known_placement(&self, service: &Service, labels: &Labels) -> ServiceHosts {
        let here = |name: &String| (name.clone(), [self.nickname.clone()].into());
        match labels.get(HOST_LABEL) {
            Some(host) => match self.checkout(labels).await {
                Some(checkout) => checkout.placement.services,
                None => [(
                    service.name.clone(),
                    host.split(',').map(str::to_owned).collect(),
                )]
                .into(),
            },
            None => {
                let listed = self.listing.projects().get(&service.project);
                listed.into_iter().flatten().map(here).collect()
            }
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
        let is_new = container.state == "created";
        let placement = self.placement(&service, labels);
        let is_unplaced =
            placement == Placement::Unlisted && is_new && self.checkout(labels).await.is_some();
        if placement == Placement::Unlisted && !is_unplaced && !self.knows(&service.project) {
            return Ok(());
        }
        let engine = self.view.engine();
        if matches!(
            engine.has_inherited_service(&container.image, labels).await,
            Ok(true)
        ) {
            return Ok(());
        }

        // A container that has run under its host's label may have seen that host get another name.
        let is_elsewhere =
            placement == Placement::Elsewhere && (is_new || !labels.contains_key(HOST_LABEL));
        if !service.is_one_off && is_elsewhere {
            return Err(self.listing.start_refusal(&service, labels));
        }
        if !service.is_one_off && is_unplaced {
            return Err(outdated_placement(
                &service,
                &format!("the service {}", service.name),
            ));
        }
        if is_new
            && labels.contains_key(HOST_LABEL)
            && let Some(network) = self.find_own_bridge(&service, container.networks()).await
        {
            return Err(outdated_placement(
                &service,
                &format!("the network {network}"),
            ));
        }

        let points = container.mounts.as_deref().unwrap_or_default();
        let mounts = self.own_mounts(&service, points, labels).await;
        let starting = Starting {
            service: &service,
            image: &container.image,
            mounts: self.check_standing(&service, mounts, is_new).await?,
        };
        if container.is_stopped() && !starting.mounts.is_empty() {
            self.check_new_storage(&starting).await?;
        }
        Ok(())
    }

    /// Returns the name of one of these networks that Compose has made a bridge for the service's project.
    pub(crate) async fn find_own_bridge<'a>(
        &self,
        service: &Service,
        networks: impl Iterator<Item = &'a str>,
    ) -> Option<String> {
        for name in Vec::from_iter(networks) {
            let is_other = |_: &str, record: &crate::view::NetworkRecord| {
                record.name == name && record.driver != "bridge"
            };
            if self.view.find_recorded(is_other).is_none()
                && let Ok(network) = self.view.describe_network(name).await
                && network.driver == "bridge"
                && network.labels.unwrap_or_default().get(PROJECT_LABEL) == Some(&service.project)
            {
                return Some(printable(name));
            }
        }
        None
    }

    /// Compares storage that this host has not used yet with that of all other hosts. A container of `compose run` may find it
    /// empty, because that is a way to copy the data in.
    async fn check_new_storage(&self, starting: &Starting<'_>) -> Result<(), String> {
        if starting.service.is_one_off {
            return self.check_use(starting).await;
        }
        let fresh = self.fresh_storage(starting).await;
        let (used, left_behind, hosts) = tokio::join!(
            self.check_use(starting),
            self.check_left_behind(starting.service, &fresh),
            self.gather(&starting.service.project)
        );
        used.and(left_behind)?;

        let fresh = Vec::from_iter(fresh.iter().map(|fresh| fresh.mount));
        self.take_over(starting, &fresh, &hosts).await
    }

    /// Examines the data of a running container. `is_guarded` says whether its service is meant to run here.
    pub(crate) async fn check_running(
        &self,
        container: &Container,
        service: &Service,
        is_guarded: bool,
    ) -> Verdict {
        let placement = self.known_placement(service, &container.labels).await;
        let standing = self
            .enter_running((container, service), placement, is_guarded)
            .await;
        self.round_wanted.notify_one();
        match standing {
            Standing::Unknown | Standing::Valid => Verdict::Fine,
            Standing::Outranked(_) => Verdict::Outranked,
            Standing::Void(host) => Verdict::WithoutData(copies::refusal(
                service,
                &format!("that is on {host}"),
                &host,
            )),
        }
    }

    /// Records that a container has exited, or has been removed.
    pub(crate) fn note_exit(&self, id: &str, is_removed: bool) {
        let mut ledger = self.ledger.lock();
        if let Some(member) = ledger.members.get_mut(id) {
            member.running_since = None;
            self.round_wanted.notify_one();
        }
        if is_removed {
            ledger.members.remove(id);
        }
    }

    /// Waits until running containers may have to enter or leave DNS, and returns their ids. This is cancel-safe.
    pub(crate) async fn outdated_members(&self) -> Vec<String> {
        self.members_outdated.notified().await;
        self.ledger.lock().outdated_members()
    }

    /// Forgets what hosts that do not answer had of a project.
    pub(crate) fn forget_absent(&self, project: &str) {
        self.change(|ledger| ledger.forget_absent(project));
    }

    pub(crate) fn conditions(&self) -> Vec<Condition> {
        let found = self.ledger.lock().second_copies().into_iter();
        let describe = |(name, evidence): (String, String)| {
            Condition::new(Kind::ComposeSecondCopy, printable(&evidence)).about(printable(&name))
        };
        found.map(describe).collect()
    }

    /// Fails if a running container on another host uses some of this storage, and either of the two can write to it.
    async fn check_use(&self, starting: &Starting<'_>) -> Result<(), String> {
        let hosts = self
            .peers
            .containers()
            .await
            .map_err(|error| error.to_string())?;
        let others = hosts.get(1..).unwrap_or_default();
        let mut mounts = starting.mounts.iter();
        let conflict = mounts.find_map(|mount| find_conflict(starting.service, mount, others));
        conflict.map_or(Ok(()), Err)
    }

    /// Returns the storage of a running container of a placed project, as other hosts compare it.
    pub(crate) async fn storage_in_use(&self, container: &Container) -> Vec<StorageUse> {
        let Some(service) = &container.service else {
            return Vec::new();
        };
        // A hook's storage is that of its service.
        if container.is_hook || self.placement(service, &container.labels) == Placement::Unlisted {
            return Vec::new();
        }

        let mounts = self
            .own_mounts(service, &container.mounts, &container.labels)
            .await;
        let hash = |mount: &Mount| storage_use(&service.project, &mount.storage);
        mounts.iter().map(hash).collect()
    }

    /// Returns a container's volumes and directories, without those of which each host may have its own.
    async fn own_mounts(
        &self,
        service: &Service,
        points: &[MountPoint],
        labels: &Labels,
    ) -> Vec<Mount> {
        let mut mounts = mounts(service, points, labels);
        mounts.retain(|mount| {
            !self
                .listing
                .is_shared(&service.project, labels, &mount.storage)
        });
        self.without_files(mounts).await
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

/// Returns why a container is refused that has `what`, although its project's placement lacks that.
fn outdated_placement(service: &Service, what: &str) -> String {
    format!(
        "the placement of the project {} lacks {what}, or Compose has not read it: run 'weft compose' in the project's directory, \
         and deploy the files that it writes",
        service.project
    )
}

/// Returns an error message if a container on one of `hosts` uses the storage of a mount in a conflicting way.
fn find_conflict(service: &Service, mount: &Mount, hosts: &[Host]) -> Option<String> {
    let Service { project, name, .. } = service;
    let own = storage_use(project, &mount.storage);
    let conflicts = |theirs: &StorageUse| own.conflicts_with(theirs);
    let (host, other) = hosts.iter().find_map(|host| {
        let mut containers = host.containers.iter();
        Some((
            host,
            containers.find(|other| other.storage.iter().any(conflicts))?,
        ))
    })?;

    let storage = &mount.storage.name;
    Some(printable(&format!(
        "{name} would get a separate copy of {storage}, which {} uses on {host}: run both on one host, or move the service with \
         'weft compose -p {project} --move {name}' on {host}. If each host is meant to have its own, give the services the label \
         {SEPARATE_LABEL}={storage}",
        other.name,
        host = host.label()
    )))
}

fn listed_mounts(service: &Service, container: &ListEntry) -> Vec<Mount> {
    match (&container.mounts, &container.labels) {
        (Some(points), Some(labels)) => mounts(service, points, labels),
        _ => Vec::new(),
    }
}

fn mounts(service: &Service, points: &[MountPoint], labels: &Labels) -> Vec<Mount> {
    let directory = labels.get(WORKING_DIR_LABEL).map_or("", String::as_str);
    let described = points
        .iter()
        .filter_map(|point| point.describe(service, directory));

    // Docker lists mounts in no fixed order.
    let mut mounts = Vec::from_iter(described);
    mounts.sort_by(|one, other| one.storage.name.cmp(&other.storage.name));
    mounts
}
