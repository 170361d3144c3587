//! Random histories of `run`, `connect`, `disconnect`, `restart` and `rm`, written as cases.

use std::collections::{BTreeMap, BTreeSet};

use crate::seeded_random::Chance;

const CONTAINERS: [&str; 5] = ["ant", "bee", "cat", "dog", "elk"];
const ALIASES: [&str; 2] = ["db", "cache"];
/// `vault` is internal.
const NETWORKS: [&str; 3] = ["blog", "shop", "vault"];
/// A bridge of the near host in all worlds. Its name sorts between the others.
const LOCAL_BRIDGE: &str = "home";

/// What a history may contain.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Features {
    /// Also `gw-priority`, and a local bridge beside the other networks.
    OfDocker,
    OfPodman,
}

struct Container {
    place: &'static str,
    networks: BTreeSet<&'static str>,
}

struct History {
    chance: Chance,
    features: Features,
    containers: BTreeMap<&'static str, Container>,
}

/// Returns the text of a case with so many steps, each followed by a check.
pub(super) fn write(seed: u64, steps: usize, features: Features) -> String {
    let mut history = History {
        chance: Chance::new(seed),
        features,
        containers: BTreeMap::new(),
    };

    let mut lines = vec![
        format!("case history {seed}"),
        "all network blog; network shop; network --internal vault".to_owned(),
        format!("near docker network create {LOCAL_BRIDGE}"),
    ];
    for _ in 0..steps {
        lines.push(history.step());
        lines.push(format!(
            "check {} {}",
            CONTAINERS.join(" "),
            ALIASES.join(" ")
        ));
    }
    lines.join("\n")
}

impl History {
    fn pick(&mut self, words: &[&'static str]) -> &'static str {
        words[self.chance.index(words.len())]
    }

    fn step(&mut self) -> String {
        let name = self.pick(&CONTAINERS);
        let Some(mut container) = self.containers.remove(name) else {
            return self.run(name);
        };

        let place = container.place;
        let network = self.pick_network(place);
        let is_member = container.networks.contains(network);
        let command = match self.chance.below(6) {
            0 => return format!("{place} docker rm -f {name}"),
            1 => format!("restart -t 0 {name}"),
            _ if !is_member => {
                container.networks.insert(network);
                let flags = self.endpoint_options(" --", " ");
                format!("network connect{flags} {network} {name}")
            }
            _ if container.networks.len() > 1 => {
                container.networks.remove(network);
                format!("network disconnect {network} {name}")
            }
            _ => format!("restart -t 0 {name}"),
        };
        self.containers.insert(name, container);
        format!("{place} docker {command}")
    }

    fn run(&mut self, name: &'static str) -> String {
        let place = self.pick(&["near", "far"]);
        let networks = BTreeSet::from([self.pick_network(place), self.pick_network(place)]);

        let mut line = format!("{place} run {name}");
        for network in &networks {
            let options = self.endpoint_options(",", "=");
            line += &match self.features {
                Features::OfDocker => format!(" --network name={network}{options}"),
                Features::OfPodman => {
                    format!(" --network {network}{}", options.replacen(',', ":", 1))
                }
            };
        }
        if self.chance.below(2) == 0 {
            let index = CONTAINERS.iter().position(|other| *other == name);
            let port = 8080 + index.expect("it is one of them");
            let address = self.pick(&["", "", "127.0.0.1:"]);
            line += &format!(" -p {address}{port}:80 -p {address}{port}:80/udp");
        }

        self.containers.insert(name, Container { place, networks });
        line
    }

    fn pick_network(&mut self, place: &str) -> &'static str {
        let has_bridge = place == "near" && self.features == Features::OfDocker;
        if has_bridge && self.chance.below(4) == 0 {
            return LOCAL_BRIDGE;
        }
        self.pick(&NETWORKS)
    }

    /// Returns some options, each as `{before}NAME{between}VALUE`.
    fn endpoint_options(&mut self, before: &str, between: &str) -> String {
        let mut options = String::new();
        if self.chance.below(2) == 0 {
            options += &format!("{before}alias{between}{}", self.pick(&ALIASES));
        }
        if self.features == Features::OfDocker && self.chance.below(4) == 0 {
            options += &format!("{before}gw-priority{between}{}", self.pick(&["1", "-1"]));
        }
        options
    }
}
