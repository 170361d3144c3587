//! Keeps the MAC addresses that users give their containers unique. All hosts and networks share one Ethernet segment, so two
//! containers with one address would take each other's frames.
//!
//! Each host publishes these addresses in the name table. Random ones are not published, because they do not collide.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use host::{EndpointId, Entry};
use names::SetMacs;
use node::NodeSnapshot;
use parking_lot::Mutex;
use platform::clock;
use platform::store::Store;
use report::health::{Condition, Kind};
use tokio::sync::Notify;
use wire::ethernet::MacAddr;
use wire::quote::printable;

use super::addresses::AddressError;
use super::table::Table;
use crate::cluster::driver::Handle;

/// The name of the record with each endpoint's given address.
const RECORD: &str = "given_macs";
/// How long a start waits for the end of the container that has its address, which may have been stopped just before.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// The shortest time between two looks at the endpoints and the peers.
const PAUSE: Duration = Duration::from_millis(100);

/// The given MAC addresses of this host's endpoints.
pub(crate) struct GivenMacs {
    driver: Handle,
    store: Arc<Store>,
    table: Table,
    given: Mutex<BTreeMap<EndpointId, MacAddr>>,
    added: Notify,
    conditions: Mutex<Vec<Condition>>,
}

impl GivenMacs {
    pub(super) fn new(driver: Handle, store: Arc<Store>, table: Table) -> Arc<Self> {
        let stored = store.get::<BTreeMap<String, String>>(RECORD);
        let stored = stored.ok().flatten().into_iter().flatten();
        let given =
            stored.filter_map(|(id, mac)| Some((EndpointId::parse(&id), mac.parse().ok()?)));
        Arc::new(Self {
            given: Mutex::new(given.collect()),
            driver,
            store,
            table,
            added: Notify::new(),
            conditions: Mutex::default(),
        })
    }

    /// Fails if any other endpoint than this one has an address, on this host or on a reachable one.
    pub(super) async fn check(&self, id: &EndpointId, mac: MacAddr) -> Result<(), AddressError> {
        let deadline = clock::now() + RELEASE_TIMEOUT;
        loop {
            self.table.catch_up().await;
            let node = self.driver.snapshot().await?;
            let Some(user) = self.other_user(id, mac, &node) else {
                return Ok(());
            };
            if clock::now() >= deadline {
                return Err(AddressError::Conflict(format!(
                    "{user} has the MAC address {mac}, which must be unique on all hosts and networks: stop that container, or choose another address"
                )));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Records the address of an endpoint whose port is in the table.
    pub(super) fn add(&self, id: &EndpointId, mac: MacAddr) {
        self.given.lock().insert(id.clone(), mac);
        self.added.notify_one();
    }

    /// Returns a condition for each address that another endpoint has too, as can happen while hosts are apart.
    pub(crate) fn conditions(&self) -> Vec<Condition> {
        self.conditions.lock().clone()
    }

    /// Stores and publishes the addresses whenever they change, until the daemon stops. Without any, it only waits.
    pub(super) async fn keep_published(self: Arc<Self>) {
        let mut peers = self.driver.peer_changes();
        let mut published = None;
        loop {
            peers.mark_unchanged();
            let mut endpoints = self.table.subscribe();
            let has_port = |id: &EndpointId| {
                self.table
                    .get(id)
                    .is_some_and(|entry| entry.port().is_some())
            };
            self.given.lock().retain(|id, _| has_port(id));
            let given = self.given.lock().clone();

            if published.as_ref() != Some(&given) {
                let macs = SetMacs(given.values().copied().collect());
                if self.driver.ask(macs).await.is_err() {
                    return;
                }
                self.save(&given);
                published = Some(given.clone());
            }
            self.find_duplicates(&given).await;

            tokio::time::sleep(PAUSE).await;
            tokio::select! {
                () = self.added.notified() => {}
                _ = endpoints.next(), if !given.is_empty() => {}
                Ok(()) = peers.changed(), if !given.is_empty() => {}
            }
        }
    }

    fn save(&self, given: &BTreeMap<EndpointId, MacAddr>) {
        let mut batch = self.store.batch();
        if given.is_empty() {
            batch.remove(RECORD);
        } else {
            let texts = given
                .iter()
                .map(|(id, mac)| (id.to_string(), mac.to_string()));
            batch.put(RECORD, &BTreeMap::from_iter(texts));
        }
        if !self.store.has(&batch) {
            drop(self.store.submit(&batch));
        }
    }

    async fn find_duplicates(&self, given: &BTreeMap<EndpointId, MacAddr>) {
        let mut conditions = Vec::new();
        if !given.is_empty()
            && let Ok(node) = self.driver.snapshot().await
        {
            let mut seen = BTreeSet::new();
            for (id, mac) in given.iter().filter(|(_, mac)| seen.insert(**mac)) {
                if let (Some(own), Some(other)) =
                    (self.table.get(id), self.other_user(id, *mac, &node))
                {
                    let evidence = format!(
                        "{} and {other} both have the MAC address {mac}",
                        describe(&own)
                    );
                    conditions.push(Condition::new(Kind::MacDuplicate, evidence).about(mac));
                }
            }
        }
        *self.conditions.lock() = conditions;
    }

    /// Describes an endpoint with an address, other than `id`.
    fn other_user(&self, id: &EndpointId, mac: MacAddr, node: &NodeSnapshot) -> Option<String> {
        let given = self.given.lock().clone();
        let local = self.table.read(|table| {
            let mut others = table
                .entries()
                .filter(|entry| entry.id != *id && entry.port().is_some());
            let user = others
                .find(|entry| given.get(&entry.id).copied().or_else(|| entry.mac()) == Some(mac));
            user.map(|entry| describe(entry))
        });

        local.or_else(|| {
            let mut published = node.names()?.macs();
            let (peer, _) =
                published.find(|(peer, other)| *other == mac && *peer != node.name())?;
            let (_, nickname, _) = node.peers().find(|(name, ..)| *name == peer)?;
            Some(format!("a container on {}", printable(nickname)))
        })
    }
}

fn describe(entry: &Entry) -> String {
    match entry.name() {
        Some(name) => format!("the container {}", printable(&name)),
        None => "a container on this host".to_owned(),
    }
}
