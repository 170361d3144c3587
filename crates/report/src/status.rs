//! The plain texts of `status` and its sub-reports (docs/protocol/cli-api.md 5), from a report.
//!
//! Scripts parse these; the only change is a blank between attributes of a connection, which
//! Weave Net runs together.

mod allocation;
mod attributes;
mod names;
mod network;
mod settings_summary;
pub mod tables;

use std::fmt::Write;

pub use allocation::ipam;
use api::report::{Connection, Report, Router, Trouble};
use api::v1::status::Status;
use attributes::attributes;
pub use names::dns;
pub use network::network;
pub use settings_summary::gist;

use crate::ping::duration;
use crate::relays::{self, ON_DEMAND};

/// States in the order the summary counts them.
const STATES: [&str; 6] = [
    "established",
    "pending",
    "retrying",
    "failed",
    "connecting",
    "waiting",
];

/// Returns the summary, with its labels right-aligned to column 15. Health conditions come first, and the lines that Weave Net does
/// not have come last.
pub fn summary(report: &Report) -> String {
    let mut text = troubles(&report.troubles);
    text.push_str(&services(report));
    text.push_str(&network_remarks(report));

    if let Some(host) = &report.host {
        let udp: Vec<String> = host.udp_ports.iter().map(u16::to_string).collect();
        let ports = format!("tcp={} udp={}", report.router.port, udp.join(","));
        text.push('\n');
        line(&mut text, "MTU", &host.mtu_bytes.to_string());
        line(&mut text, "Ports", &ports);
        line(&mut text, "Uptime", &duration(host.uptime_secs));
        line(&mut text, "Attachments", &host.attachments.to_string());
        let log = host.log_path.as_deref();
        line(&mut text, "Log", log.unwrap_or("standard error"));
    }
    text
}

/// Returns the lines about a sparse mesh, relays, named networks and a change of the passphrase.
fn network_remarks(report: &Report) -> String {
    let mut text = String::new();
    let relayed = relays::summary(&report.router);
    if report.router.sparse || !relayed.is_empty() {
        text.push('\n');
    }
    if report.router.sparse {
        line(&mut text, "Mesh", &sparse_mesh(&report.router));
    }
    for sentence in &relayed {
        line(&mut text, "Relayed", sentence);
    }

    if !report.networks.is_empty() {
        text.push('\n');
    }
    for network in &report.networks {
        let hosts = network.hosts.join(", ");
        line(
            &mut text,
            "Network",
            &format!("{} {} on {hosts}", network.name, network.subnet),
        );
    }

    if let Some(change) = &report.passphrase_change {
        text.push('\n');
        line(&mut text, "Passphrase", &stages(change));
        line(&mut text, "Next", &change.next);
    }
    text
}

/// Returns what follows [`network`] with `--wide`: a summary without its `Trouble:` lines, and what only `status` knows.
pub fn details(summary: &str, status: &Status) -> String {
    let is_trouble = |line: &&str| line.trim_start().starts_with("Trouble: ") || line.is_empty();
    let rest = summary.lines().skip_while(is_trouble);
    let mut text: String = rest.flat_map(|line| [line, "\n"]).collect();
    add_own_lines(&mut text, status);
    text
}

/// Adds the lines for which Weave Net's report has no data.
fn add_own_lines(text: &mut String, status: &Status) {
    if let Some(bypass) = &status.bridge_bypass {
        let state = if bypass.on {
            "on"
        } else {
            "off ('weft doctor' says why)"
        };
        line(text, "BridgeBypass", state);
    }
    if let Some(address) = &status.status_page {
        line(text, "StatusPage", address);
    }
}

/// Counts the two kinds of connections in a sparse mesh.
fn sparse_mesh(router: &Router) -> String {
    let live = || {
        router
            .connections
            .iter()
            .filter(|connection| connection.attrs.is_some())
    };
    let on_demand = live().filter(|connection| connection.on_demand).count();
    let backbone = live().count() - on_demand;
    let plural = if backbone == 1 { "" } else { "s" };
    format!("sparse; {backbone} backbone connection{plural}, {on_demand} on demand")
}

/// Counts the hosts at each stage of a change of the passphrase.
fn stages(change: &api::passphrase::Change) -> String {
    let counts = ["old", "added", "swapped", "new", "different", "unsupported"].map(|stage| {
        let count = change
            .hosts
            .iter()
            .filter(|host| host.stage == stage)
            .count();
        (count > 0).then(|| format!("{count} {stage}"))
    });
    match Vec::from_iter(counts.into_iter().flatten()).join(", ") {
        counts if counts.is_empty() => "being changed".to_owned(),
        counts => format!("being changed (hosts: {counts})"),
    }
}

/// Returns the lines that a summary begins with. There are none if nothing is wrong.
pub fn troubles(troubles: &[Trouble]) -> String {
    let mut text = String::new();
    for trouble in troubles {
        line(&mut text, "Trouble", &crate::health::line(trouble));
    }
    if !text.is_empty() {
        text.push('\n');
    }
    text
}

/// Returns the part of the summary that Weave Net prints too.
fn services(report: &Report) -> String {
    let router = &report.router;
    let mut text = String::new();
    line(
        &mut text,
        "Version",
        &format!("{} (version check update disabled)", report.version),
    );
    text.push('\n');
    line(&mut text, "Service", "router");
    line(
        &mut text,
        "Protocol",
        &format!("{} {}", router.protocol, versions(router)),
    );
    line(
        &mut text,
        "Name",
        &format!("{}({})", router.name, router.nick_name),
    );
    line(&mut text, "Encryption", switched(router.encryption));
    line(&mut text, "PeerDiscovery", switched(router.peer_discovery));
    line(&mut text, "Targets", &router.targets.len().to_string());
    line(&mut text, "Connections", &connection_counts(router));
    line(&mut text, "Peers", &peer_counts(router));
    line(&mut text, "TrustedSubnets", &list(&router.trusted_subnets));

    if let Some(ipam) = &report.ipam {
        text.push('\n');
        line(&mut text, "Service", "ipam");
        line(&mut text, "Status", &ipam.status);
        line(&mut text, "Range", &ipam.range);
        line(&mut text, "DefaultSubnet", &ipam.default_subnet);
        if let Some(range) = &ipam.ipv6_range {
            line(&mut text, "IPv6Range", range);
        }
    }

    if let Some(dns) = &report.dns {
        text.push('\n');
        line(&mut text, "Service", "dns");
        line(&mut text, "Domain", &dns.domain);
        line(&mut text, "Upstream", &list(&dns.upstream));
        line(&mut text, "TTL", &dns.ttl.to_string());
        line(&mut text, "Entries", &names::live(dns).count().to_string());
    }

    if let Some(proxy) = &report.proxy {
        text.push('\n');
        line(&mut text, "Service", "proxy");
        line(&mut text, "Address", &list(&proxy.addresses));
    }

    if let Some(plugin) = &report.plugin {
        text.push('\n');
        if plugin.config.enable_v2 {
            line(&mut text, "Service", "plugin (v2)");
        } else {
            line(&mut text, "Service", "plugin (legacy)");
            let drivers = [&plugin.driver_name, &plugin.mesh_driver_name];
            let driver = drivers.into_iter().find(|name| !name.is_empty());
            line(&mut text, "DriverName", driver.map_or("", String::as_str));
        }
    }
    text
}

/// `status targets`: one per line, as typed.
pub fn targets(report: &Report) -> String {
    report
        .router
        .targets
        .iter()
        .map(|target| format!("{target}\n"))
        .collect()
}

/// `status connections`: one per line, and then the peers that have none and are reached through another.
/// Those that would get a connection on demand share the last line.
pub fn connections(report: &Report) -> String {
    let router = &report.router;
    let is_idle = |connection: &&Connection| connection.relay_reason.as_deref() == Some(ON_DEMAND);
    let (idle, relayed): (Vec<_>, Vec<_>) = router.relayed.iter().partition(is_idle);
    let counted = idle.first().map(|&first| Connection {
        info: format!("peers={}", idle.len()),
        peer: None,
        relay: None,
        ..first.clone()
    });

    let all = router.connections.iter().chain(relayed).chain(&counted);
    all.map(connection_line).collect()
}

/// `status peers`: each peer and, indented, its connections.
pub fn peers(report: &Report) -> String {
    let mut text = String::new();
    for peer in &report.router.peers {
        let _ = writeln!(text, "{}({})", peer.name, peer.nick_name);
        for connection in &peer.connections {
            let _ = writeln!(
                text,
                "   {} {:<21} {:<37} {}",
                arrow(connection.outbound),
                connection.address,
                format!("{}({})", connection.name, connection.nick_name),
                if connection.established {
                    "established"
                } else {
                    "pending"
                },
            );
        }
    }
    text
}

fn connection_line(connection: &Connection) -> String {
    let mut text = format!(
        "{} {:<21} {:<11} {}",
        if connection.state == "relayed" {
            "~>"
        } else {
            arrow(connection.outbound)
        },
        connection.address,
        connection.state,
        connection.info
    );
    if !connection.info.is_empty() {
        text.push(' ');
    }
    if let Some(attrs) = &connection.attrs {
        text.push_str(&attributes(attrs));
    }

    for (key, value) in [
        ("link", &connection.on_demand.then(|| ON_DEMAND.to_owned())),
        ("why", &connection.relay_reason),
        ("peer", &connection.peer),
        ("relay", &connection.relay),
    ] {
        if let Some(value) = value {
            let blank = if text.ends_with(' ') { "" } else { " " };
            let _ = write!(text, "{blank}{key}={value}");
        }
    }
    text.push('\n');
    text
}

fn line(text: &mut String, label: &str, value: &str) {
    let _ = writeln!(text, "{label:>15}: {value}");
}

fn arrow(outbound: bool) -> &'static str {
    if outbound { "->" } else { "<-" }
}

/// Returns the word for a feature that is on or off.
fn switched(on: bool) -> &'static str {
    if on { "enabled" } else { "disabled" }
}

fn list(items: &[String]) -> String {
    if items.is_empty() {
        "none".to_owned()
    } else {
        items.join(", ")
    }
}

/// Formats the range of protocol versions that the router accepts.
fn versions(router: &Router) -> String {
    let low = router.protocol_min_version;
    let high = router.protocol_max_version;
    if low == high {
        low.to_string()
    } else if router.protocol_may_be_raised {
        format!(
            "{low}..{high} (all peers support version 3: require it with --min-protocol-version 3)"
        )
    } else {
        format!("{low}..{high}")
    }
}

fn connection_counts(router: &Router) -> String {
    let counts: Vec<String> = STATES
        .iter()
        .filter_map(|state| {
            let count = router
                .connections
                .iter()
                .filter(|connection| connection.state == *state)
                .count();
            (count > 0).then(|| format!("{count} {state}"))
        })
        .collect();

    let total = router.connections.len();
    if counts.is_empty() {
        total.to_string()
    } else {
        format!("{total} ({})", counts.join(", "))
    }
}

fn peer_counts(router: &Router) -> String {
    let all = || router.peers.iter().flat_map(|peer| &peer.connections);
    let established = all().filter(|connection| connection.established).count();
    let pending = all().count() - established;

    let mut counts = Vec::new();
    if established > 0 {
        counts.push(format!("{established} established"));
    }
    if pending > 0 {
        counts.push(format!("{pending} pending"));
    }

    let total = router.peers.len();
    if counts.is_empty() {
        total.to_string()
    } else {
        format!("{total} (with {} connections)", counts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::sample;

    use super::*;

    #[test]
    fn summary_begins_with_what_is_wrong() {
        let mut report = sample(false);
        let well = summary(&report);
        let kind = crate::health::Kind::BridgeNotOurs;
        report.troubles =
            vec![crate::health::Condition::new(kind, "it is down".to_owned()).to_trouble()];
        let text = summary(&report);
        let remedy = kind.remedy();
        let trouble = format!("        Trouble: [bridge-not-ours] it is down; {remedy}\n\n");
        assert_eq!(text.strip_prefix(&trouble), Some(well.as_str()));
    }

    #[test]
    fn additional_fields_follow_weave_nets_status_text() {
        let mut report = sample(false);
        report.host = Some(api::report::Host {
            mtu_bytes: 1376,
            udp_ports: vec![6783, 6784],
            uptime_secs: 3725,
            attachments: 2,
            log_path: None,
        });
        let more = "
            MTU: 1376
          Ports: tcp=6783 udp=6783,6784
         Uptime: 1h2m
    Attachments: 2
            Log: standard error
";
        let weave = include_str!("../testdata/status.txt");
        assert_eq!(summary(&report), [weave, more].concat());
    }

    #[test]
    fn summary_is_the_documented_sample_byte_for_byte() {
        let report = sample(false);
        assert_eq!(summary(&report), include_str!("../testdata/status.txt"));
    }

    #[test]
    fn connections_are_the_documented_lines() {
        let plain = connections(&sample(false));
        assert_eq!(plain, include_str!("../testdata/status-connections.txt"));
        let encrypted = connections(&sample(true));
        assert_eq!(
            encrypted,
            include_str!("../testdata/status-connections-encrypted.txt")
        );
    }

    #[test]
    fn measurements_and_relays_are_appended_to_lines_and_change_no_count() {
        let mut report = sample(false);
        let (before, counted) = (connections(&report), summary(&report));
        let [live, failed] = &mut report.router.connections[..] else {
            panic!("the sample has two");
        };
        let attrs = live.attrs.as_mut().unwrap();
        attrs.traffic.insert("bytes_in".to_owned(), 0);
        (attrs.rtt_us, attrs.heard_ms) = (Some(210), Some(1_490));
        (failed.peer, failed.relay) = (Some("C(c)".to_owned()), Some("B(b)".to_owned()));
        report.router.relayed.push(Connection {
            address: "-".to_owned(),
            state: "relayed".to_owned(),
            peer: Some("D(d)".to_owned()),
            relay: Some("B(b)".to_owned()),
            ..Connection::default()
        });
        let (live, failed) = before.trim_end().split_once('\n').unwrap();
        let expected = format!(
            "{live} bytes_in=0 rtt=0.21ms heard=1.4s\n{failed} peer=C(c) relay=B(b)\n\
             ~> -                     relayed     peer=D(d) relay=B(b)\n"
        );
        assert_eq!(connections(&report), expected);
        assert_eq!(summary(&report), counted);
    }

    #[test]
    fn peers_are_the_documented_lines() {
        assert_eq!(
            peers(&sample(false)),
            include_str!("../testdata/status-peers.txt")
        );
    }

    #[test]
    fn a_lonely_peer_has_no_counts_in_parentheses() {
        let mut report = sample(false);
        report.router.connections.clear();
        report.router.peers.truncate(1);
        report.router.peers[0].connections.clear();
        report.router.protocol_min_version = 2;
        let text = summary(&report);
        assert!(text.contains("    Connections: 0\n"), "{text}");
        assert!(text.contains("          Peers: 1\n"), "{text}");
        assert!(text.contains("       Protocol: weave 2\n"), "{text}");
    }
}
