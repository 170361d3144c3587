//! Named networks: subnets that hosts share by name (docs/internals/networks.md).
//!
//! A runtime [joins](NamedNetworks::join) a network, and then allocates in its subnet. This module tells the peers, keeps other
//! allocations out of the subnet, and isolates the ports of its members.

mod choice;
mod error;
mod holds;
mod known;
mod separation;
mod silence;
mod summary;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dns_server::Dns;
use ipam::address::Subnet;
use ipam::{Allocate, Free, Order, Remember, WaitPolicy};
use names::networks::{NAME_BYTES_MAX, NETWORKS_MAX, Network, SetNetworks};
use node::NodeSnapshot;
use parking_lot::Mutex;
use platform::clock;
use platform::store::Store;
use platform::task::{Task, Tasks};
use sha2::{Digest as _, Sha256};
use wire::Ipv4Cidr;
use wire::quote::printable;

use super::addresses::{AddressError, Allocator};
use super::table::Table;
use crate::cluster::driver::Handle;
use crate::host::HostHandle;
use choice::Facts;
pub use error::NetworkError;
use known::Known;
use summary::Summary;

/// The shortest time between two looks at the peers' networks.
const REFRESH_PAUSE_MIN: Duration = Duration::from_millis(200);
/// The longest such time while any network is known.
const REFRESH_PAUSE_MAX: Duration = Duration::from_secs(10);
/// For how long a burst of new networks is joined before it is put into effect, and other callers get their turn.
const BATCH_TIME: Duration = Duration::from_millis(250);
/// The holder of an address that is allocated only to get a part of a subnet.
const FETCHER: &str = "weave:network";

/// A network that a runtime has.
#[derive(Debug, Clone, Copy)]
pub struct WantedNetwork<'a> {
    /// The runtime.
    pub runtime: &'a str,
    /// The network's name.
    pub name: &'a str,
    /// The subnet, if the user gave one.
    pub subnet: Option<Ipv4Cidr>,
    /// A hash of the rules and other settings that all hosts should share.
    pub settings: u32,
}

impl WantedNetwork<'_> {
    /// Returns the value of `settings`, which is the same for all runtimes. `rules` are the network's options of policy.
    pub fn hash_settings(rules: &BTreeMap<String, String>, is_internal: bool) -> u32 {
        let [a, b, c, d, ..]: [u8; 32] =
            Sha256::digest(api::json::compact(&(rules, is_internal))).into();
        u32::from_be_bytes([a, b, c, d])
    }
}

/// The named networks of this host, and what it knows of other hosts'; cheap to clone.
#[derive(Clone)]
pub struct NamedNetworks(Arc<Shared>);

struct Shared {
    driver: Handle,
    allocator: Allocator,
    host: HostHandle,
    store: Arc<Store>,
    table: Table,
    dns: Option<Dns>,
    known: Mutex<Known>,
    summary: Mutex<Summary>,
    /// What was last put into effect. The lock is held for the whole of a change.
    applied: tokio::sync::Mutex<Option<Known>>,
    /// Whether the last attempt to load the rules succeeded.
    is_isolated: AtomicBool,
    silence: silence::Silence,
    routed: Mutex<separation::Routed>,
    holds: holds::Holds,
}

impl NamedNetworks {
    pub(super) fn new(
        driver: Handle,
        host: HostHandle,
        store: Arc<Store>,
        table: Table,
        dns: Option<Dns>,
    ) -> Self {
        Self(Arc::new(Shared {
            allocator: Allocator::new(driver.clone()),
            driver,
            host,
            known: Mutex::new(Known::load(&store)),
            holds: holds::Holds::load(&store),
            store,
            table,
            dns,
            routed: Mutex::default(),
            is_isolated: AtomicBool::new(false),
            silence: silence::Silence::default(),
            summary: Mutex::default(),
            applied: tokio::sync::Mutex::default(),
        }))
    }

    /// Returns the subnet of one of this host's networks.
    pub fn subnet_of(&self, name: &str) -> Option<Ipv4Cidr> {
        Some(self.0.known.lock().own(name)?.subnet)
    }

    /// Returns the network of this host that an address belongs to.
    pub fn containing(&self, address: Ipv4Addr) -> Option<Network> {
        let known = self.0.known.lock();
        known
            .all_own()
            .find(|network| network.contains(address))
            .cloned()
    }

    /// Returns the networks that a runtime of this host has.
    pub(super) fn of_runtime(&self, runtime: &str) -> Vec<Network> {
        self.0.known.lock().of_runtime(runtime).cloned().collect()
    }

    /// Returns a network of any host whose subnet overlaps this one.
    pub fn overlapping(&self, subnet: Ipv4Cidr) -> Option<Network> {
        let known = self.0.known.lock();
        known
            .reserved()
            .find(|network| network.overlaps(subnet))
            .cloned()
    }

    /// Returns the networks of all hosts, including those that cannot be reached.
    pub(crate) fn all(&self) -> Vec<Network> {
        self.0.known.lock().reserved().cloned().collect()
    }

    /// Returns the allocation range, once any network is known.
    pub(crate) fn range(&self) -> Option<Subnet> {
        self.0.summary.lock().range
    }

    /// Returns why a container cannot reach an address, if that is in a network which the container is not on.
    pub(crate) fn separation(&self, [from, to]: [Ipv4Addr; 2]) -> Option<String> {
        let range = self.0.summary.lock().range?;
        let known = self.0.known.lock();
        let [source, destination] =
            [from, to].map(|address| known.present().find(|network| network.contains(address)));
        let destination = destination.filter(|network| {
            let is_part = source.is_some_and(|own| known.parts_of(own).contains(&network.subnet));
            !network.contains(from)
                && !is_part
                && (source.is_some() || range.contains(from.to_bits()))
        })?;

        let name = printable(&destination.name);
        let elsewhere = source.map_or_else(
            || "is not".to_owned(),
            |network| format!("on {}", printable(&network.name)),
        );
        Some(format!(
            "{to} is on the network {name}, and {from} {elsewhere}; connect the container to {name}, or use a published port"
        ))
    }

    pub(crate) fn summary(&self) -> Summary {
        self.0.summary.lock().clone()
    }

    /// Makes a network one of this host's, and returns its subnet. Call it before each allocation, because a chosen subnet can
    /// change while the host has no address in it.
    pub async fn join(&self, wanted: WantedNetwork<'_>) -> Result<Ipv4Cidr, NetworkError> {
        let mut applied = self.0.applied.lock().await;
        let mut facts = self.facts().await?;
        let mut known = self.known_now(&facts);
        let subnet = self.add(wanted, &mut facts, &mut known).await?;

        let is_in_effect = applied.as_ref() == Some(&known)
            && self.0.is_isolated.load(Ordering::Relaxed)
            && linux::netfilter::isolation::is_in_place();
        if !is_in_effect {
            self.apply(known, &facts, &mut applied).await?;
        }
        Ok(subnet)
    }

    /// Joins many networks, and puts them into effect in batches. Returns the reason for each that cannot be used, by its name.
    pub async fn join_all(&self, wanted: &[WantedNetwork<'_>]) -> BTreeMap<String, String> {
        let mut refused = BTreeMap::new();
        let mut rest = wanted;
        while !rest.is_empty() {
            match self.join_batch(rest, &mut refused).await {
                Ok(count) => rest = &rest[count..],
                Err(error) => {
                    let names = rest.iter().map(|network| network.name.to_owned());
                    refused.extend(names.map(|name| (name, error.to_string())));
                    break;
                }
            }
        }
        refused
    }

    /// Joins the first of these networks, and those that follow within [`BATCH_TIME`]. Returns their number.
    async fn join_batch(
        &self,
        wanted: &[WantedNetwork<'_>],
        refused: &mut BTreeMap<String, String>,
    ) -> Result<usize, NetworkError> {
        let mut applied = self.0.applied.lock().await;
        let mut facts = self.facts().await?;
        let mut known = self.known_now(&facts);

        let deadline = clock::now() + BATCH_TIME;
        let mut count = 0;
        for network in wanted {
            if let Err(error) = self.add(*network, &mut facts, &mut known).await {
                refused.insert(network.name.to_owned(), error.to_string());
            }
            count += 1;
            if clock::now() >= deadline {
                break;
            }
        }
        self.apply(known, &facts, &mut applied).await?;
        Ok(count)
    }

    /// Adds a network to those of this host in `known`, and returns its subnet.
    async fn add(
        &self,
        wanted: WantedNetwork<'_>,
        facts: &mut Facts,
        known: &mut Known,
    ) -> Result<Ipv4Cidr, NetworkError> {
        if wanted.name.len() > NAME_BYTES_MAX {
            return Err(NetworkError::LongName);
        }
        if known.own(wanted.name).is_none() && known.own_count() >= NETWORKS_MAX {
            return Err(NetworkError::TooMany);
        }

        let subnet = match wanted.subnet {
            Some(subnet) => facts.check_fixed(known, wanted.name, subnet)?,
            None => self
                .choose_unused(facts, known, wanted.name)
                .await
                .ok_or(NetworkError::NoSubnet(facts.range()))?,
        };
        self.check_routes(facts, subnet).await?;

        let network = Network {
            name: wanted.name.to_owned(),
            subnet,
            is_fixed: wanted.subnet.is_some(),
            settings: wanted.settings,
        };
        known.set_own(network, Some(wanted.runtime));
        Ok(subnet)
    }

    /// Gives up the networks of a runtime, except those with these names.
    pub async fn retain(
        &self,
        runtime: &str,
        names: &BTreeSet<String>,
    ) -> Result<(), NetworkError> {
        let mut applied = self.0.applied.lock().await;
        let mut known = self.0.known.lock().clone();
        if known.retain_own(runtime, names) {
            self.apply(known, &self.facts().await?, &mut applied)
                .await?;
        }
        Ok(())
    }

    /// Puts the stored networks into effect, and returns the tasks that keep them current.
    pub(super) async fn start(&self, tasks: &Tasks) -> [Task; 2] {
        if !self.0.known.lock().is_empty()
            && let Err(error) = self.refresh().await
        {
            tracing::warn!(%error, "no container can start on this host's named networks");
            self.keep_isolated().await;
        }
        [
            tasks.spawn("networks", self.clone().keep_current()),
            tasks.spawn("space of networks", self.clone().keep_fetching_space()),
        ]
    }

    /// Follows the peers' networks, and moves this host's unused ones to agree with them.
    async fn refresh(&self) -> Result<(), NetworkError> {
        let mut applied = self.0.applied.lock().await;
        let facts = self.facts().await?;
        let mut known = self.known_now(&facts);
        for network in known.own_with_rivals() {
            if let Some(subnet) = self.choose(&facts, &known, &network.name, false).await {
                known.set_own(Network { subnet, ..network }, None);
            }
        }
        self.apply(known, &facts, &mut applied).await
    }

    /// Runs until the daemon stops. A host that knows no network only looks for one when names change.
    async fn keep_current(self) {
        let mut changes = self.0.driver.peer_changes();
        loop {
            changes.mark_unchanged();
            let mut endpoints = self.0.table.subscribe();
            let began = clock::now();
            let is_idle = self.0.known.lock().is_empty() && !self.has_any_peer_one().await;
            if !is_idle {
                match self.refresh().await {
                    Ok(()) | Err(NetworkError::Disabled) => {}
                    Err(error) => tracing::debug!(%error, "cannot refresh the networks"),
                }
            }

            // The refresh reads all names, so it gets at most a twentieth of the time.
            let pause = (clock::now() - began) * 20;
            tokio::time::sleep(pause.clamp(REFRESH_PAUSE_MIN, REFRESH_PAUSE_MAX)).await;
            tokio::select! {
                changed = changes.changed() => if changed.is_err() {
                    return;
                },
                _ = endpoints.next(), if !is_idle => {}
                () = tokio::time::sleep(REFRESH_PAUSE_MAX), if !is_idle => {}
            }
        }
    }

    async fn has_any_peer_one(&self) -> bool {
        let node = self.0.driver.snapshot().await.ok();
        let names = node.as_deref().and_then(NodeSnapshot::names);
        names.is_some_and(|names| names.networks().next().is_some())
    }

    /// Gets a part of each own subnet ahead of need, so that containers can start while its owner is away. It runs until the
    /// daemon stops.
    async fn keep_fetching_space(self) {
        let mut changes = self.0.driver.peer_changes();
        let mut fetched = BTreeSet::new();
        loop {
            let own =
                BTreeSet::from_iter(self.0.known.lock().all_own().map(|network| network.subnet));
            fetched.retain(|subnet| own.contains(subnet));
            for subnet in Vec::from_iter(own.difference(&fetched).copied()) {
                if self.fetch_space(subnet).await.is_some() {
                    fetched.insert(subnet);
                }
            }

            if fetched != own {
                tokio::time::sleep(REFRESH_PAUSE_MAX).await;
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn fetch_space(&self, subnet: Ipv4Cidr) -> Option<()> {
        let subnet = Subnet::new(subnet).ok()?;
        let us = self.0.driver.snapshot().await.ok()?.name();
        let shares = self.0.driver.counts().await.ok()?.ipam.clone()?.shares;
        if shares.has_free(subnet, |peer| peer == us) {
            return Some(());
        } else if shares.entries() > 0 && !shares.has_reachable_free(subnet) {
            return None;
        }

        let allocate = Allocate {
            ident: FETCHER.to_owned(),
            subnet: Some(subnet),
            order: Order::High,
            is_container: true,
            wait: WaitPolicy::Short,
        };
        let address = self.0.allocator.ask(allocate).await.ok()?.address();
        let ident = FETCHER.to_owned();
        self.0.allocator.ask(Free { ident, address }).await.ok()
    }

    /// Returns what is known with the peers' present networks.
    fn known_now(&self, facts: &Facts) -> Known {
        let mut known = self.0.known.lock().clone();
        known.observe(&facts.node, &facts.ipam, clock::now());
        known
    }

    /// Puts a state into effect, and stores it. If the rules cannot be loaded, the next call tries again.
    async fn apply(
        &self,
        known: Known,
        facts: &Facts,
        applied: &mut Option<Known>,
    ) -> Result<(), NetworkError> {
        let mut summary = Summary::new(&known, &facts.node, facts.ipam.range);
        summary.conditions.extend(self.cut_off(&known));
        *self.0.summary.lock() = summary;
        let has_changed = applied.as_ref() != Some(&known);
        if has_changed {
            known.log_changes_since(&self.0.known.lock());
            *self.0.known.lock() = known.clone();
            known.save(&self.0.store);

            let subnets = known
                .all()
                .filter_map(|network| Subnet::new(network.subnet).ok());
            let reserved = Remember::Networks(subnets.map(Subnet::range).collect());
            self.0.allocator.ask(reserved).await?;
            let own = SetNetworks(known.all_own().cloned().collect());
            self.0.driver.ask(own).await.map_err(AddressError::from)?;
            *applied = Some(known.clone());
        }
        let isolated = self.isolate(&known, Some(&facts.ipam.shares)).await;
        (self.0.is_isolated).store(isolated.is_ok(), Ordering::Relaxed);

        // Names lead to another part of a network only once the containers have a route to it.
        if let Some(dns) = self.0.dns.as_ref().filter(|_| has_changed) {
            let all = known.all().map(|other| (other.subnet, BTreeSet::new()));
            let own = known.all_own().map(|own| (own.subnet, known.parts_of(own)));
            dns.set_parts(all.chain(own).collect());
        }
        isolated
    }
}
