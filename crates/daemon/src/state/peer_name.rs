//! The peer name: reads its possible sources, and stores it with the state that belongs to it.
//!
//! [`linux::system::peer_name`] decides which source wins. State that came from another machine (a copied disk) is moved aside,
//! and is used again as soon as this peer takes its name.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use api::client::Endpoint;
use api::url::encode_form;
use linux::netlink::{LinkKind, Netlink};
use linux::netns::Netns;
use linux::network::bridge::existing_mac;
use linux::system::peer_name::{
    ChosenName, MachineIdentity, PeerNameSources, StoredName, node_fingerprint,
};
use platform::random;
use platform::store::{Lock, Store, StoreError};
use wire::PeerName;
use wire::ethernet::MacAddr;

use crate::base::config::Config;

/// Name of the record with the peer name.
pub(crate) const PEER_NAME: &str = "peer_name";
/// Name of the record with the fingerprint of the machine on which the peer name was used.
const MACHINE: &str = "machine";
/// Name of the record with the fingerprint of the Kubernetes Node on which the peer name was used.
const NODE: &str = "kubernetes_node";
/// The file in the state directory with the salt of the peer name. Two machines with the same identity, such as
/// cloned VMs, derive the same peer name, so [`renew`] gives one of them a random salt. The file outlasts a reset,
/// because the two identities are still equal afterwards, and the names would collide again.
pub(crate) const SALT_FILE: &str = "weft.name-salt";
/// The timeout for asking a running daemon for its name.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The peer name that this daemon has chosen, with the fingerprint of its machine.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OwnName {
    /// The peer name.
    pub(crate) name: PeerName,
    machine: Option<MacAddr>,
    node: Option<MacAddr>,
}

impl OwnName {
    /// Stores the name for later starts.
    pub(crate) fn remember(self, store: &Store) -> Result<(), StoreError> {
        let mut batch = store.batch();
        batch.put(PEER_NAME, &self.name.to_string());
        for (record, fingerprint) in [(MACHINE, self.machine), (NODE, self.node)] {
            if let Some(fingerprint) = fingerprint {
                batch.put(record, &fingerprint.to_string());
            }
        }
        store.commit(&batch)
    }
}

/// Returns the name that a daemon with this configuration would take. Changes nothing.
pub fn derive(config: &Config) -> anyhow::Result<PeerName> {
    // Only one process can open the state, so ask a running daemon for its name.
    let known = config
        .mesh
        .name
        .or_else(|| name_of_running_daemon(&config.host.run_dir));
    if let Some(name) = known {
        return Ok(name);
    }

    let store = match crate::state::reset::has_state(&config.host.state_dir) {
        true => Some(Store::open(&config.host.state_dir)?),
        false => None,
    };
    let sources = sources(config, store.as_ref())?;
    Ok(peer(sources.choose()?.name))
}

/// Returns whether this host is in no network yet: no daemon has started on its state, and none was imported from Weave Net.
/// A start that fails early leaves a state file without a name.
pub fn is_new_host(state_dir: &Path) -> bool {
    if !crate::state::reset::has_state(state_dir) {
        return true;
    }
    // The state cannot be read if a daemon has it open, or if it is damaged, which the start reports.
    let has_no_name = |store: Store| matches!(store.get::<String>(PEER_NAME), Ok(None));
    Lock::holder(state_dir).is_none() && Store::open(state_dir).is_ok_and(has_no_name)
}

/// Changes the name that this host derives from its machine's identity, because another machine derives the same.
pub fn renew(state_dir: &Path) -> anyhow::Result<()> {
    let salt: [u8; 6] = random::bytes()?;
    let write = || {
        let mut file = File::create(state_dir.join(SALT_FILE))?;
        file.write_all(&salt)?;
        file.sync_all()?;
        File::open(state_dir)?.sync_all()
    };
    write().with_context(|| format!("cannot write {SALT_FILE} in {}", state_dir.display()))
}

/// Returns the salt of the peer name, or zeros if there is none. A file that a crash left incomplete counts as none.
fn salt(state_dir: &Path) -> anyhow::Result<[u8; 6]> {
    let path = state_dir.join(SALT_FILE);
    match linux::system::file::read(&path, 6) {
        Ok(bytes) => Ok(bytes.try_into().unwrap_or_default()),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok([0; 6])
        }
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Returns the name of the daemon that runs on this host, if there is one.
fn name_of_running_daemon(run_dir: &Path) -> Option<PeerName> {
    let endpoint = Endpoint::Unix(run_dir.join(api::SOCKET_NAME));
    let query = encode_form([("format", "{{.Router.Name}}")]);
    let answer = endpoint.probe(&format!("/report?{query}"), QUERY_TIMEOUT);
    answer.ok()?.body.parse().ok()
}

/// Chooses the peer name and opens the state that belongs to it. The name is stored only once the start has succeeded.
pub(crate) fn take(config: &Config, store: Store) -> anyhow::Result<(OwnName, Store)> {
    let sources = sources(config, Some(&store))?;
    let host = &config.host;
    let ChosenName { name, is_copy } = sources.choose()?;
    refuse_weave_net_bridge(&host.bridge, name)?;
    let own = OwnName {
        name: peer(name),
        machine: sources.identity.fingerprint(),
        node: sources.node,
    };

    let stored_name = sources.stored.map(|remembered| peer(remembered.name));
    let has_saved_state =
        stored_name != Some(own.name) && Store::archive_path(&host.state_dir, own.name).exists();
    if !is_copy && !has_saved_state {
        return Ok((own, store));
    }

    let (store, aside) = store.exchange(stored_name, own.name)?;
    if is_copy && let (Some(was), Some(aside)) = (stored_name, aside) {
        tracing::error!(
            "the stored state belongs to another machine, peer {was}, so this host is now peer \
             {name}; to continue as the former peer, use 'launch --name {was}'; its state is \
             kept in {}",
            aside.display()
        );
    }
    if has_saved_state {
        tracing::warn!("using the state that was saved for peer {name}");
    }
    Ok((own, store))
}

fn sources(config: &Config, store: Option<&Store>) -> anyhow::Result<PeerNameSources> {
    let mesh = &config.mesh;
    let host = &config.host;
    let orchestration = config.orchestration.as_ref();
    let read = |record| -> Result<Option<MacAddr>, StoreError> {
        let text = store.map(|store| store.get::<String>(record)).transpose()?;
        let name = text.flatten().and_then(|text| text.parse().ok());
        Ok(name.map(|name: PeerName| MacAddr(name.to_bytes())))
    };

    let name = read(PEER_NAME)?;
    let machine = read(MACHINE)?;
    let node = read(NODE)?;
    Ok(PeerNameSources {
        configured: mesh.name.map(|name| MacAddr(name.to_bytes())),
        stored: name.map(|name| StoredName {
            name,
            machine,
            node,
        }),
        bridge: existing_mac(&host.bridge)?,
        identity: identity(&host.host_root)?,
        salt: salt(&host.state_dir)?,
        node: orchestration.and_then(|options| node_fingerprint(&options.node)),
        random: random::bytes()?,
    })
}

/// Returns the machine's identity, or an empty one in a separate network namespace. A daemon there counts as a host of
/// its own, and the machine's identity would give all such daemons the same name.
fn identity(host_root: &Path) -> anyhow::Result<MachineIdentity> {
    if is_first_namespace() {
        Ok(MachineIdentity::read(host_root)?)
    } else {
        Ok(MachineIdentity::default())
    }
}

/// Returns whether this is the initial network namespace. If that of PID 1 cannot be read, checks for a sysctl that
/// exists only in the initial namespace.
fn is_first_namespace() -> bool {
    match (Netns::current(), Netns::of_process(1)) {
        (Ok(own), Ok(first)) => own.identity() == first.identity(),
        _ => Path::new("/proc/sys/net/core/dev_weight").exists(),
    }
}

/// Fails if Weave Net set up the bridge under another peer name. The bridge's MAC address is set to our name, and the
/// peer would then continue under a name that does not own its containers' addresses.
fn refuse_weave_net_bridge(bridge: &str, name: MacAddr) -> anyhow::Result<()> {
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
