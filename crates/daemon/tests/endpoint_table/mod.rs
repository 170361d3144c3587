//! Kernel tests of the endpoint table and of admission. They run the service in this process, to see whole entries.

mod foreign;
mod site;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::FutureExt as _;
use host::{DOCKER, EndpointId, Entry, LivenessEvent};
use ipam::WaitPolicy;
use lab::seeded_random::Chance;
use parking_lot::Mutex;

use crate::endpoint::{Admission, Admitted, Candidate, Endpoints, Request, Wanted};
use site::{Guest, KINDS, Kind, Service, Site, request};

const SEEDS: u64 = 3;
const RESTARTS: usize = 8;
const OPERATIONS_PER_RUN: usize = 10;

/// Returns the entries, once they are as current as the kernel. A restart does not keep the order of their addresses.
async fn entries(endpoints: &Endpoints) -> Vec<Entry> {
    endpoints.list().await.expect("the bridge exists");
    let mut entries = Vec::from_iter(endpoints.table().entries().map(|entry| Entry::clone(entry)));
    for entry in &mut entries {
        entry.addresses.sort_by_key(|address| address.cidr);
    }
    entries
}

fn exactly(cidr: &str) -> Wanted {
    Wanted::parse(cidr, None).expect("an address")
}

/// Runs one random operation on one of the guests or on the host. `number` is new for each call.
async fn operate(
    site: &Site,
    service: &Service,
    guests: &mut [Guest],
    chance: &mut Chance,
    number: usize,
) {
    let (endpoints, at) = (&service.endpoints, chance.index(guests.len()));
    let (guest, is_set) = (&mut guests[at], chance.below(2) == 0);
    match chance.below(12) {
        0..4 => {
            let added = guest.add(site, endpoints, Wanted::In(None), is_set).await;
            added.expect("an address is free");
        }
        // The allocator does not hold an address outside its range, so only the kernel remembers it.
        4 => {
            let outside = exactly(&format!("10.99.{number}.1/24"));
            let added = guest.add(site, endpoints, outside, false).await;
            added.expect("nobody has it");
        }
        5 | 6 => guest.remove(endpoints).await,
        7 if matches!(guest.kind, Kind::Attach | Kind::Proxy) => {
            let wanted = vec![exactly(&format!("10.32.0.{}/25", 126 - number))];
            let claimed = endpoints
                .claim(&guest.target(), wanted, WaitPolicy::Short)
                .await;
            claimed.expect("it is free");
        }
        7 | 8 => {
            let id = host::ManagedId::new("cni", "other", &guest.name, "net1").expect("valid");
            let request = Request {
                record: guest.record(),
                ..request(Wanted::In(None))
            };
            if is_set {
                endpoints.add_addresses(&id, None, request).await
            } else {
                endpoints.delete_by_id(&id).await
            }
            .expect("the allocator is ready");
        }
        9 if is_set => drop(
            endpoints
                .expose(request(Wanted::In(None)))
                .await
                .expect("one is free"),
        ),
        9 => drop(endpoints.hide(Vec::new()).await.expect("the bridge exists")),
        _ => {
            let new = Guest::new(guest.kind, number);
            end(service, std::mem::replace(&mut guests[at], new)).await;
        }
    }
}

/// Ends a container without a call from its runtime, unless it is in a Docker network.
async fn end(service: &Service, mut guest: Guest) {
    let endpoints = &service.endpoints;
    if guest.kind == Kind::Libnetwork {
        return guest.remove(endpoints).await;
    }
    let resolved = endpoints.resolve(&guest.target()).await.expect("it exists");
    let (kind, name) = (guest.kind, guest.name.clone());
    drop(guest);
    if kind == Kind::Proxy {
        endpoints
            .gc()
            .event(DOCKER, name, LivenessEvent::Destroyed)
            .await;
    }
    // Nothing notices the end of a bare namespace that has only claimed an address.
    if kind != Kind::Attach || !resolved.addresses.is_empty() {
        service.wait_until_gone(&resolved.id).await;
    }
}

#[test]
#[ignore = "needs root"]
fn the_table_after_a_restart_equals_the_live_one() {
    if !lab::require::root() {
        return;
    }
    for seed in 0..SEEDS {
        site::run(async |site| {
            let (mut chance, mut numbers) = (Chance::new(seed), 0..);
            let mut guests = Vec::from_iter(
                KINDS
                    .into_iter()
                    .zip(&mut numbers)
                    .map(|(kind, number)| Guest::new(kind, number)),
            );
            let (mut service, mut compared) = (site.start(None).await, 0);
            for restart in 0..RESTARTS {
                for number in numbers.by_ref().take(OPERATIONS_PER_RUN) {
                    operate(&site, &service, &mut guests, &mut chance, number).await;
                }
                let live = entries(&service.endpoints).await;
                drop(service);
                service = site.start(None).await;
                for guest in &guests {
                    guest.report(&service.endpoints).await;
                }
                let rebuilt = entries(&service.endpoints).await;
                assert!(
                    rebuilt == live,
                    "seed {seed}, restart {restart}\nlive: {live:#?}\nrebuilt: {rebuilt:#?}"
                );
                compared += live.len();
            }
            assert!(compared >= 2 * RESTARTS, "seed {seed} has few endpoints");
        });
    }
}

#[test]
#[ignore = "needs root"]
fn a_listing_shows_at_once_what_a_container_has_changed_and_that_it_has_ended() {
    if !lab::require::root() {
        return;
    }
    site::run(async |site| {
        let service = site.start(None).await;
        let endpoints = &service.endpoints;
        for (number, kind) in KINDS.into_iter().enumerate() {
            let mut guest = Guest::new(kind, number);
            guest
                .add(&site, endpoints, Wanted::In(None), false)
                .await
                .expect("one is free");
            let listed = endpoints.list().await.expect("a list").remove(0);
            let name = &listed.interface.name;
            guest
                .namespace
                .ip(&["address", "add", "192.0.2.1/24", "dev", name]);
            guest
                .namespace
                .ip(&["link", "set", name, "address", "02:00:00:00:00:42"]);
            let changed = endpoints
                .inspect(listed.tag.id())
                .await
                .expect("a list")
                .remove(0);
            assert_eq!(changed.addresses.len(), 2, "{kind:?}");
            assert_eq!(changed.interface.mac.to_string(), "02:00:00:00:00:42");
            let taken = "192.0.2.1".parse().expect("an address");
            assert_eq!(endpoints.table().with_address(taken).count(), 0);
            // This keeps the namespace and its interface, as the TCP connections that a container leaves behind do.
            let held = linux::netns::Netns::named(guest.namespace.name()).expect("it exists");
            let is_managed = guest.managed_id().is_some();
            drop(guest);
            assert_eq!(
                endpoints.list().await.expect("a list").len(),
                usize::from(is_managed)
            );
            drop(held);
            // A closed socket keeps its namespace for an RCU grace period.
            let mut netlink = linux::netlink::Netlink::open().expect("a socket");
            lab::polling::wait_until("the end of the namespace", || {
                let id = listed.netns_id.expect("it has an id");
                !netlink.has_netns(id).expect("an answer")
            });
            assert_eq!(endpoints.list().await.expect("a list"), [], "{kind:?}");
        }
    });
}

/// Records the interfaces that it is asked about.
#[derive(Default)]
struct Gate {
    asked: Mutex<Vec<Candidate>>,
    is_open: AtomicBool,
}

impl Admission for Gate {
    fn admit(&self, candidate: Candidate) -> Admitted<'_> {
        self.asked.lock().push(candidate);
        let verdict = self.is_open.load(Ordering::Relaxed).then(Vec::new);
        Box::pin(std::future::ready(verdict.ok_or_else(|| {
            crate::endpoint::AddressError::NotAdmitted("closed".to_owned())
        })))
    }
}

#[test]
#[ignore = "needs root"]
fn the_endpoints_of_every_runtime_pass_admission_and_are_published_with_their_workload() {
    if !lab::require::root() {
        return;
    }
    site::run(async |site| {
        let gate = Arc::new(Gate::default());
        let service = site.start(Some(Arc::clone(&gate) as _)).await;
        let endpoints = &service.endpoints;
        for (number, kind) in KINDS.into_iter().enumerate() {
            let mut guest = Guest::new(kind, number);
            gate.is_open.store(false, Ordering::Relaxed);
            let refused = guest.add(&site, endpoints, Wanted::In(None), false).await;
            assert!(
                refused
                    .expect_err("it is closed")
                    .to_string()
                    .ends_with("closed")
            );
            assert_eq!(site.namespace.interfaces("vethw"), [""; 0], "{kind:?}");
            guest.remove(endpoints).await;
            assert_eq!(endpoints.ask(ipam::List).await.expect("a list"), []);

            gate.is_open.store(true, Ordering::Relaxed);
            let mut changes = endpoints.subscribe();
            guest
                .add(&site, endpoints, Wanted::In(None), false)
                .await
                .expect("it is open");
            let asked = std::mem::take(&mut *gate.asked.lock());
            let [_, candidate] = &asked[..] else {
                panic!("{kind:?}: {asked:?}");
            };
            let published = std::iter::from_fn(|| changes.next().now_or_never()?.ok());
            let published: BTreeMap<EndpointId, _> = published
                .map(|change| (change.id.clone(), change.after.clone()))
                .collect();
            let entry = published[&candidate.id].as_ref().expect("it exists");
            assert_eq!(
                Vec::from_iter(entry.placed(host::Placement::Interface)),
                candidate.addresses
            );
            assert_eq!(entry.port().map(|port| &port.name), Some(&candidate.port));
            assert_eq!(
                entry.container(),
                (kind != Kind::Attach).then_some(&*guest.name)
            );
            assert_eq!(
                (entry.pod.is_some(), &entry.pod),
                (kind == Kind::Cni, &candidate.pod)
            );
            guest.remove(endpoints).await;
        }
    });
}
