//! `weft ps --all-hosts`: lists the containers of all hosts.

use anyhow::anyhow;
use api::v1::containers::{Host, ROUTE};

use crate::base::error::{Failure, Outcome};
use crate::base::hints;
use crate::client::Client;

pub(crate) fn list(client: &Client) -> Outcome {
    let hosts = ask(client)?;
    hints::warn(report::containers::gaps(&hosts));
    client.say(&hosts, &report::containers::list(&hosts))
}

/// Asks the daemon for the containers of all hosts.
pub(super) fn ask(client: &Client) -> Result<Vec<Host>, Failure> {
    let response = client
        .waiting("the other hosts")
        .exchange("GET", ROUTE, None, None)?;
    if response.status == 404 {
        return Err(anyhow!("the daemon is Weave Net, or a Weft that cannot ask other hosts for their containers; run 'weft upgrade'").into());
    }
    Ok(serde_json::from_str(&client.served(response)?).map_err(anyhow::Error::from)?)
}
