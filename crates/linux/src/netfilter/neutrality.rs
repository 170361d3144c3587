//! Finds the rule, if there is one, that could make a difference to the packets that a bridge carries within a subnet
//! (docs/internals/datapath.md#shortcuts). It applies where `br_netfilter` shows those packets to the rules for routed ones.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;

use wire::Cidr;
use wire::quote::printable;

use super::tables;
use crate::netlink::Link;
use crate::netlink::expression::effect::{Bridged, Effect, Target, Way, dnat_target};
use crate::netlink::nftables::{BaseChain, ListedRule, Nftables};

/// The hooks that a bridged packet passes. Most firewalls fail at the first, before their long chains of NAT rules are read.
const HOOKS: [i32; 3] = [
    libc::NF_INET_FORWARD,
    libc::NF_INET_PRE_ROUTING,
    libc::NF_INET_POST_ROUTING,
];

/// The part of the firewall that must see the packets, in words.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Obstacle(String);

impl From<io::Error> for Obstacle {
    fn from(error: io::Error) -> Self {
        Self(format!("reading the firewall: {error}"))
    }
}

impl Obstacle {
    fn at(part: &str, (table, chain): (&str, &str), deed: &str) -> Self {
        let (table, chain) = (printable(table), printable(chain));
        Self(format!(
            "{part} of the chain {chain} in the table {table} {deed}"
        ))
    }
}

/// The host's nftables rules, each chain of which is read once.
pub(crate) struct Ruleset {
    client: Nftables,
    bases: Rc<[BaseChain]>,
    /// The rules by table and chain. Those of a whole table have no chain.
    rules: BTreeMap<(String, Option<String>), Rc<[ListedRule]>>,
}

impl Ruleset {
    pub(crate) fn new(mut client: Nftables) -> io::Result<Self> {
        Ok(Self {
            bases: client.base_chains(None)?.into(),
            client,
            rules: BTreeMap::new(),
        })
    }

    /// Returns whether another program has a chain at any hook.
    pub(crate) fn has_foreign_chains(&self) -> bool {
        let mut bases = self.bases.iter();
        bases.any(|base| tables::find(&base.table).is_none())
    }

    /// Fails if a chain sees the frames that arrive on an interface, which needs no `br_netfilter`.
    pub(crate) fn check_ingress(&self) -> Result<(), Obstacle> {
        let is_ingress = |base: &&BaseChain| {
            base.table.starts_with("inet ") && base.hook.cast_signed() == libc::NF_INET_INGRESS
        };
        match self.bases.iter().find(is_ingress) {
            Some(base) => Err(Obstacle::at(
                "the ingress hook",
                (&base.table, &base.name),
                "must see all frames",
            )),
            None => Ok(()),
        }
    }

    /// Fails unless every packet between two addresses of the subnet would cross the bridge unchanged.
    pub(crate) fn check(&mut self, bridge: &Link, subnet: Cidr) -> Result<(), Obstacle> {
        let family = if subnet.is_ipv6() { "ip6 " } else { "ip " };
        let bases = Rc::clone(&self.bases);
        let bases = bases
            .iter()
            .filter(|base| base.table.starts_with(family) || base.table.starts_with("inet "));

        // Weft's own tables let these packets pass, unless their role rules out the bypass.
        let foreign = bases
            .clone()
            .filter(|base| tables::find(&base.table).is_none());
        for hook in HOOKS {
            let packets = Bridged {
                bridge: (&bridge.name, bridge.index),
                subnet,
                hook,
            };
            let at_hook = |base: &&BaseChain| base.hook.cast_signed() == hook;
            for base in foreign.clone().filter(at_hook) {
                let place = (base.table.as_str(), base.name.as_str());
                if self.follow(place, &packets, &mut BTreeMap::new())? && base.has_drop_policy {
                    return Err(Obstacle::at("the policy", place, "drops bridged packets"));
                }
            }
        }

        // A port of `weft publish` masquerades the containers that use it, so its replies go to the host.
        let may_translate = |base: &&BaseChain| {
            !base.is_filter
                && base.hook.cast_signed() == libc::NF_INET_PRE_ROUTING
                && base.table != tables::SERVICES.name
        };
        bases
            .filter(may_translate)
            .try_for_each(|base| self.check_translations(&base.table, subnet))
    }

    /// Follows the packets through a chain, and returns whether any can come back from it without a verdict.
    fn follow(
        &mut self,
        (table, chain): (&str, &str),
        packets: &Bridged<'_>,
        followed: &mut BTreeMap<String, bool>,
    ) -> Result<bool, Obstacle> {
        if let Some(may_return) = followed.get(chain) {
            return Ok(*may_return);
        }
        // Chains that were read during a change could form a loop.
        followed.insert(chain.to_owned(), true);

        let mut may_return = false;
        let mut reaches_end = true;
        for (number, rule) in (1..).zip(self.rules(table, Some(chain))?.iter()) {
            let (way, is_certain) = match packets.effect_of(&rule.expressions) {
                Effect::None => continue,
                Effect::Steers { way, is_certain } => (way, is_certain),
                Effect::Acts => {
                    let part = format!("rule {number}");
                    let deed = "may apply to bridged packets";
                    return Err(Obstacle::at(&part, (table, chain), deed));
                }
            };

            let mut goes_on = !is_certain;
            match way {
                Way::Accept => {}
                Way::Return => may_return = true,
                Way::Jump(next) => goes_on |= self.follow((table, &next), packets, followed)?,
                Way::Goto(next) => may_return |= self.follow((table, &next), packets, followed)?,
            }
            if !goes_on {
                reaches_end = false;
                break;
            }
        }

        followed.insert(chain.to_owned(), may_return || reaches_end);
        Ok(may_return || reaches_end)
    }

    /// Fails if a table may translate a connection into the subnet. The server then replies straight to a client in that subnet,
    /// and only the bridge can undo the translation.
    fn check_translations(&mut self, table: &str, subnet: Cidr) -> Result<(), Obstacle> {
        let rules = self.rules(table, None)?;
        let leads_there =
            |rule: &&ListedRule| match dnat_target(&rule.expressions, subnet.is_ipv6()) {
                Some(Target::Address(address)) => subnet.contains(address),
                Some(Target::Anywhere) => true,
                None => false,
            };
        match rules.iter().find(leads_there) {
            Some(rule) => Err(Obstacle::at(
                "a DNAT rule",
                (table, &rule.chain),
                "may lead to a container",
            )),
            None => Ok(()),
        }
    }

    fn rules(&mut self, table: &str, chain: Option<&str>) -> io::Result<Rc<[ListedRule]>> {
        let key = (table.to_owned(), chain.map(str::to_owned));
        if let Some(rules) = self.rules.get(&key) {
            return Ok(Rc::clone(rules));
        }
        let rules = Rc::from(self.client.rules(table, chain)?);
        self.rules.insert(key, Rc::clone(&rules));
        Ok(rules)
    }
}
