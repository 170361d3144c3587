//! One task per holder of addresses that something is wanted of: it does the steps its
//! [`host::Attachment`] names, one after another, and goes when there is nothing to do. So holders do not
//! wait for each other, and two requests for one cannot cross.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use host::{Attachment, End, Job, JobId, Outcome, Step};
use ipam::{Delete, Free, PATIENCE, WaitPolicy};
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tokio::time::MissedTickBehavior;
use wire::{Cidr, Ipv4Cidr};

use super::addresses::{AddressError, Allocator, Owner, Wanted, refuse_other_prefix};
use super::gc::LifeHandle;
use super::sandbox::OpenSandbox;
use super::veth::Ports;
use crate::base::clock;
use crate::base::task::{self, Tasks};
use crate::host::{Host, HostError, HostHandle};

/// How often those are looked at who wait for their turn.
const LOOK_PERIOD: Duration = Duration::from_millis(500);
/// Who has no address after this time is shown an interface without one.
const ANNOUNCED_AFTER: Duration = Duration::from_millis(300);
/// After which time that is tried again if it did not work.
const ANNOUNCED_AGAIN: Duration = Duration::from_secs(2);
/// Containers whose interfaces are changed at a time.
const PLUGGED_AT_ONCE: usize = 8;

/// What was done, and what the operator should know beside.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Done {
    /// Whose they are or were, as the allocator knows it.
    pub ident: String,
    /// The process by which its namespace was found.
    pub pid: Option<u32>,
    /// The addresses in the order they were asked for.
    pub cidrs: Vec<Ipv4Cidr>,
    /// Things that are odd but no reason to refuse.
    pub warnings: Vec<String>,
}

/// What a job is about.
#[derive(Debug)]
pub(super) struct Spec {
    pub(super) owner: Owner,
    pub(super) wanted: Vec<Wanted>,
    pub(super) place: Place,
}

/// Where addresses are put or taken from.
#[derive(Debug)]
pub(super) enum Place {
    /// The interface of a namespace.
    Sandbox {
        sandbox: Arc<OpenSandbox>,
        /// Whether multicast is to leave by it.
        multicast_route: bool,
    },
    /// The interface of a namespace, which stays down and without them until it is attached.
    Reserved(Arc<OpenSandbox>),
    /// The bridge.
    Bridge {
        /// Whether traffic between the subnet and elsewhere is masqueraded.
        masquerade: bool,
    },
    /// Nowhere: they are only kept for their holder.
    Nowhere,
    /// The allocator's list, whatever is plugged in: one address, or all.
    List(Option<Ipv4Addr>),
}

impl Place {
    fn pid(&self) -> Option<u32> {
        self.sandbox()?.pid
    }

    fn sandbox(&self) -> Option<&Arc<OpenSandbox>> {
        match self {
            Self::Sandbox { sandbox, .. } | Self::Reserved(sandbox) => Some(sandbox),
            Self::Bridge { .. } | Self::Nowhere | Self::List(_) => None,
        }
    }
}

type Answer = Result<Done, AddressError>;

/// What a lane hears.
enum Message {
    Job(Job, Spec, oneshot::Sender<Answer>),
    /// The holder has ended.
    Death,
}

/// All lanes; cheap to clone.
#[derive(Clone)]
pub(super) struct Workers {
    workers: Arc<Mutex<BTreeMap<String, mpsc::UnboundedSender<Message>>>>,
    shell: Shell,
    tasks: Tasks,
}

/// What steps are done with.
#[derive(Clone)]
pub(super) struct Shell {
    pub(super) allocator: Allocator,
    pub(super) host: HostHandle,
    pub(super) ports: Ports,
    pub(super) life: LifeHandle,
    turns: Arc<Semaphore>,
}

impl Shell {
    pub(super) fn new(
        allocator: Allocator,
        host: HostHandle,
        ports: Ports,
        life: LifeHandle,
    ) -> Self {
        let turns = Arc::new(Semaphore::new(PLUGGED_AT_ONCE));
        Self {
            allocator,
            host,
            ports,
            life,
            turns,
        }
    }
}

impl Workers {
    pub(super) fn new(shell: Shell, tasks: Tasks) -> Self {
        Self {
            workers: Arc::default(),
            shell,
            tasks,
        }
    }

    /// Has a job done after those wanted before of the same holder. One that waits for an address is
    /// taken back when the caller goes away.
    pub(super) async fn run(&self, job: Job, spec: Spec) -> Answer {
        let (reply, answer) = oneshot::channel();
        let ident = spec.owner.ident.clone();
        self.tell(&ident, Message::Job(job, spec, reply));
        answer.await.map_err(|_| HostError::Stopped)?
    }

    /// Tells a lane, which is begun if there is none. Lanes end under the same lock, so none ends with a message. There
    /// are no more of them than callers, who are counted where they come in: who wants the holder to leave must be heard
    /// however many wait.
    fn tell(&self, ident: &str, message: Message) {
        let mut workers = self.lock();
        let worker = workers
            .entry(ident.to_owned())
            .or_insert_with(|| self.begin(ident));
        // It ends early only with the daemon.
        let _ = worker.send(message);
    }

    /// Holders that something is done for.
    pub(super) fn idents(&self) -> Vec<String> {
        self.lock().keys().cloned().collect()
    }

    /// The holder has ended: what waits for it is taken back.
    pub(super) fn tell_death(&self, ident: &str) {
        if let Some(worker) = self.lock().get(ident) {
            // It ends early only with the daemon.
            let _ = worker.send(Message::Death);
        }
    }

    fn begin(&self, ident: &str) -> mpsc::UnboundedSender<Message> {
        let (sender, messages) = mpsc::unbounded_channel();
        let worker = Worker {
            ident: ident.to_owned(),
            workers: self.clone(),
            messages,
            attachment: Attachment::default(),
            jobs: BTreeMap::new(),
            next: 0,
        };
        self.tasks.detach("addresses of a container", worker.run());
        sender
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, mpsc::UnboundedSender<Message>>> {
        self.workers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Worker {
    ident: String,
    workers: Workers,
    messages: mpsc::UnboundedReceiver<Message>,
    attachment: Attachment,
    jobs: BTreeMap<JobId, PendingRequest>,
    next: u64,
}

/// A job and who waits for it.
struct PendingRequest {
    job: Job,
    spec: Arc<Spec>,
    reply: oneshot::Sender<Answer>,
    has_hung_up: bool,
    /// When it was wanted.
    since: Instant,
    is_under_way: bool,
    warnings: Vec<String>,
    error: Option<AddressError>,
}

impl PendingRequest {
    /// The one line it leaves when it is done, whoever wanted it and whether or not they still wait.
    fn log(&self, cidrs: &[Ipv4Cidr]) {
        let addresses: Vec<String> = cidrs.iter().map(ToString::to_string).collect();
        let addresses = addresses.join(",");
        let (ident, is_leave) = (&self.spec.owner.ident, self.job == Job::Leave);
        match &self.spec.place {
            Place::Sandbox { sandbox, .. } => {
                let what = if is_leave { "detached" } else { "attached" };
                let container = sandbox.label.called();
                tracing::info!(container, addresses, ident, "{what}");
            }
            Place::Bridge { .. } if is_leave => tracing::info!(addresses, "hidden"),
            Place::Bridge { .. } => tracing::info!(addresses, "exposed"),
            Place::Reserved(_) | Place::Nowhere | Place::List(_) => {}
        }
    }
}

/// How a step went, with what is to be said about it.
struct Performed {
    outcome: Outcome,
    warnings: Vec<String>,
    error: Option<AddressError>,
}

impl From<Outcome> for Performed {
    fn from(outcome: Outcome) -> Self {
        Self {
            outcome,
            warnings: Vec::new(),
            error: None,
        }
    }
}

impl Performed {
    fn failed(outcome: Outcome, error: AddressError) -> Self {
        Self {
            outcome,
            warnings: Vec::new(),
            error: Some(error),
        }
    }
}

impl Worker {
    async fn run(mut self) {
        loop {
            match self.attachment.poll_step() {
                Some((id, Step::End(end))) => self.answer(id, end),
                Some((id, step)) => self.perform(id, step).await,
                None => match self.messages.try_recv() {
                    Ok(message) => self.hear(message),
                    Err(_) if self.close() => return,
                    Err(_) => {}
                },
            }
        }
    }

    /// Leaves the list of lanes, unless somebody is on the way here.
    fn close(&mut self) -> bool {
        let mut workers = self.workers.lock();
        let is_idle = self.messages.is_empty();
        if is_idle {
            workers.remove(&self.ident);
        }
        is_idle
    }

    fn hear(&mut self, message: Message) {
        match message {
            Message::Job(job, spec, reply) => {
                let id = JobId(self.next);
                self.next += 1;
                let pending = PendingRequest {
                    job,
                    spec: Arc::new(spec),
                    reply,
                    has_hung_up: false,
                    since: clock::now(),
                    is_under_way: false,
                    warnings: Vec::new(),
                    error: None,
                };
                self.jobs.insert(id, pending);
                self.attachment.handle_job(id, job);
            }
            Message::Death => self.attachment.handle_death(),
        }
    }

    /// Does one step, and listens meanwhile: others may come, or who waits may go.
    async fn perform(&mut self, id: JobId, step: Step) {
        let Some(pending) = self.jobs.get_mut(&id) else {
            return;
        };
        pending.is_under_way = true;
        let spec = Arc::clone(&pending.spec);
        let unwanted = Arc::new(Notify::new());
        let shell = self.workers.shell.clone();
        let mut performing = pin!(shell.perform(spec, step, Arc::clone(&unwanted)));
        let mut is_heard = true;
        // It goes on whatever is heard meanwhile.
        let mut look = tokio::time::interval(LOOK_PERIOD);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let performed = loop {
            let waits = self
                .jobs
                .get_mut(&id)
                .filter(|pending| !pending.has_hung_up);
            let hung_up = async {
                match waits {
                    Some(pending) => {
                        pending.reply.closed().await;
                        pending.has_hung_up = true;
                    }
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                performed = &mut performing => break performed,
                message = self.messages.recv(), if is_heard => match message {
                    Some(message) => self.hear(message),
                    None => is_heard = false,
                },
                () = hung_up => self.attachment.handle_hang_up(id),
                _ = look.tick() => self.give_up_late(),
            }
            self.answer_dropped();
            if self.attachment.is_unwanted() {
                unwanted.notify_one();
            }
        };
        if let Some(pending) = self.jobs.get_mut(&id) {
            pending.warnings.extend(performed.warnings);
            pending.error = performed.error.or_else(|| pending.error.take());
        }
        self.attachment.handle_outcome(performed.outcome);
    }

    /// Of those who wait for their turn, drops who has gone, and who would not wait so long for an address.
    fn give_up_late(&mut self) {
        for (id, pending) in &mut self.jobs {
            let is_short = pending.spec.owner.wait == WaitPolicy::Short;
            let is_late = is_short && clock::now() - pending.since >= PATIENCE;
            if !pending.is_under_way && (pending.reply.is_closed() || is_late) {
                pending.error = is_late.then_some(AddressError::Busy);
                self.attachment.handle_hang_up(*id);
            }
        }
    }

    /// Answers jobs that ended before they began, without waiting for the one under way.
    fn answer_dropped(&mut self) {
        while let Some(id) = self.attachment.poll_dropped() {
            self.answer(id, End::Cancelled);
        }
    }

    fn answer(&mut self, id: JobId, end: End) {
        let Some(pending) = self.jobs.remove(&id) else {
            return;
        };
        if let End::Done(cidrs) = &end {
            pending.log(cidrs);
        }
        let answer = match end {
            End::Done(cidrs) => Ok(Done {
                ident: pending.spec.owner.ident.clone(),
                pid: pending.spec.place.pid(),
                cidrs,
                warnings: pending.warnings,
            }),
            End::Failed => Err(pending.error.unwrap_or(AddressError::Cancelled)),
            End::Cancelled => Err(pending.error.unwrap_or(AddressError::Cancelled)),
        };
        // Whoever asked may be gone.
        let _ = pending.reply.send(answer);
    }
}

impl Shell {
    async fn perform(self, spec: Arc<Spec>, step: Step, unwanted: Arc<Notify>) -> Performed {
        match step {
            Step::Ask(nth) => self.ask(&spec, nth, &unwanted).await,
            Step::Plug(cidrs) => match self.other_prefix(&spec, &cidrs).await {
                Some(refused) => refused,
                None => self.plug(spec, cidrs).await,
            },
            Step::Unplug => match self.unplug(spec).await {
                Ok(cidrs) => Outcome::Unplugged(cidrs).into(),
                Err(error) => Performed::failed(Outcome::NotUnplugged, error),
            },
            Step::Free(cidrs) => {
                self.allocator.free(&spec.owner.ident, &cidrs).await;
                Outcome::Freed.into()
            }
            Step::End(_) => unreachable!("the end of a job is told, not done"),
        }
    }

    async fn ask(&self, spec: &Spec, nth: usize, unwanted: &Notify) -> Performed {
        let ended = async {
            match spec.place.sandbox() {
                Some(sandbox) => sandbox.ended().await,
                None => std::future::pending().await,
            }
        };
        let is_over = async {
            tokio::select! {
                () = unwanted.notified() => {}
                () = ended => {}
            }
        };
        let granted = self.allocator.grant(&spec.owner, spec.wanted[nth], is_over);
        let mut granted = pin!(granted);
        let mut pause = ANNOUNCED_AFTER;
        let answer = loop {
            if let Ok(answer) = tokio::time::timeout(pause, &mut granted).await {
                break answer;
            }
            let Some(sandbox) = spec.place.sandbox() else {
                break granted.await;
            };
            match self.announce(sandbox).await {
                Ok(()) => break granted.await,
                Err(error) if error.is_death() => {}
                Err(error) => {
                    let who = &sandbox.label;
                    tracing::warn!(%who, %error, "cannot create interface yet");
                }
            }
            pause = ANNOUNCED_AGAIN;
        };
        let performed = match answer {
            Ok(grant) => return Outcome::Granted(grant).into(),
            Err(AddressError::Cancelled) => Outcome::TakenBack.into(),
            Err(error) => Performed::failed(Outcome::Refused, error),
        };
        self.withdraw(spec).await;
        performed
    }

    /// Who waits for an address sees an interface that is down: the program in a container that waits for
    /// it knows that it is not forgotten (docs/protocol/docker.md B).
    async fn announce(&self, sandbox: &Arc<OpenSandbox>) -> Result<(), HostError> {
        let (ports, sandbox) = (self.ports.clone(), Arc::clone(sandbox));
        self.in_turn(move || ports.announce(&sandbox)).await
    }

    async fn withdraw(&self, spec: &Spec) {
        if let Some(sandbox) = spec.place.sandbox() {
            let sandbox = Arc::clone(sandbox);
            let withdrawn = self.in_turn(move || Ports::withdraw(&sandbox)).await;
            if let Err(error) = withdrawn {
                tracing::debug!(%error, "interface without address not removed");
            }
        }
    }

    /// The refusal, if an address that was named is there with another prefix length. The allocator may not know of
    /// it, or be off.
    async fn other_prefix(&self, spec: &Spec, cidrs: &[Ipv4Cidr]) -> Option<Performed> {
        spec.wanted
            .iter()
            .find(|wanted| matches!(wanted, Wanted::Exactly(_)))?;
        let present = match &spec.place {
            Place::Sandbox { sandbox, .. } => {
                let (ports, sandbox) = (self.ports.clone(), Arc::clone(sandbox));
                self.in_turn(move || ports.addresses(&sandbox)).await
            }
            Place::Bridge { .. } => self.host.call(|host| Ok(host.exposed())).await.ok()?,
            Place::Reserved(_) | Place::Nowhere | Place::List(_) => return None,
        };
        let present: Vec<Ipv4Cidr> = present.into_iter().filter_map(Cidr::ipv4).collect();
        let all = || present.iter().chain(cidrs).copied();
        let error = cidrs
            .iter()
            .find_map(|cidr| refuse_other_prefix(all(), *cidr).err())?;
        let present = present.iter().map(|cidr| cidr.address()).collect();
        Some(Performed::failed(Outcome::NotPlugged(present), error))
    }

    async fn plug(&self, spec: Arc<Spec>, cidrs: Vec<Ipv4Cidr>) -> Performed {
        let addresses: Vec<Cidr> = cidrs.into_iter().map(Cidr::from).collect();
        // How it went, and what is there if it went wrong.
        let (plugged, present) = match spec.place {
            Place::Nowhere | Place::List(_) => (Ok(Vec::new()), Vec::new()),
            Place::Reserved(ref sandbox) => {
                let announced = self.announce(sandbox).await;
                (announced.map(|()| Vec::new()), Vec::new())
            }
            Place::Bridge { masquerade } => {
                let expose = move |host: &mut Host| {
                    let mut addresses = addresses.into_iter();
                    let exposed = addresses.try_for_each(|cidr| host.expose(cidr, masquerade));
                    Ok((exposed.map(|()| Vec::new()), host.exposed()))
                };
                let exposed = self.host.call(expose).await;
                exposed.unwrap_or_else(|error| (Err(error), Vec::new()))
            }
            Place::Sandbox {
                ref sandbox,
                multicast_route,
            } => {
                let (ports, sandbox) = (self.ports.clone(), Arc::clone(sandbox));
                let attach = move || {
                    let attached = ports.attach(&sandbox, &addresses, multicast_route);
                    let is_whole = attached.is_ok();
                    let present = (!is_whole).then(|| ports.addresses(&sandbox));
                    (attached, present.unwrap_or_default())
                };
                let attached = self.in_turn(attach).await;
                if attached.0.is_ok() {
                    self.life.tell_attached(&spec.owner.ident).await;
                }
                attached
            }
        };
        match plugged {
            Ok(warnings) => Performed {
                outcome: Outcome::Plugged,
                warnings,
                error: None,
            },
            Err(error) => {
                let present = present.into_iter().filter_map(Cidr::ipv4);
                let present = present.map(|cidr| cidr.address()).collect();
                Performed::failed(Outcome::NotPlugged(present), error.into())
            }
        }
    }

    /// Takes away what is meant; returns what is to be given back.
    async fn unplug(&self, spec: Arc<Spec>) -> Result<Vec<Ipv4Cidr>, AddressError> {
        let ident = &spec.owner.ident;
        if let Place::List(address) = spec.place {
            let ident = ident.clone();
            match address {
                Some(address) => self.allocator.ask(Free { ident, address }).await?,
                None => self.allocator.ask(Delete { ident }).await?,
            }
            let (ports, ident) = (self.ports.clone(), spec.owner.ident.clone());
            self.in_turn(move || ports.release(&ident, address)).await;
            return Ok(Vec::new());
        }
        let chosen = self.allocator.look_up(ident, &spec.wanted).await?;
        let addresses = chosen.clone();
        let addresses =
            addresses.map(|cidrs| cidrs.into_iter().map(Cidr::from).collect::<Vec<Cidr>>());
        let unplugged = match &spec.place {
            Place::Nowhere | Place::List(_) => Ok(addresses.unwrap_or_default()),
            Place::Bridge { .. } => {
                let hide = |host: &mut Host| {
                    let addresses = addresses.unwrap_or_else(|| host.exposed());
                    addresses.iter().try_for_each(|cidr| host.hide(*cidr))?;
                    Ok(addresses)
                };
                self.host.call(hide).await
            }
            Place::Sandbox { sandbox, .. } | Place::Reserved(sandbox) => {
                let (ports, sandbox) = (self.ports.clone(), Arc::clone(sandbox));
                self.in_turn(move || ports.detach(&sandbox, addresses))
                    .await
            }
        };
        match unplugged {
            Ok(cidrs) => Ok(cidrs.into_iter().filter_map(Cidr::ipv4).collect()),
            Err(error) => {
                if error.is_link_gone() {
                    // Nobody uses them.
                    self.allocator
                        .free(ident, &chosen.unwrap_or_default())
                        .await;
                }
                Err(error.into())
            }
        }
    }

    /// Does work that blocks, beside not too much other.
    async fn in_turn<T: Send + 'static>(&self, spec: impl FnOnce() -> T + Send + 'static) -> T {
        let turn = Arc::clone(&self.turns).acquire_owned().await;
        let turn = turn.expect("it is never closed");
        task::aside(move || {
            let _turn = turn;
            spec()
        })
        .await
    }
}

#[cfg(test)]
mod tests;
