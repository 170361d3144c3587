//! The check of the Compose projects in this host's `compose-projects` setting. Such a project is
//! called *listed*.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::client::Endpoint;
use api::doctor::Check;
use api::v1::status::Trouble;
use docker::compose::{Listing, Placement, Service};
use report::doctor::finding;
use report::health::Kind;
use serde::Deserialize;

use super::setup::{Setup, check};
use crate::client::Client;
use crate::commands::containers;

/// How long Docker Engine may take to list its containers.
const TIMEOUT: Duration = Duration::from_millis(1200);

/// An item of Docker's list of containers.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ContainerSummary {
    labels: Option<BTreeMap<String, String>>,
    #[serde(default)]
    state: String,
}

impl ContainerSummary {
    fn service(&self) -> Option<Service> {
        Service::from_labels(self.labels.as_ref()?)
    }
}

/// Checks the listed projects. Returns `None` if there is nothing to check. With `asks_all`, it
/// compares the storage of all hosts.
pub(super) fn projects(client: &Client, setup: &Setup, asks_all: bool) -> Option<Check> {
    let has_projects_flag = setup.flag("compose-projects").is_some();
    if setup.config.compose.is_empty() && !has_projects_flag {
        return None;
    }

    let mut findings = Vec::new();
    if let Some(containers) = ask_docker(setup) {
        findings.extend(idle_projects(&setup.config.compose, &containers));
        findings.extend(misplaced_stopped_containers(
            &setup.config.compose,
            &containers,
        ));
    }
    if asks_all && setup.daemon.is_some() {
        let hosts = containers::ask(client).unwrap_or_default();
        let split = report::containers::split_storage(&hosts);
        findings.extend(
            split
                .into_iter()
                .map(|evidence| finding(Kind::ComposeSplit, evidence)),
        );
    }
    Some(check(
        "compose",
        "nothing is wrong with the listed projects",
        findings,
    ))
}

/// Returns all containers, including stopped ones, or `None` if Docker Engine cannot be asked.
fn ask_docker(setup: &Setup) -> Option<Vec<ContainerSummary>> {
    let address = setup
        .flag("docker-api")
        .or(setup.config.host.docker_address.as_deref())?;
    let socket = address.strip_prefix("unix://").unwrap_or(address);
    let response = Endpoint::Unix(socket.into())
        .probe("/containers/json?all=1", TIMEOUT)
        .ok()?;
    serde_json::from_str(&response.body).ok()
}

/// Reports each listed project that has no container here. Compose names a project after its
/// directory, so the project may be running under another name. The finding therefore also names
/// the unlisted projects.
fn idle_projects(listing: &Listing, containers: &[ContainerSummary]) -> Vec<Trouble> {
    let services = containers.iter().filter_map(ContainerSummary::service);
    let present = BTreeSet::from_iter(services.map(|service| service.project));
    let listed = listing.projects();
    let unlisted = Vec::from_iter(
        present
            .iter()
            .filter(|project| !listed.contains_key(*project))
            .map(String::as_str),
    );
    let remark = (!unlisted.is_empty()).then(|| {
        format!(
            ", but these are not listed: {}",
            report::hosts::some_of(&unlisted)
        )
    });

    let idle = listed
        .iter()
        .filter(|(project, services)| !services.is_empty() && !present.contains(*project));
    let describe = |(project, _)| {
        let evidence = format!(
            "the listed project {project} has no container here{}",
            remark.as_deref().unwrap_or_default()
        );
        finding(Kind::ComposeIdle, evidence)
    };
    idle.map(describe).collect()
}

/// Reports the stopped containers of services that belong on another host, because a restart policy
/// can start them again. The daemon itself reports such containers while they run.
fn misplaced_stopped_containers(
    listing: &Listing,
    containers: &[ContainerSummary],
) -> Vec<Trouble> {
    let stopped = containers
        .iter()
        .filter(|container| container.state == "exited");
    let misplaced = stopped
        .filter_map(ContainerSummary::service)
        .filter(|service| listing.placement(service) == Placement::Elsewhere);
    let describe = |Service { project, name, .. }| {
        let evidence = format!(
            "the service {name} of the project {project} is not listed here, but has a stopped container that Docker may start again"
        );
        finding(Kind::ComposeMisplaced, evidence)
    };
    misplaced.map(describe).collect()
}
