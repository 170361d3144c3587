//! The sets in which the kernel counts connections for `weft flows` (docs/internals/flows.md).
//!
//! Flows have a table of their own, which counts what passes. The table of network policy counts what it blocks or audits.

use std::net::IpAddr;

use wire::ethernet::MacAddr;

pub use crate::ruleset::ELEMENT_LIFETIME;
use crate::ruleset::{Fields, SetKind, TABLE, Table};

/// The name of the table in the family `inet`.
pub const FLOWS_TABLE: &str = "weft_flows";
/// The most elements of a set with counters.
pub const ELEMENTS_MAX: usize = 32_768;
/// How fast one source may add keys to a set. Its further connections are counted under one merged key, so that a
/// port scan cannot fill the set.
const SOURCE_LIMIT: &str = "10/second burst 1000 packets";
/// Like [`SOURCE_LIMIT`], for all sources outside the bridge together.
const OUTSIDE_LIMIT: &str = "50/second burst 4000 packets";
const NO_MAC: &str = "00:00:00:00:00:00";
/// The size of a MAC address in a key.
const PADDED_MAC_BYTES: usize = 8;
/// Matches a TCP packet that appears to come from the server: no SYN, and from a low port to an ephemeral one. When
/// conntrack picks up a connection in mid-stream, it assumes that the first packet it sees is the client's.
const FROM_SERVER: &str = "tcp flags & syn == 0 tcp dport >= 32768 tcp sport < 32768";
/// The first packet of a connection. Unlike `ct state new` alone, it does not match a retransmission.
const FIRST_PACKET: &str = "ct state new ct status & confirmed == 0";

/// What a set counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Counter {
    /// The connections that have passed the host's rules.
    Passed,
    /// Their bytes in both directions.
    Bytes,
    /// The connections that passed only because policy is audited.
    Audited,
    /// The attempts that policy has dropped.
    Blocked,
}

/// The key of an element. The addresses are those of the containers, before or after any translation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The client; unspecified for outside clients beyond their limit.
    pub source: IpAddr,
    /// The server; unspecified for the connections of a client beyond its limit.
    pub destination: IpAddr,
    /// The protocol's number, or 0 beyond a limit.
    pub protocol: u8,
    /// The server's port, or 0.
    pub port: u16,
    /// The client's MAC address, if the connection came from the bridge. It distinguishes containers that had the
    /// same IP address in turn.
    pub mac: Option<MacAddr>,
}

impl Counter {
    /// All of them, in the order in which they must be read: a packet is counted as audited before it has passed.
    pub const ALL: [Self; 4] = [Self::Bytes, Self::Passed, Self::Audited, Self::Blocked];

    /// Returns the name of its table in the family `inet`.
    pub const fn table(self) -> &'static str {
        match self {
            Self::Passed | Self::Bytes => FLOWS_TABLE,
            Self::Audited | Self::Blocked => TABLE,
        }
    }

    /// Returns the name of its set.
    pub fn set(self, is_ipv6: bool) -> String {
        Family(is_ipv6).set(self.chain())
    }

    const fn chain(self) -> &'static str {
        match self {
            Self::Passed => "flows_passed",
            Self::Bytes => "flows_bytes",
            Self::Audited => "flows_audited",
            Self::Blocked => "flows_blocked",
        }
    }

    /// Returns the rule that counts a packet.
    pub(crate) fn call(self) -> String {
        let condition = match self {
            Self::Passed | Self::Audited => FIRST_PACKET,
            Self::Blocked => "ct state new",
            Self::Bytes => "ct state new,established",
        };
        format!("{condition} jump {}", self.chain())
    }
}

impl Key {
    /// Parses a key of any set. Each of its fields is padded to four bytes.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        // Every key ends with the protocol and the port.
        let (rest, &[protocol, .., high, low, _, _]) = bytes.split_last_chunk::<8>()?;

        // Before them are two addresses of one family, and in some sets a MAC address before those.
        let has_mac = [PADDED_MAC_BYTES + 2 * 4, PADDED_MAC_BYTES + 2 * 16].contains(&rest.len());
        let (mac, addresses) = rest.split_at(if has_mac { PADDED_MAC_BYTES } else { 0 });
        let [source, destination] = match (addresses.as_chunks::<4>(), addresses.as_chunks::<16>())
        {
            ((&[source, destination], []), _) => [source, destination].map(IpAddr::from),
            (_, (&[source, destination], [])) => [source, destination].map(IpAddr::from),
            _ => return None,
        };

        let mac = mac.first_chunk().filter(|mac| **mac != MacAddr::ZERO.0);
        Some(Self {
            source,
            destination,
            protocol,
            port: u16::from_be_bytes([high, low]),
            mac: mac.copied().map(MacAddr),
        })
    }
}

/// Whether rules are about IPv6.
#[derive(Clone, Copy)]
struct Family(bool);

/// The text of one key, for the packets that meet a condition.
struct Variant {
    condition: String,
    /// The key for `update`.
    key: String,
    /// The same for a lookup, in which `nft` takes no constant.
    lookup: String,
}

impl Family {
    fn all(has_ipv6: bool) -> impl Iterator<Item = Self> {
        [Self(false)]
            .into_iter()
            .chain(has_ipv6.then_some(Self(true)))
    }

    fn set(self, name: &str) -> String {
        format!("{name}{}", if self.0 { "_6" } else { "" })
    }

    /// Returns the keyword of its header, and its unspecified address.
    const fn words(self) -> (&'static str, &'static str) {
        if self.0 {
            ("ip6", "::")
        } else {
            ("ip", "0.0.0.0")
        }
    }

    /// Returns the keys without a MAC address, for a packet of the client or of the server.
    fn variants(self, is_of_server: bool) -> [Variant; 2] {
        let (ip, _) = self.words();
        let version = if self.0 { 6 } else { 4 };
        let [client, server, port] = if is_of_server {
            ["daddr", "saddr", "sport"]
        } else {
            ["saddr", "daddr", "dport"]
        };

        let head = format!("{ip} {client} . {ip} {server} . meta l4proto");
        let condition = |operator| {
            format!("meta nfproto ipv{version} meta l4proto {operator} {{ tcp, udp, sctp }}")
        };
        [
            Variant {
                condition: condition("=="),
                key: format!("{head} . th {port}"),
                lookup: format!("{head} . th {port}"),
            },
            Variant {
                condition: condition("!="),
                key: format!("{head} . 0"),
                lookup: format!("{head} . (th {port} & 0)"),
            },
        ]
    }

    /// Returns the statement that matches if the packet's source has exceeded its limit.
    fn over_limit(self) -> String {
        let set = self.set("flows_sources");
        let (ip, _) = self.words();
        format!("update @{set} {{ {ip} saddr limit rate over {SOURCE_LIMIT} }}")
    }
}

fn add_set(table: &mut Table, name: &str, has_ipv6: bool, fields: Fields, size: usize) {
    for family in Family::all(has_ipv6) {
        let is_ipv6 = family.0;
        let kind = SetKind::Dynamic {
            fields,
            is_ipv6,
            size,
        };
        table.set(family.set(name).into(), kind);
    }
}

/// Adds the sets and chains that count connections. Testing whether a key is in a set with counters would increment
/// its counter, so the set `flows_known` has the same keys without counters.
pub(crate) fn add_connection_counter(
    table: &mut Table,
    counter: Counter,
    bridge: &str,
    has_ipv6: bool,
) {
    let name = counter.chain();
    add_set(table, name, has_ipv6, Fields::MacAndFlow, ELEMENTS_MAX);
    add_set(
        table,
        "flows_known",
        has_ipv6,
        Fields::Flow,
        2 * ELEMENTS_MAX,
    );
    add_set(
        table,
        "flows_sources",
        has_ipv6,
        Fields::Address,
        ELEMENTS_MAX,
    );

    // IGMP, which is protocol 2, is not counted.
    let mut inside = vec!["meta l4proto 2 return".to_owned()];

    // A server's packet that conntrack took for the first is counted with its ends swapped, and only as passed.
    if counter == Counter::Passed {
        for family in Family::all(has_ipv6) {
            let set = family.set(name);
            let [Variant { condition, key, .. }, _] = family.variants(true);
            // Only the test of the address family is kept, because `FROM_SERVER` matches the protocol.
            let condition = &condition[.."meta nfproto ipv4".len()];
            inside.push(format!(
                "{condition} {FROM_SERVER} limit rate {OUTSIDE_LIMIT} update @{set} {{ {NO_MAC} . {key} counter }}"
            ));
        }
    }
    inside.push(format!("{FROM_SERVER} return"));
    inside.push(format!("iifname != \"{bridge}\" goto {name}_outside"));

    let mut outside = Vec::new();
    for family in Family::all(has_ipv6) {
        let set = family.set(name);
        let known = family.set("flows_known");
        let (ip, any) = family.words();
        for Variant {
            condition,
            key,
            lookup,
        } in family.variants(false)
        {
            // The first rule counts an unknown key beyond the limit under the merged key, and the second all others.
            let rules = |mac: &str, over_limit: &str, merged: &str| {
                [
                    format!(
                        "{condition} {lookup} != @{known} {over_limit} update @{set} {{ {mac} . {merged} . 0 . 0 counter }} return"
                    ),
                    format!(
                        "{condition} update @{set} {{ {mac} . {key} counter }} update @{known} {{ {key} }} return"
                    ),
                ]
            };
            inside.extend(rules(
                "ether saddr",
                &family.over_limit(),
                &format!("{ip} saddr . {any}"),
            ));
            let over_limit = format!("limit rate over {OUTSIDE_LIMIT}");
            outside.extend(rules(NO_MAC, &over_limit, &format!("{any} . {ip} daddr")));
        }
    }

    table.chain(name, None, inside);
    table.chain(&format!("{name}_outside"), None, outside);
}

/// Adds the set and the chains that count bytes. A connection that conntrack has not marked as assured is counted
/// only if its key is already known, or if its source is within its rate limit.
fn add_byte_counter(table: &mut Table, has_ipv6: bool) {
    let name = Counter::Bytes.chain();
    add_set(table, name, has_ipv6, Fields::Flow, ELEMENTS_MAX);

    let mut assured = Vec::new();
    let mut unassured = vec!["meta l4proto 2 return".to_owned()];
    for family in Family::all(has_ipv6) {
        let set = family.set(name);
        let known = family.set("flows_known");
        for (direction, is_of_server) in [("original", false), ("reply", true)] {
            for Variant {
                condition,
                key,
                lookup,
            } in family.variants(is_of_server)
            {
                let condition = format!("ct direction {direction} {condition}");
                let count = format!("update @{set} {{ {key} counter }}");
                assured.push(format!("{condition} {count} return"));
                unassured.push(format!(
                    "{condition} {lookup} @{known} {count} update @{known} {{ {key} }} return"
                ));

                if !is_of_server {
                    let over_limit = family.over_limit();
                    let later = "ct status confirmed";
                    unassured.push(format!("{later} {condition} {over_limit} return"));
                    unassured.push(format!(
                        "{later} {condition} {count} update @{known} {{ {key} }} return"
                    ));
                }
            }
        }
    }

    let first = format!("ct status & assured == 0 goto {name}_unassured");
    table.chain(name, None, [first].into_iter().chain(assured));
    table.chain(&format!("{name}_unassured"), None, unassured);
}

/// Returns the transaction that replaces the table of flows. Its chains drop nothing, and come after those of firewalls and IPVS.
pub fn flows_table(bridge: &str, has_ipv6: bool) -> String {
    let mut table = Table::default();
    add_connection_counter(&mut table, Counter::Passed, bridge, has_ipv6);
    add_byte_counter(&mut table, has_ipv6);
    table.chain(
        // `nft` 0.9.8 takes `count` for a keyword.
        "flows_count",
        None,
        [Counter::Passed.call(), Counter::Bytes.call()],
    );

    let [from, to] = ["iifname", "oifname"].map(|field| format!("{field} \"{bridge}\""));
    table.chain(
        "forward",
        Some("filter hook forward priority 150"),
        [
            format!("{from} goto flows_count"),
            format!("{to} goto flows_count"),
        ],
    );
    table.chain(
        "input",
        Some("filter hook input priority 150"),
        [format!("{from} ct direction original goto flows_count")],
    );

    // The host's own connections are left out. IPVS sends those of Services through this hook.
    table.chain(
        "output",
        Some("filter hook output priority 150"),
        [
            format!("{to} ct direction reply goto flows_count"),
            format!("{to} fib saddr type != local goto flows_count"),
        ],
    );

    let name = format!("inet {FLOWS_TABLE}");
    format!("add table {name}\ndelete table {name}\nadd table {name}\n")
        + &table.commands(&Table::default(), &name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_four_layouts_of_a_key_are_parsed() {
        let bytes = [
            2, 0, 0, 0, 0, 7, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2, 6, 0, 0, 0, 1, 187, 0, 0,
        ];
        let expected = Key {
            source: [10, 0, 0, 1].into(),
            destination: [10, 0, 0, 2].into(),
            protocol: 6,
            port: 443,
            mac: Some(MacAddr([2, 0, 0, 0, 0, 7])),
        };
        assert_eq!(Key::parse(&bytes), Some(expected));
        assert_eq!(
            Key::parse(&bytes[8..]),
            Some(Key {
                mac: None,
                ..expected
            })
        );
        let parsed = (0..80).filter(|length| Key::parse(&vec![1; *length]).is_some());
        assert_eq!(Vec::from_iter(parsed), [16, 24, 40, 48]);
    }
}
