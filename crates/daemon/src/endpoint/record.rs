//! The stored record of an endpoint that a runtime added: what neither the kernel nor the allocator knows about it.

use std::net::Ipv4Addr;
use std::sync::Arc;

use api::v1::endpoint::{Pod, Route};
use host::NamespaceId;
use linux::namespace_watch::Watched;
use serde::{Deserialize, Serialize};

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

/// The gateway of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Gateway {
    /// This host, at its exposed address in the endpoint's subnet.
    Host,
    Address(Ipv4Addr),
}

/// The stored form of a [`Watched`] namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NamespaceRecord {
    id: String,
    number: i32,
    path: String,
}

impl NamespaceRecord {
    pub(super) fn new(Watched { id, number, path }: Watched) -> Self {
        let id = id.to_string();
        Self { id, number, path }
    }

    pub(super) fn watched(self) -> Option<Watched> {
        let Self { id, number, path } = self;
        let id = NamespaceId::parse(&id)?;
        Some(Watched { id, number, path })
    }
}

/// Reads and writes the records; cheap to clone. The store may be busy with a commit, so every call waits on a thread.
#[derive(Clone)]
pub(super) struct Records(pub(super) Arc<Store>);

impl Records {
    /// Returns an endpoint's record. An unreadable one counts as absent.
    pub(super) async fn get(&self, id: &str) -> Option<Record> {
        let (store, name) = (Arc::clone(&self.0), format!("{ROWS}{id}"));
        task::aside(move || store.get(&name).ok()?).await
    }

    /// Lists the ids of the endpoints that have a record.
    pub(super) async fn ids(&self) -> Vec<String> {
        let store = Arc::clone(&self.0);
        let rows = task::aside(move || store.rows(ROWS).unwrap_or_default()).await;
        let id = |(name, _): (String, _)| name[ROWS.len()..].to_owned();
        rows.into_iter().map(id).collect()
    }

    /// Has the allocator's next commit write a record, or remove it, so that a crash cannot separate it from the addresses.
    pub(super) async fn stage(&self, id: &str, record: Option<&Record>) {
        let (store, batch) = (Arc::clone(&self.0), self.batch(id, record));
        task::aside(move || store.stage(&batch)).await;
    }

    /// Writes a record, or removes it.
    pub(super) async fn save(&self, id: &str, record: Option<&Record>) {
        let (store, batch) = (Arc::clone(&self.0), self.batch(id, record));
        // The store logs a failure, and retries.
        let _ = task::aside(move || store.commit_eventually(&batch)).await;
    }

    fn batch(&self, id: &str, record: Option<&Record>) -> Batch {
        let (mut batch, name) = (self.0.batch(), format!("{ROWS}{id}"));
        match record.filter(|record| **record != Record::default()) {
            Some(record) => batch.put(&name, record),
            None => batch.remove(&name),
        }
        batch
    }
}
