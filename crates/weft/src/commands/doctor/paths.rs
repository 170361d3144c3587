//! The checks that traffic takes the fastest way: the preferred tunnel to each peer, and the bypass of the bridge.

use api::doctor::Check;
use api::v1::status::{Connection, Trouble};
use report::doctor::finding;
use report::health::Kind;
use wire::quote::printable;

use super::setup::{Setup, check, skipped};

/// The suffixes of a tunnel's `reason` when the preferred kind of tunnel is not in use, each with
/// its explanation.
const CAUSES: [(&str, &str); 7] = [
    ("-not-established", "has had no answer yet"),
    ("-blocked", "has stopped getting answers"),
    ("-on-hold", "has had no answer for over a minute"),
    ("-recovering", "has only just started to work again"),
    ("-lossy", "loses packets"),
    ("-overdue", "has just stopped getting answers"),
    ("-unusable", "is unavailable on one of the two hosts"),
];
/// The kinds of tunnel that can be preferred.
const KINDS: [&str; 3] = ["wireguard", "fastdp", "sleeve"];

/// Checks that no established connection uses a fallback tunnel.
pub(super) fn preferred(setup: &Setup) -> Check {
    let connections = setup
        .daemon
        .iter()
        .flat_map(|daemon| &daemon.status.connections);
    let established = Vec::from_iter(connections.filter(|link| link.state == "established"));
    if established.is_empty() {
        return skipped("paths", "no peer is connected");
    }
    let findings = established.into_iter().filter_map(fallback).collect();
    check("paths", "no peer is on a fallback tunnel", findings)
}

/// Says what prevents the bridge bypass. That is no finding, because the operator's rules are meant to apply.
pub(super) fn bridge_bypass(setup: &Setup) -> Option<Check> {
    let bypass = setup.daemon.as_ref()?.status.bridge_bypass.as_ref()?;
    let note = match &bypass.obstacle {
        Some(obstacle) => format!("the bridge bypass is off: {obstacle}"),
        None => "the frames of busy containers bypass the bridge".to_owned(),
    };
    Some(check("bypass", note, Vec::new()))
}

/// Returns a finding if the connection uses another kind of tunnel than the preferred one.
fn fallback(connection: &Connection) -> Option<Trouble> {
    let tunnel = connection.tunnel.as_ref()?;
    let reason = tunnel.reason.as_deref()?;
    let (preferred, cause) = CAUSES
        .iter()
        .find_map(|(ending, cause)| Some((reason.strip_suffix(ending)?, cause)))?;
    // Other reasons, such as `udp-blocked`, are health conditions of the daemon.
    if !KINDS.contains(&preferred) {
        return None;
    }

    let peer = printable(connection.nickname.as_ref().or(connection.name.as_ref())?);
    let evidence = format!(
        "traffic to {peer} takes {}, because {preferred} {cause}",
        tunnel.kind
    );
    Some(finding(Kind::PreferredPathUnused, evidence))
}
