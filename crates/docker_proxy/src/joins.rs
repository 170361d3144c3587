//! Attachment of containers that wait for their network: once per start, triggered by an Engine event or a start
//! request, whichever comes first. Events cover every start; a start request through the proxy waits for the result.

use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use daemon::runtime::{Daemon, Endpoints, Request, Wanted};
use docker::container::Container;
use docker::options::ProxyOptions;
use host::DEFAULT_INTERFACE;
use ipam::WaitPolicy;
use parking_lot::Mutex;
use platform::clock;
use platform::task::{self, Task, Tasks};
use tokio::sync::watch;
use wait::timeout;

use crate::refusal::Refusal;
use crate::scopes::Scopes;
use docker_engine::client::{Docker, DockerError};
use docker_engine::{hosts_file, process};

/// The initial and maximum backoff before a failed attachment is retried.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The interval between checks whether a waiting container has its interface.
const CHECK_PERIOD: Duration = Duration::from_millis(250);
/// The lower limit of that interval, which shrinks as the timeout approaches.
const CHECK_PERIOD_MIN: Duration = Duration::from_millis(10);

/// The number of exited containers that are remembered.
const JOINED_KEPT: usize = 512;
/// The error for a container that exited, or gave up waiting, before it was attached.
const ENDED: &str = "the container exited before it joined the network: see the container's log";

/// The progress of a container's attachment.
#[derive(Clone, Default)]
struct Progress {
    /// Whether the container's own command may be running by now.
    may_have_run: bool,
    /// The result of the last attempt; `None` until the first has finished.
    tried: Option<Result<(), String>>,
}

/// Tracks the containers that are attached or being attached; cheap to clone.
#[derive(Clone)]
pub(crate) struct Joins {
    jobs: Arc<Mutex<Jobs>>,
    attacher: Arc<Attacher>,
    tasks: Tasks,
}

#[derive(Default)]
struct Jobs {
    by_id: BTreeMap<String, Job>,
    /// The ids and PIDs of attached containers that exited recently. Their start request may be handled only now.
    joined: VecDeque<(String, u32)>,
}

impl Jobs {
    /// Removes a container's job. With `pid`, it does so only if the job is for that process.
    fn remove(&mut self, id: &str, pid: Option<u32>) -> Option<Job> {
        let is_match = |job: &Job| pid.is_none_or(|pid| job.pid == pid);
        if !self.by_id.get(id).is_some_and(is_match) {
            return None;
        }
        let job = self.by_id.remove(id)?;
        if job.progress.borrow().may_have_run {
            self.joined.push_back((id.to_owned(), job.pid));
            if self.joined.len() > JOINED_KEPT {
                self.joined.pop_front();
            }
        }
        Some(job)
    }
}

/// The attachment job of one container, from a start to its exit.
struct Job {
    pid: u32,
    progress: watch::Receiver<Progress>,
    _task: Task,
}

/// The services and options that attaching uses.
struct Attacher {
    endpoints: Endpoints,
    docker: Docker,
    options: Arc<ProxyOptions>,
    scopes: Arc<Scopes>,
}

impl Joins {
    pub(crate) fn new(
        daemon: &Daemon,
        docker: Docker,
        options: Arc<ProxyOptions>,
        scopes: &Arc<Scopes>,
    ) -> Self {
        let attacher = Attacher {
            endpoints: daemon.endpoints.clone(),
            docker,
            options,
            scopes: Arc::clone(scopes),
        };
        Self {
            jobs: Arc::default(),
            attacher: Arc::new(attacher),
            tasks: daemon.tasks.clone(),
        }
    }

    /// Attaches a running container if it waits for the network. A container whose own command already runs is left as
    /// it is, because the operator may have detached it or changed its addresses.
    pub(crate) async fn reconcile(&self, container: &Container, has_started: bool) {
        let Some(pid) = container.pid.filter(|_| container.waits) else {
            return;
        };
        if has_started
            || task::run_blocking(move || process::is_waiting(pid)).await
            || self
                .attacher
                .endpoints
                .has_placeholder(&container.id, pid)
                .await
        {
            self.join(container.clone());
        }
    }

    /// Cancels the job of a container that has exited.
    pub(crate) fn forget(&self, id: &str) {
        let job = self.jobs.lock().remove(id, None);
        // The job is dropped outside the lock.
        drop(job);
    }

    /// Waits until a started container is attached, if it is to be. If attaching fails, kills the container and returns
    /// the error for the client that started it.
    pub(crate) async fn joined(&self, reference: &str) -> Result<(), Refusal> {
        let since = clock::now();
        let mut container = match self.attacher.docker.inspect(reference).await {
            Ok(container) => container,
            // The container has already been removed.
            Err(DockerError::NoSuchContainer(_)) => return Ok(()),
            Err(error) => return Err(Refusal::failed(error)),
        };
        let id = container.id.clone();
        let pid = container.pid;
        let limit = timeout::limit_ms(container.variable(docker::PATIENCE).map(str::as_bytes));
        let limit = limit.map(Duration::from_millis);

        loop {
            let Some(mut progress) = self.join(container) else {
                return Ok(());
            };

            let mut mismatch = None;
            tokio::select! {
                message = self.attacher.passphrase_mismatch(limit) => mismatch = Some(message),
                // This also returns if the job is cancelled.
                _ = progress.wait_for(|progress| progress.tried.is_some()) => {}
                // The wait program exits by itself, and the container's restart policy then applies.
                message = is_left_without_interface(pid, limit, since) => {
                    return Err(Refusal::failed(message));
                }
            }

            let Progress {
                may_have_run,
                tried,
            } = progress.borrow().clone();
            let failure = match tried {
                Some(Ok(())) => return Ok(()),
                Some(Err(failure)) => Some(failure),
                None => mismatch,
            };

            let current = self.attacher.docker.inspect(&id).await;
            let current = current.ok().filter(|current| current.pid == pid);
            match (current, failure) {
                (Some(_), Some(failure)) => {
                    let job = self.jobs.lock().remove(&id, pid);
                    drop(job);
                    if let Err(error) = self.attacher.docker.kill(&id).await {
                        tracing::warn!(id, %error, "cannot stop a container that failed to join the network");
                    }
                    return Err(Refusal::failed(failure));
                }
                // The exit event of the container's previous run arrived late and cancelled this job, so retry.
                (Some(current), None) => container = current,
                // The container's own command ran and exited.
                (None, _) if may_have_run => return Ok(()),
                (None, failure) => {
                    return Err(Refusal::failed(failure.unwrap_or_else(|| ENDED.to_owned())));
                }
            }
        }
    }

    /// Waits for a pending attachment of a container. Its result is reported elsewhere.
    pub(crate) async fn wait_for_attempt(&self, id: &str) {
        let progress = self
            .jobs
            .lock()
            .by_id
            .get(id)
            .map(|job| job.progress.clone());
        if let Some(mut progress) = progress {
            // The job may be cancelled instead.
            let _ = progress.wait_for(|progress| progress.tried.is_some()).await;
        }
    }

    /// Starts attaching a container, unless it already has a job. Returns `None` if it does not wait for the network.
    fn join(&self, container: Container) -> Option<watch::Receiver<Progress>> {
        let pid = container.pid.filter(|_| container.waits)?;
        let mut jobs = self.jobs.lock();
        if let Some(job) = jobs.by_id.get(&container.id).filter(|job| job.pid == pid) {
            return Some(job.progress.clone());
        }
        let mut joined = jobs.joined.iter();
        if joined.any(|(id, joined_pid)| *id == container.id && *joined_pid == pid) {
            return None;
        }

        let (reporter, progress) = watch::channel(Progress::default());
        let id = container.id.clone();
        let joining = Arc::clone(&self.attacher).join(container, pid, reporter);
        let job = Job {
            pid,
            progress: progress.clone(),
            _task: self.tasks.spawn("join a container", joining),
        };
        let replaced = jobs.by_id.insert(id, job);
        // The replaced job is dropped outside the lock.
        drop(jobs);
        drop(replaced);
        Some(progress)
    }
}

impl Attacher {
    /// Completes with an error message if, after half of `limit`, IPAM has no addresses because peers have different
    /// passphrases. Otherwise it never completes: a peer that is merely absent may still connect, so containers keep
    /// waiting for it.
    async fn passphrase_mismatch(&self, limit: Option<Duration>) -> String {
        if let Some(limit) = limit {
            tokio::time::sleep(limit / 2).await;
            if let Some(message) = self.endpoints.passphrase_mismatch().await {
                return message;
            }
        }
        std::future::pending().await
    }

    /// Retries the attachment until it succeeds or the container exits.
    async fn join(
        self: Arc<Self>,
        mut container: Container,
        pid: u32,
        reporter: watch::Sender<Progress>,
    ) {
        let mut pause = PAUSE_MIN;
        loop {
            let tried = self.try_to_join(&container, pid, &reporter).await;
            let is_done = tried.is_ok();
            if let Err(error) = &tried {
                let name = &container.name;
                tracing::warn!(name, "container did not join the network: {error}");
            }
            // The result stays available until the container exits.
            reporter.send_modify(|progress| progress.tried = Some(tried));
            if is_done {
                return;
            }

            tokio::time::sleep(pause).await;
            pause = pause.mul_f32(1.5).min(PAUSE_MAX);
            match self.docker.inspect(&container.id).await {
                Ok(current) if current.pid == Some(pid) => container = current,
                Ok(_) | Err(DockerError::NoSuchContainer(_)) => return,
                Err(error) => tracing::debug!(%error, "container not looked at"),
            }
        }
    }

    /// Prepares what the container's command may use at once: its project in DNS, or else its hosts file.
    async fn prepare_names(
        &self,
        container: &Container,
        addresses: Vec<Ipv4Addr>,
    ) -> Result<(), String> {
        if container.is_split_by_proxy() {
            return self
                .scopes
                .enter_project(container)
                .await
                .map_err(|error| error.to_string());
        }
        // A failure must not keep the container waiting.
        if self.options.rewrite_hosts
            && let Err(error) = hosts_file::write(container.clone(), addresses).await
        {
            tracing::warn!(name = container.name, "{error}");
        }
        Ok(())
    }

    /// Reserves addresses, prepares the names, and then adds the interface, which lets the wait program start the
    /// container's own command.
    async fn try_to_join(
        &self,
        container: &Container,
        pid: u32,
        reporter: &watch::Sender<Progress>,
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
            let wanted = Wanted::parse(item, self.endpoints.families().configured.prefix())
                .map_err(|error| failed(&error))?;
            let reserved = async {
                let target = self.endpoints.locate(&container.id).await?;
                self.endpoints
                    .reserve(&target, vec![wanted], WaitPolicy::Forever)
                    .await
            };
            match reserved.await {
                // The container may request the same address twice, in its IPv4 and its IPv6 form.
                Ok(reserved) if reserved.cidrs.iter().all(|cidr| cidrs.contains(cidr)) => {}
                Ok(reserved) => cidrs.extend(reserved.cidrs),
                Err(error) if error.has_ended() => return Err(ENDED.to_owned()),
                Err(error) if error.is_about_addresses() => return Err(failed(&error)),
                Err(error) => return Err(error.to_string()),
            }
        }

        let addresses = cidrs.iter().map(|cidr| cidr.address()).collect();
        self.prepare_names(container, addresses).await?;

        let wanted = cidrs.into_iter().map(Wanted::Exactly).collect();
        let mut request = Request::new(wanted, WaitPolicy::Short);
        request.multicast_route = self.options.multicast_route
            || task::run_blocking(move || process::wants_route(pid)).await;
        request.register_hostname = self.options.names.is_some();

        let added = async {
            let target = self.endpoints.locate(&container.id).await?;
            reporter.send_modify(|progress| progress.may_have_run = true);
            self.endpoints.add(&target, request).await
        };
        match added.await {
            Ok(added) => {
                for warning in added.warnings {
                    tracing::warn!(name = container.name, "{warning}");
                }
                Ok(())
            }
            // The container's command starts as soon as it has the interface, and may exit before the attachment is
            // complete.
            Err(error) if error.has_ended() => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// Returns an error message when a container has had no interface for so long that its wait program is about to give
/// up, so that the client learns the reason from the proxy. An interface that is down counts as present: it is waiting
/// for its address.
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
        // Nothing is known about a process that has exited.
        if !process::lacks_interface(pid, DEFAULT_INTERFACE) {
            since = clock::now();
        }
        tokio::time::sleep(CHECK_PERIOD.min(left.max(CHECK_PERIOD_MIN))).await;
    }
    format!("no interface after {limit:.1?}: see 'weft log'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_finished_attach_job_is_remembered_by_container_and_pid() {
        let mut jobs = Jobs::default();
        for (id, pid, may_have_run) in [("quick", 7, true), ("late", 8, false)] {
            let tried = None;
            let (_, progress) = watch::channel(Progress {
                may_have_run,
                tried,
            });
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
}
