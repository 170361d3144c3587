//! The stream of changes: which endpoint gained or lost which addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::broadcast;

/// How many changes a subscriber may fall behind before it is told that it missed some.
const BACKLOG: usize = 1024;

/// A change of one endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Change {
    /// The text form of its `EndpointId`.
    pub(crate) id: String,
    pub(crate) added: Vec<Ipv4Addr>,
    pub(crate) removed: Vec<Ipv4Addr>,
}

/// Publishes changes, and drops reports that change nothing; cheap to clone.
#[derive(Clone)]
pub(super) struct Changes {
    known: Arc<Mutex<BTreeMap<String, BTreeSet<Ipv4Addr>>>>,
    sender: broadcast::Sender<Change>,
}

impl Changes {
    pub(super) fn new() -> Self {
        Self {
            known: Arc::default(),
            sender: broadcast::Sender::new(BACKLOG),
        }
    }

    pub(super) fn subscribe(&self) -> broadcast::Receiver<Change> {
        self.sender.subscribe()
    }

    /// Returns the addresses that an endpoint has.
    pub(super) fn addresses(&self, id: &str) -> BTreeSet<Ipv4Addr> {
        self.lock().get(id).cloned().unwrap_or_default()
    }

    /// Records that an endpoint has these addresses.
    pub(super) fn add(&self, id: &str, addresses: &[Ipv4Addr]) {
        if addresses.is_empty() {
            return;
        }
        let mut known = self.lock();
        let own = known.entry(id.to_owned()).or_default();
        let added = addresses
            .iter()
            .copied()
            .filter(|address| own.insert(*address));
        self.publish(id, added.collect(), Vec::new());
    }

    /// Records that an endpoint has lost the addresses for which `is_lost` is true.
    pub(super) fn remove(&self, id: &str, is_lost: impl Fn(&Ipv4Addr) -> bool) {
        let mut known = self.lock();
        let Some(own) = known.get_mut(id) else {
            return;
        };
        let removed = own.extract_if(.., is_lost).collect();
        if own.is_empty() {
            known.remove(id);
        }
        self.publish(id, Vec::new(), removed);
    }

    /// The caller holds the lock, so that subscribers get the changes in order.
    fn publish(&self, id: &str, added: Vec<Ipv4Addr>, removed: Vec<Ipv4Addr>) {
        if !added.is_empty() || !removed.is_empty() {
            let id = id.to_owned();
            // There may be no subscriber.
            let _ = self.sender.send(Change { id, added, removed });
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, BTreeSet<Ipv4Addr>>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_real_changes_are_published() {
        let (changes, address) = (Changes::new(), Ipv4Addr::new(10, 32, 0, 1));
        let mut stream = changes.subscribe();
        changes.remove("never attached", |_| true);
        for _ in 0..2 {
            changes.add("web", &[address]);
        }
        for _ in 0..2 {
            changes.remove("web", |_| true);
        }
        let all = Vec::from_iter(std::iter::from_fn(|| stream.try_recv().ok()));
        let counts = Vec::from_iter(all.iter().map(|it| (it.added.len(), it.removed.len())));
        assert_eq!(counts, [(1, 0), (0, 1)]);
        assert!(changes.lock().is_empty());
    }
}
