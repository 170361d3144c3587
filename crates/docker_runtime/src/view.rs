//! What Weft knows of Docker Engine. Nothing else in this crate asks the Engine about containers and networks.
//!
//! An Engine that boots serves no requests until its containers run, and their starts wait for the drivers. The view
//! therefore stores one record for each network, and answers from it.

mod record;
mod starts;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use daemon::runtime::{OwnNames, RuntimeError};
use docker::container::{Container, Endpoint, InterfaceNames, ListEntry, NameSettings};
use docker::network::{Member, Network};
use docker::options::PluginOptions;
use docker_engine::client::{Docker, DockerError};
use parking_lot::Mutex;
use platform::store::{Store, StoreError};
use serde_json::Value;

pub(crate) use record::{BRIDGE_DEFAULTS, NamedPool, NetworkRecord, Rules, find_misplaced};
pub(crate) use starts::{Start, Starts};

/// The records of networks, by their ids.
pub(crate) type Records = BTreeMap<String, Arc<NetworkRecord>>;

/// The containers and networks of one Docker Engine.
pub(crate) struct EngineView {
    docker: Docker,
    pub(crate) names: NameSettings,
    /// The settings of Weft's drivers, if they are on.
    plugin: Option<PluginOptions>,
    networks: Mutex<Networks>,
    /// Present once the drivers run. Only they need records at boot.
    store: OnceLock<Arc<Store>>,
    /// Whether the reconciler has a subscription to the Engine's events.
    is_serving: AtomicBool,
}

#[derive(Default)]
struct Networks {
    records: Records,
    /// The networks that a driver has created, and that no list has shown yet.
    unlisted: BTreeSet<String>,
}

impl EngineView {
    pub(crate) fn new(docker: Docker, names: NameSettings, plugin: Option<PluginOptions>) -> Self {
        Self {
            docker,
            names,
            plugin,
            networks: Mutex::default(),
            store: OnceLock::new(),
            is_serving: AtomicBool::new(false),
        }
    }

    /// Reads the stored records, and stores all later changes.
    pub(crate) fn load(&self, store: &Arc<Store>) -> Result<(), StoreError> {
        self.networks.lock().records = record::load(store)?;
        self.store.get_or_init(|| Arc::clone(store));
        Ok(())
    }

    /// Returns the client, for commands and for what concerns neither containers nor networks.
    pub(crate) const fn engine(&self) -> &Docker {
        &self.docker
    }

    /// Returns whether the drivers are a managed plugin, which has no access to the Engine's API.
    pub(crate) fn is_without_engine(&self) -> bool {
        self.plugin.as_ref().is_some_and(|plugin| plugin.is_managed)
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.is_serving.load(Ordering::Relaxed)
    }

    pub(crate) fn set_serving(&self, is_serving: bool) {
        self.is_serving.store(is_serving, Ordering::Relaxed);
    }

    /// Looks up a container. This blocks while the container starts.
    pub(crate) async fn inspect(&self, container: &str) -> Result<Container, DockerError> {
        self.docker.inspect(container).await
    }

    /// Like [`inspect`](Self::inspect), with all fields.
    pub(crate) async fn inspect_fully(&self, container: &str) -> Result<Value, DockerError> {
        Ok(serde_json::from_slice(
            &self.docker.describe(container).await?,
        )?)
    }

    /// Returns the DNS names of a container's endpoint in a Docker network, or else of the interface that Weft attaches.
    pub(crate) fn own_names(&self, container: &Container, endpoint: Option<&Endpoint>) -> OwnNames {
        let suffix_of = |endpoint: &Endpoint| {
            let suffix = names::Network::suffix(self.recorded(&endpoint.network)?.shared_name()?);
            Some(format!("{suffix}.{}", self.names.domain))
        };
        let InterfaceNames {
            hostnames,
            withheld,
        } = container.own_names(endpoint, &self.names, suffix_of);
        OwnNames {
            hostnames,
            withheld,
            is_stopping: false,
            is_suspended: container.is_suspended(),
        }
    }

    /// Returns the ids of the running containers.
    pub(crate) async fn running(&self) -> Result<BTreeSet<String>, DockerError> {
        self.docker.running().await
    }

    /// Lists all containers, including stopped ones.
    pub(crate) async fn containers(&self) -> Result<Vec<ListEntry>, DockerError> {
        self.docker.all_containers().await
    }

    /// Returns the running containers of a network.
    pub(crate) async fn members(&self, network: &str) -> Result<Vec<Member>, DockerError> {
        let members = self.describe_network(network).await?.containers;
        Ok(members
            .into_iter()
            .flat_map(BTreeMap::into_values)
            .collect())
    }

    /// Returns the record of the network with this id, without asking the Engine.
    pub(crate) fn recorded(&self, id: &str) -> Option<Arc<NetworkRecord>> {
        self.networks.lock().records.get(id).cloned()
    }

    /// Returns the id and the record of a network that `is_meant` accepts, without asking the Engine.
    pub(crate) fn find_recorded(
        &self,
        is_meant: impl Fn(&str, &NetworkRecord) -> bool,
    ) -> Option<(String, Arc<NetworkRecord>)> {
        let networks = self.networks.lock();
        let found = networks
            .records
            .iter()
            .find(|(id, record)| is_meant(id, record));
        found.map(|(id, record)| (id.clone(), Arc::clone(record)))
    }

    /// Returns all records.
    pub(crate) fn records(&self) -> Records {
        self.networks.lock().records.clone()
    }

    /// Returns the record of a network for a driver's call. It may lack what only the Engine's API tells, such as the name.
    pub(crate) async fn network_for_driver(
        &self,
        id: &str,
    ) -> Result<Arc<NetworkRecord>, DockerError> {
        match self.recorded(id) {
            Some(record) => Ok(record),
            None if self.is_without_engine() => Ok(Arc::default()),
            None => self.network(id).await,
        }
    }

    /// Returns the whole record of a network. The Engine is asked once for an id, and each time for a name.
    pub(crate) async fn network(&self, reference: &str) -> Result<Arc<NetworkRecord>, DockerError> {
        match self.recorded(reference) {
            Some(record) if record.is_described() => Ok(record),
            Some(_) | None => Ok(self.note(&self.docker.network(reference).await?)),
        }
    }

    /// Asks the Engine for a network with its members.
    pub(crate) async fn describe_network(&self, reference: &str) -> Result<Network, DockerError> {
        let network = self.docker.network(reference).await?;
        self.note(&network);
        Ok(network)
    }

    /// Records one network. A named network gets its pool only from a list, because it must then be joined.
    fn note(&self, network: &Network) -> Arc<NetworkRecord> {
        let mut networks = self.networks.lock();
        let former = networks.records.get(&network.id);
        let record = Arc::new(NetworkRecord {
            pool: former.and_then(|former| former.pool.clone()),
            ..NetworkRecord::of(network, self.plugin.as_ref(), former)
        });
        self.apply(
            &mut networks,
            [(network.id.clone(), Some(Arc::clone(&record)))],
        );
        record
    }

    /// Asks the Engine for its networks, and records nothing.
    pub(crate) async fn networks(&self) -> Result<Vec<Network>, DockerError> {
        self.docker.networks().await
    }

    /// Makes the records equal to a list of all networks, and returns the former ones. An older list must not follow a newer one.
    pub(crate) fn note_list(&self, list: &[Network]) -> Records {
        let mut networks = self.networks.lock();
        let before = networks.records.clone();

        let mut changes = BTreeMap::from_iter(before.keys().map(|id| (id.clone(), None)));
        changes.retain(|id, _| !networks.unlisted.contains(id));
        for network in list {
            let record = NetworkRecord::of(network, self.plugin.as_ref(), before.get(&network.id));
            changes.insert(network.id.clone(), Some(Arc::new(record)));
            networks.unlisted.remove(&network.id);
        }
        self.apply(&mut networks, changes);
        before
    }

    /// Records a network that a driver is creating. The Engine does not list it yet.
    pub(crate) fn note_created(&self, id: &str, record: NetworkRecord) {
        let mut networks = self.networks.lock();
        networks.unlisted.insert(id.to_owned());
        self.apply(&mut networks, [(id.to_owned(), Some(Arc::new(record)))]);
    }

    /// Forgets a network that has been removed.
    pub(crate) fn note_removed(&self, id: &str) {
        let mut networks = self.networks.lock();
        networks.unlisted.remove(id);
        self.apply(&mut networks, [(id.to_owned(), None)]);
    }

    /// Sets or removes records, and stores those that have changed.
    fn apply(
        &self,
        networks: &mut Networks,
        changes: impl IntoIterator<Item = (String, Option<Arc<NetworkRecord>>)>,
    ) {
        let mut changes = Vec::from_iter(changes);
        changes.retain(|(id, record)| networks.records.get(id) != record.as_ref());
        if let Some(store) = self.store.get().filter(|_| !changes.is_empty()) {
            record::save(store, &changes);
        }

        for (id, record) in changes {
            match record {
                Some(record) => networks.records.insert(id, record),
                None => networks.records.remove(&id),
            };
        }
    }
}

/// Converts an error of the Engine's client for the endpoint service.
pub(crate) fn runtime_error(error: DockerError) -> RuntimeError {
    let text = error.to_string();
    match error {
        DockerError::NoSuchContainer(_)
        | DockerError::NoSuchNetwork(_)
        | DockerError::NoSuchImage(_) => RuntimeError::NotFound(text),
        DockerError::Unreachable { .. } => RuntimeError::Unreachable(text),
        DockerError::Address(_) | DockerError::Refused(_) | DockerError::TooOld(_) => {
            RuntimeError::Failed(text)
        }
    }
}
