//! The stored record of an endpoint that a runtime added: what neither the kernel nor the allocator knows about it.

use std::net::Ipv4Addr;
use std::sync::Arc;

use api::v1::endpoint::{Pod, Route};
use host::{EndpointId, NamespaceId, TableEvent};
use linux::namespace_watch::WatchedNetns;
use serde::{Deserialize, Serialize};

use super::table::Table;
use crate::base::store::{Batch, Store};
use crate::base::task;

/// The key prefix of the records. The endpoint's id follows.
const ROWS: &str = "endpoint/";

/// What a runtime asked for, apart from addresses and names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) pod: Option<Pod>,
    /// The gateway of the routes that name none.
    pub(crate) gateway: Option<Gateway>,
    pub(crate) routes: Vec<Route>,
    /// The namespace whose end releases the addresses of an endpoint without an interface.
    pub(crate) namespace: Option<NamespaceRecord>,
}

impl Record {
    /// Returns the pod as the table has it.
    pub(super) fn pod(&self) -> Option<host::Pod> {
        self.pod.clone().map(|pod| host::Pod {
            namespace: pod.namespace,
            name: pod.name,
            uid: pod.uid,
        })
    }
}

/// The gateway of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Gateway {
    /// This host, at its exposed address in the endpoint's subnet.
    Host,
    Address(Ipv4Addr),
}

/// The stored form of a [`WatchedNetns`] namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NamespaceRecord {
    id: String,
    number: i32,
    path: String,
}

impl NamespaceRecord {
    pub(super) fn new(WatchedNetns { id, number, path }: WatchedNetns) -> Self {
        let id = id.to_string();
        Self { id, number, path }
    }

    pub(super) fn watched(self) -> Option<WatchedNetns> {
        let Self { id, number, path } = self;
        let id = NamespaceId::parse(&id)?;
        Some(WatchedNetns { id, number, path })
    }
}

/// Reads and writes the records; cheap to clone. The store may be busy with a commit, so every call waits on a thread.
#[derive(Clone)]
pub(super) struct Records {
    store: Arc<Store>,
    /// It has the pod of each record.
    table: Table,
}

impl Records {
    pub(super) const fn new(store: Arc<Store>, table: Table) -> Self {
        Self { store, table }
    }

    /// Enters the pods of all records in the table.
    pub(super) async fn load(&self) {
        for id in self.ids().await {
            self.publish(&id, self.get(&id).await.as_ref());
        }
    }

    fn publish(&self, id: &EndpointId, record: Option<&Record>) {
        let pod = record.and_then(Record::pod);
        self.table.apply(TableEvent::Pod(id.clone(), pod));
    }

    /// Returns an endpoint's record. An unreadable one counts as absent.
    pub(super) async fn get(&self, id: &EndpointId) -> Option<Record> {
        let (store, name) = (Arc::clone(&self.store), format!("{ROWS}{id}"));
        task::run_blocking(move || store.get(&name).ok()?).await
    }

    /// Lists the ids of the endpoints that have a record.
    pub(super) async fn ids(&self) -> Vec<EndpointId> {
        let store = Arc::clone(&self.store);
        let rows = task::run_blocking(move || store.rows(ROWS).unwrap_or_default()).await;
        let id = |(name, _): (String, _)| EndpointId::parse(&name[ROWS.len()..]);
        rows.into_iter().map(id).collect()
    }

    /// Has the allocator's next commit write a record, or remove it, so that a crash cannot separate it from the addresses.
    pub(super) async fn stage(&self, id: &EndpointId, record: Option<&Record>) {
        let (store, batch) = (Arc::clone(&self.store), self.batch(id, record));
        task::run_blocking(move || store.stage(&batch)).await;
        self.publish(id, record);
    }

    /// Writes a record, or removes it.
    pub(super) async fn save(&self, id: &EndpointId, record: Option<&Record>) {
        let (store, batch) = (Arc::clone(&self.store), self.batch(id, record));
        // The store logs a failure, and retries.
        let _ = task::run_blocking(move || store.commit_eventually(&batch)).await;
        self.publish(id, record);
    }

    fn batch(&self, id: &EndpointId, record: Option<&Record>) -> Batch {
        let (mut batch, name) = (self.store.batch(), format!("{ROWS}{id}"));
        match record.filter(|record| **record != Record::default()) {
            Some(record) => batch.put(&name, record),
            None => batch.remove(&name),
        }
        batch
    }
}
