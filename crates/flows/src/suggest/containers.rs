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
    let mut options = BTreeMap::new();
    let mut unnamed = BTreeSet::new();
    let mut unwritable = BTreeSet::new();

    for (direction, connections) in observed {
        let key = match direction {
            Direction::Ingress => INGRESS,
            Direction::Egress => EGRESS,
        };

        // With `uses_internet_peer`, the peer `internet` replaces all public addresses and domain names.
        let mut write_rules = |uses_internet_peer| {
            let mut peers = BTreeMap::<String, BTreeSet<_>>::new();
            for (end, port) in connections {
                for peer in peers_of(end, domain, uses_internet_peer, &mut unnamed) {
                    peers.entry(peer).or_default().insert(*port);
                }
            }

            let mut rules = Vec::new();
            for (peer, ports) in &peers {
                rules.extend(ranges(ports).into_iter().map(|range| rule(peer, range)));
            }

            // The peer `internet` allows every lookup. Without it, each name that has no rule yet needs one.
            if *direction == Direction::Egress && !peers.contains_key("internet") {
                let names = looked_up_names(connections, lookups);
                for name in names.into_iter().filter(|name| !peers.contains_key(*name)) {
                    if let Some(peer) = peer_for_name(name, true, domain) {
                        rules.push(format!("{peer}:{LOOKUP}"));
                    } else {
                        unwritable.insert(name.to_owned());
                    }
                }
            }
            rules
        };

        let mut rules = write_rules(false);
        if rules.len() > RULES_MAX {
            let count = rules.len();
            rules = write_rules(true);
            if rules.len() < count {
                notes.push(format!("{key} would need {count} rules, so it has the peer internet, which allows more than was observed."));
            }
        }
        if rules.len() > RULES_MAX {
            notes.push(format!("{key} has {} rules, and the limit is {RULES_MAX}: join some by wildcards or ranges.", rules.len()));
        }

        let value = if rules.is_empty() {
            "none".to_owned()
        } else {
            rules.join(" ")
        };
        options.insert(key, value);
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

/// Returns the outside names of these connections, together with those that were only looked up.
fn looked_up_names<'a>(connections: &[Observed<'a>], lookups: &[&'a str]) -> BTreeSet<&'a str> {
    let mut names = BTreeSet::from_iter(lookups.iter().copied());
    for (end, _) in connections {
        if end.kind == Kind::Domain {
            names.extend(end.dns_names.iter().map(String::as_str));
        }
    }
    names
}

/// Returns the peers that stand for an end. A name is used only if a rule means exactly that name by it.
fn peers_of(
    end: &End,
    domain: Option<&str>,
    uses_internet_peer: bool,
    unnamed: &mut BTreeSet<String>,
) -> Vec<String> {
    let is_outside = end.kind != Kind::Container;
    let names = end
        .dns_names
        .iter()
        .map(|name| peer_for_name(name, is_outside, domain));
    let mut peers = names.collect::<Option<Vec<_>>>().unwrap_or_default();
    let is_named = !peers.is_empty();
    if !is_named && !is_outside {
        unnamed.insert(end.name.clone());
    }

    // A domain rule allows only public addresses.
    if is_outside
        && (uses_internet_peer || !end.addresses.iter().any(|address| is_public(*address)))
    {
        peers.clear();
    }

    // A container's names cover all its addresses.
    if is_named && !is_outside {
        return peers;
    }
    for &address in &end.addresses {
        let is_public = is_outside && is_public(address);
        match address {
            _ if is_public && uses_internet_peer => peers.push("internet".to_owned()),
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
