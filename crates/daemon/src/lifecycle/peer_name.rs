//! The name of this peer: reads what it can come from, and keeps it with the state that belongs to it.
//!
//! Which source wins is decided by [`linux::peer_name`]. State that came here from another machine (a
//! copied disk) is laid beside, and is this peer's again as soon as its name is taken.

use std::path::Path;
use std::time::Duration;

use anyhow::bail;
use api::client::{Endpoint, encode_form};
use linux::bridge::existing_mac;
use linux::netlink::{LinkKind, Netlink};
use linux::netns::Netns;
use linux::peer_name::{Choice, MachineIdentity, PeerNameSources, Remembered};
use wire::PeerName;
use wire::ethernet::MacAddr;

use crate::base::config::{Config, HostOptions, MeshOptions};
use crate::base::random;
use crate::base::store::{Store, StoreError};

/// Name of the record with the peer name.
pub(crate) const PEER_NAME: &str = "peer_name";
/// Name of the record with the mark of the machine it was used on.
const MACHINE: &str = "machine";
/// How long a running daemon may take to say its name.
const PATIENCE: Duration = Duration::from_secs(2);

/// Who this daemon is, once it is up.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OwnName {
    /// The name.
    pub(crate) name: PeerName,
    machine: Option<MacAddr>,
}

impl OwnName {
    /// Makes the name the one of later starts.
    pub(crate) fn remember(self, store: &Store) -> Result<(), StoreError> {
        let mut batch = store.batch();
        batch.put(PEER_NAME, &self.name.to_string());
        if let Some(machine) = self.machine {
            batch.put(MACHINE, &machine.to_string());
        }
        store.commit(&batch)
    }
}

/// The name a daemon of this configuration would take; changes nothing.
pub fn derive(config: &Config) -> anyhow::Result<PeerName> {
    // State is open in one process only, and who has it knows the name.
    let known = config
        .mesh
        .name
        .or_else(|| of_running(&config.host.run_dir));
    if let Some(name) = known {
        return Ok(name);
    }
    let store = match crate::lifecycle::reset::has_state(&config.host.state_dir) {
        true => Some(Store::open(&config.host.state_dir)?),
        false => None,
    };
    let sources = sources(&config.mesh, &config.host, store.as_ref())?;
    Ok(peer(sources.choose()?.name))
}

/// The name of the daemon that runs here, if one does.
fn of_running(run_dir: &Path) -> Option<PeerName> {
    let endpoint = Endpoint::Unix(run_dir.join(api::SOCKET_NAME));
    let query = encode_form([("format", "{{.Router.Name}}")]);
    let answer = endpoint.probe(&format!("/report?{query}"), PATIENCE);
    answer.ok()?.body.parse().ok()
}

/// Takes a name, with the state that belongs to it. The name is remembered when the start succeeded.
pub(crate) fn take(
    mesh: &MeshOptions,
    host: &HostOptions,
    store: Store,
) -> anyhow::Result<(OwnName, Store)> {
    let sources = sources(mesh, host, Some(&store))?;
    let Choice { name, is_copy } = sources.choose()?;
    refuse_bridge_of_original(&host.bridge, name)?;
    let own = OwnName {
        name: peer(name),
        machine: sources.identity.mark(),
    };
    let was = sources.remembered.map(|remembered| peer(remembered.name));
    let has_own = was != Some(own.name) && Store::beside(&host.state_dir, own.name).exists();
    if !is_copy && !has_own {
        return Ok((own, store));
    }
    let (store, aside) = store.exchange(was, own.name)?;
    if let (true, Some(was), Some(aside)) = (is_copy, was, aside) {
        tracing::error!(
            "the stored state belongs to another machine, peer {was}, so this host is now peer \
             {name}; to continue as the former peer, use 'launch --name {was}'; its state is \
             kept in {}",
            aside.display()
        );
    }
    if has_own {
        tracing::warn!("using the state that was saved for peer {name}");
    }
    Ok((own, store))
}

fn sources(
    mesh: &MeshOptions,
    host: &HostOptions,
    store: Option<&Store>,
) -> anyhow::Result<PeerNameSources> {
    let read = |record| -> Result<Option<MacAddr>, StoreError> {
        let text = store.map(|store| store.get::<String>(record)).transpose()?;
        let name = text.flatten().and_then(|text| text.parse().ok());
        Ok(name.map(|name: PeerName| MacAddr(name.to_bytes())))
    };
    let (name, machine) = (read(PEER_NAME)?, read(MACHINE)?);
    Ok(PeerNameSources {
        given: mesh.name.map(|name| MacAddr(name.to_bytes())),
        remembered: name.map(|name| Remembered { name, machine }),
        bridge: existing_mac(&host.bridge)?,
        identity: identity(&host.host_root)?,
        random: random::bytes()?,
    })
}

/// A daemon in a network namespace of its own is a host of its own: the machine's identity would give
/// all of them one name, so they have none.
fn identity(host_root: &Path) -> anyhow::Result<MachineIdentity> {
    if is_first_namespace() {
        Ok(MachineIdentity::read(host_root)?)
    } else {
        Ok(MachineIdentity::default())
    }
}

/// Whether our network namespace is the machine's first. Where the first process hides its own, a
/// setting tells that the kernel has there only.
fn is_first_namespace() -> bool {
    match (Netns::current(), Netns::of_process(1)) {
        (Ok(own), Ok(first)) => own.identity() == first.identity(),
        _ => Path::new("/proc/sys/net/core/dev_weight").exists(),
    }
}

/// A bridge gets our name as its address, but not one that an original set up: it would go on under
/// another name than its containers' addresses belong to.
fn refuse_bridge_of_original(bridge: &str, name: MacAddr) -> anyhow::Result<()> {
    let mut netlink = Netlink::open()?;
    let Some(bridge) = netlink.link(bridge)? else {
        return Ok(());
    };
    let port = netlink.link(plane::TAP_NAME)?;
    let has_port =
        port.is_some_and(|port| port.kind == LinkKind::Veth && port.master == Some(bridge.index));
    match bridge.mac {
        Some(theirs) if has_port && theirs != name => bail!(
            "bridge {} belongs to Weave Net peer {theirs}, but this peer is {name}: launch with \
             '--name {theirs}' to replace that peer, or remove its bridge with 'weft reset \
             --force'",
            bridge.name
        ),
        _ => Ok(()),
    }
}

fn peer(name: MacAddr) -> PeerName {
    PeerName::from_bytes(name.0)
}
