//! The host reconciler: maintains this host's bridge, ports, exposed addresses, firewall and container interfaces.
//!
//! The desired state is compared with the observed state (in the `host` crate) at start-up, on every kernel
//! notification, and periodically; the bridge and the firewall are set up in no other way. The store persists what the
//! kernel cannot know, such as whether an exposed address is masqueraded. All work is blocking and runs sequentially on
//! a dedicated thread.

mod checks;
mod environment;
mod exposed;
mod exposure;
mod families;
mod ipv6;
mod published_ports;
pub(crate) mod stranded;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use host::{
    Change, Desired, EndpointId, IfaliasTag, Notice, Observed, Reconciler, Resource, differences,
};
use linux::container::sandbox_reconcile::Containers;
use linux::firewall::TrafficSettings;
use linux::kernel::{ApplyError, FirewallConfig, FirewallInputs, Kernel};
use linux::netfilter::tables::FLOWS;
use linux::netlink::{LinkError, LinkKind, PORTS_MAX};
use linux::network::bridge::BridgeError;
use linux::network::forwarding::Family;
use parking_lot::Mutex;
use platform::clock;
use platform::store::{Store, StoreError};
use platform::task::Tasks;
use report::health::{Condition, Kind};
use tokio::sync::{mpsc, oneshot, watch as news};
use wire::{Cidr, IpFamilies, Ipv6Prefix};

pub(crate) use environment::{BridgeSource, follow};
pub(crate) use exposure::{EXPOSED, ExposedRecord, Exposure, IMPORTED};
pub(crate) use families::Families;
use watch::NotificationSummary;
pub use watch::watch;

/// The capacity of the host thread's job queue.
const JOBS_MAX: usize = 64;
/// The maximum number of reconcile passes during set-up. Each pass may enable further changes in the next.
const SETUP_PASSES_MAX: usize = 8;
/// The interval between firewall checks if the kernel sends notifications of changes.
const FIREWALL_PERIOD_NOTIFIED: Duration = Duration::from_secs(60);
/// The interval between firewall checks if it does not.
const FIREWALL_PERIOD: Duration = Duration::from_secs(10);
/// The minimum interval between firewall checks after a change.
const FIREWALL_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// The interval between checks inside containers for which no notification arrived.
const INSIDE_PERIOD: Duration = Duration::from_secs(60);
/// The interval between those checks after notifications were lost. It equals the regular reconcile period.
const INSIDE_PERIOD_AFTER_LOSS: Duration = Duration::from_secs(10);

/// The configuration of a [`Host`].
#[derive(Debug, Clone)]
pub struct HostConfig {
    /// The bridge.
    pub bridge: host::Bridge,
    /// The address families that containers get.
    pub families: IpFamilies,
    /// The allocation range, unless allocation is off.
    pub range: Option<Cidr>,
    /// The ports that the firewall protects.
    pub ports: FirewallConfig,
    /// What other programs' firewalls must pass.
    pub services: TrafficSettings,
}

/// The MTU of the bridge before and after the start of this daemon.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MtuChange {
    pub(crate) former_bytes: Option<u32>,
    pub(crate) current_bytes: u32,
}

/// Why an operation on the host's network configuration failed.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// An operation on a container's interface failed.
    #[error(transparent)]
    Attach(#[from] linux::container::attach::AttachError),
    /// An operation on the bridge failed.
    #[error(transparent)]
    Bridge(#[from] BridgeError),
    /// A resource that containers need to reach other hosts could not be set up.
    #[error("setting up {resource}: {cause}")]
    SetUp {
        /// The resource.
        resource: Resource,
        /// The underlying error.
        cause: ApplyError,
    },
    /// The rules that protect an exposed subnet could not be loaded.
    #[error("cannot load the firewall rules that keep other machines from the containers: {0}")]
    Unprotected(#[from] linux::netfilter::nft::NftError),
    /// A network namespace could not be used.
    #[error(transparent)]
    Netns(#[from] linux::netns::NetnsError),
    /// A netlink operation on an interface failed.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The IPv6 prefix overlaps a route of this host.
    #[error(
        "--ipv6-prefix {prefix} overlaps the route to {route}: use another on all hosts, such as one from 'weft ipv6-prefix'"
    )]
    PrefixOverlaps {
        /// The prefix.
        prefix: Ipv6Prefix,
        /// The route.
        route: linux::network::overlap::Overlap,
    },
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The daemon is stopping.
    #[error("the daemon is stopping")]
    Stopped,
}

impl HostError {
    /// Whether the interface no longer exists, and therefore has no address.
    pub fn is_link_gone(&self) -> bool {
        matches!(
            self,
            Self::Attach(linux::container::attach::AttachError::LinkNotFound)
        )
    }

    /// Whether another owner took the sandbox's interface while the request waited for an address.
    pub fn is_taken(&self) -> bool {
        matches!(
            self,
            Self::Attach(linux::container::attach::AttachError::OwnedByOther(_))
        )
    }

    /// Whether the container exited during the operation.
    pub fn is_death(&self) -> bool {
        matches!(
            self,
            Self::Attach(linux::container::attach::AttachError::Died(_))
        )
    }

    /// Whether the request is at fault rather than this host.
    pub fn is_refusal(&self) -> bool {
        use linux::container::attach::AttachError as A;
        match self {
            Self::Netns(_) | Self::Bridge(BridgeError::NotAttachable(_)) => true,
            Self::Attach(error) => matches!(
                error,
                A::Netns(_)
                    | A::Id(_)
                    | A::Foreign(_)
                    | A::MacMismatch(_)
                    | A::Died(_)
                    | A::Moved(_)
                    | A::OwnedByOther(_)
                    | A::Ipv6Off(_)
                    | A::LinkNotFound
            ),
            Self::Bridge(_)
            | Self::SetUp { .. }
            | Self::Unprotected(_)
            | Self::Link(_)
            | Self::PrefixOverlaps { .. }
            | Self::Store(_)
            | Self::Stopped => false,
        }
    }
}

/// A resource and the result of repairing it.
type RepairOutcome = (Resource, Result<(), ApplyError>);

/// The host's current health conditions, shared with status readers.
#[derive(Debug, Clone, Default)]
pub struct Troubles(Arc<Mutex<Vec<Condition>>>);

impl Troubles {
    fn get(&self) -> Vec<Condition> {
        self.0.lock().clone()
    }

    fn set(&self, conditions: Vec<Condition>) {
        *self.0.lock() = conditions;
    }
}

/// Converts a difference that persists into a health condition.
fn condition_of(
    host::Trouble {
        resource,
        why,
        error,
    }: host::Trouble,
) -> Condition {
    if resource == Resource::Table(FLOWS.name)
        && let Some(error) = &error
    {
        let what = format!("cannot load the table that counts flows: {error}");
        return Condition::new(Kind::FlowsUnavailable, what);
    }

    let kind = match resource {
        Resource::Table(_) => Kind::FirewallNotOurs,
        Resource::Bridge(_)
        | Resource::Port(_)
        | Resource::Container(_)
        | Resource::Inside(_)
        | Resource::Exposed(_) => Kind::BridgeNotOurs,
    };
    match error {
        Some(error) => Condition::new(kind, format!("{resource} {why}: {error}")),
        None => Condition::new(kind, format!("{resource} {why}")),
    }
}

/// The state of a periodic check that notifications can bring forward.
#[derive(Clone, Copy, Debug)]
struct CheckState<T> {
    /// When the check last ran.
    checked_at: T,
    /// Whether something may have changed since.
    is_dirty: bool,
}

/// The blocking reconciler state, owned by the host thread.
#[derive(Debug)]
pub struct Host {
    store: Arc<Store>,
    /// The exposed addresses, each with whether it is masqueraded. `desired` has the derived ones too.
    exposed: BTreeMap<Cidr, bool>,
    families: Families,
    desired: Desired,
    kernel: Kernel,
    reconciler: Reconciler,
    /// The firewall check, which a notification of a change makes dirty.
    firewall: CheckState<Option<Instant>>,
    /// Whether the kernel sends notifications of firewall changes.
    has_firewall_notifications: bool,
    /// Whether the last reconcile pass failed to read the host's configuration.
    is_scan_failing: bool,
    /// The names of all bridges, and the number of ports on Weft's.
    bridges: BTreeSet<String>,
    port_count: usize,
    /// The MTU that the bridge had before this daemon, if it existed.
    former_mtu_bytes: Option<u32>,
    /// The default subnets of earlier allocation ranges.
    former_subnets: BTreeSet<Cidr>,
    /// The conditions for the containers that the last reconcile pass found cut off.
    stranded: Vec<Condition>,
    /// The health conditions that the reconciler has found.
    troubles: Troubles,
    containers: Containers,
    /// The check inside all containers, which a loss of notifications makes dirty.
    inside: CheckState<Instant>,
    /// The ids of the endpoints that have an interface.
    plugged: news::Sender<BTreeSet<EndpointId>>,
}

impl Host {
    /// Creates the bridge, or adopts an existing one with its addresses and container interfaces.
    pub fn new(config: HostConfig, store: Arc<Store>) -> Result<Self, HostError> {
        let HostConfig {
            bridge,
            families,
            range,
            ports,
            services,
        } = config;
        if bridge.calls_iptables {
            // If the module cannot be loaded, network policy and flow recording report that.
            linux::netfilter::bridge_netfilter::load();
        }

        let former_bridge = linux::network::bridge::bridge_state(&bridge.name)?;
        let default_subnet = services.subnet;
        let containers = Containers::default();
        let kernel = Kernel::new(ports, services, containers.clone());
        let mut host = Self {
            store,
            exposed: BTreeMap::new(),
            families: Families::new(families),
            desired: Desired {
                bridge,
                ports: Vec::new(),
                exposed: BTreeMap::new(),
                containers: BTreeMap::new(),
            },
            kernel,
            reconciler: Reconciler::new(clock::now()),
            firewall: CheckState {
                checked_at: None,
                is_dirty: true,
            },
            has_firewall_notifications: false,
            is_scan_failing: false,
            bridges: BTreeSet::new(),
            port_count: 0,
            former_mtu_bytes: former_bridge.map(|state| state.link.mtu_bytes),
            former_subnets: BTreeSet::new(),
            stranded: Vec::new(),
            troubles: Troubles::default(),
            containers,
            inside: CheckState {
                checked_at: clock::now(),
                is_dirty: false,
            },
            plugged: news::Sender::default(),
        };

        host.restore_exposed()?;
        if let Some((range, subnet)) = range.zip(default_subnet) {
            host.record_range(range, subnet)?;
        }
        host.check_prefix()?;
        if !linux::socket::inherited::is_handover_pending() {
            host.set_up()?;
        }
        Ok(host)
    }

    /// Returns the addresses assigned to containers, as of the last reconcile pass.
    pub fn attached(&self) -> impl Iterator<Item = IpAddr> {
        let containers = self.desired.containers.values();
        containers
            .flat_map(|container| &container.addresses)
            .map(|cidr| cidr.address())
    }

    /// Returns the MTU that the bridge had before this daemon, if it existed, and the one that it has now.
    pub(crate) const fn mtu_change(&self) -> MtuChange {
        MtuChange {
            former_bytes: self.former_mtu_bytes,
            current_bytes: self.desired.bridge.mtu_bytes,
        }
    }

    /// Attaches the data plane's ports to the bridge and keeps them attached.
    pub fn keep_ports(&mut self, plane: &plane::Plane) -> Result<(), HostError> {
        self.desired.ports = plane
            .ports()
            .iter()
            .map(|port| port.interface.to_owned())
            .collect();
        self.reconciler = Reconciler::new(clock::now());
        self.set_up()?;
        self.adopt_prefix()?;

        let bridge = &self.desired.bridge;
        if !bridge.calls_iptables
            && let Err(error) = linux::netfilter::bridge_netfilter::turn_off(&bridge.name)
        {
            tracing::warn!(%error, "bridged packets still pass the host's firewall");
        }

        self.kernel.reconcile_firewall(true);
        self.publish_health();
        Ok(())
    }

    /// Sets up all that is desired so far. The bridge and its ports must succeed; other failures are retried later.
    pub(crate) fn set_up(&mut self) -> Result<(), HostError> {
        for _ in 0..SETUP_PASSES_MAX {
            let outcomes = self.reconcile_once(true)?;
            let is_done = outcomes.is_empty();
            for (resource, result) in outcomes {
                let is_essential = matches!(resource, Resource::Bridge(_) | Resource::Port(_));
                if is_essential && let Err(cause) = result {
                    return Err(HostError::SetUp { resource, cause });
                }
            }
            if is_done {
                break;
            }
        }

        self.publish_health();
        Ok(())
    }

    /// Runs one reconcile pass and applies the repairs that are due. Returns each repaired resource with its result.
    fn reconcile_once(&mut self, check_firewall: bool) -> Result<Vec<RepairOutcome>, LinkError> {
        self.desired.containers = self.containers.desired();
        self.derive_addresses();
        let observed = self.kernel.observe(&self.desired, check_firewall)?;
        self.publish_plugged(&observed);
        self.note_bridges(&observed);
        self.stranded = self.find_stranded(&observed);
        self.kernel.pin_docker_mac(&observed);

        let found = differences(&self.desired, &observed);
        let mut outcomes = Vec::new();
        for repair in self.reconciler.handle_scan(found, clock::now()) {
            let result = self.kernel.apply(&self.desired, &repair.change);
            if result.is_err() && !self.kernel.is_same_bridge(&self.desired, &observed) {
                // The remaining repairs were computed for a bridge that no longer exists.
                self.reconciler.handle_event(clock::now());
                break;
            }
            let outcome = result.as_ref().map(|&()| ());
            let outcome = outcome.map_err(ToString::to_string);
            self.reconciler
                .handle_result(&repair, outcome, clock::now());
            outcomes.push((repair.resource, result));
        }
        if !outcomes.is_empty() {
            self.route_localnet_for_ports();
        }
        Ok(outcomes)
    }

    /// Records the names of all bridges, and the number of ports on Weft's bridge.
    fn note_bridges(&mut self, Observed { links, .. }: &Observed) {
        let mut bridges = links.iter().filter(|link| link.kind == LinkKind::Bridge);
        self.bridges = bridges.clone().map(|link| link.name.clone()).collect();
        let weft_bridge = bridges.find(|link| link.name == self.desired.bridge.name);
        self.port_count = weft_bridge.map_or(0, |weft_bridge| {
            links
                .iter()
                .filter(|link| link.master == Some(weft_bridge.index))
                .count()
        });
    }

    /// Publishes the ids of the endpoints that have an interface.
    fn publish_plugged(&self, observed: &Observed) {
        let labels = observed.links.iter().filter_map(|link| link.label.as_ref());
        let mut plugged: BTreeSet<EndpointId> = labels.map(IfaliasTag::id).collect();
        // Include endpoints whose interface or ifalias tag was removed externally.
        plugged.extend(self.containers.owners());
        // Publish even an unchanged set: subscribers know of endpoints that came and went since the last pass.
        self.plugged.send_replace(plugged);
    }

    /// Records that the kernel sends notifications of firewall changes from now on.
    fn expect_firewall_notifications(&mut self) {
        self.has_firewall_notifications = true;
    }

    /// Handles a change notification. Returns when the next reconcile pass is due.
    fn handle_notifications(&mut self, summary: NotificationSummary) -> Instant {
        self.firewall.is_dirty |= summary.rules;
        self.inside.is_dirty |= summary.is_incomplete;
        self.reconciler.handle_event(clock::now());
        self.reconciler.poll_timeout().0
    }

    /// Reconciles the host, repairing external changes. Returns when the next pass is due.
    pub fn look(&mut self) -> Instant {
        let now = clock::now();

        let previous = self.firewall;
        let age = previous.checked_at.map_or(Duration::MAX, |at| now - at);
        let period = if self.has_firewall_notifications
            && !linux::netfilter::iptables::has_legacy_tables()
        {
            FIREWALL_PERIOD_NOTIFIED
        } else {
            FIREWALL_PERIOD
        };
        let check_firewall = age >= period || (previous.is_dirty && age >= FIREWALL_INTERVAL_MIN);
        if check_firewall {
            self.firewall = CheckState {
                checked_at: Some(now),
                is_dirty: false,
            };
        }

        let period = if self.inside.is_dirty {
            INSIDE_PERIOD_AFTER_LOSS
        } else {
            INSIDE_PERIOD
        };
        if now - self.inside.checked_at >= period {
            self.inside = CheckState {
                checked_at: now,
                is_dirty: false,
            };
            self.containers.invalidate_all();
        }

        match self.reconcile_once(check_firewall) {
            Ok(_) => {
                self.is_scan_failing = false;
                self.kernel.reconcile_firewall(check_firewall);
            }
            Err(error) => {
                if !std::mem::replace(&mut self.is_scan_failing, true) {
                    tracing::error!(%error, "cannot read the host's network configuration");
                }
                // The firewall was not checked after all.
                self.firewall = previous;
                self.reconciler.handle_scan_failure(now);
            }
        }

        if self.firewall.is_dirty && !self.is_scan_failing {
            // The firewall check was rate-limited, so schedule another pass.
            self.reconciler.handle_event(clock::now());
        }

        self.publish_health();
        self.reconciler.poll_timeout().0
    }

    /// Logs the reconciler's notices and publishes the health conditions.
    fn publish_health(&mut self) {
        while let Some(notice) = self.reconciler.poll_notice() {
            match notice {
                Notice::SetUp { resource } => tracing::debug!(thing = %resource, "set up"),
                Notice::Repaired {
                    resource,
                    why,
                    times,
                } => {
                    tracing::warn!(times, "{resource} {why}; repaired");
                }
                Notice::Failing {
                    resource,
                    why,
                    error,
                } => {
                    tracing::error!(error, "{resource} {why}, and cannot be repaired");
                }
                Notice::Recovered { resource } => tracing::info!("{resource} has recovered"),
            }
        }

        let mut conditions = Vec::new();
        if self.is_scan_failing {
            conditions.push(Condition::new(
                Kind::BridgeNotOurs,
                "cannot read the host's network configuration",
            ));
        }
        conditions.extend(self.reconciler.troubles().map(condition_of));
        for traffic in self.kernel.blocked_traffic() {
            conditions.push(Condition::new(Kind::FirewallBlocks, traffic));
        }
        if self.port_count >= PORTS_MAX {
            conditions.push(Condition::new(Kind::BridgeFull, LinkError::BridgeFull));
        }
        conditions.extend(self.stranded.iter().cloned());
        conditions.extend(self.ipv6_condition());
        self.troubles.set(conditions);
    }

    /// Returns a shared view of the health conditions.
    pub fn troubles(&self) -> Troubles {
        self.troubles.clone()
    }

    /// Makes another bridge part of the network.
    pub fn attach_bridge(&mut self, other: &str) -> Result<(), HostError> {
        linux::network::bridge_link::attach(&self.desired.bridge.name, other)?;
        tracing::info!(bridge = other, "attached");
        self.update_firewall();
        Ok(())
    }

    /// Updates the firewall to match the desired state. The next reconcile pass retries and reports any failure.
    fn update_firewall(&mut self) {
        let Ok(observed) = self.kernel.observe(&self.desired, true) else {
            return;
        };
        for repair in differences(&self.desired, &observed) {
            if matches!(repair.change, Change::LoadTable(_))
                && let Err(error) = self.kernel.apply(&self.desired, &repair.change)
            {
                tracing::debug!(%error, "firewall does not follow yet");
            }
        }

        self.kernel.reconcile_firewall(false);
        self.publish_health();
    }

    /// Updates the firewall's view of peer addresses and of the bridges that belong to container runtimes.
    fn set_firewall_inputs(&mut self, inputs: FirewallInputs) {
        if self.kernel.set_firewall_inputs(inputs) {
            self.update_firewall();
        }
    }

    /// Returns whether the firewall needs to know which addresses are allocated on this host.
    pub(crate) const fn needs_allocated(&self) -> bool {
        self.kernel.needs_allocated_addresses()
    }

    /// Tells the firewall which addresses are allocated on this host. The next reconcile pass retries and reports any failure.
    pub(crate) fn set_allocated(&mut self, addresses: BTreeSet<Ipv4Addr>) {
        if let Err(error) = self.kernel.set_allocated(addresses) {
            tracing::debug!(%error, "cannot update the allocated addresses in the firewall");
        }
    }

    /// Turns forwarding on for containers alone, if it is off. Returns whether it was off.
    pub(crate) fn enable_forwarding(&mut self, family: Family) -> std::io::Result<bool> {
        self.kernel.enable_forwarding(family)
    }

    /// Returns the MAC address of the bridge.
    pub fn bridge_mac(&self) -> Result<Option<String>, HostError> {
        let mac = linux::network::bridge::existing_mac(&self.desired.bridge.name)?;
        Ok(mac.map(|mac| mac.to_string()))
    }
}

type Job = Box<dyn FnOnce(&mut Host) + Send>;

/// A handle that submits jobs to the host thread. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct HostHandle {
    jobs: mpsc::Sender<Job>,
    troubles: Troubles,
    /// The results of the periodic [`checks`].
    checked: Troubles,
    bridge: String,
    pub(crate) families: Families,
    containers: Containers,
    plugged: news::Receiver<BTreeSet<EndpointId>>,
}

impl HostHandle {
    /// Starts the host thread, which exits when the last handle is dropped.
    pub fn start(mut host: Host, tasks: &Tasks) -> std::io::Result<Self> {
        let (jobs, mut receiver) = mpsc::channel::<Job>(JOBS_MAX);
        let handle = Self {
            jobs,
            troubles: host.troubles(),
            checked: Troubles::default(),
            bridge: host.desired.bridge.name.clone(),
            families: host.families.clone(),
            containers: host.containers.clone(),
            plugged: host.plugged.subscribe(),
        };

        tasks.thread("host", move || {
            while let Some(job) = receiver.blocking_recv() {
                job(&mut host);
            }
        })?;
        Ok(handle)
    }

    /// Returns a handle whose host thread has exited.
    #[cfg(test)]
    pub(crate) fn ended() -> Self {
        Self {
            jobs: mpsc::channel(1).0,
            troubles: Troubles::default(),
            checked: Troubles::default(),
            bridge: "no-such-bridge".to_owned(),
            families: Families::default(),
            containers: Containers::default(),
            plugged: news::channel(BTreeSet::new()).1,
        }
    }

    /// Returns the name of the bridge.
    pub fn bridge(&self) -> &str {
        &self.bridge
    }

    /// Returns the attached containers.
    pub fn containers(&self) -> &Containers {
        &self.containers
    }

    /// Subscribes to the ids of the endpoints that have an interface.
    pub fn plugged(&self) -> news::Receiver<BTreeSet<EndpointId>> {
        self.plugged.clone()
    }

    /// Returns the host's current health conditions.
    pub fn conditions(&self) -> Vec<Condition> {
        [self.troubles.get(), self.checked.get()].concat()
    }

    /// The blocking version of [`call`](Self::call), for threads outside the async runtime.
    fn call_and_wait<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Host) -> Result<T, HostError> + Send + 'static,
    ) -> Result<T, HostError> {
        let (job, result) = with_result_channel(job);
        let sent = self.jobs.blocking_send(job);
        sent.map_err(|_| HostError::Stopped)?;
        result.blocking_recv().map_err(|_| HostError::Stopped)?
    }

    /// Runs a job on the host thread, after all jobs submitted earlier.
    pub async fn call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Host) -> Result<T, HostError> + Send + 'static,
    ) -> Result<T, HostError> {
        let (job, result) = with_result_channel(job);
        self.jobs.send(job).await.map_err(|_| HostError::Stopped)?;
        result.await.map_err(|_| HostError::Stopped)?
    }
}

/// Wraps a job for the queue, and returns it with the receiver of its result.
fn with_result_channel<T: Send + 'static>(
    job: impl FnOnce(&mut Host) -> Result<T, HostError> + Send + 'static,
) -> (Job, oneshot::Receiver<Result<T, HostError>>) {
    let (sender, result) = oneshot::channel();
    let job: Job = Box::new(move |host| {
        // The caller may have stopped waiting.
        let _ = sender.send(job(host));
    });
    (job, result)
}

#[cfg(test)]
mod tests {
    use linux::container::attach::AttachError;

    use super::*;

    #[test]
    fn host_errors_are_classified_by_cause() {
        let gone = HostError::Attach(AttachError::LinkNotFound);
        assert!(gone.is_link_gone() && gone.is_refusal() && !gone.is_death());
        let died = HostError::Attach(AttachError::Died("web".to_owned()));
        assert!(died.is_death() && died.is_refusal() && !died.is_taken());
        assert!(!HostError::Stopped.is_refusal());
    }
}
