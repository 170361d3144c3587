//! `compose`: places the services of a Compose project on hosts, shows them, and moves their data (docs/compose.md).

mod data;
mod edits;
mod files;
mod local_host;
mod next_steps;
mod place;
mod programs;

use anyhow::Context as _;
use api::v1::compose::{HostParts, ROUTE, ServiceName};

use crate::base::error::{Failure, Outcome, UsageError};
use crate::cli::args::compose::ComposeArgs;
use crate::client::Client;
use files::Files;
use programs::Compose;

pub(crate) fn compose(client: &Client, args: &ComposeArgs) -> Outcome {
    let named = |service: &String| {
        anyhow::Ok(ServiceName {
            project: meant_project(args, true)?,
            service: service.clone(),
        })
    };
    let takes_no_services = args.undo
        || args.check
        || args.status
        || args.claim.is_some()
        || args.move_service.is_some();
    if let Some(word) = args.services.first().filter(|_| takes_no_services) {
        return Err(UsageError::Word(word.clone()).into());
    }

    if let Some(service) = &args.claim {
        data::claim(client, &named(service)?)
    } else if let Some(service) = &args.move_service {
        data::move_away(client, &named(service)?)
    } else if args.status {
        status(client, meant_project(args, false)?.as_ref())
    } else {
        place::run(client, args)
    }
}

/// Returns the name of the project that the flags give, or else that of the current directory's, if that counts.
fn meant_project(args: &ComposeArgs, directory_counts: bool) -> anyhow::Result<Option<String>> {
    if args.project_name.is_some() {
        return Ok(args.project_name.clone());
    }
    let files = Files::find(args);
    if args.file.is_empty() && args.env_file.is_empty() && (!directory_counts || files.is_err()) {
        return Ok(None);
    }
    let description = Compose::find(args)?.describe_project(&files?, "/dev/null".as_ref(), true);
    let description = description.context("finding the project's name, which -p also gives")?;
    Ok(Some(Compose::parse(&description)?.name))
}

fn status(client: &Client, project: Option<&String>) -> Outcome {
    let mut hosts: Vec<HostParts> = client.waiting("the other hosts").get_json(ROUTE)?;
    for host in &mut hosts {
        host.parts
            .retain(|name, _| project.is_none_or(|meant| meant == name));
    }

    match (report::compose::status(&hosts).as_str(), project) {
        ("", None) => client.say(&hosts, "No host runs a part of a placed project.\n"),
        ("", Some(project)) => Err(Failure::with_hint(
            client.program,
            &format!(
                "no host runs a part of the project {}",
                project.escape_debug()
            ),
            "leave out -p to see all projects",
        )),
        (text, _) => client.say(&hosts, text),
    }
}
