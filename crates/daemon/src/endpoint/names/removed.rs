//! The names that `dns-remove` has taken from running containers. They are stored, because the next daemon would
//! otherwise register a container's own names again.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use names::Hostname;
use parking_lot::Mutex;
use platform::store::Store;
use platform::task;
use serde::{Deserialize, Serialize};

/// The store key.
const RECORD: &str = "removed_names";

/// A name that an owner had for an address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct RemovedName {
    pub(super) owner: String,
    pub(super) address: Ipv4Addr,
    /// The name in lower case.
    name: String,
}

impl RemovedName {
    pub(super) fn new(owner: &str, address: Ipv4Addr, name: &Hostname) -> Self {
        Self {
            owner: owner.to_owned(),
            address,
            name: name.folded().to_owned(),
        }
    }
}

/// The removed names; cheap to clone.
#[derive(Clone)]
pub(super) struct RemovedNames {
    store: Arc<Store>,
    entries: Arc<Mutex<BTreeSet<RemovedName>>>,
}

impl RemovedNames {
    pub(super) fn load(store: Arc<Store>) -> Self {
        let stored = store
            .get(RECORD)
            .inspect_err(|error| tracing::warn!(%error, "cannot load the removed DNS names"));
        let entries = Arc::new(Mutex::new(stored.ok().flatten().unwrap_or_default()));
        Self { store, entries }
    }

    pub(super) fn contains(&self, owner: &str, address: Ipv4Addr, name: &str) -> bool {
        let entries = self.entries.lock();
        !entries.is_empty()
            && Hostname::parse(name)
                .is_ok_and(|name| entries.contains(&RemovedName::new(owner, address, &name)))
    }

    /// Records that these names were removed.
    pub(super) async fn add(&self, names: Vec<RemovedName>) {
        self.change(|entries| entries.extend(names)).await;
    }

    pub(super) async fn retain(&self, keep: impl FnMut(&RemovedName) -> bool) {
        self.change(|entries| entries.retain(keep)).await;
    }

    /// Applies a change that either adds or deletes entries, and stores its result.
    async fn change(&self, change: impl FnOnce(&mut BTreeSet<RemovedName>)) {
        let has_changed = {
            let mut entries = self.entries.lock();
            let count = entries.len();
            change(&mut entries);
            entries.len() != count
        };

        if has_changed {
            let this = self.clone();
            task::run_blocking(move || this.store.put_eventually(RECORD, &*this.entries.lock()))
                .await;
        }
    }
}
