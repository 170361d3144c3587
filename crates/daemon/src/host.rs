//! This host's side of the network: bridge, ports, exposed addresses, firewall, and containers.
//!
//! What should be is compared with what is (`host`, the crate) at the start, whenever the kernel tells
//! of a change, and now and then; there is no other way in which bridge and firewall are set up. The
//! store remembers what the kernel cannot know: how the user called a container, and whether an exposed
//! address is masqueraded. All work is blocking and done one job after another on a thread of its own.

mod surroundings;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use host::{Change, Desired, IfaliasTag, Notice, Observed, Reconciler, Resource, differences};
use linux::bridge::BridgeError;
use linux::kernel::{ChangeError, Kernel, Ports, Surroundings};
use linux::netlink::LinkError;
use linux::sandbox_reconcile::Containers;
use report::health::{Condition, Kind};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch as news};
use wire::Cidr;

use crate::base::clock;
use crate::base::store::{Store, StoreError};
use crate::base::task::Tasks;

pub use surroundings::follow;
use watch::Heard;
pub use watch::watch;

/// Name of the record with the exposed addresses.
const EXPOSED: &str = "exposed";
/// Jobs waiting for the thread.
const JOBS_MAX: usize = 64;
/// Looks at a start, each of which may find what the one before made possible.
const SETUP_LOOKS_MAX: usize = 8;
/// How often the firewall is looked at: it costs two processes. Where the kernel tells of changes, seldom;
/// where it cannot, often enough; and after one, not sooner than this.
const FIREWALL_PERIOD_TOLD: Duration = Duration::from_secs(60);
const FIREWALL_PERIOD: Duration = Duration::from_secs(10);
const FIREWALL_PAUSE: Duration = Duration::from_millis(500);
/// How often containers are looked into of which nothing was heard.
const INSIDE_PERIOD: Duration = Duration::from_secs(60);
/// The same where more happened than the kernel could tell; the usual looks are as often.
const INSIDE_PAUSE: Duration = Duration::from_secs(10);

/// What a host needs to know.
#[derive(Debug, Clone)]
pub struct HostConfig {
    /// The bridge.
    pub bridge: host::Bridge,
    /// What the firewall protects.
    pub ports: Ports,
}

/// An exposed address as remembered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ExposedRecord {
    address: String,
    masquerade: bool,
}

fn exposed_records(exposed: &BTreeMap<Cidr, bool>) -> Vec<ExposedRecord> {
    let record = |(cidr, &masquerade): (&Cidr, &bool)| ExposedRecord {
        address: cidr.to_string(),
        masquerade,
    };
    exposed.iter().map(record).collect()
}

/// Why the host's side refuses.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// A container.
    #[error(transparent)]
    Attach(#[from] linux::attach::AttachError),
    /// The bridge.
    #[error(transparent)]
    Bridge(#[from] BridgeError),
    /// Something without which no container reaches another host.
    #[error("setting up {resource}: {cause}")]
    SetUp {
        /// What.
        resource: Resource,
        /// Why not.
        cause: ChangeError,
    },
    /// A namespace.
    #[error(transparent)]
    Netns(#[from] linux::netns::NetnsError),
    /// A link.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The state.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The daemon is stopping.
    #[error("the daemon is stopping")]
    Stopped,
}

impl HostError {
    /// Whether there is no interface, and so no address on it.
    pub fn is_link_gone(&self) -> bool {
        matches!(self, Self::Attach(linux::attach::AttachError::LinkNotFound))
    }

    /// Whether a namespace became another holder's while it waited for an address.
    pub fn is_taken(&self) -> bool {
        matches!(self, Self::Attach(linux::attach::AttachError::Taken(_)))
    }

    /// Whether a container ended meanwhile.
    pub fn is_death(&self) -> bool {
        matches!(self, Self::Attach(linux::attach::AttachError::Died(_)))
    }

    /// Whether the request is at fault rather than this host.
    pub fn is_refusal(&self) -> bool {
        use linux::attach::AttachError as A;
        match self {
            Self::Netns(_) => true,
            Self::Attach(error) => matches!(
                error,
                A::Netns(_)
                    | A::Id(_)
                    | A::Foreign(_)
                    | A::Died(_)
                    | A::Moved(_)
                    | A::Taken(_)
                    | A::LinkNotFound
            ),
            Self::Bridge(_)
            | Self::SetUp { .. }
            | Self::Link(_)
            | Self::Store(_)
            | Self::Stopped => false,
        }
    }
}

/// A thing that was to be put right, and how that went.
type Mended = (Resource, Result<(), ChangeError>);

/// What is wrong at the moment, for those who read the status.
#[derive(Debug, Clone, Default)]
pub struct Troubles(Arc<Mutex<Vec<Condition>>>);

impl Troubles {
    fn get(&self) -> Vec<Condition> {
        let found = self.0.lock();
        found.unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, found: Vec<Condition>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = found;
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
    let kind = match resource {
        Resource::Table | Resource::Forwarding => Kind::FirewallNotOurs,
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

/// The blocking part.
#[derive(Debug)]
pub struct Host {
    store: Arc<Store>,
    desired: Desired,
    kernel: Kernel,
    reconciler: Reconciler,
    /// When the firewall was last looked at, and whether it changed since.
    firewall: (Option<Instant>, bool),
    /// Whether the kernel tells of changes of the firewall.
    is_told: bool,
    /// Whether the last look failed.
    is_blind: bool,
    troubles: Troubles,
    containers: Containers,
    /// When all of them were last looked into, and whether changes since then may be unknown.
    inside: (Instant, bool),
    /// Identifiers of those who have an interface.
    plugged: news::Sender<BTreeSet<String>>,
    surroundings: Surroundings,
    runtime_bridges: BTreeMap<&'static str, BTreeSet<String>>,
}

impl Host {
    /// Makes the bridge, and takes over what is there: its addresses, containers' interfaces.
    pub fn new(config: HostConfig, store: Arc<Store>) -> Result<Self, HostError> {
        let HostConfig { bridge, ports } = config;
        let containers = Containers::default();
        let remembered: Vec<ExposedRecord> = store.get(EXPOSED)?.unwrap_or_default();
        let mut exposed: BTreeMap<Cidr, bool> = remembered
            .iter()
            .filter_map(|record| Some((record.address.parse().ok()?, record.masquerade)))
            .collect();
        if linux::bridge::bridge_state(&bridge.name)?.is_some() {
            for cidr in linux::expose::exposed_addresses(&bridge.name)? {
                // An address somebody else gave the bridge is one the original would expose.
                if cidr.address().is_ipv4() {
                    exposed.entry(cidr).or_insert(true);
                }
            }
        }
        for cidr in exposed.keys() {
            tracing::info!(address = %cidr, bridge = ?bridge.name, "re-exposing address");
        }
        let mut host = Self {
            store,
            desired: Desired {
                bridge,
                ports: Vec::new(),
                exposed,
                containers: BTreeMap::new(),
            },
            kernel: Kernel::new(ports, containers.clone()),
            reconciler: Reconciler::new(clock::now()),
            firewall: (None, true),
            is_told: false,
            is_blind: false,
            troubles: Troubles::default(),
            containers,
            inside: (clock::now(), false),
            plugged: news::Sender::default(),
            surroundings: Surroundings::default(),
            runtime_bridges: BTreeMap::new(),
        };
        if !linux::inherited::is_borrowed() {
            host.set_up()?;
        }
        Ok(host)
    }

    /// The addresses that containers were given, as of the last look.
    pub fn attached(&self) -> impl Iterator<Item = IpAddr> {
        let containers = self.desired.containers.values();
        containers
            .flat_map(|kept| &kept.addresses)
            .map(|cidr| cidr.address())
    }

    /// Plugs the ports of the data plane into the bridge, and keeps them there.
    pub fn keep_ports(&mut self, plane: &plane::Plane) -> Result<(), HostError> {
        self.desired.ports = plane
            .ports()
            .iter()
            .map(|port| port.interface.to_owned())
            .collect();
        self.reconciler = Reconciler::new(clock::now());
        self.set_up()
    }

    /// Puts everything in place. What containers cannot do without must succeed; the rest is tried
    /// again later.
    fn set_up(&mut self) -> Result<(), HostError> {
        for _ in 0..SETUP_LOOKS_MAX {
            let done = self.mend(true)?;
            let is_done = done.is_empty();
            for (resource, result) in done {
                let is_needed = matches!(resource, Resource::Bridge(_) | Resource::Port(_));
                if let (true, Err(cause)) = (is_needed, result) {
                    return Err(HostError::SetUp { resource, cause });
                }
            }
            if is_done {
                break;
            }
        }
        self.tell();
        Ok(())
    }

    /// Looks once, and does what can be done now. Returns what was done, and how it went.
    fn mend(&mut self, firewall: bool) -> Result<Vec<Mended>, LinkError> {
        self.desired.containers = self.containers.given();
        let observed = self.kernel.look(&self.desired, firewall)?;
        self.tell_plugged(&observed);
        self.kernel.pin_docker_mac(&observed);
        let found = differences(&self.desired, &observed);
        let mut done = Vec::new();
        for repair in self.reconciler.handle_look(found, clock::now()) {
            let result = self.kernel.apply(&self.desired, &repair.change);
            if result.is_err() && !self.kernel.is_bridge_of(&self.desired, &observed) {
                // What is left was found for a bridge that is gone again.
                self.reconciler.handle_event(clock::now());
                break;
            }
            let told = result.as_ref().map(|&()| ());
            let told = told.map_err(ToString::to_string);
            self.reconciler.handle_result(&repair, told, clock::now());
            done.push((repair.resource, result));
        }
        Ok(done)
    }

    fn tell_plugged(&self, observed: &Observed) {
        let labels = observed.links.iter().filter_map(|link| link.label.as_ref());
        let mut plugged: BTreeSet<String> =
            labels.map(IfaliasTag::ident).map(str::to_owned).collect();
        // Also those whose interface or label somebody took away.
        plugged.extend(self.containers.holders());
        // Also when it is as before: who came and went since is known to those who attached it.
        self.plugged.send_replace(plugged);
    }

    /// From now on the kernel tells of changes of the firewall.
    fn expect_news_of_firewall(&mut self) {
        self.is_told = true;
    }

    /// Something changed. Returns when to look.
    fn hear(&mut self, heard: Heard) -> Instant {
        self.firewall.1 |= heard.rules;
        self.inside.1 |= heard.is_incomplete;
        self.reconciler.handle_event(clock::now());
        self.reconciler.poll_timeout().0
    }

    /// Looks at the host, and puts right what others changed. Returns when to look again.
    pub fn look(&mut self) -> Instant {
        let now = clock::now();
        let (seen_at, is_changed) = self.firewall;
        let age = seen_at.map_or(Duration::MAX, |at| now - at);
        let period = if self.is_told && !linux::iptables::has_legacy_tables() {
            FIREWALL_PERIOD_TOLD
        } else {
            FIREWALL_PERIOD
        };
        let firewall = age >= period || (is_changed && age >= FIREWALL_PAUSE);
        if firewall {
            self.firewall = (Some(now), false);
        }
        let (looked_at, is_unsure) = self.inside;
        let period = if is_unsure {
            INSIDE_PAUSE
        } else {
            INSIDE_PERIOD
        };
        if now - looked_at >= period {
            self.inside = (now, false);
            self.containers.hear_all();
        }
        match self.mend(firewall) {
            Ok(_) => self.is_blind = false,
            Err(error) => {
                if !std::mem::replace(&mut self.is_blind, true) {
                    tracing::error!(%error, "cannot read the host's network configuration");
                }
                self.firewall = (seen_at, is_changed);
                self.reconciler.handle_blindness(now);
            }
        }
        if self.firewall.1 && !self.is_blind {
            // Too soon after the last time.
            self.reconciler.handle_event(clock::now());
        }
        self.tell();
        self.reconciler.poll_timeout().0
    }

    /// Logs what happened, and publishes what is wrong.
    fn tell(&mut self) {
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
        let blind = || {
            Condition::new(
                Kind::BridgeNotOurs,
                "cannot read the host's network configuration",
            )
        };
        let blind = self.is_blind.then(blind).into_iter();
        let wrong = self.reconciler.troubles().map(condition_of);
        self.troubles.set(blind.chain(wrong).collect());
    }

    /// What is wrong, now and later.
    pub fn troubles(&self) -> Troubles {
        self.troubles.clone()
    }

    /// Gives the host an address in a subnet of the network.
    pub fn expose(&mut self, cidr: Cidr, masquerade: bool) -> Result<(), HostError> {
        // The address may be there already, with another prefix length.
        let mut known = self.desired.exposed.keys();
        let known = known.find(|known| known.address() == cidr.address());
        let key = *known.unwrap_or(&cidr);
        let mut exposed = self.desired.exposed.clone();
        exposed.insert(key, masquerade);
        self.store.put(EXPOSED, &exposed_records(&exposed))?;
        if let Err(error) = linux::expose::expose(&self.desired.bridge.name, cidr) {
            self.save_exposed();
            return Err(error.into());
        }
        self.desired.exposed = exposed;
        self.update_firewall();
        Ok(())
    }

    /// Takes an address of the host away.
    pub fn hide(&mut self, cidr: Cidr) -> Result<(), HostError> {
        match linux::expose::hide(&self.desired.bridge.name, cidr) {
            // Without a bridge it is hidden.
            Ok(_) | Err(BridgeError::NoBridge(_)) => {}
            Err(error) => return Err(error.into()),
        }
        let exposed = &mut self.desired.exposed;
        exposed.retain(|known, _| known.address() != cidr.address());
        self.save_exposed();
        self.update_firewall();
        Ok(())
    }

    /// The firewall follows what is known. What fails is tried again, and told, by the
    /// next look.
    fn update_firewall(&mut self) {
        let Ok(observed) = self.kernel.look(&self.desired, true) else {
            return;
        };
        for repair in differences(&self.desired, &observed) {
            if matches!(repair.change, Change::LoadTable | Change::OpenForwarding)
                && let Err(error) = self.kernel.apply(&self.desired, &repair.change)
            {
                tracing::debug!(%error, "firewall does not follow yet");
            }
        }
    }

    /// Tells the firewall where the peers are, and which bridges belong to container runtimes.
    fn change_surroundings(&mut self, change: impl FnOnce(&mut Surroundings)) {
        change(&mut self.surroundings);
        if self.kernel.know(self.surroundings.clone()) {
            self.update_firewall();
        }
    }

    /// Tells the firewall which bridges belong to a container runtime.
    pub fn set_runtime_bridges(&mut self, runtime: &'static str, bridges: BTreeSet<String>) {
        self.runtime_bridges.insert(runtime, bridges);
        let all = self.runtime_bridges.values().flatten().cloned().collect();
        self.change_surroundings(|known| known.engine_bridges = all);
    }

    /// The addresses of the host in the network.
    pub fn exposed(&self) -> Vec<Cidr> {
        self.desired.exposed.keys().copied().collect()
    }

    fn save_exposed(&self) {
        self.store
            .put_eventually(EXPOSED, &exposed_records(&self.desired.exposed));
    }

    /// Hardware address of the bridge.
    pub fn bridge_mac(&self) -> Result<Option<String>, HostError> {
        let state = linux::bridge::bridge_state(&self.desired.bridge.name)?;
        Ok(state
            .and_then(|state| state.link.mac)
            .map(|mac| mac.to_string()))
    }
}

type Job = Box<dyn FnOnce(&mut Host) + Send>;

/// Has the host thread do jobs; cheap to clone.
#[derive(Debug, Clone)]
pub struct HostHandle {
    jobs: mpsc::Sender<Job>,
    troubles: Troubles,
    bridge: String,
    containers: Containers,
    plugged: news::Receiver<BTreeSet<String>>,
}

impl HostHandle {
    /// Starts the thread; it ends when the last handle is gone.
    pub fn start(mut host: Host, tasks: &Tasks) -> std::io::Result<Self> {
        let (jobs, mut receiver) = mpsc::channel::<Job>(JOBS_MAX);
        let handle = Self {
            jobs,
            troubles: host.troubles(),
            bridge: host.desired.bridge.name.clone(),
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

    /// Of a host whose thread has ended.
    #[cfg(test)]
    pub(crate) fn ended() -> Self {
        Self {
            jobs: mpsc::channel(1).0,
            troubles: Troubles::default(),
            bridge: "no-such-bridge".to_owned(),
            containers: Containers::default(),
            plugged: news::channel(BTreeSet::new()).1,
        }
    }

    /// Name of the bridge.
    pub fn bridge(&self) -> &str {
        &self.bridge
    }

    /// The containers that are attached.
    pub fn containers(&self) -> &Containers {
        &self.containers
    }

    /// Identifiers of those who have an interface, now and later.
    pub fn plugged(&self) -> news::Receiver<BTreeSet<String>> {
        self.plugged.clone()
    }

    /// What is wrong with this host at the moment.
    pub fn conditions(&self) -> Vec<Condition> {
        self.troubles.get()
    }

    /// Does a job as [`call`](Self::call) does, for threads of no runtime.
    fn call_and_wait<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Host) -> Result<T, HostError> + Send + 'static,
    ) -> Result<T, HostError> {
        let (job, answer) = answered(job);
        let sent = self.jobs.blocking_send(job);
        sent.map_err(|_| HostError::Stopped)?;
        answer.blocking_recv().map_err(|_| HostError::Stopped)?
    }

    /// Does a job after those that were asked for before.
    pub async fn call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Host) -> Result<T, HostError> + Send + 'static,
    ) -> Result<T, HostError> {
        let (job, answer) = answered(job);
        self.jobs.send(job).await.map_err(|_| HostError::Stopped)?;
        answer.await.map_err(|_| HostError::Stopped)?
    }
}

/// A job, and where what comes of it can be had.
fn answered<T: Send + 'static>(
    job: impl FnOnce(&mut Host) -> Result<T, HostError> + Send + 'static,
) -> (Job, oneshot::Receiver<Result<T, HostError>>) {
    let (sender, answer) = oneshot::channel();
    let job: Job = Box::new(move |host| {
        // Who asked may have gone away.
        let _ = sender.send(job(host));
    });
    (job, answer)
}

#[cfg(test)]
mod tests {
    use linux::attach::AttachError;

    use super::*;

    #[test]
    fn errors_say_whose_fault_they_are() {
        let gone = HostError::Attach(AttachError::LinkNotFound);
        assert!(gone.is_link_gone() && gone.is_refusal() && !gone.is_death());
        let died = HostError::Attach(AttachError::Died("web".to_owned()));
        assert!(died.is_death() && died.is_refusal() && !died.is_taken());
        assert!(!HostError::Stopped.is_refusal());
    }
}
