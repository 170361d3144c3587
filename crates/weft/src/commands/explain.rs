//! `weft explain`: prints the daemon's explanation of a path.

use anyhow::anyhow;
use api::v1::explain::{Explanation, ROUTE, Request, Verdict};

use crate::base::error::{Failure, Outcome};
use crate::cli::args::ExplainArgs;
use crate::client::Client;

/// Succeeds only if the probes have passed.
pub(crate) fn explain(client: &Client, args: ExplainArgs) -> Outcome {
    let ExplainArgs {
        from,
        to,
        port,
        ipv6,
    } = args;
    let invalid_port = |text: &str, why| {
        Failure::exit(
            client.codes.usage,
            format!("{}: invalid --port {text:?}: {why}", client.program),
        )
    };
    let port = port
        .map(|text| text.parse().map_err(|why| invalid_port(&text, why)))
        .transpose()?;

    let request = serde_json::to_string(&Request {
        from,
        to,
        port,
        ipv6,
    })
    .map_err(anyhow::Error::from)?;
    let response = client.waiting("the probes").exchange(
        "POST",
        ROUTE,
        None,
        Some(("application/json", &request)),
    )?;
    if response.status == 404 {
        return Err(anyhow!(
            "the daemon is Weave Net, or a Weft without explain; run 'weft upgrade'"
        )
        .into());
    }

    let explanation: Explanation =
        serde_json::from_str(&client.served(response)?).map_err(anyhow::Error::from)?;
    client.say(&explanation, &report::explain::text(&explanation))?;
    if explanation.result == Verdict::Passed {
        Ok(())
    } else {
        Err(Failure::Printed)
    }
}
