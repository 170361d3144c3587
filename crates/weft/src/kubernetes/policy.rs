//! Network policy: its flags, `weft status policy` and `weft policy explain` (docs/network-policy.md).

use anyhow::{Context, anyhow};
use api::client::encode_form;
use api::v1::policy::{EXPLAIN_ROUTE, Explanation, STATUS_ROUTE, Status};
use daemon::base::config::Config;
use policy::{Exemption, Settings};
use serde::de::DeserializeOwned;

use crate::base::error::{Failure, Outcome};
use crate::cli::args::daemon::PolicyFlags;
use crate::cli::args::kube::{PolicyAction, PolicyArgs};
use crate::cli::args::parse::Given;
use crate::client::Client;

/// The width of the table of pods, without `--wide`.
const WIDTH: usize = 120;

/// Returns how the daemon of this node is to enforce policies, if it is.
pub(super) fn settings(
    flags: &PolicyFlags,
    given: &Given,
    config: &Config,
    node: &str,
) -> anyhow::Result<Option<Settings>> {
    let exemptions = exemptions(flags)?;
    let range = config.ipam.as_ref().map(|ipam| ipam.universe);
    Ok(range.filter(|_| flags.expect_npc).map(|range| Settings {
        node: node.to_owned(),
        bridge: config.host.bridge.clone(),
        range: range.cidr(range.range().start),
        families: config.host.families,
        allows_multicast: flags.allow_mcast || !given.has("allow-mcast"),
        exemptions,
    }))
}

pub(super) fn exemptions(flags: &PolicyFlags) -> anyhow::Result<Vec<Exemption>> {
    let parse = |text: &String| {
        text.parse()
            .map_err(|why| anyhow!("invalid --policy-exempt {text:?}: {why}"))
    };
    flags.policy_exempt.iter().map(parse).collect()
}

pub(crate) fn status(client: &Client, is_wide: bool) -> Outcome {
    let status: Status = get(client, STATUS_ROUTE)?;
    client.say(
        &status,
        &report::policy::status(&status, if is_wide { usize::MAX } else { WIDTH }),
    )
}

pub(crate) fn explain(client: &Client, args: &PolicyArgs) -> Outcome {
    let PolicyArgs {
        action: PolicyAction::Explain,
        from,
        to,
        port,
    } = args;
    let port = port.as_deref().map(|port| ("port", port));
    let query = encode_form(
        [("from", from.as_str()), ("to", to.as_str())]
            .into_iter()
            .chain(port),
    );
    let explanation: Explanation = get(
        &client.waiting("the policies"),
        &format!("{EXPLAIN_ROUTE}?{query}"),
    )?;
    client.say(&explanation, &report::policy::explanation(&explanation))
}

fn get<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, Failure> {
    let answer = client.exchange("GET", path, None, None)?;
    if answer.status == 404 {
        return Err(anyhow!("the daemon is Weave Net, or a Weft without network policy").into());
    }
    Ok(serde_json::from_str(&client.served(answer)?).context("reading the daemon's answer")?)
}
