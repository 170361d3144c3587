//! The check of the Compose projects that span hosts. One in the setting `compose-projects` is called *listed*.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::client::Endpoint;
use api::doctor::Check;
use api::v1::status::Trouble;
use docker::compose::{HOST_LABEL, Listing, Placement, Service};
use report::doctor::finding;
use report::health::Kind;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::setup::{Setup, check};
use crate::client::Client;
use crate::commands::containers;

/// How long Docker Engine may take to answer.
const TIMEOUT: Duration = Duration::from_millis(1200);

/// An item of Docker's list of containers.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ContainerSummary {
    id: String,
    labels: Option<BTreeMap<String, String>>,
    #[serde(default)]
    state: String,
}

impl ContainerSummary {
    /// Returns why a container that does not run is not simply a job that has finished, if it is not.
    fn why_stopped(&self, setup: &Setup) -> Option<String> {
        if self.state == "created" {
            return Some("was created, but never started".to_owned());
        }
        let described: Value = ask_docker(setup, &format!("/containers/{}/json", self.id))?;
        let code = described["State"]["ExitCode"].as_i64()?;
        let policy = described["HostConfig"]["RestartPolicy"]["Name"].as_str();

        let is_meant_to_run = matches!(policy, Some("always" | "unless-stopped"));
        (code != 0 || is_meant_to_run).then(|| format!("has stopped with the exit status {code}"))
    }

    fn service(&self) -> Option<Service> {
        Service::from_labels(self.labels.as_ref()?)
    }

    /// Returns its service, if that has this placement.
    fn service_placed(&self, setup: &Setup, placement: Placement) -> Option<Service> {
        let (service, config) = (self.service()?, &setup.config);
        let daemon = setup.daemon.as_ref();
        let host = daemon.map_or(&config.mesh.nickname, |daemon| &daemon.status.nickname);
        let found = config
            .compose
            .placement_by(&service, self.labels.as_ref()?, host);
        (found == placement).then_some(service)
    }
}

/// Checks the listed projects. Returns `None` if there is nothing to check. With `asks_all`, it
/// compares the storage of all hosts.
pub(super) fn projects(client: &Client, setup: &Setup, asks_all: bool) -> Option<Check> {
    let has_projects_flag = setup.flag("compose-projects").is_some();
    let containers = ask_docker::<Vec<ContainerSummary>>(setup, "/containers/json?all=1");
    let mut labels = containers
        .iter()
        .flatten()
        .filter_map(|container| container.labels.as_ref());
    let has_placed = labels.any(|labels| labels.contains_key(HOST_LABEL));
    if setup.config.compose.is_empty() && !has_projects_flag && !has_placed {
        return None;
    }

    let mut findings = Vec::new();
    if let Some(containers) = containers {
        findings.extend(idle_projects(&setup.config.compose, &containers));
        findings.extend(stopped_services(setup, &containers));
        findings.extend(misplaced_stopped_containers(setup, &containers));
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

/// Returns Docker Engine's response to a request, or `None` if it cannot be asked.
fn ask_docker<T: DeserializeOwned>(setup: &Setup, path: &str) -> Option<T> {
    let address = setup
        .flag("docker-api")
        .or(setup.config.host.docker_address.as_deref())?;
    let socket = address.trim_prefix("unix://");
    let response = Endpoint::Unix(socket.into()).probe(path, TIMEOUT).ok()?;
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

/// Reports each service of this host that has containers, but none that runs. A failed `up` leaves a service so, because
/// Compose stops the old container before it starts the new one.
fn stopped_services(setup: &Setup, containers: &[ContainerSummary]) -> Vec<Trouble> {
    let mut by_service = BTreeMap::<_, Vec<_>>::new();
    for container in containers {
        if let Some(service) = container.service_placed(setup, Placement::Here)
            && !service.is_one_off
        {
            by_service
                .entry((service.project, service.name))
                .or_default()
                .push(container);
        }
    }

    let is_stopped =
        |container: &&ContainerSummary| ["created", "exited"].contains(&container.state.as_str());
    let mut findings = Vec::new();
    for ((project, name), containers) in by_service {
        if containers.iter().all(is_stopped)
            && let Some(why) = containers
                .iter()
                .find_map(|container| container.why_stopped(setup))
        {
            let evidence = format!(
                "the service {name} of the project {project} does not run: its container {why}"
            );
            findings.push(finding(Kind::ComposeStopped, evidence));
        }
    }
    findings
}

/// Reports the stopped containers of services that belong on another host, because a restart policy
/// can start them again. The daemon itself reports such containers while they run.
fn misplaced_stopped_containers(setup: &Setup, containers: &[ContainerSummary]) -> Vec<Trouble> {
    let stopped = containers
        .iter()
        .filter(|container| container.state == "exited");
    let misplaced =
        stopped.filter_map(|container| container.service_placed(setup, Placement::Elsewhere));
    let describe = |Service { project, name, .. }| {
        let evidence = format!(
            "the service {name} of the project {project} is not listed here, but has a stopped container that Docker may start again"
        );
        finding(Kind::ComposeMisplaced, evidence)
    };
    misplaced.map(describe).collect()
}
