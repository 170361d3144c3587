//! How a daemon in a Kubernetes DaemonSet starts and ends (docs/internals/kubernetes.md).
//!
//! In a rolling update the new pod starts beside the old one, and asks its daemon to give way. That daemon ends as if it
//! were killed, so the kernel keeps forwarding and the peers keep their routes. Its process then stands by.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use api::client::{Endpoint, RequestError};
use kube::node::{self, Object};
use kube::registry::{self, Member, Registry};
use kube::request::{Backoff, Failure, optional};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout_at};
use wire::PeerName;

use super::handover::HandoverState;
use super::peer_name::PEER_NAME;
use super::reset::has_state;
use crate::base::config::{Config, HostOptions, KubernetesOptions};
use crate::base::store::{Lock, Store, StoreError};
use crate::base::{clock, task};
use crate::cluster::driver::DIRECT_PEERS;
use crate::host::EXPOSED;
use crate::runtime::kubernetes::{
    self, Client, GIVE_WAY_ROUTE, Kubernetes, NODE_UID, READY_FILE, STANDBY, random,
};

/// The variable that is set for a process that has given way.
pub const STANDBY_VARIABLE: &str = "WEFT_KUBE_STANDBY";
/// How long no daemon must have run before a process that stands by starts one.
const STANDBY_PATIENCE: Duration = Duration::from_secs(3);
const STANDBY_POLL_PERIOD: Duration = Duration::from_millis(250);
/// The interval between requests to give way.
const GIVE_WAY_PERIOD: Duration = Duration::from_millis(20);
/// How long a start waits for the API server: while pods need the daemon, and after a boot, when kube-proxy starts too.
const PATIENCE_WITH_PODS: Duration = Duration::from_secs(1);
const PATIENCE_AFTER_BOOT: Duration = Duration::from_secs(20);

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
        take_place(&config.host).await?
    };
    if follows_daemon {
        return Ok(());
    }
    let is_checked =
        check_with_cluster(config, options, &Store::open(&config.host.state_dir)?).await?;
    if let Some(options) = &mut config.kubernetes {
        options.is_unchecked = !is_checked;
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
async fn try_lock(host: &HostOptions) -> anyhow::Result<Option<Lock>> {
    let directory = host.state_dir.clone();
    match task::aside(move || Lock::take(&directory)).await {
        Ok(lock) => Ok(Some(lock)),
        Err(StoreError::InUse { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn stand_by(host: &HostOptions) -> anyhow::Result<Lock> {
    tracing::info!("another pod runs this node's daemon; standing by in case it ends");
    let mut last_seen = clock::now();
    loop {
        sleep(STANDBY_POLL_PERIOD).await;
        match try_lock(host).await? {
            Some(lock) if clock::now() >= last_seen + STANDBY_PATIENCE => return Ok(lock),
            Some(_) => {}
            None => last_seen = clock::now(),
        }
    }
}

/// Returns the lock, and whether a daemon gave way for it.
async fn take_place(host: &HostOptions) -> anyhow::Result<(Lock, bool)> {
    let (mut was_asked, mut attempts) = (false, 0_u64);
    loop {
        let daemon = Endpoint::Unix(host.run_dir.join(api::SOCKET_NAME));
        match task::aside(move || daemon.request("POST", GIVE_WAY_ROUTE, None, None)).await {
            Ok(response) if response.status == 404 => {
                bail!("a Weft daemon runs on this node outside Kubernetes: stop and disable it")
            }
            // The daemon may end before it has answered.
            Ok(_) | Err(RequestError::Io(_) | RequestError::Malformed(_)) => was_asked = true,
            Err(RequestError::Connect { .. }) => {}
        }
        if let Some(lock) = try_lock(host).await? {
            return Ok((lock, was_asked));
        }
        attempts += 1;
        if attempts == 10 {
            tracing::info!("waiting for the daemon of another pod to end");
        }
        sleep(GIVE_WAY_PERIOD).await;
    }
}

/// Asks the API server until it answers, or until the daemon can do without. Returns whether it answered.
async fn check_with_cluster(
    config: &Config,
    options: &KubernetesOptions,
    store: &Store,
) -> anyhow::Result<bool> {
    let knows_peers = !options.follows_nodes || store.get::<Vec<String>>(DIRECT_PEERS)?.is_some();
    let has_bridge = linux::bridge::existing_mac(&config.host.bridge)?.is_some();
    let patience = if has_bridge {
        PATIENCE_WITH_PODS
    } else {
        PATIENCE_AFTER_BOOT
    };
    let mut deadline = knows_peers.then(|| clock::now() + patience);
    let mut backoff = Backoff::default();
    loop {
        let (why, pause) = match until(deadline, check(config, options, store))
            .await
            .transpose()
        {
            Ok(Some(true)) => return Ok(true),
            Ok(Some(false)) => {
                deadline = None;
                let why = format!(
                    "there is no Node {:?}; HOSTNAME must be this node's name",
                    options.node
                );
                (why, backoff.next(None, random()))
            }
            Ok(None) => break,
            Err(error) => {
                let failure = error.downcast::<Failure>()?;
                let mut why = failure.to_string();
                if matches!(failure, Failure::Transport(_)) {
                    why = format!("{why}; {}", report::health::Kind::KubernetesApi.remedy());
                }
                (why, backoff.next(Some(&failure), random()))
            }
        };
        tracing::warn!("waiting for Kubernetes: {why}");
        if until(deadline, sleep(pause)).await.is_none() {
            break;
        }
    }
    tracing::warn!(
        "Kubernetes cannot be consulted, so the daemon starts with the peers that it remembers"
    );
    Ok(false)
}

async fn until<T>(deadline: Option<Instant>, work: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline.into(), work).await.ok(),
        None => Some(work.await),
    }
}

/// Discards the ring if this peer was removed, and stores the peers if there is no ring. Returns whether the Node exists.
async fn check(
    config: &Config,
    options: &KubernetesOptions,
    store: &Store,
) -> anyhow::Result<bool> {
    let client = Client::new(options);
    // `kube::reclaim` relies on the order of these two requests.
    let Some(own) = optional::<Object>(client.call(&node::get(&options.node)).await)? else {
        return Ok(false);
    };
    let registry = Registry::parse(client.call(&registry::get()).await);
    let name = store
        .get::<String>(PEER_NAME)?
        .and_then(|name| name.parse::<PeerName>().ok());
    let is_same_node = store.get(NODE_UID)? == Some(own.node().uid);
    let is_removed = match name {
        Some(peer) => registry?.has_removed(
            &Member {
                peer,
                node: options.node.clone(),
            },
            is_same_node,
        ),
        None => false,
    };
    if options.follows_nodes && (is_removed || store.rows(ipam::rows::PREFIX)?.is_empty()) {
        let nodes = kubernetes::list::<Object>(&client).await?;
        store.put(
            DIRECT_PEERS,
            &kubernetes::targets(&nodes, &options.node, config.mesh.port),
        )?;
    }
    if is_removed {
        tracing::warn!(
            "Peer not in list; removing persisted data: this node was deleted, and its addresses were reclaimed"
        );
        forget_addresses(&config.host.bridge, store)?;
    }
    Ok(true)
}

fn forget_addresses(bridge: &str, store: &Store) -> anyhow::Result<()> {
    if linux::bridge::existing_mac(bridge)?.is_some() {
        for cidr in linux::expose::exposed_addresses(bridge)? {
            linux::expose::hide(bridge, cidr)?;
        }
    }
    let mut batch = store.batch();
    batch.remove(EXPOSED);
    for (name, _) in store.rows(ipam::rows::PREFIX)? {
        batch.remove(&name);
    }
    Ok(store.commit(&batch)?)
}

/// Ends the process without stopping the kernel's forwarding. With `stands_by`, it runs its program again.
pub(super) async fn end_for_restart(
    state: &HandoverState<'_>,
    stands_by: bool,
) -> anyhow::Result<()> {
    tracing::info!("ending for a restart; the kernel keeps forwarding");
    let _paused = state.commands.pause().await;
    let _frozen = state.driver.freeze(true).await;
    state.store.close();
    crate::base::log::write_counts();
    if !stands_by {
        std::process::exit(0);
    }
    // Kubernetes deletes an old pod that is not ready and continues the update, even if the new pod fails.
    if Path::new(READY_FILE).exists() {
        std::fs::write(READY_FILE, STANDBY).context("standing by")?;
    }
    let mut words = std::env::args_os();
    let error = Command::new(std::env::current_exe().context("locating the weft binary")?)
        .arg0(words.next().unwrap_or_default())
        .args(words)
        .env(STANDBY_VARIABLE, "1")
        .exec();
    Err(error).context("standing by")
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
