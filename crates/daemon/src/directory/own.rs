//! This host's containers as other hosts may see them: the endpoint table, with what the runtimes have reported.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use api::v1::containers::{Container, Page, PageRequest};
use host::{DOCKER, EndpointId, Entry, Placement};
use parking_lot::Mutex;
use platform::{clock, task};
use tokio::sync::watch;
use wire::{Cidr, IpFamilies, PeerName};

use crate::endpoint::{Changes, Endpoints};

/// The limits of one description and of all of them, as JSON.
const CONTAINER_BYTES_MAX: usize = 64 << 10;
const HOST_BYTES_MAX: usize = 16 << 20;
/// A page ends with the description that fills this size, so it stays within the limit of a reply.
const PAGE_BYTES: usize = 128 << 10;
/// How long a peer is notified of changes after its last query. It queries every minute.
const SUBSCRIPTION_TIME: Duration = Duration::from_secs(150);
const SUBSCRIBERS_MAX: usize = 1024;

/// What a runtime reports of a running container.
#[derive(Clone, PartialEq, Eq)]
pub struct ContainerReport {
    /// Its description for other hosts, without `addresses`. It must have no labels but the shared ones. Its `networks`
    /// have only IPv4 addresses, and may include those of other drivers, which do not leave this host.
    pub container: Container,
    /// The name of its Compose project.
    pub project: Option<String>,
    /// The name of its Compose service.
    pub service: Option<String>,
    /// The id or name of the container whose network it uses.
    pub network_owner: Option<String>,
    /// Whether its names are out of DNS for now.
    pub is_suspended: bool,
    /// Whether it keeps exiting. It loses its addresses before its runtime reports an exit.
    pub is_crashing: bool,
    /// What `weft explain` advises if the container is not on the network.
    pub how_to_attach: String,
}

/// The containers at one moment.
#[derive(Default)]
pub(crate) struct List {
    pub(crate) containers: Vec<Container>,
    pub(super) left_out: usize,
    pub(super) version: u64,
}

/// Describes this host's containers.
pub struct OwnContainers {
    endpoints: Endpoints,
    reports: Mutex<BTreeMap<String, ContainerReport>>,
    /// Whether the runtime has reported on every container. A shorter list would make a proxy delete routes.
    is_complete: AtomicBool,
    changed: watch::Sender<()>,
    /// The peers that want to hear of changes, each with the version that it has and the time at which it asked.
    subscribers: Mutex<BTreeMap<PeerName, (u64, Instant)>>,
}

/// Says when the list may have changed.
pub(super) struct ListChanges {
    table: Changes,
    reports: watch::Receiver<()>,
}

impl ListChanges {
    pub(super) async fn next(&mut self) {
        tokio::select! {
            // Missed changes do no harm, because the whole list is read again.
            _ = self.table.next() => {}
            _ = self.reports.changed() => {}
        }
        self.table.skip_pending();
    }
}

impl OwnContainers {
    /// With `awaits_reports`, there is no list until [`mark_complete`](Self::mark_complete) is called.
    pub(crate) fn new(endpoints: Endpoints, awaits_reports: bool) -> Arc<Self> {
        Arc::new(Self {
            endpoints,

            reports: Mutex::default(),
            is_complete: AtomicBool::new(!awaits_reports),
            changed: watch::Sender::default(),
            subscribers: Mutex::default(),
        })
    }

    /// Records the description of a running container.
    pub fn report(&self, report: ContainerReport) {
        let id = report.container.id.clone();
        if self.reports.lock().insert(id, report.clone()) != Some(report) {
            self.changed.send_replace(());
        }
    }

    /// Forgets a container that has exited.
    pub fn forget(&self, id: &str) {
        if self.reports.lock().remove(id).is_some() {
            self.changed.send_replace(());
        }
    }

    /// Records that the runtime has reported on all its containers, or cannot be reached.
    pub fn mark_complete(&self) {
        self.is_complete.store(true, Ordering::Relaxed);
        self.changed.send_replace(());
    }

    /// Returns the project of each Compose container, by its id.
    pub fn projects(&self) -> BTreeMap<String, String> {
        let reports = self.reports.lock();
        let projects = reports
            .iter()
            .filter_map(|(id, report)| Some((id.clone(), report.project.clone()?)));
        projects.collect()
    }

    /// Returns the report of a running container that has this name, or is of this service.
    pub(crate) fn find_reported(&self, word: &str) -> Option<ContainerReport> {
        let reports = self.reports.lock();
        let named = reports
            .values()
            .find(|report| report.container.name == word);
        let of_service = || {
            reports
                .values()
                .find(|report| report.service.as_deref() == Some(word))
        };
        named.or_else(of_service).cloned()
    }

    pub(super) fn changes(&self) -> ListChanges {
        ListChanges {
            table: self.endpoints.subscribe(),
            reports: self.changed.subscribe(),
        }
    }

    /// Returns the containers, or `None` while they are not all known.
    pub(crate) async fn list(self: &Arc<Self>) -> Option<List> {
        if !self.is_complete.load(Ordering::Relaxed) {
            return None;
        }
        let this = Arc::clone(self);
        task::run_blocking(move || Some(bounded(this.describe(&this.endpoints.entries()?)))).await
    }

    fn describe(&self, entries: &BTreeMap<EndpointId, Arc<Entry>>) -> Vec<Container> {
        let reports = self.reports.lock().clone();
        let mut containers = BTreeMap::from_iter(
            reports
                .iter()
                .map(|(id, report)| (id.clone(), report.container.clone())),
        );

        for entry in entries
            .values()
            .filter(|entry| entry.id != EndpointId::Bridge)
        {
            let id = entry
                .container()
                .map_or_else(|| entry.id.to_string(), str::to_owned);
            // A Docker container keeps its address for a while after its exit.
            let is_running = |report: &ContainerReport| !report.container.is_restarting;
            if entry.id.runtime() == Some(DOCKER) && !reports.get(&id).is_some_and(is_running) {
                continue;
            }
            let container = containers.entry(id.clone()).or_insert_with(|| Container {
                name: name_of(entry).unwrap_or_else(|| id.clone()),
                id: id.clone(),
                ..Container::default()
            });
            container.addresses.extend(self.addresses_of(entry));
            container.addresses.sort_by_key(IpAddr::is_ipv6);
            if reports.get(&id).is_some_and(|report| report.is_suspended) {
                container
                    .withheld_names
                    .extend(entry.own_names.values().flatten().cloned());
            }
        }

        for container in containers.values_mut() {
            keep_weft_networks(container, self.endpoints.families().configured);
        }

        // A container that shares another's network namespace has that one's addresses.
        for (id, owner) in reports
            .iter()
            .filter_map(|(id, report)| Some((id, report.network_owner.as_ref()?)))
        {
            let owner = containers
                .values()
                .find(|other| other.id.starts_with(owner) || other.name == *owner);
            let (addresses, networks) =
                owner.map_or_default(|owner| (owner.addresses.clone(), owner.networks.clone()));
            if let Some(container) = containers.get_mut(id) {
                container.addresses = addresses;
                container.networks = networks;
            }
        }

        for (id, container) in &mut containers {
            container.is_restarting |= container.addresses.is_empty()
                && reports.get(id).is_some_and(|report| report.is_crashing);
        }

        let is_listed = |container: &Container| {
            !container.addresses.is_empty()
                || !container.storage.is_empty()
                || container.is_restarting
        };
        containers.into_values().filter(is_listed).collect()
    }

    fn addresses_of(&self, entry: &Entry) -> Vec<IpAddr> {
        let assigned = entry
            .placed(Placement::Interface)
            .chain(entry.placed(Placement::Delegated));
        let assigned = Vec::from_iter(assigned.filter_map(Cidr::ipv4));
        let both = self.endpoints.families().configured.addresses(&assigned);

        let addresses = both.iter().map(|cidr| cidr.address());
        addresses
            .filter(|address| address.is_ipv4() || entry.has_on_interface(*address))
            .collect()
    }

    /// Answers a peer's query.
    pub(crate) async fn page(
        self: &Arc<Self>,
        asker: PeerName,
        request: PageRequest,
    ) -> Option<Page> {
        let List {
            containers,
            left_out,
            version,
        } = self.list().await?;
        if request.subscribes && self.subscribe(asker, version) {
            // The list may have changed while it was read.
            self.changed.send_replace(());
        }

        let mut page = Page {
            version,
            left_out,
            ..Page::default()
        };
        if request.known_version == Some(version) {
            return Some(page);
        }

        let mut bytes = 0;
        for (index, container) in containers.into_iter().enumerate().skip(request.from) {
            if bytes >= PAGE_BYTES {
                page.next = Some(index);
                break;
            }
            bytes += json_size(&container);
            page.containers.push(container);
        }
        Some(page)
    }

    /// Records that a peer has this version. Returns whether the record has changed.
    pub(super) fn subscribe(&self, peer: PeerName, version: u64) -> bool {
        let mut subscribers = self.subscribers.lock();
        if subscribers.len() >= SUBSCRIBERS_MAX && !subscribers.contains_key(&peer) {
            return false;
        }
        let before = subscribers.insert(peer, (version, clock::now()));
        before.is_none_or(|(known, _)| known != version)
    }

    /// Returns the peers that must be told of a change. Each subscribes again when it fetches the new list.
    pub(super) async fn take_outdated(self: &Arc<Self>) -> BTreeSet<PeerName> {
        let now = clock::now();
        self.subscribers
            .lock()
            .retain(|_, (_, asked)| now < *asked + SUBSCRIPTION_TIME);
        if self.subscribers.lock().is_empty() {
            return BTreeSet::new();
        }
        let Some(list) = self.list().await else {
            return BTreeSet::new();
        };

        let mut subscribers = self.subscribers.lock();
        let outdated = subscribers.extract_if(.., |_, (version, _)| *version != list.version);
        outdated.map(|(peer, _)| peer).collect()
    }
}

/// Drops the reported networks in which the container has no address of Weft, and adds the IPv6 addresses to the others.
fn keep_weft_networks(container: &mut Container, families: IpFamilies) {
    container.networks.retain(|_, addresses| {
        let is_in_network = |address: &IpAddr| {
            let allocation = families.allocation_of(*address);
            allocation.is_some_and(|allocation| addresses.contains(&allocation.into()))
        };
        let own = container.addresses.iter().copied();
        *addresses = own.filter(is_in_network).collect();
        !addresses.is_empty()
    });
}

fn name_of(entry: &Entry) -> Option<String> {
    let of_pod = entry
        .pod
        .as_ref()
        .map(|pod| format!("{}/{}", pod.namespace, pod.name));
    of_pod.or_else(|| entry.name())
}

fn json_size(container: &Container) -> usize {
    serde_json::to_vec(container).map_or(usize::MAX, |json| json.len())
}

/// Applies the size limits. It omits whole containers, because a dropped label may be the one that requires a password.
fn bounded(all: Vec<Container>) -> List {
    let mut list = List::default();
    let mut total_bytes = 0;
    for container in all {
        let bytes = json_size(&container);
        if bytes > CONTAINER_BYTES_MAX || total_bytes + bytes > HOST_BYTES_MAX {
            list.left_out += 1;
        } else {
            total_bytes += bytes;
            list.containers.push(container);
        }
    }

    let mut hasher = DefaultHasher::new();
    (&list.containers, list.left_out).hash(&mut hasher);
    List {
        version: hasher.finish(),
        ..list
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_networks_with_an_address_of_weft_leave_the_host() {
        let prefix: wire::Ipv6Prefix = "fd00:1::/64".parse().unwrap();
        let front: wire::Ipv4Cidr = "10.40.2.1/24".parse().unwrap();
        let families = IpFamilies::DualStack(prefix);
        let both = Vec::from_iter(
            families
                .addresses(&[front])
                .iter()
                .map(|cidr| cidr.address()),
        );
        let mut container = Container {
            addresses: [both.clone(), vec![[10, 32, 0, 1].into()]].concat(),
            networks: BTreeMap::from([
                ("bridge".to_owned(), vec![[172, 17, 0, 2].into()]),
                ("front".to_owned(), vec![front.address().into()]),
            ]),
            ..Container::default()
        };

        keep_weft_networks(&mut container, families);
        assert_eq!(container.networks, [("front".to_owned(), both)].into());
    }

    #[test]
    fn a_container_with_huge_labels_is_left_out_whole() {
        let with_label = |bytes| Container {
            labels: [("traefik.rule".to_owned(), "x".repeat(bytes))].into(),
            ..Container::default()
        };

        let list = bounded(vec![with_label(CONTAINER_BYTES_MAX), with_label(10)]);
        assert_eq!((list.containers, list.left_out), (vec![with_label(10)], 1));
    }
}
