//! The flags of NetworkPolicies (docs/network-policy.md).

use anyhow::{anyhow, ensure};
use daemon::base::config::Config;
use policy::{Exemption, Settings};

use crate::cli::args::daemon::PolicyFlags;

/// Returns how the daemon of this node is to enforce policies, if it is.
pub(super) fn settings(
    flags: &PolicyFlags,
    config: &Config,
    node: &str,
) -> anyhow::Result<Option<Settings>> {
    let exemptions = check(flags)?;
    let range = config.ipam.as_ref().map(|ipam| ipam.universe);
    Ok(range.filter(|_| flags.expect_npc).map(|range| Settings {
        node: node.to_owned(),
        bridge: config.host.bridge.clone(),
        range: range.cidr(range.range().start),
        families: config.host.families,
        allows_multicast: flags.allow_mcast,
        exemptions,
        counts_flows: config.host.counts_flows,
    }))
}

/// Checks the flags, and returns the exemptions.
pub(super) fn check(flags: &PolicyFlags) -> anyhow::Result<Vec<Exemption>> {
    ensure!(
        !flags.for_containers,
        "--policy would have no effect in Kubernetes: remove it, and use NetworkPolicies"
    );

    let parse = |text: &String| {
        text.parse()
            .map_err(|why| anyhow!("invalid --policy-exempt {text:?}: {why}"))
    };
    flags.policy_exempt.iter().map(parse).collect()
}
