//! Reconciliation with Docker Engine: keeps attachments, DNS names and networks equal to what the Engine has.
//!
//! ```text
//!   subscription, timer ─► list ─┐  ┌─► starts and exits, in order ─► garbage collection
//!                                ├──┼─► a pass for each container: inspect ─► attachment, DNS names
//!   events ──────────────────────┘  └─► a pass over the networks (`libnetwork::networks`)
//! ```
//!
//! An event only says what to inspect. Each pass works from the Engine's current description, so a missed event only delays
//! a change until the container's turn.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::{Daemon, Endpoints};
use docker::container::Container;
use docker::order::seating::Seating;
use host::{DOCKER, LivenessEvent, PairUser};
use linux::netns::Netns;
use parking_lot::Mutex;
use platform::clock;
use platform::task::{self, Task, Tasks};
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::containers::Containers;
use crate::libnetwork::Plugin;
use crate::outage::{Consequence, Outage};
use crate::projects::Projects;
use crate::tenant::tenant;
use crate::unenforced::LateCheck;
use docker_engine::client::{DockerError, Event, Events};
use docker_engine::process;
use docker_proxy::Proxy;

/// The interval between two lists of all containers and networks.
const PERIOD: Duration = Duration::from_secs(30);
/// How many containers are inspected in one period although no event has named them.
const IN_TURN_MAX: usize = 50;
/// The first such interval after subscribing to events. It is shorter, to catch operations that were in progress.
const FIRST_PERIOD: Duration = Duration::from_secs(5);
/// How soon after a container's exit Weft checks whether the Engine still serves requests. An Engine that is shutting
/// down serves none, but keeps sending events until its slowest container has stopped. Without this check, the
/// addresses of the containers that stopped first could reach the end of their grace period and be released.
const SHUTDOWN_CHECK_DELAY: Duration = Duration::from_secs(10);
/// The initial and maximum backoff before resubscribing to events. It is short, because containers may wait for Weft.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(3);
/// How long the daemon's start waits for the first passes. At boot, Docker may have a socket and wait for Weft.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// The most containers that are inspected concurrently.
const INSPECTIONS_MAX: usize = 16;

/// Reconciles with one Docker Engine.
pub(crate) struct Reconciler {
    containers: Arc<Containers>,
    projects: Arc<Projects>,
    endpoints: Endpoints,
    proxy: Option<Proxy>,
    plugin: Option<Arc<Plugin>>,
    late_check: LateCheck,
    tasks: Tasks,
    /// The containers that are being reconciled, by id. The value is the cause of a further pass, if one is requested.
    passes: Mutex<BTreeMap<String, Option<Cause>>>,
    /// Enforces [`INSPECTIONS_MAX`].
    inspections: Semaphore,
    /// The containers whose last pass has failed, or that a signal may not stop. They do not wait for their turn.
    unsettled: Mutex<BTreeSet<String>>,
}

/// Why a container is inspected. If several requests wait, the greatest cause counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Change,
    Start,
}

/// The state of the task that watches the Engine's events.
struct WatchState {
    /// The ids of the containers that are known to run.
    running: BTreeSet<String>,
    /// The running containers that have not had their turn in this round.
    due: Vec<String>,
    outage: Outage,
    backoff: Duration,
    /// The cause of the passes for the next list of containers.
    cause: Cause,
    /// The daemon's start waits until all clones of this are dropped.
    starting: Option<mpsc::Sender<()>>,
}

impl Reconciler {
    pub(crate) fn new(
        containers: Arc<Containers>,
        projects: Arc<Projects>,
        (proxy, plugin): (Option<Proxy>, Option<Arc<Plugin>>),
        daemon: &Daemon,
    ) -> Self {
        let troubles = Arc::clone(&containers.troubles);
        Self {
            late_check: LateCheck::new(Arc::clone(&containers.view), plugin.clone(), troubles),
            containers,
            projects,
            endpoints: daemon.endpoints.clone(),
            proxy,
            plugin,
            tasks: daemon.tasks.clone(),
            passes: Mutex::default(),
            inspections: Semaphore::new(INSPECTIONS_MAX),
            unsettled: Mutex::default(),
        }
    }

    /// Starts reconciling, for as long as the returned tasks live. It waits for the first passes, so that the network
    /// `weave` and all names exist when `launch` returns.
    pub(crate) async fn start(self) -> Vec<Task> {
        let (starting, mut started) = mpsc::channel(1);
        let tasks = self.tasks.clone();
        let networks = self
            .plugin
            .clone()
            .map(|plugin| plugin.reconcile_networks(starting.clone()));
        let mut kept =
            Vec::from_iter(networks.map(|networks| tasks.keep("Docker networks", networks)));
        let own_containers = Arc::clone(&self.projects.daemon.directory);
        kept.push(tasks.keep("Docker events", Arc::new(self).watch_engine(starting)));

        let (completed, completion) = oneshot::channel::<()>();
        kept.push(tasks.spawn("first Docker passes", async move {
            started.recv().await;
            own_containers.mark_complete();
            drop(completed);
        }));
        if tokio::time::timeout(START_TIMEOUT, completion)
            .await
            .is_err()
        {
            tracing::debug!("starting before the first reconciliation with Docker is complete");
        }
        kept
    }

    /// Watches the Engine's events for ever, and resubscribes with a backoff.
    async fn watch_engine(self: Arc<Self>, starting: mpsc::Sender<()>) -> Result<(), !> {
        let is_first_start = self
            .proxy
            .as_ref()
            .is_some_and(|proxy| proxy.is_first_start);
        let mut state = WatchState {
            running: BTreeSet::new(),
            due: Vec::new(),
            outage: Outage::default(),
            backoff: BACKOFF_MIN,
            cause: if is_first_start {
                Cause::Start
            } else {
                Cause::Change
            },
            starting: Some(starting),
        };

        loop {
            if let Err(error) = self.run_subscription(&mut state).await {
                tracing::debug!(%error, "cannot follow Docker's events");
                state.backoff = state.backoff.mul_f32(1.5).min(BACKOFF_MAX);
            }
            self.report_outage(&mut state.outage).await;
            state.starting = None;
            tokio::time::sleep(state.backoff).await;
        }
    }

    /// Subscribes to the Engine's events, and handles them until the Engine ends the stream.
    async fn run_subscription(self: &Arc<Self>, state: &mut WatchState) -> Result<(), DockerError> {
        let view = &self.containers.view;
        let events = view.engine().events().await?;
        // The list is taken after subscribing, so that no event falls between the two.
        let running = view.running().await?;

        crate::bridges::restore_filtering(view.engine()).await;

        state.backoff = BACKOFF_MIN;
        state.outage.end();
        self.containers.troubles.set_engine_away(false);
        if let Some(proxy) = &self.proxy {
            proxy.sync_permissions();
        }
        self.endpoints.gc().running(DOCKER, running.clone()).await;
        self.request_stopped_passes(&running, state).await;
        self.handle_list(running, usize::MAX, state).await;

        view.set_serving(true);
        let outcome = self.handle_events(events, state).await;
        view.set_serving(false);
        if let Some(plugin) = &self.plugin {
            plugin.gateway_network.forget_defaults();
            plugin.sandboxes.expect_boot();
        }
        self.containers.troubles.set_engine_away(true);
        outcome
    }

    /// Handles the events of a subscription, and lists the containers periodically.
    async fn handle_events(
        self: &Arc<Self>,
        mut events: Events,
        state: &mut WatchState,
    ) -> Result<(), DockerError> {
        let mut timer = tokio::time::interval(PERIOD);
        timer.reset_after(FIRST_PERIOD);
        let mut in_turn = usize::MAX;
        let mut shutdown_check = None;
        loop {
            tokio::select! {
                event = events.next() => {
                    let Some(event) = event? else { return Ok(()) };
                    if matches!(event, Event::Died(_)) && shutdown_check.is_none() {
                        shutdown_check = Some(Box::pin(tokio::time::sleep(SHUTDOWN_CHECK_DELAY)));
                    }
                    self.handle_event(event, &mut state.running).await;
                }
                Some(()) = async { shutdown_check.as_mut()?.await; Some(()) } => {
                    shutdown_check = None;
                    self.list_running(&mut state.outage).await;
                }
                ids = self.projects.guard.outdated_members() => {
                    ids.into_iter().for_each(|id| self.request_pass(id, Cause::Change, None));
                }
                _ = timer.tick() => {
                    if let Some(running) = self.list_running(&mut state.outage).await {
                        self.handle_list(running, in_turn, state).await;
                        in_turn = IN_TURN_MAX;
                    }
                    timer.reset();
                }
            }
        }
    }

    /// Lists the running containers, and tells the garbage collector when the Engine stops answering and when it
    /// answers again.
    async fn list_running(&self, outage: &mut Outage) -> Option<BTreeSet<String>> {
        let listed = self.containers.view.running().await;
        match &listed {
            Ok(running) if outage.end() => {
                self.endpoints.gc().running(DOCKER, running.clone()).await
            }
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(%error, "cannot list Docker's containers");
                self.report_outage(outage).await;
            }
        }
        self.containers.troubles.set_engine_away(listed.is_err());
        listed.ok()
    }

    /// Records a failure to reach the Engine, and tells the garbage collector whether to keep the containers'
    /// addresses.
    async fn report_outage(&self, outage: &mut Outage) {
        match outage.record_failure(clock::now()) {
            Some(Consequence::Suspend) => self.endpoints.gc().away(DOCKER).await,
            Some(Consequence::Release) => {
                self.endpoints.gc().running(DOCKER, BTreeSet::new()).await
            }
            None => {}
        }
    }

    /// Schedules a pass for each stopped container that may have rules to record, or may be outdated.
    async fn request_stopped_passes(
        self: &Arc<Self>,
        running: &BTreeSet<String>,
        state: &WatchState,
    ) {
        let enforces_policy = self.endpoints.enforces_policy();
        let all = match self.containers.view.containers().await {
            Ok(all) => all,
            Err(error) => return tracing::debug!(%error, "cannot list Docker's containers"),
        };

        let ids = BTreeSet::from_iter(all.iter().map(|container| container.id.as_str()));
        self.reseat(None, |seating| seating.retain(|id| ids.contains(id)));
        for container in all {
            let is_relevant = enforces_policy || container.may_be_outdated();
            if is_relevant && !running.contains(&container.id) {
                self.request_pass(container.id, Cause::Change, state.starting.clone());
            }
        }
    }

    /// Handles a new list of the running containers: reports missed starts and exits, and schedules passes for the new
    /// containers and for `in_turn` of the others.
    async fn handle_list(
        self: &Arc<Self>,
        running: BTreeSet<String>,
        in_turn: usize,
        state: &mut WatchState,
    ) {
        for id in state.running.difference(&running) {
            self.report(id.clone(), LivenessEvent::Died).await;
        }
        for id in running.difference(&state.running) {
            self.report(id.clone(), LivenessEvent::Started).await;
        }
        if state.due.is_empty() || in_turn >= running.len() {
            if let Some(plugin) = &self.plugin {
                plugin.sandboxes.sweep().await;
            }
            state.due = Vec::from_iter(running.iter().cloned());
        }
        let mut wanted = std::mem::take(&mut *self.unsettled.lock());
        wanted.extend(running.difference(&state.running).cloned());
        wanted.extend(state.due.drain(..in_turn.min(state.due.len())));
        for id in wanted.intersection(&running) {
            self.request_pass(id.clone(), state.cause, state.starting.clone());
        }

        // A condition may have ended, or the removal of its container may have been missed.
        for id in self.projects.reported() {
            self.request_pass(id, Cause::Change, None);
        }

        if let Some(plugin) = &self.plugin {
            plugin.request_pass();
        }
        self.containers.findings.retain(|id| running.contains(id));

        state.running = running;
        state.cause = Cause::Change;
        state.starting = None;
    }

    async fn handle_event(self: &Arc<Self>, event: Event, running: &mut BTreeSet<String>) {
        if let Some(plugin) = &self.plugin {
            plugin.handle_event(&event);
        }

        if let Event::Connected { container, network }
        | Event::Disconnected { container, network } = &event
        {
            let has_joined = matches!(event, Event::Connected { .. });
            self.reseat(Some(container), |seating| {
                seating.note(container, network, has_joined, clock::now())
            });
        }

        match event {
            Event::Created(id) => {
                if self.endpoints.enforces_policy() {
                    self.request_pass(id, Cause::Change, None);
                }
            }
            Event::Started(id) => {
                running.insert(id.clone());
                self.report(id.clone(), LivenessEvent::Started).await;
                self.request_pass(id, Cause::Start, None);
            }
            Event::Signalled(id, signal) => {
                if running.contains(&id) {
                    self.containers.signals.record(&id, signal, clock::now());
                    self.request_pass(id, Cause::Change, None);
                }
            }
            Event::Died(id) => {
                running.remove(&id);
                self.report(id, LivenessEvent::Died).await;
            }
            Event::Destroyed(id) => {
                running.remove(&id);
                self.reseat(Some(&id), |seating| seating.retain(|other| other != id));
                self.report(id, LivenessEvent::Destroyed).await;
            }
            Event::Changed(id)
            | Event::Connected { container: id, .. }
            | Event::Disconnected { container: id, .. } => {
                if running.contains(&id) {
                    self.request_pass(id, Cause::Change, None);
                }
            }
            Event::NetworkRemoved { id, .. } => self.containers.view.note_removed(&id),
            Event::NetworkCreated | Event::NetworksPruned => {}
        }
    }

    fn reseat(&self, container: Option<&str>, change: impl FnOnce(&mut Seating)) {
        if let Some(plugin) = &self.plugin {
            plugin.sandboxes.reseat(container, change);
        }
    }

    /// Reports a container's start, exit or removal to the garbage collector, and drops the state of its last run.
    async fn report(self: &Arc<Self>, id: String, event: LivenessEvent) {
        self.containers.signals.forget(&id);
        if event != LivenessEvent::Started {
            if let Some(proxy) = &self.proxy {
                proxy.forget(&id);
            }
            self.containers.findings.forget(&id);
            self.projects.forget(&id, event == LivenessEvent::Destroyed);
            // A pass in progress may have seen the container running, so another pass must correct what it records.
            if self.passes.lock().contains_key(&id) {
                self.request_pass(id.clone(), Cause::Change, None);
            }
        }
        self.endpoints.gc().event(DOCKER, id, event).await;
    }

    /// Schedules a pass for a container. Its passes never overlap, and do not wait for those of other containers.
    fn request_pass(
        self: &Arc<Self>,
        id: String,
        cause: Cause,
        starting: Option<mpsc::Sender<()>>,
    ) {
        match self.passes.lock().entry(id.clone()) {
            Entry::Occupied(mut next) => {
                // The task that runs this container's passes takes the request.
                *next.get_mut() = Some(cause).max(*next.get());
                return;
            }
            Entry::Vacant(next) => next.insert(Some(cause)),
        };

        let this = Arc::clone(self);
        self.tasks.detach("Docker container", async move {
            while let Some(cause) = this.next_pass(&id) {
                if let Err(error) = this.pass(&id, cause == Cause::Start).await {
                    tracing::debug!(id, %error, "cannot inspect the container");
                    this.unsettled.lock().insert(id.clone());
                }
            }
            drop(starting);
        });
    }

    /// Takes the cause of a container's next pass. If none is wanted, the container's entry is removed.
    fn next_pass(&self, id: &str) -> Option<Cause> {
        let mut passes = self.passes.lock();
        let cause = passes.get_mut(id)?.take();
        if cause.is_none() {
            passes.remove(id);
        }
        cause
    }

    /// Inspects a container, and records it in this host's container directory and in its Compose project. Returns
    /// `None` unless the container runs.
    async fn inspect_running(&self, id: &str) -> Result<Option<Container>, DockerError> {
        let asked = clock::now();
        let mut container = match self.containers.view.inspect(id).await {
            Err(DockerError::NoSuchContainer(_)) => {
                self.projects.forget(id, true);
                return Ok(None);
            }
            inspected => inspected?,
        };
        if let Some(plugin) = &self.plugin {
            plugin.sandboxes.describe(&container, asked).await;
        }
        self.record_own_rules(&container);
        self.projects.check_outdated(&container);
        self.projects.check_restarts(&container);
        if container.pid.is_none()
            || self.projects.check_placement(&mut container).await?
            || self.late_check.check(&container).await?
        {
            self.projects.forget(id, false);
            return Ok(None);
        }

        let names = self.containers.names(&container, None);
        self.projects.report(&container, &names).await;
        self.projects.scopes.enter_project(&container).await?;
        Ok(Some(container))
    }

    /// Records a container's rules before Docker can discard them. It need not be running.
    fn record_own_rules(&self, container: &Container) {
        if let Some(plugin) = &self.plugin {
            for endpoint in &container.endpoints {
                // A loss is refused at the start, and reported while the container runs.
                let _ = plugin.check_own_rules(&container.id, endpoint);
            }
        }
    }

    /// Reconciles one container: its attachment, its DNS names and its health conditions.
    async fn pass(&self, id: &str, has_started: bool) -> Result<(), DockerError> {
        let permit = self.inspections.acquire().await;
        let Some(container) = self.inspect_running(id).await? else {
            return Ok(());
        };

        if container.shares_network() {
            return Ok(());
        }

        if let Some(proxy) = &self.proxy {
            proxy.reconcile(&container, has_started).await;
        }
        if let Some(plugin) = &self.plugin {
            plugin.reconcile_sandbox(&container).await;
        }
        self.keep_ipv6_off(&container).await;
        let has_named_pair = self.name_pairs(&container).await;
        let tenant = tenant(&container.name, id, Some(&container.labels));
        self.endpoints
            .remember_container(id, tenant, container.waits)
            .await;
        let pair_addresses = self.endpoints.pair_addresses(id);
        // With network policy, the driver assigns a veth pair to its container before the start. `name_pairs` then
        // does not report the pair as new, although its addresses are not announced yet.
        let has_new_pair = has_named_pair || has_started && !pair_addresses.is_empty();

        if let Some(plugin) = &self.plugin {
            let dns = self.projects.daemon.dns.as_ref();
            let dns_servers = dns.map_or_default(|dns| dns.addresses());
            self.containers
                .findings
                .check(&container, plugin, &dns_servers)
                .await;
        }

        let Some(pid) = process::visible_pid(&container).await else {
            return Ok(());
        };
        let families = self.endpoints.families().configured;
        if has_new_pair
            && let Err(error) = task::run_blocking(move || {
                linux::container::libnetwork_veth::announce_addresses(
                    &Netns::of_process(pid)?,
                    families,
                )
            })
            .await
        {
            tracing::debug!(id, %error, "cannot announce the container's addresses");
        }

        // The refresh may have to wait for an attachment.
        drop(permit);
        let names = self.containers.names(&container, None);
        if names.is_stopping {
            self.unsettled.lock().insert(id.to_owned());
        }
        self.endpoints.refresh(id, pid, names, has_started).await;
        Ok(())
    }

    /// Disables IPv6 in a container that has turned it off. A network driver is not told of that setting, and Docker
    /// Engine turns IPv6 on again for the address that the driver gives.
    async fn keep_ipv6_off(&self, container: &Container) {
        let has_prefix = self.endpoints.families().configured.prefix().is_some();
        if !container.disables_all_ipv6 || !has_prefix || self.plugin.is_none() {
            return;
        }
        let Some(pid) = process::visible_pid(container).await else {
            return;
        };
        let disable =
            move || linux::container::libnetwork_veth::disable_ipv6(&Netns::of_process(pid)?);
        if let Err(error) = task::run_blocking(disable).await {
            tracing::debug!(id = container.id, %error, "cannot turn IPv6 off in the container");
        }
    }

    /// Records the container and its DNS names for each of its veth pairs in Weft's Docker networks. Returns whether
    /// one of the pairs is new.
    async fn name_pairs(&self, container: &Container) -> bool {
        let mut has_new = false;
        for endpoint in &container.endpoints {
            let (Some(_), Ok(address)) = (&self.plugin, endpoint.address.parse()) else {
                continue;
            };
            let user = PairUser {
                container: container.id.clone(),
                name: container.name.clone(),
                address,
            };
            let names = self.containers.names(container, Some(endpoint));
            has_new |= self
                .endpoints
                .set_pair_user(&endpoint.id, user, names)
                .await;
        }
        has_new
    }
}
