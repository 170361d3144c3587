//! Other programs' firewall chains: where a default policy or a catch-all rule closes them, and so where Weft's rules go.
//!
//! The model is the same for iptables and nftables. It only places rules; probes decide whether traffic passes.

use std::collections::{BTreeMap, BTreeSet};

/// Docker reserves this chain for the operator. Weft's rules stay behind it, even while it is empty.
const DOCKER_USER: &str = "DOCKER-USER";
/// The kernel's limit on nested jumps in nftables.
const DEPTH_MAX: usize = 16;

/// The point in the network stack at which a base chain sees packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    /// Packets for this host.
    Input,
    /// Routed packets, and bridged ones if `br_netfilter` is active.
    Forward,
    /// Any other hook.
    Other,
}

/// What a rule does to the packets that it matches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Action {
    /// Accepts them.
    Accept,
    /// Drops or rejects them.
    Drop,
    /// Returns to the calling chain.
    Return,
    /// Logs them, or rejects a few of those that the chain would drop anyway.
    Log,
    /// Passes them to the rule's targets, if any, and then to the next rule.
    #[default]
    Continue,
}

/// A rule that Weft did not add.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// Whether the rule matches only some packets, or does something that Weft does not know.
    pub is_specific: bool,
    /// What it does.
    pub action: Action,
    /// The chains that it jumps to.
    pub targets: Vec<String>,
}

impl Rule {
    /// Accounts for a rate limit, with which the rule matches only the first packets.
    pub const fn limit(&mut self) {
        match self.action {
            Action::Drop | Action::Log if !self.is_specific => self.action = Action::Log,
            Action::Drop | Action::Log | Action::Accept | Action::Return | Action::Continue => {
                self.is_specific = true
            }
        }
    }
}

/// A chain without Weft's rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chain {
    /// The hook of a base chain.
    pub hook: Option<Hook>,
    /// Whether the default policy is to drop.
    pub drops: bool,
    /// The rules, in order.
    pub rules: Vec<Rule>,
}

/// What happens to a packet that no specific rule matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending<'a> {
    /// It is accepted.
    Open,
    /// It is dropped, unless Weft's rules stand in this chain behind this many rules.
    ClosedAt(&'a str, usize),
    /// It is dropped in a chain that other hooks use too, where Weft's rules would accept too much.
    ClosedInSharedChain,
}

/// The chains of one table, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chains(pub BTreeMap<String, Chain>);

impl Chains {
    /// Returns the base chains of a hook.
    pub fn at(&self, hook: Hook) -> impl Iterator<Item = (&str, Ending<'_>)> {
        let bases = self
            .0
            .iter()
            .filter(move |(_, chain)| chain.hook == Some(hook));
        bases.map(move |(name, _)| {
            (
                name.as_str(),
                self.ending(name, hook, 0).unwrap_or(Ending::Open),
            )
        })
    }

    /// Returns whether a rule in a chain, or in one that it jumps to, drops packets before its `ending` does.
    pub fn can_drop(&self, name: &str, ending: Ending<'_>) -> bool {
        self.reachable(name).into_iter().any(|name| {
            let count = match ending {
                Ending::ClosedAt(chain, position) if chain == name => position,
                Ending::ClosedAt(..) | Ending::ClosedInSharedChain | Ending::Open => usize::MAX,
            };
            let rules = self.0.get(name).into_iter().flat_map(|chain| &chain.rules);
            rules.take(count).any(|rule| rule.action == Action::Drop)
        })
    }

    /// Returns `None` if packets can return to the calling chain.
    fn ending<'a>(&'a self, name: &'a str, hook: Hook, depth: usize) -> Option<Ending<'a>> {
        let chain = self
            .0
            .get(name)
            .filter(|_| depth < DEPTH_MAX && name != DOCKER_USER)?;
        let closed_at = |at: usize| Ending::ClosedAt(name, self.before_logging(&chain.rules[..at]));
        for (at, rule) in chain.rules.iter().enumerate() {
            match rule.action {
                Action::Return if chain.hook.is_none() => return None,
                _ if rule.is_specific => continue,
                Action::Return => return chain.drops.then(|| closed_at(at)),
                Action::Accept => return Some(Ending::Open),
                Action::Drop => return Some(closed_at(at)),
                Action::Log | Action::Continue => {}
            }

            let Some(target) = rule.targets.first() else {
                continue;
            };

            match self.ending(target, hook, depth + 1) {
                None => {}
                Some(Ending::Open) => return Some(Ending::Open),
                Some(_) if self.treats_all_alike(target) => return Some(closed_at(at)),
                Some(_) if self.is_shared(target, hook) => {
                    return Some(Ending::ClosedInSharedChain);
                }
                inner => return inner,
            }
        }
        chain.drops.then(|| closed_at(chain.rules.len()))
    }

    /// Returns the number of rules before the final ones that log everything as blocked.
    fn before_logging(&self, rules: &[Rule]) -> usize {
        let is_general = |rule: &Rule| {
            !rule.is_specific && rule.targets.iter().all(|name| self.treats_all_alike(name))
        };
        let logs = |rule: &Rule| {
            let below = rule.targets.iter().flat_map(|name| self.rules_from(name));
            below.chain([rule]).any(|rule| rule.action == Action::Log)
        };

        let tail = rules
            .iter()
            .rposition(|rule| !is_general(rule))
            .map_or(0, |at| at + 1);
        rules[tail..]
            .iter()
            .position(logs)
            .map_or(rules.len(), |at| tail + at)
    }

    fn treats_all_alike(&self, name: &str) -> bool {
        !self.reachable(name).contains(DOCKER_USER)
            && self.rules_from(name).all(|rule| !rule.is_specific)
    }

    fn is_shared(&self, name: &str, hook: Hook) -> bool {
        let mut others = self
            .0
            .iter()
            .filter(|(_, chain)| chain.hook.is_some_and(|other| other != hook));
        others.any(|(base, _)| self.reachable(base).contains(name))
    }

    fn rules_from<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Rule> {
        let chains = self
            .reachable(name)
            .into_iter()
            .filter_map(|name| self.0.get(name));
        chains.flat_map(|chain| &chain.rules)
    }

    /// Returns a chain and all chains that it leads to.
    fn reachable<'a>(&'a self, name: &'a str) -> BTreeSet<&'a str> {
        let mut found = BTreeSet::new();
        let mut next = vec![name];
        while let Some(name) = next.pop() {
            if let Some(chain) = self.0.get(name).filter(|_| found.insert(name)) {
                next.extend(
                    chain
                        .rules
                        .iter()
                        .flat_map(|rule| &rule.targets)
                        .map(String::as_str),
                );
            }
        }
        found
    }
}
