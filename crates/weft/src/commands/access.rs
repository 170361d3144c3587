//! `publish`, `unpublish`, `status ports`, and `expose` and `hide` with the name of a network.

use std::net::IpAddr;
use std::str::FromStr;

use anyhow::anyhow;
use api::v1::access::{Access, Change, Publication, ROUTE};

use crate::base::error::{Failure, Outcome, UsageError};
use crate::base::hints;
use crate::cli::args::ExposeArgs;
use crate::cli::args::access::{PublishArgs, UnpublishArgs};
use crate::client::Client;

pub(crate) fn publish(client: &Client, args: &PublishArgs) -> Outcome {
    let port = parse(&args.port)?;
    let mut access = change(client, &Change::Publish(port, parse(&args.service)?))?;
    access.ports.retain(|publication| publication.port == port);
    hints::warn(
        access
            .ports
            .iter()
            .flat_map(|publication| publication.problems.clone()),
    );
    client.say(&access.ports.first(), &report::access::ports(&access.ports))
}

pub(crate) fn unpublish(client: &Client, args: &UnpublishArgs) -> Outcome {
    client.say(&change(client, &Change::Unpublish(parse(&args.port)?))?, "")
}

pub(crate) fn status(client: &Client) -> Outcome {
    let access: Access = client.waiting("the names of other hosts").get_json(ROUTE)?;
    let mut text = report::access::ports(&access.ports);
    for Publication { port, problems, .. } in &access.ports {
        text.extend(
            problems
                .iter()
                .map(|problem| format!("{port}: {problem}\n")),
        );
    }
    if !access.networks.is_empty() {
        text += &format!("Exposed networks: {}\n", access.networks.join(", "));
    }
    client.say(&access, &text)
}

/// Returns the only word of `expose` or `hide`, if that is meant as the name of a network.
pub(super) fn network_in(words: &[String]) -> Option<&str> {
    let [word] = words else { return None };
    let is_name = !word.contains([':', '/']) && word.parse::<IpAddr>().is_err();
    is_name.then_some(word)
}

pub(super) fn expose(client: &Client, network: &str, args: &ExposeArgs) -> Outcome {
    if args.without_masquerade || args.hostname.is_some() || args.wait.wait {
        return Err(anyhow!(
            "the name of a network takes no flags: leave them out, or give an address"
        )
        .into());
    }
    let access = change(client, &Change::Expose(network.to_owned()))?;
    if !linux::system::resolved::is_running() && !client.json {
        let domain = client.get("/domain")?;
        let name = format!(
            "NAME.{}.{}",
            names::Network::suffix(network),
            domain.trim().trim_suffix('.')
        );
        eprintln!(
            "{}",
            hints::line(&format!(
                "without systemd-resolved, programs cannot resolve the containers' names: use $(weft dns-lookup {name})"
            ))
        );
    }
    client.say(
        &access,
        &format!("This host reaches the containers of {network}.\n"),
    )
}

pub(super) fn hide(client: &Client, network: &str) -> Outcome {
    client.say(&change(client, &Change::Hide(network.to_owned()))?, "")
}

fn parse<T: FromStr<Err = &'static str>>(word: &str) -> Result<T, UsageError> {
    let invalid = |expected| UsageError::Other(format!("invalid {word:?}: {expected}"));
    word.parse().map_err(invalid)
}

pub(super) fn change(client: &Client, change: &Change) -> Result<Access, Failure> {
    client
        .waiting("the containers' hosts")
        .post_json(ROUTE, change)
}
