//! Chooses the containers of a name, and remembers which of them reply through this host. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use api::v1::access::{Entrance, WayBack};
use names::networks::Network;
use wire::{Ipv4Cidr, PeerName};

/// The most containers in one query, which has at most 1 KiB.
const QUERY_CONTAINERS_MAX: usize = 48;
/// The pause before a failure is tried again. It doubles up to the longest, after which a success is confirmed too.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// How often a host is asked if other hosts could take its clients.
const WATCH_PERIOD: Duration = Duration::from_secs(1);

/// A container of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Server {
    pub(super) address: Ipv4Addr,
    pub(super) subnet: Ipv4Cidr,
    pub(super) host: PeerName,
}

/// Returns a name's addresses in the network that the name ends with, or for a Compose project in its only one. Each network has
/// its own ingress rules, so Weft does not guess among several. Addresses outside networks never count: any container can take such a name.
pub(super) fn choose(
    name: &str,
    addresses: &BTreeMap<Ipv4Addr, PeerName>,
    networks: &[Network],
) -> Result<Vec<Server>, String> {
    let mut by_network = BTreeMap::<_, Vec<_>>::new();
    for (&address, &host) in addresses {
        if let Some(network) = networks.iter().find(|network| network.contains(address)) {
            let subnet = network.subnet;
            by_network.entry(&network.name).or_default().push(Server {
                address,
                subnet,
                host,
            });
        }
    }
    let is_in_name =
        |network: &str| name.ends_with(&format!(".{}", names::Network::suffix(network)));
    if by_network.keys().any(|network| is_in_name(network)) {
        by_network.retain(|network, _| is_in_name(network));
    }
    if by_network.len() <= 1 {
        return Ok(by_network.into_values().flatten().collect());
    }
    let (service, _) = name.rsplit_once('.').unwrap_or_default();
    let full = by_network
        .keys()
        .map(|network| format!("{service}.{}", names::Network::suffix(network)));
    Err(format!(
        "{name} is on several networks: publish {}",
        Vec::from_iter(full).join(" or ")
    ))
}

/// What the containers' hosts have answered, by the addresses of this host and of the container.
#[derive(Default)]
pub(super) struct Answers(BTreeMap<(Ipv4Addr, Ipv4Addr), Answer>);

/// The containers that reply through this host, as they are stored.
pub(super) type Confirmed = Vec<((Ipv4Addr, Ipv4Addr), WayBack)>;

#[derive(Default)]
struct Answer {
    way: Option<WayBack>,
    /// When the host is asked again; `None` means at once.
    due: Option<Instant>,
    pause: Duration,
    /// Whether the last query got no reply.
    is_silent: bool,
}

impl Answers {
    pub(super) fn restore(confirmed: Confirmed) -> Self {
        let answer = |way| Answer {
            way: Some(way),
            ..Answer::default()
        };
        Self(
            confirmed
                .into_iter()
                .map(|(key, way)| (key, answer(way)))
                .collect(),
        )
    }

    pub(super) fn confirmed(&self) -> Confirmed {
        let all = self
            .0
            .iter()
            .filter_map(|(key, answer)| Some((*key, answer.way.clone()?)));
        all.filter(|(_, way)| !matches!(way, WayBack::Missing(_)))
            .collect()
    }

    /// Returns `None` while the first answer is awaited.
    pub(super) fn way(&self, entrance: Ipv4Addr, container: Ipv4Addr) -> Option<&WayBack> {
        self.0.get(&(entrance, container))?.way.as_ref()
    }

    pub(super) fn is_silent(&self, entrance: Ipv4Addr, container: Ipv4Addr) -> bool {
        self.0
            .get(&(entrance, container))
            .is_some_and(|answer| answer.is_silent)
    }

    /// Returns whether its host's last reply has confirmed the way.
    pub(super) fn is_confirmed_lately(&self, entrance: Ipv4Addr, container: Ipv4Addr) -> bool {
        let way = self.way(entrance, container);
        matches!(way, Some(WayBack::Ipv4 | WayBack::Both)) && !self.is_silent(entrance, container)
    }

    /// Forgets all containers but these, each with this host's address in its subnet, and returns the queries that are due.
    /// The hosts of the `watched` containers are asked often.
    pub(super) fn follow(
        &mut self,
        servers: &BTreeSet<(Ipv4Addr, Server)>,
        watched: &BTreeSet<Ipv4Addr>,
        now: Instant,
    ) -> Vec<(PeerName, Entrance)> {
        let mut before = std::mem::take(&mut self.0);
        let mut due = BTreeMap::<_, Vec<_>>::new();
        for &(entrance, Server { address, host, .. }) in servers {
            let mut answer = before.remove(&(entrance, address)).unwrap_or_default();
            let period = if watched.contains(&address) {
                WATCH_PERIOD
            } else {
                PAUSE_MAX
            };
            if answer
                .due
                .is_none_or(|due| due <= now || due > now + period)
            {
                answer.due = Some(now + period);
                due.entry((host, entrance)).or_default().push(address);
            }
            self.0.insert((entrance, address), answer);
        }

        let mut queries = Vec::new();
        for ((host, address), all) in due {
            let chunks = all.chunks(QUERY_CONTAINERS_MAX).map(<[_]>::to_vec);
            queries.extend(chunks.map(|containers| {
                (
                    host,
                    Entrance {
                        address,
                        containers,
                    },
                )
            }));
        }
        queries
    }

    /// Takes in a reply. Without one, a container keeps the way that it had, because that does not depend on its host's daemon.
    pub(super) fn record(&mut self, query: &Entrance, reply: Option<Vec<WayBack>>, now: Instant) {
        let mut ways = reply.into_iter().flatten();
        for container in &query.containers {
            let way = ways.next();
            let Some(answer) = self.0.get_mut(&(query.address, *container)) else {
                continue;
            };
            answer.is_silent = way.is_none();
            if matches!(way, None | Some(WayBack::Missing(_))) {
                answer.pause = (answer.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
                answer.due = Some(now + answer.pause);
            }
            let silent = || {
                WayBack::Missing(
                    "its host does not answer, or runs a release without 'weft publish'".to_owned(),
                )
            };
            answer.way = Some(way.or_else(|| answer.way.take()).unwrap_or_else(silent));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: PeerName = PeerName::from_u64(2);

    fn servers(name: &str, addresses: &[[u8; 4]]) -> Result<Vec<Server>, String> {
        let networks = [
            ("shop", "10.33.0.0/24"),
            ("shop_back", "10.34.0.0/24"),
            ("shop_front", "10.35.0.0/24"),
        ];
        let networks = networks.map(|(name, subnet)| Network {
            name: name.to_owned(),
            subnet: subnet.parse().unwrap(),
            is_fixed: false,
            settings: 0,
        });
        let addresses = addresses
            .iter()
            .map(|address| (Ipv4Addr::from(*address), HOST));
        choose(name, &addresses.collect(), &networks)
    }

    #[test]
    fn a_name_leads_into_one_network_and_never_to_the_shared_one() {
        let count = |addresses: &[[u8; 4]]| servers("web.shop", addresses).map(|all| all.len());
        assert_eq!(count(&[[10, 32, 0, 1]]), Ok(0));
        assert_eq!(count(&[[10, 35, 0, 2], [10, 35, 0, 3]]), Ok(2));
        assert_eq!(
            count(&[[10, 33, 0, 1], [10, 35, 0, 2], [10, 35, 0, 3]]),
            Ok(1)
        );
        assert!(
            count(&[[10, 34, 0, 1], [10, 35, 0, 2]])
                .unwrap_err()
                .ends_with("web.shop_back or web.shop_front")
        );
    }

    #[test]
    fn a_way_back_outlasts_a_silent_host_but_not_its_container() {
        let (now, own) = (platform::clock::now(), Ipv4Addr::new(10, 33, 0, 9));
        let server = servers("web.shop", &[[10, 33, 0, 1]]).unwrap()[0];
        let wanted = [(own, server)].into();
        let none = BTreeSet::new();
        let mut answers = Answers::default();

        let (_, query) = answers.follow(&wanted, &none, now).remove(0);
        assert!(answers.follow(&wanted, &none, now).is_empty());
        answers.record(&query, Some(vec![WayBack::Ipv4]), now);
        assert_eq!(
            answers.follow(&wanted, &none, now + PAUSE_MAX),
            [(HOST, query.clone())]
        );
        assert!(answers.is_confirmed_lately(own, server.address));
        assert_eq!(
            answers
                .follow(&wanted, &[server.address].into(), now + PAUSE_MAX)
                .len(),
            1
        );
        answers.record(&query, None, now);
        assert!(answers.is_silent(own, server.address));
        assert_eq!(answers.way(own, server.address), Some(&WayBack::Ipv4));

        answers.follow(&BTreeSet::new(), &none, now);
        assert_eq!(answers.follow(&wanted, &none, now).len(), 1);
        assert_eq!(answers.way(own, server.address), None);
    }
}
