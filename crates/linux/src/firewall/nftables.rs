//! Reads other programs' nftables tables (`libnftables-json(5)`), and writes Weft's rules in them.

use std::collections::BTreeSet;

use host::firewall::{Action, Chain, Hook, Rule};
use serde_json::Value;

use super::table::{Backend, OwnRule, Table, is_plain};
use super::traffic::{Flow, Opening, Version};
use crate::nft::{self, NftError};
use crate::{ipsec, netlink, policy_tables, wireguard};

/// How the comment of Weft's rules begins. The rule's matches follow, so that rules compare without being parsed.
const MARK: &str = "weft: ";

/// The table with which firewalld blocks new connections while it reloads.
pub(super) const FIREWALLD_RELOAD: &str = "inet firewalld_policy_drop";

/// Returns the tables that are not Weft's, as `FAMILY NAME`.
pub(super) fn foreign_tables() -> Vec<String> {
    let mut tables = netlink::tables().unwrap_or_default();
    tables
        .retain(|name| ![nft::HOST_TABLE, ipsec::GUARD, wireguard::GUARD].contains(&name.as_str()));
    tables.retain(|name| !policy_tables::is_own(name));
    tables
}

/// Reads those of the `foreign` tables that filter input or forwarding, without the chains that iptables has read.
pub(super) fn read(foreign: &[String], of_iptables: &[String]) -> Result<Vec<Table>, NftError> {
    let table_of = |chain: &Value| format!("{} {}", text(&chain["family"]), text(&chain["table"]));
    let hook_of = |chain: &Value| {
        let is_read = matches!(text(&chain["name"]), "INPUT" | "FORWARD")
            && of_iptables.contains(&table_of(chain));
        let filters = chain["type"] == "filter" && chain["family"] != "arp" && !is_read;
        chain["hook"].as_str().map(|hook| match hook {
            "input" if filters && chain["family"] != "bridge" => Hook::Input,
            "forward" if filters => Hook::Forward,
            _ => Hook::Other,
        })
    };
    let chains = nft::list_json("chains")?;
    let bases = objects(&chains, "chain")
        .filter(|chain| hook_of(chain).is_some_and(|hook| hook != Hook::Other));
    let names: BTreeSet<String> = bases.map(table_of).collect();
    let mut tables = Vec::new();
    for name in names {
        if !foreign.contains(&name) || !name.splitn(2, ' ').all(is_plain) {
            continue;
        }
        match nft::list_json(&format!("table {name}")) {
            Ok(listing) => tables.push(parse(name, &listing, hook_of)),
            // The table may just have been deleted. If it blocks traffic, the probes report that.
            Err(error) => tracing::debug!(name, %error, "cannot read nftables table"),
        }
    }
    Ok(tables)
}

fn parse(name: String, listing: &Value, hook_of: impl Fn(&Value) -> Option<Hook>) -> Table {
    // Whoever writes a table for bridges means to filter them, and iptables-restore would change the mark in its tables.
    let is_locked = name.starts_with("bridge ")
        || name == FIREWALLD_RELOAD
        || ["ip mangle", "ip6 mangle"].contains(&name.as_str());
    let mut table = Table {
        is_locked,
        ..Table::new(Backend::Nftables(name))
    };
    for chain in objects(listing, "chain") {
        let parsed = Chain {
            hook: hook_of(chain),
            drops: chain["policy"] == "drop",
            rules: Vec::new(),
        };
        table
            .chains
            .0
            .insert(text(&chain["name"]).to_owned(), parsed);
    }
    let names: Vec<String> = table.chains.0.keys().cloned().collect();
    for rule in objects(listing, "rule") {
        let (chain, handle) = (
            text(&rule["chain"]).to_owned(),
            rule["handle"].as_u64().unwrap_or_default(),
        );
        let rules = &mut table.chains.0.entry(chain.clone()).or_default().rules;
        if let Some(matches) = text(&rule["comment"])
            .strip_prefix(MARK)
            .filter(|rest| rest.contains("ifname '"))
        {
            table.own.push(OwnRule {
                chain,
                position: rules.len(),
                matches: matches.replace('\'', "\""),
            });
            table.own_handles.push(handle);
        } else {
            let parsed = rule_of(&rule["expr"], &names);
            table.drops_broadcasts |= parsed.action == Action::Drop
                && ["\"pkttype\"", "\"broadcast\""]
                    .iter()
                    .all(|word| rule["expr"].to_string().contains(word));
            rules.push(parsed);
            table.handles.entry(chain).or_default().push(handle);
        }
    }
    table
}

fn rule_of(statements: &Value, chains: &[String]) -> Rule {
    let (mut rule, mut is_limited) = (Rule::default(), false);
    for (kind, body) in statements
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_object)
        .flatten()
    {
        match kind.as_str() {
            "accept" => rule.action = Action::Accept,
            "drop" | "reject" => rule.action = Action::Drop,
            "return" => rule.action = Action::Return,
            "log" => rule.action = Action::Log,
            "jump" | "goto" => rule.targets.push(text(&body["target"]).to_owned()),
            "limit" if body["inv"] != true => is_limited = true,
            "counter" => {}
            "match"
                if body["left"]["meta"]["key"] == "pkttype"
                    && body["op"] == "=="
                    && body["right"] == "host" => {}
            "match"
                if body["left"]["ct"]["key"] == "state"
                    && body["op"] != "!="
                    && body["right"] == "new" => {}
            "vmap" => {
                rule.is_specific = true;
                let Some(entries) = body["data"]["set"].as_array() else {
                    // A named map can lead to any chain.
                    rule.targets = chains.to_vec();
                    continue;
                };
                for (verdict, body) in entries
                    .iter()
                    .filter_map(|entry| entry[1].as_object())
                    .flatten()
                {
                    rule.targets
                        .extend(body["target"].as_str().map(str::to_owned));
                    if verdict == "drop" {
                        rule.action = Action::Drop;
                    }
                }
            }
            _ => rule.is_specific = true,
        }
    }
    if is_limited {
        rule.limit();
    }
    rule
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

pub(super) fn update(name: &str, table: &Table, openings: &[Opening]) -> Result<bool, NftError> {
    let Some(wanted) = table.replacement(openings, |opening| matches(name, opening)) else {
        return Ok(false);
    };
    if let Some(odd) = wanted
        .iter()
        .chain(&table.own)
        .find(|rule| !is_plain(&rule.chain))
    {
        return Err(NftError::Refused(format!(
            "unsupported chain name {:?} in table {name}",
            odd.chain
        )));
    }
    let own = table.own.iter().zip(&table.own_handles);
    let deletions =
        own.map(|(rule, handle)| format!("delete rule {name} {} handle {handle}\n", rule.chain));
    let additions = wanted.iter().map(
        |OwnRule {
             chain,
             position,
             matches,
         }| {
            let rule = format!(
                "{matches} accept comment \"{MARK}{}\"",
                matches.replace('"', "'")
            );
            match table
                .handles
                .get(chain)
                .and_then(|handles| handles.get(*position))
            {
                Some(next) => format!("insert rule {name} {chain} position {next} {rule}\n"),
                None => format!("add rule {name} {chain} {rule}\n"),
            }
        },
    );
    nft::load(&deletions.chain(additions).collect::<String>())?;
    Ok(true)
}

/// Returns the objects of one kind in a listing.
fn objects<'a>(listing: &'a Value, kind: &'a str) -> impl Iterator<Item = &'a Value> {
    listing["nftables"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(move |object| object.get(kind))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
