//! Gives addresses their names: those of this host's containers, those in Weft's DNS, those of Kubernetes Nodes, and the
//! outside names that containers have looked up.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use api::v1::flows::{End, Kind, Party};
use serde::{Deserialize, Serialize};
use wire::IpFamilies;

use crate::Nodes;

/// How long a holder or a name is remembered after its end. The counters are read much more often.
const AFTERLIFE: Duration = Duration::from_secs(30);
/// How late a new holder may be noticed.
const LAG: Duration = Duration::from_millis(50);
/// The most looked-up addresses in each of two generations, and the most names for one of them.
const LOOKUPS_MAX: usize = 16_384;
const DOMAINS_MAX: usize = 8;
/// The most holders that a page lists.
const LISTED_MAX: usize = 256;

/// An address of a container or pod on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The id of its endpoint.
    pub id: String,
    /// The address.
    pub address: Ipv4Addr,
    /// The MAC address of its interface, once that is known.
    pub mac: Option<[u8; 6]>,
    /// Its kind, name and labels. The name is empty until the runtime has reported it.
    pub end: End,
    /// Whether it has no runtime, so that its DNS name is the better one.
    pub is_bare: bool,
}

#[derive(Debug, Serialize, Deserialize)]
struct Tenure {
    holder: Holder,
    /// Its DNS names. They stay when it loses all of them, as it does just before it ends.
    names: Vec<String>,
    since: Duration,
    until: Option<Duration>,
}

#[derive(Debug, Default)]
struct Names {
    /// A name is listed once for each registration.
    live: Vec<String>,
    /// The names before the last removals, and the time of the last.
    former: Option<(Vec<String>, Duration)>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Lookups(
    #[serde(with = "crate::as_pairs")] BTreeMap<(Ipv4Addr, IpAddr), Vec<(String, Duration)>>,
);

/// The names of addresses, now and a moment ago.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Directory {
    /// Oldest first.
    tenures: BTreeMap<Ipv4Addr, Vec<Tenure>>,
    /// The newer generation comes first.
    lookups: [Lookups; 2],
    #[serde(skip)]
    names: BTreeMap<Ipv4Addr, Names>,
    #[serde(skip)]
    nodes: BTreeMap<IpAddr, End>,
    #[serde(skip)]
    families: IpFamilies,
    #[serde(skip)]
    domain: String,
}

impl Directory {
    /// Sets the containers' address families, and the domain of Weft's DNS without the final dot.
    pub fn configure(&mut self, families: IpFamilies, domain: Option<&str>) {
        (self.families, self.domain) = (families, domain.unwrap_or_default().to_owned());
    }

    /// Sets the cluster's Nodes.
    pub fn set_nodes(&mut self, nodes: &Nodes) {
        self.nodes = nodes.ends();
    }

    /// Sets all current holders. The others have ended. Returns whether any has just done so.
    pub fn set_holders(&mut self, holders: Vec<Holder>, now: Duration) -> bool {
        let mut current = BTreeSet::new();
        for holder in holders {
            current.insert((holder.address, holder.id.clone()));
            self.update_holder(holder, now);
        }
        self.tenures.retain(|address, tenures| {
            tenures.retain_mut(|it| {
                let is_current = current.contains(&(*address, it.holder.id.clone()));
                it.until = it.until.or_else(|| (!is_current).then_some(now));
                it.until.is_none_or(|until| now < until + AFTERLIFE)
            });
            !tenures.is_empty()
        });
        self.tenures
            .values()
            .flatten()
            .any(|it| it.until == Some(now))
    }

    fn update_holder(&mut self, mut holder: Holder, now: Duration) {
        let names = self.names.get(&holder.address).map(|it| it.live.clone());
        let (names, tenures) = (
            names.unwrap_or_default(),
            self.tenures.entry(holder.address).or_default(),
        );
        let is_same = |it: &&mut Tenure| {
            let macs = it.holder.mac.zip(holder.mac);
            it.until.is_none() && it.holder.id == holder.id && macs.is_none_or(|it| it.0 == it.1)
        };
        let Some(known) = tenures.iter_mut().find(is_same) else {
            tenures
                .iter_mut()
                .for_each(|it| it.until = it.until.or(Some(now)));
            return tenures.push(Tenure {
                holder,
                names,
                since: now,
                until: None,
            });
        };
        // A container that ends loses its interface and its runtime's report before its address.
        holder.mac = holder.mac.or(known.holder.mac);
        if holder.end.name.is_empty() {
            holder.end = known.holder.end.clone();
            holder.is_bare = known.holder.is_bare;
        }
        known.holder = holder;
        if !names.is_empty() {
            known.names = names;
        }
    }

    /// Forgets the DNS names that were removed a while ago.
    pub fn expire(&mut self, now: Duration) {
        self.names.retain(|_, names| {
            names.former.take_if(|(_, at)| *at + AFTERLIFE < now);
            names.former.is_some() || !names.live.is_empty()
        });
    }

    /// Adds a name of Weft's DNS, in lower case and without the final dot.
    pub fn add_name(&mut self, address: Ipv4Addr, name: &str) {
        let names = self.names.entry(address).or_default();
        let was_named = !names.live.is_empty();
        names.live.push(name.to_owned());
        names.former = None;
        let tenure = self.tenures.get_mut(&address).and_then(|it| it.last_mut());
        // A holder that has lost all its names may have ended unnoticed.
        if let Some(tenure) =
            tenure.filter(|it| it.until.is_none() && (was_named || it.names.is_empty()))
        {
            tenure.names.clone_from(&names.live);
        }
    }

    /// Removes such a name.
    pub fn remove_name(&mut self, address: Ipv4Addr, name: &str, now: Duration) {
        let names = self.names.entry(address).or_default();
        names
            .former
            .get_or_insert_with(|| (names.live.clone(), now))
            .1 = now;
        if let Some(at) = names.live.iter().position(|it| it == name) {
            names.live.remove(at);
        }
    }

    /// Records that a client was given these addresses for an outside name.
    pub fn add_lookup(&mut self, client: IpAddr, name: &str, addresses: &[IpAddr], now: Duration) {
        let Some(client) = self.families.allocation_of(client.to_canonical()) else {
            return;
        };
        for key in addresses.iter().map(|it| (client, *it)) {
            if self.lookups[0].0.len() >= LOOKUPS_MAX {
                self.lookups[1] = std::mem::take(&mut self.lookups[0]);
            }
            let [newer, older] = &mut self.lookups;
            let names = newer
                .0
                .entry(key)
                .or_insert_with(|| older.0.remove(&key).unwrap_or_default());
            names.retain(|it| it.0 != name);
            names.truncate(DOMAINS_MAX - 1);
            names.insert(0, (name.to_owned(), now));
        }
    }

    /// Returns the client and the server of a connection that was last seen at this time.
    pub fn parties(&self, ends: [IpAddr; 2], mac: Option<[u8; 6]>, at: Duration) -> [Party; 2] {
        let [client, server] = [
            self.tenure(ends[0], mac, at),
            self.tenure(ends[1], None, at),
        ];
        let party = |tenure: Option<&Tenure>, address: IpAddr, mac| match tenure {
            Some(tenure) => Party {
                mac: tenure.holder.mac.or(mac),
                is_local: true,
                end: self.describe(tenure),
            },
            None => Party {
                mac,
                is_local: false,
                end: self.remote(address),
            },
        };
        let mut to = party(server, ends[1], None);
        if let Some(client) = client.filter(|_| server.is_none() && to.end.kind == Kind::Address) {
            let key = (client.holder.address, ends[1]);
            let names = self
                .lookups
                .iter()
                .find_map(|it| it.0.get(&key))
                .into_iter()
                .flatten();
            // Those of an earlier holder do not count. This one may have been noticed late.
            let mut names = names
                .filter(|it| it.1 + Duration::from_secs(1) >= client.since)
                .peekable();
            if let Some((latest, _)) = names.peek() {
                (to.end.kind, to.end.name) = (Kind::Domain, latest.clone());
                to.end.dns_names = names.map(|it| it.0.clone()).collect();
            }
        }
        [party(client, ends[0], mac), to]
    }

    /// Returns the two ends of a container's lookup of an outside name.
    pub fn parties_of_lookup(&self, client: IpAddr, name: &str, at: Duration) -> [Party; 2] {
        let [from, _] = self.parties([client; 2], None, at);
        let end = End {
            kind: Kind::Domain,
            name: name.to_owned(),
            dns_names: [name.to_owned()].into(),
            ..End::default()
        };
        [
            from,
            Party {
                end,
                ..Party::default()
            },
        ]
    }

    /// Returns whether a container of this host has an address, or had it a moment ago.
    pub fn has_holder(&self, address: IpAddr) -> bool {
        let allocation = self.families.allocation_of(address);
        allocation.is_some_and(|address| self.tenures.contains_key(&address))
    }

    /// Returns the current holders without their labels, each with the seconds for which it has had its addresses.
    pub fn holders(&self, now: Duration) -> Vec<(End, u64)> {
        let current = self
            .tenures
            .values()
            .flatten()
            .filter(|it| it.until.is_none());
        let described = current.take(LISTED_MAX).map(|tenure| {
            let (mut end, address) = (self.describe(tenure), tenure.holder.address);
            end.labels.clear();
            let derived = self
                .families
                .prefix()
                .map(|it| IpAddr::from(it.address(address)));
            end.addresses = derived.into_iter().chain([address.into()]).collect();
            (end, now.saturating_sub(tenure.since).as_secs())
        });
        described.collect()
    }

    fn tenure(&self, address: IpAddr, mac: Option<[u8; 6]>, at: Duration) -> Option<&Tenure> {
        let tenures = self.tenures.get(&self.families.allocation_of(address)?)?;
        let was_there = |it: &&Tenure| it.until.is_none_or(|until| at <= until);
        let mut sending = tenures
            .iter()
            .filter(|it| mac.is_some() && it.holder.mac == mac);
        let sender = sending
            .clone()
            .find(was_there)
            .or_else(|| sending.next_back());
        // A frame with another MAC address may be from an earlier holder on another host.
        let had_begun = |it: &&Tenure| {
            let is_other = mac.is_some() && it.holder.mac.is_some();
            it.since <= at + if is_other { Duration::ZERO } else { LAG }
        };
        sender.or_else(|| tenures.iter().filter(had_begun).find(was_there))
    }

    fn describe(&self, Tenure { holder, names, .. }: &Tenure) -> End {
        let mut end = holder.end.clone();
        if end.kind == Kind::Container {
            let named = self.named(names, &end.name);
            end.dns_names = named.dns_names;
            let is_better = holder.is_bare || end.name.is_empty() || !named.containers.is_empty();
            if !named.name.is_empty() && is_better {
                (end.name, end.containers) = (named.name, named.containers);
            }
        }
        end
    }

    fn remote(&self, address: IpAddr) -> End {
        if address.is_unspecified() {
            return End {
                kind: Kind::Others,
                ..End::default()
            };
        }
        if let Some(node) = self.nodes.get(&address) {
            return node.clone();
        }

        let names = self
            .families
            .allocation_of(address)
            .and_then(|it| self.names.get(&it));
        let names = names.map(|it| match &it.former {
            Some((former, _)) if it.live.is_empty() => former,
            Some(_) | None => &it.live,
        });
        self.named(names.map_or(&[], Vec::as_slice), "")
    }

    /// Returns a container with one of these DNS names: that of its Compose service, its `own` name, or else the shortest that is
    /// not a container id.
    fn named(&self, names: &[String], own: &str) -> End {
        let suffix = format!(".{}", self.domain);
        let names = names
            .iter()
            .map(|it| (it.strip_suffix(&suffix).unwrap_or(it), it));

        if let Some((service, container)) =
            compose_service(&Vec::from_iter(names.clone().map(|(short, _)| short)))
        {
            return End {
                kind: Kind::Container,
                dns_names: [format!("{service}{suffix}")].into(),
                name: service,
                containers: [container.to_owned()].into(),
                ..End::default()
            };
        }

        let best = names.min_by_key(|(short, _)| {
            let is_id = short.len() == 12 && short.bytes().all(|it| it.is_ascii_hexdigit());
            (!short.eq_ignore_ascii_case(own), is_id, short.len(), *short)
        });
        best.map_or_else(End::default, |(short, full)| End {
            kind: Kind::Container,
            name: short.to_owned(),
            dns_names: [full.clone()].into(),
            ..End::default()
        })
    }
}

/// Returns `SERVICE.PROJECT` and the container's name, if these names without the domain are those of a replica or of a container
/// of `compose run`. Compose calls them `PROJECT-SERVICE-NUMBER` and `PROJECT-SERVICE-run-ID`, and called them so with underscores.
fn compose_service<'a>(names: &[&'a str]) -> Option<(String, &'a str)> {
    const SEPARATORS: [char; 2] = ['-', '_'];

    names.iter().find_map(|name| {
        let (container, project) = name.rsplit_once('.')?;
        let rest = container.strip_prefix(project)?.strip_prefix(SEPARATORS)?;
        let (service, number) = rest.rsplit_once(SEPARATORS)?;

        let of_replica = format!("{service}.{project}");
        if number.bytes().all(|byte| byte.is_ascii_digit()) && names.contains(&of_replica.as_str())
        {
            return Some((of_replica, container));
        }
        let service = service.strip_suffix("run")?.strip_suffix(SEPARATORS)?;
        Some((format!("{service}.{project}"), container))
    })
}
