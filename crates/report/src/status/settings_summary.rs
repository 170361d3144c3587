//! The end of `weft status` on a terminal: what this host runs with, in a few lines.

use std::collections::BTreeMap;

use api::report::Report;
use api::v1::status::Status;

use super::{add_own_lines, line, network_remarks};
use crate::ping::duration;

/// The switches that turn a feature on, with its name.
const SWITCHES: [(&str, &str); 3] = [
    ("policy", "policy"),
    ("expect-npc", "network policy"),
    ("flows", "flows"),
];

/// Returns the text. `flags` are those of the daemon.
pub fn gist(report: &Report, flags: &BTreeMap<String, String>, status: &Status) -> String {
    let mut text = String::new();
    let uptime = report
        .host
        .as_ref()
        .map(|host| format!(", up {}", duration(host.uptime_secs)));
    line(
        &mut text,
        "Version",
        &format!("{}{}", report.version, uptime.unwrap_or_default()),
    );
    line(
        &mut text,
        "Name",
        &format!("{}({})", report.router.name, report.router.nick_name),
    );
    line(&mut text, "Features", &features(report, flags).join(", "));

    if let Some(ipam) = &report.ipam {
        line(
            &mut text,
            "Range",
            &format!("{} ({})", ipam.range, ipam.status),
        );
        if let Some(range) = &ipam.ipv6_range {
            line(&mut text, "IPv6Range", range);
        }
    }
    add_own_lines(&mut text, status);

    text += &network_remarks(report);
    text + "\n'weft status --wide' shows all details.\n"
}

fn features(report: &Report, flags: &BTreeMap<String, String>) -> Vec<&'static str> {
    let has_ipv6 = report
        .ipam
        .as_ref()
        .is_some_and(|ipam| ipam.ipv6_range.is_some());
    let is_on = |flag: &str| {
        flags
            .get(flag)
            .is_some_and(|value| value.starts_with(['1', 't', 'T']))
    };
    let optional = [
        (report.dns.is_some(), "DNS"),
        (has_ipv6, "IPv6"),
        (report.proxy.is_some(), "Docker proxy"),
        (report.plugin.is_some(), "Docker networks"),
    ];
    let switched = SWITCHES.map(|(flag, name)| (is_on(flag), name));

    let mut features = vec![if report.router.encryption {
        "encryption"
    } else {
        "no encryption"
    }];
    features.extend(
        optional
            .into_iter()
            .chain(switched)
            .filter_map(|(is_on, name)| is_on.then_some(name)),
    );
    features
}
