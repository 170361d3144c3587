//! `ping`: the daemon measures, and this module prints the result.

use api::ping::{Ping, PingRequest};

use crate::base::error::{Failure, Outcome};
use crate::cli::args::PingArgs;
use crate::client::Client;

/// Prints the measurements, even if the path ends before the target.
pub(crate) fn ping(client: &Client, args: PingArgs) -> Outcome {
    let request = PingRequest {
        // As `ps` prints it, an address has a prefix length.
        target: args
            .target
            .parse::<wire::Cidr>()
            .map_or(args.target, |cidr| cidr.address().to_string()),
    };
    let ping: Ping = client.post_json("/v1/ping", &request)?;
    client.say(&ping, &report::ping::text(&ping))?;
    match ping.error {
        None => Ok(()),
        Some(_) if client.json => Err(Failure::Printed),
        Some(error) => Err(Failure::exit(1, format!("{}: {error}", client.program))),
    }
}
