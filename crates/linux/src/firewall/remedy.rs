//! Describes a lost probe, and finds the commands that let such traffic pass.

use host::firewall::{Ending, Hook};

use super::probe::{Failure, Path};
use super::table::{Backend, Table, is_plain};
use super::traffic::{Flow, Opening, RequiredTraffic, Version};
use super::{iptables, nftables};

/// The number of chains for which commands are given.
const SUSPECTS_MAX: usize = 4;

/// The command that turns off firewalld's check that the host has a route to the source of IPv6 packets.
const NO_RPFILTER: &str = "sed -i 's/^IPv6_rpfilter=.*/IPv6_rpfilter=no/' /etc/firewalld/firewalld.conf && firewall-cmd --reload";

/// Describes the blocked traffic and its remedy for the health report, unless containers are probably not affected.
pub(super) fn describe(
    Failure { path, lost }: &Failure,
    traffic: &RequiredTraffic,
    tables: &[Table],
) -> Option<String> {
    let (blocked, openings) = match path {
        Path::Across(version) => {
            let bridge = traffic.bridge.clone();
            let version = *version;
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
        Path::Dns(dns) => (
            format!(
                "DNS queries from containers on {} to {}",
                dns.bridge, dns.server
            ),
            lost.iter()
                .map(|transport| dns.opening(*transport))
                .collect(),
        ),
    };
    let lost =
        Vec::from_iter(lost.iter().map(|transport| transport.name().to_uppercase())).join(" and ");
    let what = format!("the firewall blocks {blocked} ({lost})");

    let [closed, others] = suspects(tables, openings.first()?);
    if *path == Path::Across(Version::V6) {
        // Reverse-path filters drop bridged IPv6 on many hosts whose containers do not use it.
        let filters_early = |table: &Table| {
            table
                .chains
                .at(Hook::Other)
                .any(|(chain, _)| table.chains.can_drop(chain, Ending::Open))
        };
        if closed.is_empty() && others.is_empty() || tables.iter().any(filters_early) {
            // Report nothing unless the network has an IPv6 subnet.
            traffic.subnet(Version::V6)?;
        }
        if tables.iter().any(is_firewalld) {
            return Some(format!("{what}; to allow that, run `{NO_RPFILTER}`"));
        }
    } else if matches!(path, Path::Dns(_))
        && closed.is_empty()
        && tables.iter().any(|table| table.drops_broadcasts)
    {
        return None;
    }

    let suspects = if closed.is_empty() { others } else { closed };
    Some(advise(&what, &suspects, &openings, path))
}

/// Adds the commands that allow the traffic in the suspected chains.
fn advise(what: &str, suspects: &[(&Table, &str)], openings: &[Opening], path: &Path) -> String {
    let mut commands = Vec::new();
    for (table, chain) in suspects.iter().take(SUSPECTS_MAX) {
        commands.extend(
            openings
                .iter()
                .filter_map(|opening| command(table, chain, opening, path)),
        );
    }
    commands.dedup();
    let commands = commands.join(" && ");

    match suspects
        .iter()
        .find(|(table, _)| table.has_refused && !is_firewalld(table))
    {
        _ if commands.is_empty() => format!(
            "{what}, outside its input and forward filter chains: see `nft list ruleset` and `iptables-save`"
        ),
        Some((table, _)) => format!(
            "{what}, and Weft cannot change {table}; have the program that owns it do the equivalent of `{commands}`"
        ),
        None => format!("{what}; to allow that ahead of your other rules, run `{commands}`"),
    }
}

/// Returns two lists of base chains: those that drop by default and in which Weft could not add its accept rules, and
/// the others that can drop such packets.
fn suspects<'a>(tables: &'a [Table], opening: &Opening) -> [Vec<(&'a Table, &'a str)>; 2] {
    let mut closed = Vec::new();
    let mut others = Vec::new();
    for table in tables.iter().filter(|table| table.sees(opening.version)) {
        for (chain, ending) in table.chains.at(opening.flow.hook()) {
            if ending == Ending::ClosedInSharedChain
                || ending != Ending::Open && (table.is_locked || table.has_refused)
            {
                closed.push((table, chain));
            } else if table.chains.can_drop(chain, ending) {
                others.push((table, chain));
            }
        }
    }
    [closed, others]
}

fn command(table: &Table, chain: &str, opening: &Opening, path: &Path) -> Option<String> {
    if !is_plain(chain) || !is_plain(&opening.bridge) {
        return None;
    }
    if is_firewalld(table) {
        let change = match path {
            Path::Across(_) => format!("--zone=trusted --change-interface={}", opening.bridge),
            Path::Dns(path) => format!(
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
