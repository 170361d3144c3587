//! Decides which peers a daemon connects to when it starts.

use anyhow::bail;
use mesh::DirectPeer;

use crate::config::{HostOptions, MeshOptions};
use crate::driver::DIRECT_PEERS;
use crate::resolve;
use crate::restart::is_restart;
use crate::store::Store;

/// The peers to start with: given ones at a launch, remembered ones at a restart.
pub(super) async fn initial_peers(
    mesh: &MeshOptions,
    host: &HostOptions,
    store: &Store,
) -> anyhow::Result<Vec<DirectPeer>> {
    if mesh.resume && !mesh.peers.is_empty() {
        bail!("You must not specify an initial peer list in conjunction with --resume");
    }
    let resumes = mesh.resume || is_restart(&host.run_dir);
    let texts = if resumes {
        let remembered: Vec<String> = store.get(DIRECT_PEERS)?.unwrap_or_default();
        let list = remembered.join(" ");
        tracing::info!("Restart/resume detected - using persisted peer list: [{list}]");
        remembered
    } else {
        let list = mesh.peers.join(" ");
        tracing::info!("Launch detected - using supplied peer list: [{list}]");
        mesh.peers.clone()
    };
    let (mut peers, errors) = resolve::resolve_all(&texts).await;
    // A name that does not exist is a typing error if there is nobody else to ask. No resolver must keep a daemon down.
    let is_alone = texts.len() == 1 && !errors.iter().any(resolve::PeerError::is_passing);
    let is_fatal = |error: &&resolve::PeerError| is_alone || error.later().is_none();
    let fatal: Vec<String> = errors
        .iter()
        .filter(is_fatal)
        .map(ToString::to_string)
        .collect();
    if !resumes && !fatal.is_empty() {
        bail!("{}", fatal.join("\n"));
    }
    for error in errors {
        tracing::warn!(%error, "peer without an address, trying again");
        peers.extend(error.later());
    }
    Ok(peers)
}
