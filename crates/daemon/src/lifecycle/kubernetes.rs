//! How a daemon in a Kubernetes DaemonSet starts and ends (docs/internals/kubernetes.md).
//!
//! In a rolling update the new pod starts beside the old one, and asks its daemon to give way. That daemon ends as if it
//! were killed, so the kernel keeps forwarding and the peers keep their routes. Its process then stands by.

mod admission;
mod removal;

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail};
use api::client::{Endpoint, RequestError};
use ipam::Init;
use kube::ring::Size;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use super::handover::HandoverState;
use super::reset::has_state;
use crate::base::config::{Config, HostOptions, KubernetesOptions};
use crate::base::store::{Lock, Store, StoreError};
use crate::base::{clock, task};
use crate::runtime::kubernetes::{self, Client, GIVE_WAY_ROUTE, Kubernetes, PodState, Settings};
pub use removal::{CniFiles, Removal};

/// The variable that is set for a process that has given way.
pub const STANDBY_VARIABLE: &str = "WEFT_KUBE_STANDBY";
/// The variable that is set for a process that has seen the annotation [`kube::node::REMOVE`].
const REMOVAL_VARIABLE: &str = "WEFT_KUBE_ANNOTATED";
/// The file in the run directory that a pod locks while it stands by.
const STANDBY_FILE: &str = "weft.standby";
/// How long no daemon must have run before a process that stands by starts one.
const STANDBY_PATIENCE: Duration = Duration::from_secs(3);
/// The same for a pod that has given the node back, so that the previous pod comes first.
const FAILED_PATIENCE: Duration = Duration::from_secs(10);
const STANDBY_POLL_PERIOD: Duration = Duration::from_millis(250);
/// The interval between requests to give way.
const GIVE_WAY_PERIOD: Duration = Duration::from_millis(20);
/// How long the running daemon may take to list its peers.
const TARGETS_TIMEOUT: Duration = Duration::from_secs(3);

/// Waits until this process may run the node's daemon, and brings the stored state up to date with the cluster.
pub(super) async fn prepare(config: &mut Config) -> anyhow::Result<()> {
    // An invalid setting must not end the daemon that runs.
    if let Some(kubernetes) = Kubernetes::new(config)?.filter(|_| has_state(&config.host.state_dir))
    {
        kubernetes
            .settings
            .refuse_change(config.mesh.no_encryption)?;
    }
    let Some(options) = &config.kubernetes else {
        return Ok(());
    };
    let (_lock, follows_daemon) = if options.is_standby {
        (stand_by(&config.host).await?, false)
    } else {
        take_place(&config.host, &Settings::of(config)).await?
    };
    PodState::end_wait();
    let found = if follows_daemon {
        None
    } else {
        admission::consult(config, options, &Store::open(&config.host.state_dir)?).await?
    };
    PodState::end_wait();
    if let (Some(options), Some(ipam)) = (&mut config.kubernetes, &mut config.ipam) {
        options.is_unchecked = !follows_daemon && found.is_none();
        options.follows_daemon = follows_daemon;
        // Fixed peers may include hosts outside the cluster, which need this one's vote.
        if let Init::Consensus(size) = ipam.init
            && (options.follows_nodes || found.is_some_and(|it| it.has_ring))
        {
            options.founders = Some(size.map_or(Size::Nodes, Size::Given));
            ipam.init = Init::Observer;
        }
    }
    Ok(())
}

/// Loads the policy rules for these interfaces, if NetworkPolicies are to be enforced. No daemon may run. Blocks.
pub fn enforce_policies(
    options: &KubernetesOptions,
    run_dir: &Path,
    interfaces: BTreeMap<String, policy::Interface>,
) -> anyhow::Result<()> {
    let Some(settings) = options.policy.clone() else {
        return Ok(());
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let client = Client::new(options);
    let enforced = runtime.block_on(kubernetes::enforce_once(
        &client, settings, run_dir, interfaces,
    ));
    enforced.context("cannot take over the NetworkPolicies, so Weave Net's rules stay")
}

/// Returns the lock of the state, or `None` if a daemon has it.
async fn try_lock(state_dir: &Path) -> anyhow::Result<Option<Lock>> {
    let directory = state_dir.to_owned();
    match task::run_blocking(move || Lock::take(&directory)).await {
        Ok(lock) => Ok(Some(lock)),
        Err(StoreError::InUse { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn stand_by(host: &HostOptions) -> anyhow::Result<Lock> {
    tracing::info!("another pod runs this node's daemon; standing by in case it ends");
    let (patience, _announced) = if PodState::read() == PodState::Standby {
        let file = File::create(host.run_dir.join(STANDBY_FILE));
        // Without the lock, only a new pod whose daemon has restarted does not know of this one.
        (
            STANDBY_PATIENCE,
            file.ok().filter(|it| it.lock_shared().is_ok()),
        )
    } else {
        (FAILED_PATIENCE, None)
    };
    let mut last_seen = clock::now();
    loop {
        sleep(STANDBY_POLL_PERIOD).await;
        match try_lock(&host.state_dir).await? {
            Some(lock) if clock::now() >= last_seen + patience => return Ok(lock),
            Some(_) => {}
            None => last_seen = clock::now(),
        }
    }
}

/// Returns the lock, and whether a daemon gave way for it or stands by.
async fn take_place(host: &HostOptions, settings: &Settings) -> anyhow::Result<(Lock, bool)> {
    let targets = targets_of_daemon(host).await;
    if (targets.is_some() || has_standby(&host.run_dir))
        && let Some(why) = settings.refuse_takeover(targets.is_none_or(|it| !it.trim().is_empty()))
    {
        PodState::wait(why);
        loop {
            if !has_standby(&host.run_dir)
                && let Some(lock) = try_lock(&host.state_dir).await?
            {
                return Ok((lock, false));
            }
            sleep(STANDBY_POLL_PERIOD).await;
        }
    }
    ask_to_give_way(&host.state_dir, &host.run_dir).await
}

/// Ends the daemon of another pod. Returns the lock, and whether a daemon gave way for it or stands by.
async fn ask_to_give_way(state_dir: &Path, run_dir: &Path) -> anyhow::Result<(Lock, bool)> {
    let (mut was_asked, mut attempts) = (false, 0_u64);
    loop {
        let daemon = Endpoint::Unix(run_dir.join(api::SOCKET_NAME));
        match task::run_blocking(move || daemon.request("POST", GIVE_WAY_ROUTE, None, None)).await {
            Ok(response) if response.status == 404 => {
                bail!("a Weft daemon runs on this node outside Kubernetes: stop and disable it")
            }
            // The daemon may end before it has answered.
            Ok(_) | Err(RequestError::Io(_) | RequestError::Malformed(_)) => was_asked = true,
            Err(RequestError::Connect { .. }) => {}
        }
        if let Some(lock) = try_lock(state_dir).await? {
            return Ok((lock, was_asked || has_standby(run_dir)));
        }
        attempts += 1;
        if attempts == 10 {
            tracing::info!("waiting for the daemon of another pod to end");
        }
        sleep(GIVE_WAY_PERIOD).await;
    }
}

/// Returns the peers of the running daemon, one on each line, or `None` if no daemon answers.
async fn targets_of_daemon(host: &HostOptions) -> Option<String> {
    let daemon = Endpoint::Unix(host.run_dir.join(api::SOCKET_NAME));
    let targets =
        task::run_blocking(move || daemon.probe("/status/targets", TARGETS_TIMEOUT)).await;
    targets.ok().map(|it| it.body)
}

/// Returns whether a pod whose daemon was ready stands by.
fn has_standby(run_dir: &Path) -> bool {
    let file = File::open(run_dir.join(STANDBY_FILE));
    file.is_ok_and(|it| matches!(it.try_lock(), Err(TryLockError::WouldBlock)))
}

/// What a process does after its daemon has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Exit,
    StandBy,
    Remove,
}

/// Ends the daemon without stopping the kernel's forwarding.
pub(super) async fn end_for_restart(state: &HandoverState<'_>, next: Next) -> anyhow::Result<()> {
    tracing::info!("ending for a restart; the kernel keeps forwarding");
    let _paused = state.commands.pause().await;
    let _frozen = state.driver.freeze(true).await;
    state.store.close();
    crate::base::log::write_counts();
    match next {
        Next::Exit => std::process::exit(0),
        Next::Remove => return Err(restart(Some(REMOVAL_VARIABLE))),
        Next::StandBy => {}
    }
    // Kubernetes deletes an old pod that is not ready and continues the update, even if the new pod fails.
    if PodState::read() == PodState::Ready {
        PodState::Standby.write().context("standing by")?;
    }
    Err(restart(Some(STANDBY_VARIABLE)))
}

/// Runs this process's program again, with a variable that tells it why. Returns only if that fails.
fn restart(variable: Option<&str>) -> anyhow::Error {
    let mut words = std::env::args_os();
    let error = std::env::current_exe().map(|program| {
        Command::new(program)
            .arg0(words.next().unwrap_or_default())
            .args(words)
            .env_remove(STANDBY_VARIABLE)
            .env_remove(REMOVAL_VARIABLE)
            .envs(variable.map(|name| (name, "1")))
            .exec()
    });
    let (Ok(error) | Err(error)) = error;
    anyhow::Error::from(error).context("cannot run the weft binary again")
}

/// Waits for SIGTERM, which would not end the first process of a container by itself. Blocks.
pub fn wait_for_signal() -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        signal(SignalKind::terminate())?.recv().await;
        Ok(())
    })
}
