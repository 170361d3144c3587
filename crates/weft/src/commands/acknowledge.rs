//! `weft acknowledge`: accepts a health condition, so that it raises no alarm.

use anyhow::anyhow;
use api::v1::hosts::{ACKNOWLEDGE_ROUTE, Acknowledge, Acknowledged};

use crate::base::error::Outcome;
use crate::cli::args::AcknowledgeArgs;
use crate::client::Client;

/// Prints the conditions that were changed.
pub(crate) fn acknowledge(client: &Client, args: AcknowledgeArgs) -> Outcome {
    let AcknowledgeArgs { id, word, undo } = args;
    let id = id.trim_matches(['[', ']']).to_owned();
    let request =
        serde_json::to_string(&Acknowledge { id, word, undo }).map_err(anyhow::Error::from)?;
    let body = Some(("application/json", request.as_str()));
    let response = client.exchange("POST", ACKNOWLEDGE_ROUTE, None, body)?;
    if response.status == 404 {
        let error = "the daemon is Weave Net, or a Weft without acknowledge; run 'weft upgrade'";
        return Err(anyhow!(error).into());
    }
    let changed: Acknowledged =
        serde_json::from_str(&client.served(response)?).map_err(anyhow::Error::from)?;

    let mark = if undo {
        "Reported again"
    } else {
        "Acknowledged"
    };
    let lines = changed.troubles.iter();
    let lines = lines.map(|trouble| format!("{mark}: [{}] {}\n", trouble.id, trouble.what));
    client.say(&changed, &lines.collect::<String>())
}
