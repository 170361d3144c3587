//! The names that Docker's resolver would get wrong if it answered in Weft's place (docs/internals/dns.md#without-a-daemon).

use super::search::{Owner, search};
use crate::Network;
use crate::key::{Labels, NameKey, boxed_key};
use crate::zone::{Zone, ZoneLookup};

/// The most names that are withheld from one container. The kernel keeps a copy for each container.
const NAMES_MAX: usize = 4096;
/// Docker's resolver does not know these labels, and would look `one.app` up in the public DNS.
const CHOICES: [&[u8]; 3] = [b"\x03one", b"\x04near", b"\x03all"];

/// Returns the names that a client on these networks must not ask Docker's resolver for, or `None` if they are too many.
///
/// They are in wire form. One without the final empty label stands for all names that begin with it, which is needed if
/// the client's search `domains` are not known.
pub fn withheld_names(
    zone: &Zone,
    networks: &[Network],
    domains: Option<&[String]>,
) -> Option<Vec<Vec<u8>>> {
    let domains = domains.map(|all| Vec::from_iter(all.iter().map(|domain| boxed_key(domain))));
    let own_domain = boxed_key(zone.domain().folded());
    let mut withheld = Vec::new();

    for network in networks.iter().filter(|network| network.is_named()) {
        let aliases = network.links().keys().map(|alias| &**alias);
        for short in zone.names_below(network.key()).chain(aliases) {
            let Some(qualified) = NameKey::joined(network.key(), short) else {
                continue;
            };
            for name in [short, qualified.as_bytes()] {
                let Some(is_docker_right) = examine(zone, networks, name) else {
                    continue;
                };
                match &domains {
                    Some(domains) => {
                        withheld.extend(domains.iter().map(|domain| complete(name, domain)));
                        withheld.extend((!is_docker_right).then(|| complete(name, &[])));
                        withheld.extend((name != short).then(|| complete(name, &own_domain)));
                    }
                    None => withheld.extend((!is_docker_right).then(|| wire_labels(name))),
                }
            }
            if may_be_top_level_domain(short) {
                let searched = domains.iter().flatten().map(|domain| &**domain);
                for domain in searched.chain([&[][..]]) {
                    withheld
                        .extend(CHOICES.map(|label| [label, &complete(short, domain)].concat()));
                }
            }
            if withheld.len() > NAMES_MAX {
                return None;
            }
        }
    }
    Some(withheld)
}

/// Returns `None` for a name that can be left to Docker in all its forms. Otherwise returns whether Docker's resolver
/// has a right response now: a replica on this host, which may stop and leave only those on other hosts.
fn examine(zone: &Zone, networks: &[Network], name: &[u8]) -> Option<bool> {
    let found = search(networks, zone, name);
    let Owner::Zone(network, key) = found.owner? else {
        return None;
    };
    let (ZoneLookup::Addresses(replicas), _) = zone.resolve(key.as_bytes()) else {
        return None;
    };

    let replicas = replicas
        .iter()
        .filter(|replica| network.counts(zone, replica.address));
    let is_here = replicas.clone().any(|replica| zone.is_here(replica));
    let is_elsewhere = replicas.clone().any(|replica| !zone.is_here(replica));
    // Docker puts a bridge before a network without a gateway.
    let mut local = networks
        .iter()
        .filter_map(|network| zone.local_names(network.local_id()?));
    let is_shadowed = !found.is_link && local.any(|names| names.contains(name));

    (is_elsewhere || is_shadowed).then_some(is_here && !is_shadowed)
}

fn may_be_top_level_domain(key: &[u8]) -> bool {
    key.iter().skip(1).all(u8::is_ascii_alphabetic)
}

/// Returns the wire form of a name in a domain. Both are keys.
fn complete(name: &[u8], domain: &[u8]) -> Vec<u8> {
    [wire_labels(name), wire_labels(domain), vec![0]].concat()
}

fn wire_labels(key: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(key.len());
    for label in Vec::from_iter(Labels(key)).into_iter().rev() {
        bytes.push(label.len() as u8);
        bytes.extend_from_slice(label);
    }
    bytes
}
