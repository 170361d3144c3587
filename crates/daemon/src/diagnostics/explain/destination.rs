//! Finds what a name means to the source, as in a Compose project, and explains the path to each container that has it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use api::v1::containers::Container;
use api::v1::explain::{Explanation, Request};
use names::{Hostname, NamesSnapshot, RegistryEntry};
use platform::task;
use report::explain::{addresses, dns};

use super::{ExplainError, Inquiry, pair, parse_address};
use crate::directory::exchange;

/// The most paths that are tried for one name.
const PATHS_MAX: usize = 16;
/// How many paths are tried without a pause.
const QUICK_PATHS: usize = 4;
/// The pause before each path after the first `QUICK_PATHS`, which keeps below the rate limit of
/// queries.
const PATH_PAUSE: Duration = Duration::from_millis(300);

/// The addresses that the destination given by the user resolves to.
#[derive(Default)]
pub(super) struct Destination {
    /// At least one.
    pub(super) addresses: Vec<Ipv4Addr>,
    /// Whether the addresses come from a name in DNS.
    is_name: bool,
    /// The name that the source must ask for, if it is not the user's word.
    full_name: Option<String>,
    /// The container and its host, if a health check keeps the name out of DNS.
    withheld_by: Option<String>,
}

impl Destination {
    fn of_name(addresses: Vec<Ipv4Addr>) -> Self {
        Self {
            addresses,
            is_name: true,
            full_name: None,
            withheld_by: None,
        }
    }
}

impl Inquiry<'_> {
    /// Resolves the destination `word` as the source container would, which prefers names in its
    /// own networks or Compose project. `found` is the result of resolving `word` outside any project.
    pub(super) async fn destination(
        &self,
        from: &[Ipv4Addr],
        word: &str,
        found: Result<Vec<Ipv4Addr>, ExplainError>,
    ) -> Result<Destination, ExplainError> {
        if parse_address(word).is_some() {
            return found.map(|addresses| Destination {
                addresses,
                ..Destination::default()
            });
        }

        let names = self.node.names.clone();
        let source = from.to_vec();
        let name = word.to_owned();
        let look_up = move || in_networks_of(&source, &name, &names?);
        if let Some(addresses) = task::run_blocking(look_up).await {
            return Ok(Destination::of_name(addresses));
        }

        let names = self.node.names.clone();
        let source = from.to_vec();
        let name = word.to_owned();
        let look_up = move || {
            let names = names?;
            let projects = projects_of(&source, &names);
            let mut found = projects
                .iter()
                .map(|project| names.addresses_of(&format!("{name}.{project}")));
            let in_project = found
                .find(|addresses| !addresses.is_empty())
                .unwrap_or_default();
            Some((names.addresses_of(&name), in_project, !projects.is_empty()))
        };
        let (registered, in_project, is_in_project) =
            task::run_blocking(look_up).await.unwrap_or_default();

        match found {
            _ if !in_project.is_empty() => Ok(Destination::of_name(
                self.choose(from, word, in_project, registered).await,
            )),
            Ok(addresses) if !registered.is_empty() => Ok(Destination {
                full_name: self
                    .node
                    .names
                    .as_ref()
                    .and_then(|names| full_name(from, word, names)),
                ..Destination::of_name(addresses)
            }),
            Ok(addresses) => {
                let own = self
                    .peers
                    .directory
                    .own
                    .list()
                    .await
                    .unwrap_or_default()
                    .containers;
                let withheld = self.find_withheld(word, &self.peers.nickname, &own);
                Ok(withheld.unwrap_or_else(|| Destination {
                    addresses,
                    ..Destination::default()
                }))
            }
            // Another project's service of that name is not what the source would find.
            Err(error) if is_in_project => self.find_outside_dns(word, error).await,
            Err(error) => self.find_otherwise(word, error).await,
        }
    }

    /// Returns the addresses that the source gets for a name that exists both in its project and outside.
    async fn choose(
        &self,
        from: &[Ipv4Addr],
        word: &str,
        in_project: Vec<Ipv4Addr>,
        outside: Vec<Ipv4Addr>,
    ) -> Vec<Ipv4Addr> {
        let foreign = Vec::from_iter(
            outside
                .iter()
                .filter(|address| !in_project.contains(address)),
        );
        if foreign.is_empty() {
            return in_project;
        }
        let source = self.locate_in(None, [from[0], Ipv4Addr::UNSPECIFIED]).await;
        let test = self.test_name(&source, word, Vec::new()).await;

        let leaves_project = test
            .addresses()
            .iter()
            .any(|address| foreign.contains(&address));
        if leaves_project { outside } else { in_project }
    }

    /// Looks for a word that is no name in DNS and no container on Weft: among the Compose services, the names that health checks
    /// withhold, and this host's other containers.
    pub(super) async fn find_otherwise(
        &self,
        word: &str,
        error: ExplainError,
    ) -> Result<Destination, ExplainError> {
        let names = self.node.names.clone();
        let name = word.to_owned();
        let of_service = task::run_blocking(move || in_only_project(&name, &names?)).await;
        match of_service {
            Some(addresses) => Ok(Destination::of_name(addresses)),
            None => self.find_outside_dns(word, error).await,
        }
    }

    async fn find_outside_dns(
        &self,
        word: &str,
        error: ExplainError,
    ) -> Result<Destination, ExplainError> {
        let own = self
            .peers
            .directory
            .own
            .list()
            .await
            .unwrap_or_default()
            .containers;
        if let Some(report) = self.peers.directory.own.find_reported(word)
            && !own.iter().any(|container| {
                container.id == report.container.id && !container.addresses.is_empty()
            })
        {
            return Err(ExplainError::NotAttached(
                report.container.name,
                report.how_to_attach,
            ));
        }

        // An outside name is no reason to ask every host.
        if self.is_external_name(word) {
            return self
                .find_withheld(word, &self.peers.nickname, &own)
                .ok_or(error);
        }
        let hosts = exchange::gather(&self.peers.directory).await?;
        let withheld = hosts
            .iter()
            .find_map(|host| self.find_withheld(word, host.label(), &host.containers));
        withheld.ok_or(error)
    }

    /// Finds the container whose DNS name matches `word`, but is kept out of DNS by a failing
    /// health check.
    fn find_withheld(
        &self,
        word: &str,
        host: &str,
        containers: &[Container],
    ) -> Option<Destination> {
        let domain = self
            .node
            .names
            .as_ref()?
            .domain()
            .folded()
            .trim_end_matches('.');
        let word = word.trim_end_matches('.');

        let is_meant = |name: &String| {
            let short = name
                .strip_suffix(domain)
                .map_or(name.as_str(), |short| short.trim_end_matches('.'));
            let in_project = short.rsplit_once('.').map_or(short, |(name, _)| name);
            [name.as_str(), short, in_project]
                .iter()
                .any(|form| form.eq_ignore_ascii_case(word))
        };

        let container = containers
            .iter()
            .find(|container| container.withheld_names.iter().any(is_meant))?;
        Some(Destination {
            addresses: vec![wire::embedded_ipv4(*container.addresses.first()?)],
            is_name: false,
            full_name: None,
            withheld_by: Some(format!("{} on {host}", container.name)),
        })
    }

    /// Explains the path to the closest address, and for a name also those to its other containers and over IPv6.
    pub(super) async fn explain_destination(
        &self,
        from: &[Ipv4Addr],
        to: &Destination,
        request: &Request,
    ) -> Result<Explanation, ExplainError> {
        let closest = pair(from, &to.addresses)?;
        let found = self.locate(closest).await;
        self.ensure_family(&found).await?;

        // The test is for A records.
        let test_name = async {
            // A client's lookups happen on its device.
            if !to.is_name || self.prefix.is_some() || self.client_at(closest[0]).is_some() {
                return None;
            }
            Some(
                self.test_name(
                    &found,
                    to.full_name.as_ref().unwrap_or(&request.to),
                    to.addresses.clone(),
                )
                .await,
            )
        };
        let (path, name_test) = tokio::join!(self.path(&found, request.port), test_name);

        let mut paths = vec![path];
        let others = self.other_paths(from, to, closest).await;
        for (inquiry, addresses) in others.iter().take(PATHS_MAX - 1) {
            if paths.len() >= QUICK_PATHS {
                tokio::time::sleep(PATH_PAUSE).await;
            }
            let found = inquiry.locate(*addresses).await;
            if inquiry.ensure_family(&found).await.is_ok() {
                paths.push(inquiry.path(&found, request.port).await);
            }
        }

        let joined = addresses::join(
            &request.to,
            paths,
            others.len().saturating_sub(PATHS_MAX - 1),
        );
        Ok(match (name_test, &to.withheld_by) {
            (_, Some(container)) => dns::add_withheld(joined, &request.to, container),
            (Some(test), None) => test.add_to(joined),
            (None, None) => joined,
        })
    }

    /// Returns the further pairs of addresses that a client of the name may use, each with the inquiry for its family. A container
    /// in several subnets counts once, with its closest address.
    async fn other_paths(
        &self,
        from: &[Ipv4Addr],
        to: &Destination,
        closest: [Ipv4Addr; 2],
    ) -> Vec<(Self, [Ipv4Addr; 2])> {
        let names = self.node.names.clone().filter(|_| to.is_name);
        let entries = task::run_blocking(move || names.as_ref().map(live_entries))
            .await
            .unwrap_or_default();

        let mut containers = BTreeMap::<_, Vec<Ipv4Addr>>::new();
        let mut has_ipv6 = BTreeSet::new();
        for entry in entries
            .iter()
            .filter(|entry| to.addresses.contains(&entry.address))
        {
            containers
                .entry((entry.origin, &entry.container))
                .or_default()
                .push(entry.address);
            has_ipv6.extend(entry.ipv6_address.map(|_| entry.address));
        }
        let pairs = BTreeSet::from_iter(
            containers
                .values()
                .flat_map(|addresses| pair(from, addresses)),
        );

        let mut paths = Vec::from_iter(
            pairs
                .iter()
                .filter(|pair| **pair != closest)
                .map(|pair| (*self, *pair)),
        );
        let prefix = self.services.endpoints.families().configured.prefix();
        if self.prefix.is_none() && prefix.is_some() {
            let dual = pairs.iter().filter(|[_, to]| has_ipv6.contains(to));
            paths.extend(dual.map(|pair| (Self { prefix, ..*self }, *pair)));
        }
        paths
    }
}

fn live_entries(names: &NamesSnapshot) -> Vec<RegistryEntry> {
    let mut entries = names.entries();
    entries.retain(|entry| entry.tombstone == 0);
    entries
}

/// Returns the addresses of a name in the first named network of the source that has it.
fn in_networks_of(source: &[Ipv4Addr], name: &str, names: &NamesSnapshot) -> Option<Vec<Ipv4Addr>> {
    let networks = names.networks().map(|(_, network)| network);
    let own = networks.filter(|network| source.iter().any(|address| network.contains(*address)));

    BTreeSet::from_iter(own).into_iter().find_map(|network| {
        let suffix = names::Network::suffix(&network.name);
        let mut addresses = names.addresses_of(&format!("{name}.{suffix}"));
        addresses.retain(|address| network.contains(*address));
        (!addresses.is_empty()).then_some(addresses)
    })
}

/// Returns a word such as `db.shop` with the domain, if the source is in a named network. Such a container has no search domain.
fn full_name(source: &[Ipv4Addr], word: &str, names: &NamesSnapshot) -> Option<String> {
    let mut networks = names.networks();
    let is_member =
        networks.any(|(_, network)| source.iter().any(|address| network.contains(*address)));
    let is_short = Hostname::parse(word).is_ok_and(|name| !name.is_within(names.domain()));
    (is_member && is_short && word.contains('.')).then(|| format!("{word}.{}", names.domain()))
}

/// Splits a name of the form `NAME.PROJECT.DOMAIN`.
fn split_project<'a>(
    entry: &'a RegistryEntry,
    names: &NamesSnapshot,
) -> Option<(&'a str, &'a str)> {
    let short = entry
        .hostname
        .folded()
        .strip_suffix(names.domain().folded())?;
    short.strip_suffix('.')?.rsplit_once('.')
}

/// Returns the projects in the names of the container with these addresses.
fn projects_of(source: &[Ipv4Addr], names: &NamesSnapshot) -> BTreeSet<String> {
    let entries = live_entries(names);
    let own = entries
        .iter()
        .filter(|entry| source.contains(&entry.address));
    own.filter_map(|entry| Some(split_project(entry, names)?.1.to_owned()))
        .collect()
}

/// Returns the addresses of a name that exactly one project has.
fn in_only_project(name: &str, names: &NamesSnapshot) -> Option<Vec<Ipv4Addr>> {
    let entries = live_entries(names);
    let mut projects = BTreeMap::<&str, Vec<Ipv4Addr>>::new();
    for entry in &entries {
        if let Some((own, project)) = split_project(entry, names)
            && own.eq_ignore_ascii_case(name)
        {
            projects.entry(project).or_default().push(entry.address);
        }
    }

    // Compose calls a project's networks `PROJECT_NETWORK`, and a service has its name in those too.
    let (project, addresses) = projects.pop_first()?;
    let prefix = format!("{project}_");
    projects
        .keys()
        .all(|other| other.starts_with(&prefix))
        .then_some(addresses)
}
