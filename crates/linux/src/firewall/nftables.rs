//! Reads other programs' nftables tables, and writes Weft's rules in them.
//!
//! Both go through netlink: `nft` is slow beside a large table, and crashes on the sets of a newer version.

use std::collections::BTreeSet;
use std::io;

use host::firewall::{Action, Chain, Hook, Rule};
use wire::Cidr;

use super::table::{Backend, OwnRule, Table, is_plain};
use super::traffic::{Flow, Opening, Transport, Version};
use crate::netfilter::tables;
use crate::netlink;
use crate::netlink::expression::effect::{Bridged, dnat_target};
use crate::netlink::expression::{self, Expression, Match, SetElement, Verdict};
use crate::netlink::nftables::{BaseChain, ListedRule, Nftables, Transaction};

/// How the comment of Weft's rules begins. The rule's matches follow, so that rules compare without being parsed.
const MARK: &str = "weft: ";

/// The table with which firewalld blocks new connections while it reloads.
pub(super) const FIREWALLD_RELOAD: &str = "inet firewalld_policy_drop";

/// The packet types `PACKET_HOST` and `PACKET_BROADCAST`.
const TO_HOST: &[u8] = &[0];
const TO_ALL: &[u8] = &[1];
/// The bit of `ct state new`.
const NEW: &[u8] = &8_u32.to_ne_bytes();

/// Returns the tables that are not Weft's, as `FAMILY NAME`.
pub(super) fn foreign_tables() -> Vec<String> {
    let mut names = netlink::tables().unwrap_or_default();
    names.retain(|name| tables::find(name).is_none());
    names
}

/// Reads other programs' nftables tables over netlink.
pub(super) struct Reader {
    client: Nftables,
    bases: Vec<BaseChain>,
}

impl Reader {
    pub(super) fn open() -> io::Result<Self> {
        let mut client = Nftables::open()?;
        let bases = client.base_chains(None)?;
        Ok(Self { client, bases })
    }

    pub(super) fn fingerprint(&mut self, name: &str) -> io::Result<netlink::Fingerprint> {
        self.client.fingerprint(name, &self.bases)
    }

    /// Reads a table if it filters input or forwarding, without the chains that iptables has read.
    ///
    /// If the `previous` reading needed no rules of Weft's and that is still so, it is returned instead. A table such
    /// as kube-proxy's has thousands of chains that change all the time, and only a few of them decide that.
    pub(super) fn read(
        &mut self,
        name: &str,
        is_read_by_iptables: bool,
        previous: Option<Table>,
    ) -> io::Result<Option<Table>> {
        let empty = self.without_rules(name, is_read_by_iptables);
        if filtering_chains(&empty).is_empty() || !name.splitn(2, ' ').all(is_plain) {
            return Ok(None);
        }
        if previous.as_ref().is_some_and(Table::is_open) && self.skim(name, empty)?.is_open() {
            return Ok(previous);
        }
        self.read_all(name, is_read_by_iptables).map(Some)
    }

    /// Reads an iptables-nft table if it has rules that a Weft daemon without the `iptables` program wrote through
    /// netlink, so that those can be removed.
    pub(super) fn read_leftovers(&mut self, name: &str) -> io::Result<Option<Table>> {
        let table = self.read_all(name, true)?;
        Ok(Some(table).filter(|table| !table.own.is_empty()))
    }

    fn read_all(&mut self, name: &str, is_read_by_iptables: bool) -> io::Result<Table> {
        let mut table = self.without_rules(name, is_read_by_iptables);
        let rules = self.client.rules(name, None)?;
        let chains = BTreeSet::from_iter(rules.iter().map(|rule| rule.chain.as_str()));
        for rule in &rules {
            add_rule(&mut table, rule, &chains, &mut |set| {
                self.client.anonymous_set_elements(name, set)
            })?;
        }
        Ok(table)
    }

    /// Reads only the chains that a packet passes if no specific rule matches it, and adds their rules to `table`.
    fn skim(&mut self, name: &str, mut table: Table) -> io::Result<Table> {
        let mut pending = filtering_chains(&table);
        let mut seen = BTreeSet::new();
        while let Some(chain) = pending.pop() {
            if !seen.insert(chain.clone()) {
                continue;
            }
            for rule in self.client.rules(name, Some(&chain))? {
                add_rule(&mut table, &rule, &BTreeSet::new(), &mut |_| Ok(None))?;
            }

            let rules = table.chains.0.get(&chain).into_iter();
            let general = rules
                .flat_map(|chain| &chain.rules)
                .filter(|rule| !rule.is_specific);
            pending.extend(general.flat_map(|rule| rule.targets.clone()));
        }
        Ok(table)
    }

    /// Returns a table with only its base chains, and no rules yet.
    fn without_rules(&self, name: &str, is_read_by_iptables: bool) -> Table {
        // A table of the family `bridge` exists to filter bridged traffic on purpose. In a `mangle` table,
        // iptables-restore would change the mark of Weft's rules.
        let is_locked = name.starts_with("bridge ")
            || name == FIREWALLD_RELOAD
            || ["ip mangle", "ip6 mangle"].contains(&name);
        let mut table = Table {
            is_locked,
            ..Table::new(Backend::Nftables(name.to_owned()))
        };

        for base in self.bases.iter().filter(|base| base.table == name) {
            let is_read = is_read_by_iptables && matches!(base.name.as_str(), "INPUT" | "FORWARD");
            let chain = Chain {
                hook: Some(if is_read { Hook::Other } else { hook_of(base) }),
                drops: base.has_drop_policy,
                rules: Vec::new(),
            };
            table.chains.0.insert(base.name.clone(), chain);
        }
        table
    }
}

fn hook_of(base: &BaseChain) -> Hook {
    let family = base.table.split(' ').next().filter(|_| base.is_filter);
    match (family, base.hook.cast_signed()) {
        (Some("ip" | "ip6" | "inet"), libc::NF_INET_LOCAL_IN) => Hook::Input,
        (Some("ip" | "ip6" | "inet" | "bridge"), libc::NF_INET_FORWARD) => Hook::Forward,
        _ => Hook::Other,
    }
}

fn filtering_chains(table: &Table) -> Vec<String> {
    let chains = table.chains.0.iter();
    let bases = chains.filter(|(_, chain)| matches!(chain.hook, Some(Hook::Input | Hook::Forward)));
    bases.map(|(name, _)| name.clone()).collect()
}

/// Returns the elements of a set, if they are known.
type Elements<'a> = &'a mut dyn FnMut(&str) -> io::Result<Option<Vec<SetElement>>>;

/// Appends a rule to its chain. A map whose elements are unknown can lead to any of the `chains`.
fn add_rule(
    table: &mut Table,
    listed: &ListedRule,
    chains: &BTreeSet<&str>,
    elements: Elements<'_>,
) -> io::Result<()> {
    let chain = listed.chain.clone();
    let rules = &mut table.chains.0.entry(chain.clone()).or_default().rules;
    let own = listed.comment.strip_prefix(MARK);
    if let Some(matches) = own.filter(|rest| rest.contains("ifname '")) {
        table.own.push(OwnRule {
            chain,
            position: rules.len(),
            matches: matches.replace('\'', "\""),
        });
        table.own_handles.push(listed.handle);
        return Ok(());
    }

    let expressions = expression::decode(&listed.expressions);
    let rule = rule_of(&expressions, chains, elements)?;
    if rule.action == Action::Drop {
        table.drops_broadcasts |= matches_broadcasts(&expressions, elements)?;
    }
    rules.push(rule);
    table.handles.entry(chain).or_default().push(listed.handle);
    Ok(())
}

/// Interprets the netlink attributes of a rule, for the fuzz target. Returns `None` if they are malformed or the rule
/// is Weft's.
pub fn interpret_rule(attributes: &[u8]) -> Option<Rule> {
    let listed = ListedRule::parse(attributes)?;
    // The analysis for the bridge bypass reads the same bytes.
    let packets = Bridged {
        bridge: ("weave", 1),
        subnet: Cidr::MULTICAST_V4,
        hook: libc::NF_INET_FORWARD,
    };
    packets.effect_of(&listed.expressions);
    dnat_target(&listed.expressions, false);

    let mut table = Table::new(Backend::Nftables(String::new()));
    add_rule(&mut table, &listed, &BTreeSet::new(), &mut |_| Ok(None)).ok()?;
    table.chains.0.remove(&listed.chain)?.rules.pop()
}

fn rule_of(
    mut rest: &[Expression],
    chains: &BTreeSet<&str>,
    elements: Elements<'_>,
) -> io::Result<Rule> {
    let mut rule = Rule::default();
    let mut is_limited = false;
    while let Some((first, tail)) = skip_general_matches(rest).split_first() {
        rest = tail;
        match first {
            Expression::Verdict(Verdict::Accept) => rule.action = Action::Accept,
            Expression::Verdict(Verdict::Drop) | Expression::Reject => rule.action = Action::Drop,
            Expression::Verdict(Verdict::Return) => rule.action = Action::Return,
            Expression::Verdict(Verdict::Jump(target)) => rule.targets.push(target.clone()),
            Expression::Log => rule.action = Action::Log,
            Expression::Limit => is_limited = true,
            Expression::Counter => {}
            Expression::Lookup {
                set,
                gives_verdict: true,
            } => {
                rule.is_specific = true;
                let Some(entries) = elements(set)? else {
                    rule.targets = chains.iter().copied().map(str::to_owned).collect();
                    continue;
                };
                for verdict in entries.into_iter().filter_map(|entry| entry.verdict) {
                    match verdict {
                        Verdict::Jump(target) => rule.targets.push(target),
                        Verdict::Drop => rule.action = Action::Drop,
                        Verdict::Accept | Verdict::Return => {}
                    }
                }
            }
            Expression::PacketType
            | Expression::IpVersion
            | Expression::ConnectionState
            | Expression::Mask(_)
            | Expression::Equals(_)
            | Expression::Differs(_)
            | Expression::Lookup { .. }
            | Expression::Other => rule.is_specific = true,
        }
    }

    if is_limited {
        rule.limit();
    }
    Ok(rule)
}

/// Skips the leading matches that the first packet of every connection meets.
fn skip_general_matches(mut expressions: &[Expression]) -> &[Expression] {
    use Expression::{ConnectionState, Differs, Equals, IpVersion, Mask, PacketType, Reject};
    loop {
        expressions = match expressions {
            [PacketType, Equals(kind), rest @ ..] if kind == TO_HOST => rest,
            [ConnectionState, Equals(state), rest @ ..] if state == NEW => rest,
            [ConnectionState, Mask(states), Differs(none), rest @ ..]
                if states == NEW && none == &[0; 4] =>
            {
                rest
            }
            // In the family `inet`, `reject with icmp` implies its IP version.
            [IpVersion, Equals(_), rest @ ..] if rest.last() == Some(&Reject) => rest,
            _ => return expressions,
        };
    }
}

fn matches_broadcasts(expressions: &[Expression], elements: Elements<'_>) -> io::Result<bool> {
    for pair in expressions.windows(2) {
        let is_match = match pair {
            [Expression::PacketType, Expression::Equals(kind)] => kind == TO_ALL,
            [Expression::PacketType, Expression::Lookup { set, .. }] => elements(set)?
                .iter()
                .flatten()
                .any(|element| element.key == TO_ALL),
            _ => false,
        };
        if is_match {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the matches of a rule for the table `FAMILY NAME`, if it needs one.
pub(super) fn matches(
    table: &str,
    Opening {
        bridge,
        version,
        flow,
    }: &Opening,
) -> Option<String> {
    let (ip, protocol) = match version {
        Version::V4 => ("ip", "ipv4"),
        Version::V6 => ("ip6", "ipv6"),
    };
    Some(match flow {
        Flow::Across if table.starts_with("bridge ") => {
            r#"iifname { "vethw*", "weft-*" }"#.to_owned()
        }
        Flow::Across => format!("iifname \"{bridge}\" oifname \"{bridge}\""),
        Flow::Inbound(subnet) => format!("oifname \"{bridge}\" {ip} daddr {subnet}"),
        Flow::Outbound if table.starts_with("inet ") => {
            format!("meta nfproto {protocol} iifname \"{bridge}\" oifname != \"{bridge}\"")
        }
        Flow::Outbound => format!("iifname \"{bridge}\" oifname != \"{bridge}\""),
        // `Inbound` covers the exposed subnets, and `ct state` would make the table unreadable to iptables.
        Flow::Replies => return None,
        Flow::NeighbourDiscovery(kind) => format!("iifname \"{bridge}\" icmpv6 type {kind}"),
        Flow::Decrypted(port) => format!("iifname \"{bridge}\" udp dport {port}"),
        Flow::Dns(server, transport) => {
            format!(
                "iifname \"{bridge}\" {ip} daddr {} {} dport {}",
                server.ip(),
                transport.name(),
                server.port()
            )
        }
    })
}

/// Returns what [`matches()`] describes, for a table that Weft may change.
fn conditions<'a>(table: &str, opening: &'a Opening) -> Vec<Match<'a>> {
    let bridge = opening.bridge.as_str();
    let is_ipv4 = opening.version == Version::V4;
    let version = Match::Version { is_ipv4 };
    let mut conditions = match opening.flow {
        Flow::Across => vec![
            Match::InputInterface(bridge),
            Match::OutputInterface(bridge),
        ],
        Flow::Inbound(subnet) => vec![
            Match::OutputInterface(bridge),
            version,
            Match::Destination(subnet),
        ],
        Flow::Outbound => vec![
            version,
            Match::InputInterface(bridge),
            Match::NotOutputInterface(bridge),
        ],
        Flow::Replies => unreachable!("it has no matches"),
        Flow::NeighbourDiscovery(kind) => vec![
            Match::InputInterface(bridge),
            version,
            Match::Icmpv6Type(kind),
        ],
        Flow::Decrypted(port) => vec![
            Match::InputInterface(bridge),
            Match::Port(Transport::Udp as u8, port),
        ],
        Flow::Dns(server, transport) => {
            let address = Cidr::new(server.ip(), if is_ipv4 { 32 } else { 128 });
            vec![
                Match::InputInterface(bridge),
                version,
                Match::Destination(address.expect("the prefix fits the version")),
                Match::Port(transport as u8, server.port()),
            ]
        }
    };

    // Only a table of the family `inet` sees both IP versions.
    conditions.retain(|condition| {
        table.starts_with("inet ") || !matches!(condition, Match::Version { .. })
    });
    conditions
}

pub(super) fn update(name: &str, table: &Table, openings: &[Opening]) -> io::Result<bool> {
    let Some(wanted) = table.replacement(openings, |opening| matches(name, opening)) else {
        return Ok(false);
    };

    let mut transaction = Transaction::new(name)?;
    for (rule, handle) in table.own.iter().zip(&table.own_handles) {
        transaction.delete_rule(&rule.chain, *handle);
    }
    for (rule, opening) in wanted {
        let handles = table.handles.get(&rule.chain);
        let next_handle = handles
            .and_then(|handles| handles.get(rule.position))
            .copied();
        let comment = format!("{MARK}{}", rule.matches.replace('"', "'"));
        transaction.add_accept_rule(
            (&rule.chain, next_handle),
            &conditions(name, opening),
            &comment,
        )?;
    }

    transaction.commit()?;
    Ok(true)
}

#[cfg(test)]
mod tests;
