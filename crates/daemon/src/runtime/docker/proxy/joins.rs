//! Containers that wait for their network get it: each once for every time it starts, whoever notices first. The
//! engine's events tell of all starts; who starts a container through us waits for the outcome.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::io::Read;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use docker::container::Container;
use host::DEFAULT_INTERFACE;
use ipam::WaitPolicy;
use tokio::sync::watch;
use wait::{Variant, timeout};

use super::hosts_file;
use super::refusal::Refusal;
use crate::base::clock;
use crate::base::config::ProxyOptions;
use crate::base::task::{self, Task, Tasks};
use crate::endpoint::{
    AddressError, EndpointError, Endpoints, Request, RuntimeError, TargetError, Wanted,
};
use crate::runtime::docker::client::{Docker, DockerError};

/// First and longest pause before a container that could not join is tried again.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// How often a container that is to join is looked at for its interface.
const LOOK_PERIOD: Duration = Duration::from_millis(250);
const LOOK_PERIOD_MIN: Duration = Duration::from_millis(10);
/// Largest list of interfaces that is read, bytes.
const INTERFACES_BYTES_MAX: u64 = 1 << 20;

/// Processes of a container that are looked at for the program it waits by.
const PROCESSES_MAX: usize = 4;
/// How many containers that ended are remembered.
const JOINED_KEPT: usize = 512;
/// Of a container that ended before it had its network, or gave up waiting.
const ENDED: &str = "the container exited before it joined the network: see the container's log";

/// How far a container is.
#[derive(Clone, Default)]
struct Progress {
    /// Whether its own program may run by now.
    is_released: bool,
    /// What became of the last try; `None` while there is none.
    tried: Option<Result<(), String>>,
}

/// All containers that joined, and that are about to; cheap to clone.
#[derive(Clone)]
pub(super) struct Joins {
    jobs: Arc<Mutex<Jobs>>,
    shell: Arc<Shell>,
    tasks: Tasks,
}

#[derive(Default)]
struct Jobs {
    by_id: BTreeMap<String, Job>,
    /// Containers that ended lately, with the process by which each had joined: who started one may ask only now.
    joined: VecDeque<(String, u32)>,
}

impl Jobs {
    /// Ends what is done for a container, or for its start by a process.
    fn remove(&mut self, id: &str, pid: Option<u32>) -> Option<Job> {
        let is_meant = |job: &Job| pid.is_none_or(|pid| job.pid == pid);
        if !self.by_id.get(id).is_some_and(is_meant) {
            return None;
        }
        let job = self.by_id.remove(id)?;
        if job.progress.borrow().is_released {
            self.joined.push_back((id.to_owned(), job.pid));
            if self.joined.len() > JOINED_KEPT {
                self.joined.pop_front();
            }
        }
        Some(job)
    }
}

/// One container from one start to its end.
struct Job {
    pid: u32,
    progress: watch::Receiver<Progress>,
    _task: Task,
}

/// What joining is done with.
struct Shell {
    endpoints: Endpoints,
    docker: Docker,
    options: Arc<ProxyOptions>,
}

impl Joins {
    pub(super) fn new(
        endpoints: Endpoints,
        docker: Docker,
        options: Arc<ProxyOptions>,
        tasks: Tasks,
    ) -> Self {
        let shell = Shell {
            endpoints,
            docker,
            options,
        };
        Self {
            jobs: Arc::default(),
            shell: Arc::new(shell),
            tasks,
        }
    }

    fn jobs(&self) -> MutexGuard<'_, Jobs> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Looks at a container that has started, and has it join if it waits for that.
    pub(super) fn look(&self, id: String) {
        let joins = self.clone();
        self.tasks.detach("look at a container", async move {
            match joins.shell.describe(&id).await {
                Ok(container) => drop(joins.join(container)),
                Err(error) => tracing::debug!(id, %error, "container not looked at"),
            }
        });
    }

    /// A container has ended.
    pub(super) fn forget(&self, id: &str) {
        let job = self.jobs().remove(id, None);
        // What is left of it ends outside of the lock.
        drop(job);
    }

    /// All that run, as the engine says after it could not be heard for a while.
    pub(super) fn look_at_all(&self, running: BTreeSet<String>) {
        let ended: Vec<String> = {
            let jobs = self.jobs();
            let ended = jobs.by_id.keys().filter(|id| !running.contains(*id));
            ended.cloned().collect()
        };
        ended.iter().for_each(|id| self.forget(id));
        running.into_iter().for_each(|id| self.look(id));
    }

    /// Waits until a container that was started has joined, as far as it does. One that cannot is ended, and the
    /// reason is for whoever started it.
    pub(super) async fn joined(&self, reference: &str) -> Result<(), Refusal> {
        let since = clock::now();
        let mut container = match self.shell.describe(reference).await {
            Ok(container) => container,
            // It came and went.
            Err(DockerError::NoSuchContainer(_)) => return Ok(()),
            Err(error) => return Err(Refusal::failed(error)),
        };
        let (id, pid) = (container.id.clone(), container.pid);
        let limit = timeout::limit_ms(container.variable(docker::PATIENCE).map(str::as_bytes));
        let limit = limit.map(Duration::from_millis);
        loop {
            let Some(mut progress) = self.join(container) else {
                return Ok(());
            };
            tokio::select! {
                // What is done for it may end instead.
                _ = progress.wait_for(|now| now.tried.is_some()) => {}
                // Its program ends by itself, and starts again if that is wanted.
                words = is_left_without_interface(pid, limit, since) => {
                    return Err(Refusal::failed(words));
                }
            }
            let Progress { is_released, tried } = progress.borrow().clone();
            let words = match tried {
                Some(Ok(())) => return Ok(()),
                Some(Err(words)) => Some(words),
                None => None,
            };
            let now = self.shell.describe(&id).await;
            let now = now.ok().filter(|now| now.pid == pid);
            match (now, words) {
                (Some(_), Some(words)) => {
                    let job = self.jobs().remove(&id, pid);
                    drop(job);
                    if let Err(error) = self.shell.docker.kill(&id).await {
                        tracing::warn!(id, %error, "cannot stop a container that failed to join the network");
                    }
                    return Err(Refusal::failed(words));
                }
                // It was taken for another that ended.
                (Some(now), None) => container = now,
                // Its program ended, as programs do.
                (None, _) if is_released => return Ok(()),
                (None, words) => {
                    return Err(Refusal::failed(words.unwrap_or_else(|| ENDED.to_owned())));
                }
            }
        }
    }

    /// Waits for a container that is about to join; how that goes is told elsewhere.
    pub(super) async fn settled(&self, id: &str) {
        let progress = self.jobs().by_id.get(id).map(|job| job.progress.clone());
        if let Some(mut progress) = progress {
            // It may end instead.
            let _ = progress.wait_for(|now| now.tried.is_some()).await;
        }
    }

    /// Has a container join unless it has or does already; `None` if it does not wait for that.
    fn join(&self, container: Container) -> Option<watch::Receiver<Progress>> {
        let pid = container.pid.filter(|_| container.waits)?;
        let mut jobs = self.jobs();
        if let Some(job) = jobs.by_id.get(&container.id).filter(|job| job.pid == pid) {
            return Some(job.progress.clone());
        }
        let mut joined = jobs.joined.iter();
        if joined.any(|(id, before)| *id == container.id && *before == pid) {
            return None;
        }
        let (told, progress) = watch::channel(Progress::default());
        let id = container.id.clone();
        let joining = Arc::clone(&self.shell).join(container, pid, told);
        let job = Job {
            pid,
            progress: progress.clone(),
            _task: self.tasks.spawn("join a container", joining),
        };
        let before = jobs.by_id.insert(id, job);
        drop(jobs);
        drop(before);
        Some(progress)
    }
}

impl Shell {
    async fn describe(&self, reference: &str) -> Result<Container, DockerError> {
        let told = self.docker.describe(reference).await?;
        Container::parse(&told).map_err(|error| DockerError::Refused(error.to_string()))
    }

    /// Tries until it works, or the container has ended.
    async fn join(
        self: Arc<Self>,
        mut container: Container,
        pid: u32,
        told: watch::Sender<Progress>,
    ) {
        let mut pause = PAUSE_MIN;
        loop {
            let tried = self.try_to_join(&container, pid, &told).await;
            let is_done = tried.is_ok();
            if let Err(error) = &tried {
                let name = &container.name;
                tracing::warn!(name, "container did not join the network: {error}");
            }
            // It stays there for whoever asks before the container ends.
            told.send_modify(|now| now.tried = Some(tried));
            if is_done {
                return;
            }
            tokio::time::sleep(pause).await;
            pause = pause.mul_f32(1.5).min(PAUSE_MAX);
            match self.describe(&container.id).await {
                Ok(now) if now.pid == Some(pid) => container = now,
                Ok(_) | Err(DockerError::NoSuchContainer(_)) => return,
                Err(error) => tracing::debug!(%error, "container not looked at"),
            }
        }
    }

    /// Addresses first; then what the container's program may look for at once; then it is released.
    async fn try_to_join(
        &self,
        container: &Container,
        pid: u32,
        told: &watch::Sender<Progress>,
    ) -> Result<(), String> {
        let asked = match container.addresses(self.options.gives_unasked) {
            Ok(asked) => asked,
            Err(exclusion) => {
                let name = &container.name;
                tracing::info!(name, "Leaving container alone because {exclusion}");
                return Ok(());
            }
        };
        let asked = if asked.is_empty() {
            vec!["net:default".to_owned()]
        } else {
            asked
        };
        let mut cidrs = Vec::new();
        for item in &asked {
            let failed = |error: &dyn std::fmt::Display| format!("for \"{item}\": {error}");
            let wanted = Wanted::parse(item).map_err(|error| failed(&error))?;
            let reserved = async {
                let target = self.endpoints.locate(&container.id).await?;
                self.endpoints
                    .reserve(&target, vec![wanted], WaitPolicy::Forever)
                    .await
            };
            match reserved.await {
                Ok(reserved) => cidrs.extend(reserved.cidrs),
                Err(error) if has_ended(&error) => return Err(ENDED.to_owned()),
                Err(error) => return Err(failed(&error)),
            }
        }
        if self.options.rewrite_hosts {
            let addresses: Vec<Ipv4Addr> = cidrs.iter().map(|cidr| cidr.address()).collect();
            hosts_file::write(container.clone(), addresses).await;
        }
        let request = Request {
            multicast_route: self.options.multicast_route
                || task::aside(move || wants_route(pid)).await,
            register_hostname: self.options.names.is_some(),
            ..Request::new(
                cidrs.into_iter().map(Wanted::Exactly).collect(),
                WaitPolicy::Short,
            )
        };
        told.send_modify(|now| now.is_released = true);
        let added = async {
            let target = self.endpoints.locate(&container.id).await?;
            self.endpoints.add(&target, request).await
        };
        match added.await {
            Ok(added) => {
                for warning in added.warnings {
                    tracing::warn!(name = container.name, "{warning}");
                }
                Ok(())
            }
            // Released, a program may be done before we are.
            Err(error) if has_ended(&error) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// Ends when a container has had no interface since a time for so long that its program is about to give up: whoever
/// started it is to hear why from us. An interface that is there, and down, is one whose address is waited for.
async fn is_left_without_interface(
    pid: Option<u32>,
    limit: Option<Duration>,
    mut since: Instant,
) -> String {
    let (Some(pid), Some(limit)) = (pid, limit) else {
        return std::future::pending().await;
    };
    let limit = limit.mul_f32(0.9);
    while let Some(left) = limit.checked_sub(clock::now() - since) {
        // Of a process that has ended nothing is known.
        if lacks_interface(pid) != Some(true) {
            since = clock::now();
        }
        tokio::time::sleep(LOOK_PERIOD.min(left.max(LOOK_PERIOD_MIN))).await;
    }
    format!("no interface after {limit:.1?}: see 'weft log'")
}

/// Whether a process sees no interface of ours; `None` if it has ended.
fn lacks_interface(pid: u32) -> Option<bool> {
    let mut interfaces = String::new();
    let file = File::open(format!("/proc/{pid}/net/dev")).ok()?;
    let mut file = file.take(INTERFACES_BYTES_MAX);
    file.read_to_string(&mut interfaces).ok()?;
    let mut names = interfaces.lines().filter_map(|line| line.split_once(':'));
    Some(!names.any(|(name, _)| name.trim() == DEFAULT_INTERFACE))
}

/// Whether a container waits by a program that wants the route for multicast: it may have been started before this
/// daemon, which gives none.
fn wants_route(pid: u32) -> bool {
    let program = wait::program(Variant::Route);
    // With `--init` it is the child of the first.
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    let children = children.unwrap_or_default();
    let pids = std::iter::once(pid).chain(children.split(' ').filter_map(|pid| pid.parse().ok()));
    let mut pids = pids.take(PROCESSES_MAX);
    pids.any(|pid| {
        let mut own = Vec::new();
        let file = File::open(format!("/proc/{pid}/exe"));
        let read = file.and_then(|file| file.take(program.len() as u64 + 1).read_to_end(&mut own));
        read.is_ok() && own == program
    })
}

/// Whether a container did not join because it is not there any more.
fn has_ended(error: &EndpointError) -> bool {
    match error {
        // Taken back, because it ended.
        EndpointError::Address(AddressError::Cancelled) => true,
        EndpointError::Address(AddressError::Host(error)) => error.is_death(),
        EndpointError::Target(error) => matches!(
            error,
            TargetError::NotRunning(_) | TargetError::Runtime(RuntimeError::NotFound(_))
        ),
        EndpointError::Address(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn who_joined_and_ended_is_remembered_by_its_process() {
        let mut jobs = Jobs::default();
        for (id, pid, is_released) in [("quick", 7, true), ("late", 8, false)] {
            let tried = None;
            let (_, progress) = watch::channel(Progress { is_released, tried });
            let _task = Tasks::default().spawn("nothing", async {});
            let job = Job {
                pid,
                progress,
                _task,
            };
            jobs.by_id.insert(id.to_owned(), job);
        }
        assert!(jobs.remove("quick", Some(6)).is_none(), "another start");
        assert!(jobs.remove("quick", Some(7)).is_some());
        assert!(jobs.remove("late", None).is_some());
        assert_eq!(jobs.joined, [("quick".to_owned(), 7)]);
    }

    #[test]
    fn no_other_program_is_taken_for_the_one_that_wants_the_route() {
        assert!(!wants_route(std::process::id()));
        assert!(!wants_route(u32::MAX));
    }
}
