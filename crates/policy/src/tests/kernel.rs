//! Runs the rendered commands, and evaluates the first packet of a connection in the `inet` table. Like the real kernel,
//! it refuses a command that refers to something missing, or deletes something in use.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

#[derive(Debug)]
pub(super) struct Packet {
    pub(super) from: Ipv4Addr,
    pub(super) to: Ipv4Addr,
    pub(super) protocol: &'static str,
    pub(super) port: u16,
}

/// The chains and sets, by `FAMILY NAME`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Kernel {
    chains: BTreeMap<String, Vec<String>>,
    sets: BTreeMap<String, BTreeSet<String>>,
}

impl Kernel {
    pub(super) fn run(&mut self, script: &str) {
        for line in script.lines() {
            let words = Vec::from_iter(line.splitn(6, ' '));
            let (family, rest) = (words[2], words.get(5).copied().unwrap_or_default());
            let name = format!("{family} {}", words[4]);
            let elements = || {
                rest.trim_matches(['{', '}', ' '])
                    .split(", ")
                    .map(str::to_owned)
            };
            let is_done = match (words[0], words[1]) {
                ("add", "chain") => self.chains.insert(name, Vec::new()).is_none(),
                ("add", "set" | "map") => self.sets.insert(name, BTreeSet::new()).is_none(),
                ("add", "rule") => {
                    self.chains.get_mut(&name).unwrap().push(rest.to_owned());
                    self.has_all(family, rest)
                }
                ("add", "element") => elements().all(|element| {
                    self.has_all(family, &element)
                        && self.sets.get_mut(&name).unwrap().insert(element)
                }),
                ("delete", "element") => {
                    elements().all(|element| self.sets.get_mut(&name).unwrap().remove(&element))
                }
                ("flush", "chain") => self.chains.get_mut(&name).map(Vec::clear).is_some(),
                ("delete", "chain") => self.chains.remove(&name).is_some() && !self.uses(words[4]),
                ("delete", "set") => self.sets.remove(&name).is_some() && !self.uses(words[4]),
                _ => false,
            };
            assert!(is_done, "{line}");
        }
    }

    fn has_all(&self, family: &str, text: &str) -> bool {
        let words = Vec::from_iter(text.split(' '));
        let is_call = |pair: &&[&str]| ["jump", "goto"].contains(&pair[0]);
        let mut sets = words.iter().filter_map(|word| word.strip_prefix('@'));
        words
            .windows(2)
            .filter(is_call)
            .all(|pair| self.chains.contains_key(&format!("{family} {}", pair[1])))
            && sets.all(|name| self.sets.contains_key(&format!("{family} {name}")))
    }

    fn uses(&self, name: &str) -> bool {
        let mut texts = self
            .chains
            .values()
            .flatten()
            .chain(self.sets.values().flatten());
        texts.any(|text| text.contains(name))
    }

    pub(super) fn passes(&self, packet: &Packet) -> bool {
        ["egress_forward", "ingress_forward"]
            .iter()
            .all(|chain| self.verdict(chain, packet) != Some(false))
    }

    fn verdict(&self, chain: &str, packet: &Packet) -> Option<bool> {
        let mut rules = self.chains[&format!("inet {chain}")].iter();
        rules.find_map(|rule| self.apply(&Vec::from_iter(rule.split(' ')), packet))
    }

    fn apply(&self, words: &[&str], packet: &Packet) -> Option<bool> {
        let address = |field: &str| {
            if field == "saddr" {
                packet.from
            } else {
                packet.to
            }
        };
        let set = |name: &str| &self.sets[&format!("inet {}", &name[1..])];
        let (is_match, rest) = match words {
            ["accept"] => return Some(true),
            ["counter", "drop", ..] => return Some(false),
            ["jump", chain, ..] => return self.verdict(chain, packet),
            // The packet is bridged, new and unicast, and logging decides nothing.
            ["iifname", "!=", ..]
            | ["ct", "state", ..]
            | ["ip", "daddr", "224.0.0.0/4", ..]
            | ["limit", ..] => return None,
            ["ip", field, "vmap", map] => {
                let key = format!("{} : goto ", address(field));
                return self.verdict(
                    set(map)
                        .iter()
                        .find_map(|element| element.strip_prefix(&key))?,
                    packet,
                );
            }
            ["ip", "daddr", ".", protocol, "dport", name, rest @ ..] => {
                let element = format!("{} . {}", packet.to, packet.port);
                (
                    *protocol == packet.protocol && set(name).contains(&element),
                    rest,
                )
            }
            ["ip", field, name, rest @ ..] if name.starts_with('@') => (
                set(name)
                    .iter()
                    .any(|element| covers(element, address(field))),
                rest,
            ),
            ["ip", field, one, rest @ ..] => (covers(one, address(field)), rest),
            ["meta", "l4proto", protocol, rest @ ..] => (*protocol == packet.protocol, rest),
            [protocol, "dport", ports, rest @ ..] => (
                *protocol == packet.protocol && covers(ports, packet.port),
                rest,
            ),
            _ => panic!("unknown rule {words:?}"),
        };
        is_match.then(|| self.apply(rest, packet))?
    }
}

fn covers<T: std::str::FromStr<Err: std::fmt::Debug> + PartialOrd>(range: &str, value: T) -> bool {
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    (first.parse().unwrap()..=last.parse().unwrap()).contains(&value)
}
