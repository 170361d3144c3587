//! The rules of a container.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use api::v1::flows::{End, Kind};
use policy::containers::{EGRESS, INGRESS, LOOKUP, RULES_MAX, is_public, peer_for_name};
use policy::{Direction, Protocol};

use super::{Observed, note, ranges};

/// Returns the values of both options. `lookups` has the outside names that were only looked up, and `domain` is that of Weft's DNS.
pub(super) fn options(
    observed: &[(Direction, Vec<Observed<'_>>); 2],
    lookups: &[&str],
    domain: Option<&str>,
    notes: &mut Vec<String>,
) -> BTreeMap<&'static str, String> {
    let (mut options, mut unnamed) = (BTreeMap::new(), BTreeSet::new());
    let mut unwritable = BTreeSet::new();
    for (direction, connections) in observed {
        let key = if *direction == Direction::Ingress {
            INGRESS
        } else {
            EGRESS
        };
        let mut write = |joins_public| {
            let mut peers = BTreeMap::<String, BTreeSet<_>>::new();
            for (end, port) in connections {
                for peer in peers_of(end, domain, joins_public, &mut unnamed) {
                    peers.entry(peer).or_default().insert(*port);
                }
            }
            let rules = peers
                .iter()
                .flat_map(|(peer, ports)| ranges(ports).into_iter().map(|it| rule(peer, it)));
            let mut rules = Vec::from_iter(rules);
            if *direction == Direction::Egress && !peers.contains_key("internet") {
                let of_connections = connections
                    .iter()
                    .filter(|(end, _)| end.kind == Kind::Domain);
                let names = of_connections
                    .flat_map(|(end, _)| &end.dns_names)
                    .map(String::as_str);
                let names = BTreeSet::from_iter(names.chain(lookups.iter().copied()));
                for name in names.into_iter().filter(|name| !peers.contains_key(*name)) {
                    match peer_for_name(name, true, domain) {
                        Some(peer) => rules.push(format!("{peer}:{LOOKUP}")),
                        None => drop(unwritable.insert(name.to_owned())),
                    }
                }
            }
            rules
        };
        let mut rules = write(false);
        if rules.len() > RULES_MAX {
            let fewer = write(true);
            let (count, is_shorter) = (rules.len(), fewer.len() < rules.len());
            notes.extend(is_shorter.then(|| format!("{key} would need {count} rules, so it has the peer internet, which allows more than was observed.")));
            rules = fewer;
        }
        if rules.len() > RULES_MAX {
            notes.push(format!("{key} has {} rules, and the limit is {RULES_MAX}: join some by wildcards or ranges.", rules.len()));
        }
        options.insert(
            key,
            if rules.is_empty() {
                "none".to_owned()
            } else {
                rules.join(" ")
            },
        );
    }
    note(
        notes,
        "These have no name that a rule can use, so whoever has their address is allowed",
        &unnamed,
    );
    note(
        notes,
        "No rule can name these, so looking them up will fail",
        &unwritable,
    );
    options
}

/// Returns the peers that stand for an end. A name is used only if a rule means exactly that name by it.
fn peers_of(
    end: &End,
    domain: Option<&str>,
    joins_public: bool,
    unnamed: &mut BTreeSet<String>,
) -> Vec<String> {
    let is_outside = end.kind != Kind::Container;
    let names = end
        .dns_names
        .iter()
        .map(|it| peer_for_name(it, is_outside, domain));
    let mut peers = names.collect::<Option<Vec<_>>>().unwrap_or_default();
    let is_named = !peers.is_empty();
    if !is_named && !is_outside {
        unnamed.insert(end.name.clone());
    }
    // A domain rule allows only public addresses.
    if is_outside && (joins_public || !end.addresses.iter().any(|it| is_public(*it))) {
        peers.clear();
    }
    for &address in end.addresses.iter().filter(|_| is_outside || !is_named) {
        let is_public = is_outside && is_public(address);
        match address {
            _ if is_public && joins_public => peers.push("internet".to_owned()),
            _ if is_public && is_named => {}
            IpAddr::V4(address) => peers.push(address.to_string()),
            IpAddr::V6(address) => peers.push(format!("[{address}]")),
        }
    }
    peers
}

fn rule(peer: &str, (protocol, first, last): (Protocol, u16, u16)) -> String {
    let range = (first < last).then(|| format!("-{last}"));
    let protocol = (protocol != Protocol::Tcp).then(|| format!("/{}", protocol.keyword()));
    format!(
        "{peer}:{first}{}{}",
        range.unwrap_or_default(),
        protocol.unwrap_or_default()
    )
}
