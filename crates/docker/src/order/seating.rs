//! Which containers of one host are on which networks, as far as the order of names depends on it
//! (docs/internals/dns.md#the-order-of-names).
//!
//! An event says that a container has joined a network, and only its next description says with which names and in which
//! place. In between, [`Seating`] reports both as unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use serde::{Deserialize, Serialize};

use super::Standing;
use crate::container::{Container, Endpoint};

/// A container's place on one network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Seat {
    /// The id of the network.
    pub network: String,
    /// The name of the network.
    pub network_name: String,
    /// Whether the network has the driver `weft`. Docker's resolver answers for the others, the local networks.
    pub is_named: bool,
    /// The target of each of the container's links, by its alias.
    pub links: BTreeMap<String, String>,
    /// The container's names on a local network.
    names: BTreeSet<String>,
    /// Whether the container is known to be off the network. Any container may start while the Engine boots.
    #[serde(skip)]
    is_vacant: bool,
}

/// What a container's description does not tell about one of its networks.
#[derive(Debug, Clone, Copy, Default)]
pub struct NetworkTraits {
    /// See [`Seat::is_named`].
    pub is_named: bool,
    /// See [`Standing::is_internal`].
    pub is_internal: bool,
    /// See [`Standing::is_dual_stack`].
    pub is_dual_stack: bool,
}

/// Returns a container's seats at these endpoints, in the order in which it searches them.
pub fn seats(container: &Container, mut endpoints: Vec<(&Endpoint, NetworkTraits)>) -> Vec<Seat> {
    endpoints.sort_by_key(|&(endpoint, traits)| {
        let standing = Standing {
            priority: endpoint.priority,
            is_internal: traits.is_internal,
            is_dual_stack: traits.is_dual_stack,
            name: &endpoint.network_name,
        };
        standing.rank()
    });

    let seat = |(endpoint, traits): (&Endpoint, NetworkTraits)| Seat {
        network: endpoint.network.clone(),
        network_name: endpoint.network_name.clone(),
        is_named: traits.is_named,
        links: endpoint
            .links
            .iter()
            .flatten()
            .map(|link| parse_link(link))
            .collect(),
        names: if traits.is_named {
            BTreeSet::new()
        } else {
            container.docker_names(endpoint)
        },
        is_vacant: container.pid.is_none(),
    };
    endpoints.into_iter().map(seat).collect()
}

/// Returns the alias and the target of `TARGET`, `TARGET:ALIAS` or `/TARGET:/CONTAINER/ALIAS`.
fn parse_link(link: &str) -> (String, String) {
    let (target, alias) = link.split_once(':').unwrap_or((link, link));
    let last = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    (last(alias), last(target))
}

/// The seats of containers, by their ids.
pub type Seats = BTreeMap<String, Vec<Seat>>;

/// The seats of one host's containers.
#[derive(Debug, Default)]
pub struct Seating {
    seats: Seats,
    /// The events that no description has followed yet, by container.
    news: BTreeMap<String, News>,
}

#[derive(Debug)]
struct News {
    at: Instant,
    /// The ids of the networks that the container has joined.
    joined: BTreeSet<String>,
}

impl Seating {
    /// Starts from what [`lasting`](Self::lasting) has returned.
    pub const fn new(seats: Seats) -> Self {
        Self {
            seats,
            news: BTreeMap::new(),
        }
    }

    /// Takes a container's seats from a description that was requested at `asked`, unless an event has outdated it.
    /// Returns whether anything has changed.
    pub fn describe(&mut self, container: &str, seats: Vec<Seat>, asked: Instant) -> bool {
        if self.news.get(container).is_some_and(|news| news.at > asked) {
            return false;
        }
        let had_news = self.news.remove(container).is_some();
        let is_same = self.of(container) == seats;
        self.seats.insert(container.to_owned(), seats);
        had_news || !is_same
    }

    /// Records the event that a container has joined a network, or left it.
    pub fn note(&mut self, container: &str, network: &str, has_joined: bool, now: Instant) {
        let news = self.news.entry(container.to_owned());
        let news = news.or_insert_with(|| News {
            at: now,
            joined: BTreeSet::new(),
        });
        news.at = now;
        if has_joined {
            news.joined.insert(network.to_owned());
            return;
        }

        news.joined.remove(network);
        for seat in self.seats.get_mut(container).into_iter().flatten() {
            seat.is_vacant |= seat.network == network;
        }
    }

    /// Forgets the containers that do not exist.
    pub fn retain(&mut self, exists: impl Fn(&str) -> bool) {
        self.seats.retain(|container, _| exists(container));
        self.news.retain(|container, _| exists(container));
    }

    /// Takes all containers off their networks, except the running ones.
    pub fn note_running(&mut self, running: &BTreeSet<String>) {
        self.news.retain(|container, _| running.contains(container));
        for (_, seats) in self
            .seats
            .iter_mut()
            .filter(|(container, _)| !running.contains(*container))
        {
            seats.iter_mut().for_each(|seat| seat.is_vacant = true);
        }
    }

    /// Expects every container back, because the Engine has ended and will start containers without events.
    pub fn expect_boot(&mut self) {
        self.news.clear();
        self.seats
            .values_mut()
            .flatten()
            .for_each(|seat| seat.is_vacant = false);
    }

    fn of(&self, container: &str) -> &[Seat] {
        self.seats.get(container).map_or_default(Vec::as_slice)
    }

    /// Returns a container's seats in their order, or `None` if it has joined a network since its description.
    pub fn order_of(&self, container: &str) -> Option<impl Iterator<Item = &Seat>> {
        let is_known = self
            .news
            .get(container)
            .is_none_or(|news| news.joined.is_empty());
        is_known.then(|| self.of(container).iter().filter(|seat| !seat.is_vacant))
    }

    /// Returns the containers that search more than the named network `name` alone.
    pub fn with_order_on(&self, name: &str) -> Vec<String> {
        let is_member = |seat: &Seat| seat.is_named && seat.network_name == name;
        let all = self.seats.iter();
        let found = all.filter(|(_, seats)| has_order(seats) && seats.iter().any(is_member));
        found.map(|(container, _)| container.clone()).collect()
    }

    /// Returns the ids of the local networks that a container of a named network is on.
    fn searched(&self) -> BTreeSet<&str> {
        let seats = self
            .seats
            .values()
            .filter(|seats| has_order(seats))
            .flatten();
        seats
            .filter(|seat| !seat.is_named)
            .map(|seat| seat.network.as_str())
            .collect()
    }

    /// Returns each local network that a container of a named network is on: its id, its names, and whether more are coming.
    pub fn local_names(&self) -> impl Iterator<Item = (&str, Vec<&String>, bool)> {
        self.searched().into_iter().map(|network| {
            let seats = self.seats.values().flatten();
            let seats = seats.filter(|seat| seat.network == network && !seat.is_vacant);
            let is_growing = self.news.values().any(|news| news.joined.contains(network));
            (
                network,
                seats.flat_map(|seat| &seat.names).collect(),
                is_growing,
            )
        })
    }

    /// Returns what the next boot needs. It is empty unless a container of a named network has links or other networks.
    pub fn lasting(&self) -> Seats {
        let searched = self.searched();
        let is_searched = |seat: &Seat| searched.contains(seat.network.as_str());
        let needed = self
            .seats
            .iter()
            .filter(|(_, seats)| has_order(seats) || seats.iter().any(is_searched));
        let mut lasting = Self::new(
            needed
                .map(|(id, seats)| (id.clone(), seats.clone()))
                .collect(),
        );
        lasting.expect_boot();
        lasting.seats
    }
}

/// Returns whether a container is on a named network, and has links or another network.
fn has_order(seats: &[Seat]) -> bool {
    seats
        .iter()
        .any(|seat| seat.is_named && (seats.len() > 1 || !seat.links.is_empty()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;

    /// Returns the seats of a running container. Only the network `proxy` is a named one.
    fn described(name: &str, networks: &serde_json::Value) -> Vec<Seat> {
        let json = json!({"Id": name, "Name": format!("/{name}"), "State": {"Running": true, "Pid": 7},
            "NetworkSettings": {"Networks": networks}});
        let container = Container::parse(json.to_string().as_bytes()).unwrap();
        let endpoints = container.endpoints.iter().map(|endpoint| {
            let is_named = endpoint.network_name == "proxy";
            (
                endpoint,
                NetworkTraits {
                    is_named,
                    ..NetworkTraits::default()
                },
            )
        });
        seats(&container, endpoints.collect())
    }

    fn local(seating: &Seating) -> String {
        let show =
            |(id, names, is_growing)| format!("{id} {names:?} {is_growing}").replace('"', "");
        Vec::from_iter(seating.local_names().map(show)).join("; ")
    }

    #[test]
    fn a_description_gives_the_order_and_the_links() {
        let links = ["web", "main:db", "/store:/app/cache"];
        let seats = described(
            "app",
            &json!({"blog": {}, "proxy": {"GwPriority": 1, "Links": links}}),
        );

        assert_eq!(
            Vec::from_iter(seats.iter().map(|seat| &seat.network_name)),
            ["proxy", "blog"]
        );
        assert_eq!(
            json!(seats[0].links),
            json!({"web": "web", "db": "main", "cache": "store"})
        );
    }

    #[test]
    #[expect(
        clippy::disallowed_methods,
        reason = "an Instant can be had in no other way"
    )]
    fn local_names_follow_events_and_return_for_a_boot() {
        let start = Instant::now();
        let [first, second, third] = [1, 2, 3].map(|secs| start + Duration::from_secs(secs));
        let own = described(
            "own",
            &json!({"blog": {"NetworkID": "b", "Aliases": ["db"]}}),
        );
        let app = described(
            "app",
            &json!({"blog": {"NetworkID": "b"}, "proxy": {"NetworkID": "p"}}),
        );
        let mut seating = Seating::default();

        seating.describe(
            "other",
            described("other", &json!({"home": {"NetworkID": "h"}})),
            start,
        );
        assert!(seating.lasting().is_empty());
        seating.describe("app", app, start);
        seating.note("own", "b", true, second);
        assert!(
            !seating.describe("own", own.clone(), first),
            "it is older than the event"
        );
        assert!(seating.order_of("own").is_none());
        assert_eq!(local(&seating), "b [app] true");

        assert!(seating.describe("own", own.clone(), second));
        assert!(!seating.describe("own", own, second));
        assert_eq!(local(&seating), "b [app, db, own] false");
        seating.note("own", "b", false, third);
        assert_eq!(local(&seating), "b [app] false");

        let stored = serde_json::to_string(&seating.lasting()).unwrap();
        let mut booting = Seating::new(serde_json::from_str(&stored).unwrap());
        assert_eq!(local(&booting), "b [app, db, own] false");
        assert_eq!(booting.with_order_on("proxy"), ["app"]);
        booting.note_running(&["app".to_owned()].into());
        assert_eq!(local(&booting), "b [app] false");
    }
}
