//! Per-endpoint workers: one task with a work queue for each endpoint that has requests.
//!
//! A worker performs the steps that its [`host::Attachment`] names, one at a time, and ends when its queue is empty. So
//! endpoints do not wait for each other, and two requests for one endpoint never overlap.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use host::{Attachment, End, Job, JobId, Step};
use ipam::{PATIENCE, WaitPolicy};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::MissedTickBehavior;
use wire::Ipv4Cidr;

use super::addresses::AddressError;
use super::request::{EndpointResult, Interface};
use super::steps::{Place, Spec, Steps};
use crate::base::clock;
use crate::base::task::Tasks;
use crate::host::HostError;

/// The interval between checks of the queued requests for timeouts and callers that have gone.
const LOOK_PERIOD: Duration = Duration::from_millis(500);

type Answer = Result<EndpointResult, AddressError>;

/// A message to a worker.
enum Message {
    Job(Job, Arc<Spec>, oneshot::Sender<Answer>),
    /// The owner has ended.
    Death,
}

/// All workers; cheap to clone.
#[derive(Clone)]
pub(super) struct Workers {
    workers: Arc<Mutex<BTreeMap<String, Queue>>>,
    steps: Steps,
    tasks: Tasks,
}

/// The sending end of a worker's queue.
struct Queue {
    messages: mpsc::UnboundedSender<Message>,
    /// Whether one of the worker's jobs has opened a sandbox.
    has_sandbox: bool,
}

impl Workers {
    pub(super) fn new(steps: Steps, tasks: Tasks) -> Self {
        Self {
            workers: Arc::default(),
            steps,
            tasks,
        }
    }

    /// Runs a job after the earlier jobs of the same owner. A job that waits for an address is cancelled if the caller
    /// goes away.
    pub(super) async fn run(&self, job: Job, spec: Spec) -> Answer {
        let (reply, answer) = oneshot::channel();
        let ident = spec.owner.ident.clone();
        self.tell(&ident, Message::Job(job, Arc::new(spec), reply));
        answer.await.map_err(|_| HostError::Stopped)?
    }

    /// Sends a message to a worker, and starts one if there is none. Workers exit under the same lock, so no message is
    /// lost. The queue is unbounded because a detach must get through however many requests wait. It holds no more
    /// requests than there are callers, which the listeners limit.
    fn tell(&self, ident: &str, message: Message) {
        let mut workers = self.lock();
        let worker = workers.entry(ident.to_owned()).or_insert_with(|| Queue {
            messages: self.begin(ident),
            has_sandbox: false,
        });
        worker.has_sandbox |=
            matches!(&message, Message::Job(_, spec, _) if spec.place.sandbox().is_some());
        // A worker exits early only if the daemon stops.
        let _ = worker.messages.send(message);
    }

    /// Returns the ids of the owners whose worker holds a sandbox open.
    pub(super) fn with_sandbox(&self) -> Vec<String> {
        let all = self.lock();
        let holding = all.iter().filter(|(_, queue)| queue.has_sandbox);
        holding.map(|(id, _)| id.clone()).collect()
    }

    #[cfg(test)]
    fn ids(&self) -> Vec<String> {
        self.lock().keys().cloned().collect()
    }

    /// Reports that an owner has ended, which cancels its pending requests.
    pub(super) fn tell_death(&self, ident: &str) {
        if let Some(worker) = self.lock().get(ident) {
            // A worker exits early only if the daemon stops.
            let _ = worker.messages.send(Message::Death);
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

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Queue>> {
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

/// A job and the caller that waits for it.
struct PendingRequest {
    job: Job,
    spec: Arc<Spec>,
    reply: oneshot::Sender<Answer>,
    has_hung_up: bool,
    /// When the request was queued.
    since: Instant,
    is_under_way: bool,
    interface: Option<Interface>,
    warnings: Vec<String>,
    error: Option<AddressError>,
}

impl PendingRequest {
    /// Logs one line for a completed request, from any caller and even if the caller has gone.
    fn log(&self, cidrs: &[Ipv4Cidr]) {
        let addresses: Vec<String> = cidrs.iter().map(ToString::to_string).collect();
        let addresses = addresses.join(",");
        let (ident, is_leave) = (&self.spec.owner.ident, self.job == Job::Leave);
        match &self.spec.place {
            Place::Sandbox(sandbox) => {
                let what = if is_leave { "detached" } else { "attached" };
                let container = sandbox.tag.called();
                let record = self.spec.request.record.as_ref();
                let pod_uid = record.and_then(|record| record.pod.as_ref()?.uid.as_deref());
                tracing::info!(container, addresses, ident, pod_uid, "{what}");
            }
            Place::AnySandbox if !cidrs.is_empty() => tracing::info!(addresses, ident, "detached"),
            Place::Bridge { .. } if is_leave => tracing::info!(addresses, "hidden"),
            Place::Bridge { .. } => tracing::info!(addresses, "exposed"),
            Place::Reserved(_)
            | Place::AnySandbox
            | Place::Nowhere
            | Place::List(_)
            | Place::Names(_)
            | Place::Expiry => {}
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

    /// Unregisters this worker, unless a message is queued. Returns whether it did.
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
                    spec,
                    reply,
                    has_hung_up: false,
                    since: clock::now(),
                    is_under_way: false,
                    interface: None,
                    warnings: Vec::new(),
                    error: None,
                };
                self.jobs.insert(id, pending);
                self.attachment.handle_job(id, job);
            }
            Message::Death => self.attachment.handle_death(),
        }
    }

    /// Performs one step. Meanwhile it accepts new requests and notices callers that go away.
    async fn perform(&mut self, id: JobId, step: Step) {
        let Some(pending) = self.jobs.get_mut(&id) else {
            return;
        };
        pending.is_under_way = true;
        let spec = Arc::clone(&pending.spec);
        let unwanted = Arc::new(Notify::new());
        let steps = self.workers.steps.clone();
        let mut performing = pin!(steps.perform(spec, step, Arc::clone(&unwanted)));
        let mut is_heard = true;
        // The interval is created outside the loop, so that messages do not reset it.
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
            pending.interface = performed.interface;
            pending.error = performed.error.or_else(|| pending.error.take());
        }
        self.attachment.handle_outcome(performed.outcome);
    }

    /// Cancels the queued requests whose caller has gone, or whose wait for an address has timed out.
    fn give_up_late(&mut self) {
        for (id, pending) in &mut self.jobs {
            let is_short = pending.spec.request.wait == WaitPolicy::Short;
            let is_late = is_short && clock::now() - pending.since >= PATIENCE;
            if !pending.is_under_way && (pending.reply.is_closed() || is_late) {
                pending.error = is_late.then_some(AddressError::Busy);
                self.attachment.handle_hang_up(*id);
            }
        }
    }

    /// Answers the jobs that were cancelled before they began, without waiting for the running one.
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
            End::Done(cidrs) => Ok(EndpointResult {
                interface: pending.interface,
                cidrs,
                warnings: pending.warnings,
            }),
            End::Failed => Err(pending.error.unwrap_or(AddressError::Cancelled)),
            End::Cancelled => Err(pending.error.unwrap_or(AddressError::Cancelled)),
        };
        // The caller may have gone.
        let _ = pending.reply.send(answer);
    }
}

#[cfg(test)]
mod tests;
