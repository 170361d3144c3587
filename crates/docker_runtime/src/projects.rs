//! The running containers of Compose projects: those on the wrong host or with the wrong data, those that keep exiting, and names
//! that two projects share (docs/internals/compose.md). `guard` decides whether such a container may start. A project is
//! "listed" if the setting `--compose-projects` (the "listing") names it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::{ContainerReport, Daemon, OwnNames};
use docker::compose::{HOST_LABEL, Listing, Placement, Service, ambiguous_names};
use docker::container::{Container, Endpoint};
use docker_proxy::Scopes;
use jiff::Timestamp;
use names::NamesSnapshot;
use platform::clock;
use platform::store::{Store, StoreError};
use platform::task;
use report::health::{Condition, Kind};
use serde::{Deserialize, Serialize};
use wire::quote::printable;

use crate::guard::{Guard, Verdict};
use crate::health_conditions::{ContainerCondition, Troubles};
use crate::reports;
use crate::view::EngineView;
use docker::compose::advice::advice_to_move;
use docker_engine::client::DockerError;

/// The name of the stored [`ListingTimes`] of each listed project.
const LISTING_TIMES: &str = "compose_listing_times";
/// The shortest interval between two searches for ambiguous names.
const SEARCH_PAUSE: Duration = Duration::from_secs(2);
/// A container counts as crashing after this many restarts, until it has been running for this long.
const CRASHES_MIN: u32 = 3;
const STEADY_SECS: i64 = 60;

/// What is wrong with a running container.
enum Fault {
    Reported(String),
    /// It must be stopped.
    Fatal(String),
}

/// When a project and its services entered or left `--compose-projects`. A container that is on the wrong host is
/// stopped only if it was created after that.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ListingTimes {
    /// When the project first appeared in the setting.
    listed_at: Timestamp,
    /// Each service that this host has listed since then, with the time of its removal from the list, if it was
    /// removed.
    services: BTreeMap<String, Option<Timestamp>>,
}

/// The Compose projects of this host.
pub(crate) struct Projects {
    pub(crate) listing: Listing,
    pub(crate) guard: Arc<Guard>,
    /// The prefixes of the labels that other hosts may read.
    shared_labels: Vec<String>,
    pub(crate) daemon: Daemon,
    /// The times of each listed project, by its name.
    times: BTreeMap<String, ListingTimes>,
    view: Arc<EngineView>,
    troubles: Arc<Troubles>,
    pub(crate) scopes: Arc<Scopes>,
    /// When this daemon started. The host may have had another name before.
    started: Timestamp,
    /// How other hosts see each crashing container between its runs, by its id.
    crashing: parking_lot::Mutex<BTreeMap<String, (Condition, ContainerReport)>>,
}

impl Projects {
    pub(crate) fn new(
        (listing, nickname): (Listing, String),
        shared_labels: Vec<String>,
        view: Arc<EngineView>,
        troubles: Arc<Troubles>,
        daemon: &Daemon,
    ) -> Result<Arc<Self>, StoreError> {
        Ok(Arc::new(Self {
            started: clock::timestamp(clock::unix_time()),
            crashing: parking_lot::Mutex::default(),
            times: record_listing(&listing, &daemon.store),
            guard: Arc::new(Guard::new(
                (listing.clone(), nickname),
                Arc::clone(&view),
                daemon,
            )?),
            listing,
            shared_labels,
            daemon: daemon.clone(),
            scopes: Arc::new(Scopes::new(daemon.dns.clone(), view.engine().clone())),
            view,
            troubles,
        }))
    }

    /// Describes a running container to other hosts.
    pub(crate) async fn report(&self, container: &Container, names: &OwnNames) {
        let storage = self.guard.storage_in_use(container).await;
        let mut report = reports::describe(container, names, storage, &self.shared_labels);
        report.is_crashing = self.crashing.lock().contains_key(&container.id);
        self.daemon.directory.report(report);
    }

    /// Reports a container, running or not, that depends on something that the proxy no longer does for Compose.
    pub(crate) fn check_outdated(&self, container: &Container) {
        let mut mounts = container.mounts.iter();
        let fault = if container.is_split_by_proxy()
            && let Some(service) = container
                .service
                .as_ref()
                .filter(|service| !service.is_one_off)
        {
            let advice = advice_to_move(&self.listing, service, &container.labels);
            format!(
                "spans hosts through the Docker proxy, which will not create it again: {advice}"
            )
        } else if let Some(file) = mounts.find(|mount| mount.is_resolver_file()) {
            format!(
                "mounts the resolver file {}, which Weft no longer writes: keep that until you have replaced the container",
                file.source
            )
        } else {
            return;
        };

        let name = printable(&container.name);
        let evidence = format!("the container {name} {}", printable(&fault));
        let report = ContainerCondition {
            condition: Condition::new(Kind::ComposeOutdated, evidence).about(&name),
            lasts_until_removal: true,
        };
        let mut reported = self.troubles.containers.lock();
        reported.entry(container.id.clone()).or_insert(report);
    }

    /// Reports a container that keeps exiting, whether it runs at this moment or not.
    pub(crate) fn check_restarts(&self, container: &Container) {
        let Some(service) = &container.service else {
            return;
        };
        let uptime = clock::unix_time().as_secs().cast_signed() - container.started.as_second();
        let is_unsteady =
            container.state == "restarting" || container.pid.is_some() && uptime < STEADY_SECS;
        let is_placed = self.guard.placement(service, &container.labels) != Placement::Unlisted;
        if !is_placed || !is_unsteady || container.restarts < CRASHES_MIN {
            self.crashing.lock().remove(&container.id);
            return;
        }

        let name = printable(&container.name);
        let evidence = format!(
            "the container {name} of the project {} keeps exiting",
            service.project
        );
        let condition = Condition::new(Kind::ComposeCrashing, evidence).about(&name);
        let mut report = reports::describe(container, &OwnNames::default(), Vec::new(), &[]);
        report.container.is_restarting = true;
        self.crashing
            .lock()
            .insert(container.id.clone(), (condition, report));
    }

    /// Reports a running container that contradicts its project's placement, and stops a new one that must not run here. Marks
    /// one whose data is not the valid copy. Returns whether the container was stopped.
    pub(crate) async fn check_placement(
        &self,
        container: &mut Container,
    ) -> Result<bool, DockerError> {
        let Some(service) = container.service.clone() else {
            return Ok(false);
        };
        let placement = self.guard.placement(&service, &container.labels);
        if placement == Placement::Unlisted && !self.guard.knows(&service.project) {
            return Ok(false);
        }
        let is_named = |endpoint: &Endpoint| {
            self.view
                .recorded(&endpoint.network)
                .is_some_and(|record| record.pool.is_some())
        };
        let spans_hosts =
            container.endpoints.iter().any(is_named) || container.listed_service().is_some();

        let mut fault = match container.label(HOST_LABEL) {
            _ if service.is_one_off && (spans_hosts || !self.is_listed(&service)) => None,
            Some(_) => self.fault_by_label(container, &service, placement).await,
            None => {
                self.fault_without_label(container, &service, spans_hosts)
                    .await?
            }
        };
        if !service.is_one_off {
            let is_guarded = placement == Placement::Here || spans_hosts;
            match self
                .guard
                .check_running(container, &service, is_guarded)
                .await
            {
                Verdict::Fine => {}
                Verdict::Outranked => container.is_outranked = true,
                Verdict::WithoutData(why) if is_guarded => fault = Some(Fault::Fatal(why)),
                Verdict::WithoutData(why) => {
                    let advice =
                        "If it is another project of the same name, rename it with Compose's -p";
                    fault = Some(Fault::Fatal(format!("{why}. {advice}")));
                }
            }
        }
        self.settle(container, &service, fault).await
    }

    fn is_listed(&self, service: &Service) -> bool {
        self.listing.placement(service) != Placement::Unlisted
    }

    /// Records a container's fault, or that it has none, and stops it for a fatal one. Returns whether it was stopped.
    async fn settle(
        &self,
        container: &Container,
        service: &Service,
        fault: Option<Fault>,
    ) -> Result<bool, DockerError> {
        let (fault, is_stopped) = match fault {
            Some(Fault::Fatal(why)) => (format!("was stopped, because {why}"), true),
            Some(Fault::Reported(fault)) => (fault, false),
            None => {
                let mut reported = self.troubles.containers.lock();
                reported.retain(|id, report| {
                    *id != container.id || report.condition.kind != Kind::ComposeMisplaced
                });
                return Ok(false);
            }
        };
        if is_stopped {
            self.view.engine().kill(&container.id).await?;
        }

        let name = printable(&container.name);
        let evidence = format!(
            "the container {name} of the project {} {fault}",
            service.project
        );
        let report = ContainerCondition {
            condition: Condition::new(Kind::ComposeMisplaced, evidence).about(&name),
            lasts_until_removal: is_stopped,
        };
        self.troubles
            .containers
            .lock()
            .insert(container.id.clone(), report);
        Ok(is_stopped)
    }

    /// Examines a container that was created from a host's file.
    async fn fault_by_label(
        &self,
        container: &Container,
        service: &Service,
        placement: Placement,
    ) -> Option<Fault> {
        if placement == Placement::Elsewhere {
            return Some(match container.created > self.started {
                true => Fault::Fatal("its service is placed on other hosts".to_owned()),
                false => Fault::Reported("was created for a host of another name".to_owned()),
            });
        }
        if let Some(checkout) = self.guard.checkout(&container.labels).await
            && !checkout
                .placement
                .services_of(&self.guard.nickname)
                .contains(&service.name)
        {
            let fault = "still runs here, although the placement no longer says so";
            return Some(Fault::Reported(fault.to_owned()));
        }

        let networks = container
            .endpoints
            .iter()
            .map(|endpoint| endpoint.network_name.as_str());
        let bridge = self.guard.find_own_bridge(service, networks).await?;
        Some(Fault::Reported(format!(
            "is on the network {bridge}, which is a bridge of this host alone"
        )))
    }

    /// Examines a container by the listing, or else by the placement that Compose should have read.
    async fn fault_without_label(
        &self,
        container: &Container,
        service: &Service,
        spans_hosts: bool,
    ) -> Result<Option<Fault>, DockerError> {
        Ok(match self.listing.placement(service) {
            Placement::Elsewhere if self.is_newer_than_listing(container, service) => Some(
                Fault::Fatal("this host does not list its service".to_owned()),
            ),
            Placement::Elsewhere => Some(Fault::Reported(
                "runs here, although this host does not list its service".to_owned(),
            )),
            Placement::Here if spans_hosts => None,
            Placement::Here => self
                .network_fault(container, service)
                .await?
                .map(Fault::Reported),
            Placement::Unlisted => self
                .guard
                .checkout(&container.labels)
                .await
                .map(|checkout| {
                    let is_placed = checkout
                        .placement
                        .services_of(&self.guard.nickname)
                        .contains(&service.name);
                    match container.created > checkout.written && !is_placed {
                        true => Fault::Fatal(
                            "the placement does not give this host its service".to_owned(),
                        ),
                        false => Fault::Reported("was created without the placement".to_owned()),
                    }
                }),
        })
    }

    /// Returns what keeps a listed service from finding those of other hosts, if it has a network of its own that is not
    /// tied to this host's interfaces.
    async fn network_fault(
        &self,
        container: &Container,
        service: &Service,
    ) -> Result<Option<String>, DockerError> {
        let mut fault = None;
        for endpoint in &container.endpoints {
            match self.view.network(&endpoint.network).await?.driver.as_str() {
                "host" | "null" | "macvlan" | "ipvlan" => {}
                "bridge" => {
                    let advice = advice_to_move(&self.listing, service, &container.labels);
                    fault = Some(format!(
                        "is on bridge networks of this host alone: {}",
                        printable(&advice)
                    ));
                }
                _ => {
                    return Ok(Some(
                        "is on no network with the driver weft, and the proxy has not created it for the listing, so its names are not those of its project".to_owned(),
                    ));
                }
            }
        }
        Ok(fault)
    }

    /// Returns whether a container was created after `--compose-projects` began to exclude its service from this host.
    fn is_newer_than_listing(&self, container: &Container, service: &Service) -> bool {
        let Some(times) = self.times.get(&service.project) else {
            return false;
        };
        let removed_at = times.services.get(&service.name).copied().flatten();
        let since = removed_at.unwrap_or(times.listed_at);
        container.created.as_second() > since.as_second()
    }

    /// Forgets a container that has exited, or has been removed (`is_removed`).
    pub(crate) fn forget(&self, id: &str, is_removed: bool) {
        let mut crashing = self.crashing.lock();
        crashing.retain(|other, _| other != id || !is_removed);
        match crashing.get(id) {
            Some((_, report)) => self.daemon.directory.report(report.clone()),
            None => self.daemon.directory.forget(id),
        }
        drop(crashing);

        self.guard.note_exit(id, is_removed);
        self.scopes.forget(id);
        let mut reported = self.troubles.containers.lock();
        if is_removed
            || reported
                .get(id)
                .is_some_and(|report| !report.lasts_until_removal)
        {
            reported.remove(id);
        }
    }

    /// Returns the ids of the containers that have a health condition.
    pub(crate) fn reported(&self) -> Vec<String> {
        let mut ids = Vec::from_iter(self.troubles.containers.lock().keys().cloned());
        ids.extend(self.crashing.lock().keys().cloned());
        ids
    }

    /// Returns the conditions of crashing containers, and of second copies.
    pub(crate) fn conditions(&self) -> Vec<Condition> {
        let mut conditions = self.guard.conditions();
        conditions.extend(
            self.crashing
                .lock()
                .values()
                .map(|(condition, _)| condition.clone()),
        );
        conditions
    }

    /// Searches for ambiguous names whenever the name table changes, until the node stops.
    pub(crate) async fn watch_names(self: Arc<Self>) {
        let mut changes = self.daemon.peers.changes();
        loop {
            let local = self.daemon.directory.projects();
            let mut found = Vec::new();
            if !local.is_empty() {
                let Ok(names) = self.daemon.peers.names().await else {
                    return;
                };
                let search = move || names.map(|names| find_ambiguous(&names, &local));
                found = task::run_blocking(search).await.unwrap_or_default();
            }
            *self.troubles.ambiguous_names.lock() = found;

            if changes.changed().await.is_err() {
                return;
            }
            tokio::time::sleep(SEARCH_PAUSE).await;
        }
    }
}

/// Brings the stored times up to date with the listing, and returns them.
fn record_listing(listing: &Listing, store: &Store) -> BTreeMap<String, ListingTimes> {
    let stored: BTreeMap<String, ListingTimes> =
        store.get(LISTING_TIMES).ok().flatten().unwrap_or_default();
    let now = clock::timestamp(clock::unix_time());

    let mut current = BTreeMap::new();
    for (project, services) in listing.projects() {
        let mut times = stored
            .get(project)
            .cloned()
            .unwrap_or_else(|| ListingTimes {
                listed_at: now,
                services: BTreeMap::new(),
            });
        for removed_at in times.services.values_mut() {
            removed_at.get_or_insert(now);
        }
        times
            .services
            .extend(services.iter().map(|name| (name.clone(), None)));
        current.insert(project.clone(), times);
    }

    if current != stored {
        store.put_eventually(LISTING_TIMES, &current);
    }
    current
}

/// Returns a condition for each short name that a local container shares with a container of another project. `local`
/// maps the ids of this host's containers to their projects.
fn find_ambiguous(names: &NamesSnapshot, local: &BTreeMap<String, String>) -> Vec<Condition> {
    let entries = names.entries();
    let suffix = format!(".{}", names.domain().folded());
    let mut by_container = BTreeMap::<&str, BTreeSet<&str>>::new();
    for entry in entries.iter().filter(|entry| entry.tombstone == 0) {
        let short = entry.hostname.folded().strip_suffix(&suffix);
        by_container
            .entry(&entry.container)
            .or_default()
            .extend(short);
    }

    let describe = |(name, projects): (&str, BTreeSet<&str>)| {
        let projects = report::hosts::some_of(&Vec::from_iter(projects));
        let evidence = format!(
            "the name {name} stands for containers of several Compose projects: {projects}"
        );
        Condition::new(Kind::NameAmbiguous, evidence).about(name)
    };
    ambiguous_names(&by_container, local)
        .into_iter()
        .map(describe)
        .collect()
}
