//! The beginning of `weft status` on a terminal: a verdict on the network, its conditions, and a table of its hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use api::v1::hosts::{Host, HostState};
use api::v1::status::{Connection, NamedNetwork, Status};

use super::tables::{WIDTH_MAX, path};
use crate::hosts::{label, some_of, version};
use crate::ping::{duration, millis};
use crate::table::table;

/// The most rows. Hosts with a problem come first.
const ROWS_MAX: usize = 20;

/// Returns the text. The first of `hosts` is this host.
pub fn network(status: &Status, hosts: &[Host]) -> String {
    let mut text = format!("{}\n\n", verdict(hosts, status.troubles.is_empty()));
    for (mark, troubles) in [
        ("Trouble", &status.troubles),
        ("Acknowledged", &status.acknowledged),
    ] {
        for trouble in troubles {
            let _ = writeln!(text, "{mark}: [{}] {}", trouble.id, trouble.what);
            if mark == "Trouble" {
                let _ = writeln!(text, "         {}", trouble.remedy);
            }
        }
        if !troubles.is_empty() {
            text.push('\n');
        }
    }

    // A peer can have several entries, and its actual connection comes first. Reversing the order
    // makes that entry win in the map.
    let named = status.connections.iter().rev();
    let links = BTreeMap::from_iter(named.filter_map(|link| Some((link.name.as_ref()?, link))));

    // This host comes first, then those with a problem. Hosts that are stopped or were not asked come last.
    let mut order = Vec::from_iter(hosts.iter().enumerate());
    order.sort_by_key(|(index, host)| {
        let is_last = matches!(host.state, HostState::NotAsked | HostState::Stopped);
        (*index > 0, !has_problem(host), is_last, label(host))
    });

    let shown = order.iter().take(ROWS_MAX);
    let rows = shown.map(|(index, host)| row(host, links.get(&host.name).copied(), *index == 0));
    let header = [
        "HOST",
        "HEALTH",
        "PATH",
        "RTT",
        "LOSS",
        "CONTAINERS",
        "VERSION",
    ];
    text += &table(&header, rows, WIDTH_MAX + 20);
    if hosts.len() > ROWS_MAX {
        let more = hosts.len() - ROWS_MAX;
        let _ = writeln!(text, "and {more} more");
    }

    if !status.networks.is_empty() {
        let _ = write!(text, "\n{}", named_networks(&status.networks));
    }
    text + &crate::access::summary(&status.access, ROWS_MAX)
}

/// Returns a table of the networks that span hosts by their names.
fn named_networks(networks: &[NamedNetwork]) -> String {
    let rows = networks.iter().take(ROWS_MAX).map(|network| {
        let hosts = Vec::from_iter(network.hosts.iter().map(String::as_str));
        vec![
            network.name.clone(),
            network.subnet.clone(),
            some_of(&hosts),
        ]
    });
    let mut text = table(&["NETWORK", "SUBNET", "HOSTS"], rows, WIDTH_MAX + 20);
    if networks.len() > ROWS_MAX {
        let _ = writeln!(text, "and {} more", networks.len() - ROWS_MAX);
    }
    text
}

fn has_problem(host: &Host) -> bool {
    !host.troubles.is_empty() || matches!(host.state, HostState::Lost | HostState::NoAnswer)
}

/// Says "Healthy" only if every running host has said so.
fn verdict(hosts: &[Host], is_own_fine: bool) -> String {
    let with = |state| Vec::from_iter(hosts.iter().filter(|host| host.state == state).map(label));
    let troubled = Vec::from_iter(
        hosts
            .iter()
            .filter(|host| !host.troubles.is_empty())
            .map(label),
    );
    let answered = with(HostState::Answered).len();
    let unchecked = with(HostState::NotAsked).len() + with(HostState::WeaveNet).len();
    let has_trouble = !is_own_fine || !troubled.is_empty();

    let parts = [
        (with(HostState::Lost), "lost"),
        (troubled, "health conditions on"),
        (with(HostState::NoAnswer), "no answer from"),
    ];
    let parts = parts.iter().filter(|(names, _)| !names.is_empty());
    let parts =
        Vec::from_iter(parts.map(|(names, what)| format!("{what} {}", some_of(names)))).join("; ");

    let all = "Run 'weft doctor --all'";
    match (has_trouble, parts.is_empty(), unchecked, answered) {
        (true, true, ..) => "Not healthy: this host has health conditions.".to_owned(),
        (true, false, ..) => format!("Not healthy: {parts}. {all} for the details."),
        (false, false, ..) => format!("This host reports no health condition, but: {parts}."),
        (false, true, 0, 1) => "Healthy. This host is the only one that runs.".to_owned(),
        (false, true, 0, _) => {
            format!("Healthy. All {answered} running hosts report no health condition.")
        }
        (false, true, ..) => {
            let hint =
                (!with(HostState::NotAsked).is_empty()).then(|| format!(" {all} to ask all."));
            let hint = hint.unwrap_or_default();
            let total = answered + unchecked;
            format!(
                "No health condition on {answered} of {total} hosts; the others were not checked.{hint}"
            )
        }
    }
}

fn row(host: &Host, link: Option<&Connection>, is_own: bool) -> Vec<String> {
    let time = duration(host.absent_secs.unwrap_or_default());
    let ids = Vec::from_iter(BTreeSet::from_iter(
        host.troubles.iter().map(|trouble| trouble.id.as_str()),
    ));
    let health = match (host.state, &ids[..]) {
        (HostState::Answered, []) => "ok".to_owned(),
        (HostState::Answered, [id]) => (*id).to_owned(),
        (HostState::Answered, [id, others @ ..]) => format!("{id} +{}", others.len()),
        (HostState::NoAnswer, _) => "no answer".to_owned(),
        (HostState::Lost, _) => format!("lost for {time}"),
        (HostState::Stopped, _) => format!("stopped for {time}"),
        (HostState::NotAsked | HostState::WeaveNet, _) => String::new(),
    };

    let link = link.filter(|_| host.absent_secs.is_none());
    // The figures of a link say nothing about a route through a relay.
    let tunnel = link
        .filter(|link| link.relay.is_none())
        .and_then(|link| link.tunnel.as_ref());

    let cells = [
        Some(label(host).to_owned()),
        Some(health),
        is_own
            .then(|| "this host".to_owned())
            .or_else(|| link.map(path)),
        tunnel.and_then(|tunnel| tunnel.rtt_us).map(millis),
        tunnel
            .and_then(|tunnel| tunnel.loss.as_ref())
            .map(crate::loss::cell),
        host.attachments.map(|count| count.to_string()),
        Some(version(host).to_owned()),
    ];
    cells.map(Option::unwrap_or_default).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosts::tests::host;

    #[test]
    fn the_verdict_is_healthy_only_if_every_running_host_has_said_so() {
        let with = |state| verdict(&[host(1, HostState::Answered), host(2, state)], true);
        assert_eq!(
            with(HostState::Answered),
            "Healthy. All 2 running hosts report no health condition."
        );
        assert!(with(HostState::Stopped).starts_with("Healthy."));
        for state in [
            HostState::NoAnswer,
            HostState::NotAsked,
            HostState::WeaveNet,
            HostState::Lost,
        ] {
            assert!(!with(state).contains("Healthy"), "{state:?}");
        }
        let mut other = host(2, HostState::Answered);
        let trouble = crate::doctor::finding(crate::health::Kind::ClockSkew, String::new());
        other.troubles.push(trouble);
        let text = verdict(&[host(1, HostState::Answered), other], true);
        assert!(
            text.starts_with("Not healthy: health conditions on h2."),
            "{text}"
        );
    }
}
