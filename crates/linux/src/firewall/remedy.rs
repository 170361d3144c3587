//! Describes a lost probe, and finds the commands that let such traffic pass.

use host::firewall::Ending;

use super::probe::Failure;
use super::table::{Backend, Table, is_plain};
use super::traffic::{Flow, Opening, Traffic, Transport, Version};
use super::{iptables, nftables};

/// The number of chains for which commands are given.
const SUSPECTS_MAX: usize = 4;

/// Returns the evidence of a health condition, unless the failure affects nobody.
pub(super) fn describe(failure: &Failure, traffic: &Traffic, tables: &[Table]) -> Option<String> {
    let (what, openings) = match failure {
        Failure::Across(version) => {
            let (bridge, version) = (traffic.bridge.clone(), *version);
            let number = if version == Version::V4 { 4 } else { 6 };
            (
                format!("IPv{number} traffic between containers on {bridge}"),
                vec![Opening {
                    bridge,
                    version,
                    flow: Flow::Across,
                }],
            )
        }
        Failure::Dns(path) => (
            format!(
                "DNS queries from containers on {} to {}",
                path.bridge, path.server
            ),
            Transport::ALL
                .map(|transport| path.opening(transport))
                .into(),
        ),
    };
    let mut commands = Vec::new();
    if *failure == Failure::Across(Version::V6) && tables.iter().any(is_firewalld) {
        // By default, firewalld drops IPv6 packets from subnets that the host has no route to. Most networks have none.
        traffic.subnet(Version::V6)?;
        commands.push("sed -i 's/^IPv6_rpfilter=.*/IPv6_rpfilter=no/' /etc/firewalld/firewalld.conf && firewall-cmd --reload".to_owned());
    } else {
        for (table, chain) in suspects(tables, &openings[0]) {
            commands.extend(
                openings
                    .iter()
                    .filter_map(|opening| command(table, chain, opening, failure)),
            );
        }
        commands.dedup();
    }
    Some(if commands.is_empty() {
        format!(
            "the firewall blocks {what}, outside its input and forward filter chains: see `nft list ruleset` and `iptables-save`"
        )
    } else {
        format!(
            "the firewall blocks {what}; to allow that, run `{}`",
            commands.join(" && ")
        )
    })
}

/// Returns the base chains that Weft could not open, or else all that can drop such packets.
fn suspects<'a>(tables: &'a [Table], opening: &Opening) -> Vec<(&'a Table, &'a str)> {
    let (mut closed, mut others) = (Vec::new(), Vec::new());
    for table in tables.iter().filter(|table| table.sees(opening.version)) {
        for (chain, ending) in table.chains.at(opening.flow.hook()) {
            if ending == Ending::ClosedInSharedChain || ending != Ending::Open && table.is_locked {
                closed.push((table, chain));
            } else if table.chains.can_drop(chain) {
                others.push((table, chain));
            }
        }
    }
    let mut suspects = if closed.is_empty() { others } else { closed };
    suspects.truncate(SUSPECTS_MAX);
    suspects
}

fn command(table: &Table, chain: &str, opening: &Opening, failure: &Failure) -> Option<String> {
    if !is_plain(chain) || !is_plain(&opening.bridge) {
        return None;
    }
    if is_firewalld(table) {
        let change = match failure {
            Failure::Across(_) => format!("--zone=trusted --change-interface={}", opening.bridge),
            Failure::Dns(path) => format!(
                "--add-rich-rule='rule priority=-1 family=ipv4 source address={} destination address={} service name=dns accept'",
                path.subnet,
                path.server.ip()
            ),
        };
        return Some(format!(
            "firewall-cmd --permanent {change} && firewall-cmd --reload"
        ));
    }
    Some(match &table.backend {
        Backend::Iptables(_) => format!(
            "{table} -I {chain} {} -j ACCEPT",
            iptables::matches(opening)
        ),
        Backend::Nftables(name) => format!(
            "nft 'insert rule {name} {chain} {} accept'",
            nftables::matches(name, opening)?
        ),
    })
}

fn is_firewalld(table: &Table) -> bool {
    matches!(&table.backend, Backend::Nftables(name) if name == "inet firewalld")
}
