//! The commands that take a project from what Docker has now to what its placement says, without the loss of data.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::Context;
use docker::compose::plan::Plan;
use docker::compose::{ONE_OFF_LABEL, PROJECT_LABEL, SERVICE_LABEL};

use super::programs::{run, shell_words};

/// What Docker has before the project is changed.
pub(super) struct Existing {
    /// The driver of each network, by its name.
    pub(super) networks: BTreeMap<String, String>,
    containers: Vec<Container>,
}

/// A container, running or not.
struct Container {
    name: String,
    is_running: bool,
    networks: Vec<String>,
    /// Its service, if it belongs to the project and is not from `compose run`.
    service: Option<String>,
}

impl Existing {
    pub(super) fn find(project: &str) -> anyhow::Result<Self> {
        let networks = run(&["docker", "network", "ls", "--format={{.Driver}} {{.Name}}"]);
        let networks = networks.context("listing Docker's networks")?;
        let pairs = networks.lines().filter_map(|line| line.split_once(' '));

        let labels = [PROJECT_LABEL, ONE_OFF_LABEL, SERVICE_LABEL]
            .map(|label| format!("{{{{.Label \"{label}\"}}}}"));
        let format = format!(
            "--format={{{{.Names}}}} {{{{.State}}}} {{{{.Networks}}}} {}",
            labels.join(" ")
        );
        let containers = run(&["docker", "ps", "--all", &format]);
        let containers = containers.context("listing Docker's containers")?;

        Ok(Self {
            networks: pairs
                .map(|(driver, name)| (name.to_owned(), driver.to_owned()))
                .collect(),
            containers: containers
                .lines()
                .filter_map(|line| Container::parse(line, project))
                .collect(),
        })
    }

    /// Returns those of the services that have a container which meets the condition.
    fn services_with(
        &self,
        services: &BTreeSet<String>,
        condition: impl Fn(&Container) -> bool,
    ) -> String {
        let containers = self
            .containers
            .iter()
            .filter(|container| condition(container));
        let found =
            BTreeSet::from_iter(containers.filter_map(|container| container.service.as_ref()));
        shell_words(services.iter().filter(|service| found.contains(service)))
    }

    /// Returns the words `NETWORK CONTAINER` for each member of these networks that is none of the project's services.
    fn guests(&self, networks: &[&String]) -> Vec<String> {
        let mut guests = Vec::new();
        for container in self
            .containers
            .iter()
            .filter(|container| container.service.is_none())
        {
            let joined = networks
                .iter()
                .filter(|network| container.networks.contains(network));
            guests.extend(joined.map(|network| shell_words([network, &container.name])));
        }
        guests
    }
}

impl Container {
    fn parse(line: &str, project: &str) -> Option<Self> {
        let fields = Vec::from_iter(line.split(' '));
        let [names, state, networks, own_project, is_one_off, service] = fields[..] else {
            return None;
        };

        Some(Self {
            name: names
                .split(',')
                .find(|name| !name.contains('/'))?
                .to_owned(),
            is_running: state == "running",
            networks: networks.split(',').map(str::to_owned).collect(),
            service: (own_project == project && is_one_off == "False").then(|| service.to_owned()),
        })
    }
}

/// Commands, and the sentence that introduces them.
pub(super) struct Step {
    reason: String,
    pub(super) commands: Vec<String>,
}

impl Step {
    /// Returns the step for a machine that is none of the project's hosts. `compose` is the command line that calls Compose.
    pub(super) fn on_each_host(compose: &str) -> Self {
        Self {
            reason: "To start, on each host".to_owned(),
            commands: vec![format!("{compose} up -d")],
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}:", self.reason)?;
        self.commands
            .iter()
            .try_for_each(|command| writeln!(f, "    {command}"))
    }
}

/// Returns what the user runs next. `compose` is the command line that calls Compose for the project.
pub(super) fn after_placing(
    compose: &str,
    plan: &Plan,
    existing: &Existing,
    driver: &str,
    is_for_one_host: bool,
) -> Vec<Step> {
    let services = &plan.services;
    let is_outdated = |name: &&String| {
        existing
            .networks
            .get(*name)
            .is_some_and(|found| found != driver)
    };
    let outdated = Vec::from_iter(plan.networks.iter().filter(is_outdated));
    let leaving = existing.services_with(&plan.elsewhere, |_| true);

    let mut steps = vec![if outdated.is_empty() {
        // A stopped container may still be tied to a network that an earlier move has removed.
        let stopped = existing.services_with(services, |container| !container.is_running);
        let stop =
            (is_for_one_host && !leaving.is_empty()).then(|| format!("{compose} stop {leaving}"));
        let renew =
            (!stopped.is_empty()).then(|| format!("{compose} up -d --force-recreate {stopped}"));
        Step {
            reason: "To start".to_owned(),
            commands: stop
                .into_iter()
                .chain(renew)
                .chain([format!("{compose} up -d")])
                .collect(),
        }
    } else {
        replace_networks(compose, services, &outdated, existing)
    }];

    if !leaving.is_empty() {
        // With a placement for all hosts, a service goes on running here until it has been moved.
        let flags = if is_for_one_host { "-f" } else { "-sf" };
        steps.push(Step {
            reason: "Other hosts' services still have containers here. When they run there, with a copy of their data, remove these, \
                     and then their volumes, which are out of date".to_owned(),
            commands: vec![format!("{compose} rm {flags} {leaving}")],
        });
    }
    steps
}

/// A plain `up` cannot replace a network that is in use, or keeps it. `down` would lose the anonymous volumes.
fn replace_networks(
    compose: &str,
    services: &BTreeSet<String>,
    outdated: &[&String],
    existing: &Existing,
) -> Step {
    let guests = existing.guests(outdated);
    let for_guests = |verb: &str| {
        Vec::from_iter(
            guests
                .iter()
                .map(|guest| format!("docker network {verb} {guest}")),
        )
    };

    let mut commands = vec![format!("{compose} --profile '*' stop")];
    commands.extend(for_guests("disconnect"));
    commands.push(format!("docker network rm {}", shell_words(outdated)));
    // The names include the services that have a profile.
    commands.push(format!(
        "{compose} up -d --force-recreate {}",
        shell_words(services)
    ));
    commands.extend(for_guests("connect"));

    Step {
        reason: "The project already has networks of this host alone. To move it to Weft's, and keep all volumes".to_owned(),
        commands,
    }
}
