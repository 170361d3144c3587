//! What `weft compose` makes of a project for one host: the file that puts its networks on Weft, and hides the services of
//! other hosts from Compose (docs/internals/compose.md#the-files).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use serde::Deserialize;
use serde_json::{Map, Value};

use super::placement::{DRIVER_VARIABLE, PlacementFile, ServiceHosts};
use super::{HOST_LABEL, SEPARATE_LABEL, is_project, is_service};
pub use crate::network::options::Refusal;
use crate::network::options::{self, Bridges};

/// The profile of the services that other hosts run. `scale: 0` would delete their containers and pull their images.
const PROFILE: &str = "elsewhere";
/// The first line of a host's file.
pub const HEADER: &str = "# Written by 'weft compose'. Do not edit it, but run that again when the project's services or networks change.\n";
/// The service of a host that runs no other, because `up` fails without any. It has no container.
const IDLE_NAME: &str = "weft-idle";
const IDLE_SETTINGS: &str = "{ image: busybox, pull_policy: never, scale: 0, network_mode: none }";

/// A project, as `docker compose config --format json` prints it.
#[derive(Debug, Deserialize)]
pub struct Project {
    /// Its name.
    pub name: String,
    #[serde(default)]
    services: BTreeMap<String, ServiceDefinition>,
    #[serde(default)]
    networks: BTreeMap<String, NetworkDefinition>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ServiceDefinition {
    depends_on: BTreeMap<String, Dependency>,
    networks: BTreeMap<String, Option<Attachment>>,
    network_mode: String,
    ipc: String,
    pid: String,
    links: Vec<String>,
    volumes: Vec<VolumeUse>,
    volumes_from: Vec<String>,
    profiles: Vec<String>,
    labels: BTreeMap<String, String>,
    deploy: Value,
}

#[derive(Debug, Deserialize)]
struct Dependency {
    condition: String,
}

#[derive(Debug, Deserialize)]
struct Attachment {
    ipv6_address: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct VolumeUse {
    #[serde(rename = "type")]
    kind: String,
    source: String,
    read_only: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NetworkDefinition {
    name: String,
    driver: String,
    driver_opts: BTreeMap<String, String>,
    external: Value,
    enable_ipv6: bool,
    ipam: Ipam,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Ipam {
    config: Vec<Map<String, Value>>,
}

/// What a plan needs to know of a host.
pub struct Host<'a> {
    /// Its name in the placement.
    pub name: &'a str,
    /// The name of Weft's network driver.
    pub driver: &'a str,
    /// The driver of each network that Docker has, by the network's name. It is known only on the host itself.
    pub networks: Option<&'a BTreeMap<String, String>>,
    /// Docker's settings for bridges.
    pub bridges: &'a Bridges,
}

/// How a host runs its part of a project.
#[derive(Debug, Default)]
pub struct Plan {
    /// The text of the host's file.
    pub document: String,
    /// The names of the Docker networks that span hosts.
    pub networks: Vec<String>,
    /// The IPv4 subnets that the file gives those networks, each with its network's key.
    pub subnets: Vec<(String, String)>,
    /// The services of this host.
    pub services: BTreeSet<String>,
    /// The services of other hosts.
    pub elsewhere: BTreeSet<String>,
    /// What will not work as it does on one host.
    pub warnings: Vec<String>,
}

impl Project {
    /// Parses Compose's description of a project.
    pub fn parse(json: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(json)
    }

    /// Returns whether Compose has read a host's file.
    pub fn is_placed(&self) -> bool {
        let mut services = self.services.iter();
        services.any(|(name, service)| name == IDLE_NAME || service.labels.contains_key(HOST_LABEL))
    }

    /// Returns the names of its services.
    pub fn services(&self) -> impl Iterator<Item = &String> {
        self.services.keys()
    }

    /// Returns the hosts that Swarm's constraints `node.hostname == HOST` give to services.
    pub fn constraints(&self) -> ServiceHosts {
        let of_service = |(name, service): (&String, &ServiceDefinition)| {
            let constraints = service.deploy["placement"]["constraints"].as_array()?;
            let (_, host) = constraints
                .iter()
                .filter_map(|constraint| constraint.as_str()?.split_once("=="))
                .find(|(key, _)| key.trim().eq_ignore_ascii_case("node.hostname"))?;
            Some((name.clone(), [host.trim().to_owned()].into()))
        };
        self.services.iter().filter_map(of_service).collect()
    }

    /// Plans a host's part. The project must have the services of all profiles, and lack Weft's former document.
    pub fn plan(&self, placement: &PlacementFile, host: &Host<'_>) -> Result<Plan, Refusal> {
        let own = placement.services_of(host.name);
        self.check_names(&own)?;
        self.check_shared_namespaces(&own)?;

        let others = self.services.keys().filter(|name| !own.contains(*name));
        let mut plan = Plan {
            document: HEADER.to_owned(),
            elsewhere: others.cloned().collect(),
            services: own,
            ..Plan::default()
        };

        let mut services = String::new();
        for (name, service) in &self.services {
            let hosts = placement.services.get(name).into_iter().flatten();
            let label = match plan.services.contains(name) {
                true => host.name.to_owned(),
                false => Vec::from_iter(hosts.map(String::as_str)).join(","),
            };
            let _ = write!(
                services,
                "  {}:\n    labels: {{ {HOST_LABEL}: {} }}\n{}",
                quoted(name),
                quoted(&label),
                self.service_settings(name, service, &plan.services, host)
            );
        }
        let has_profile = |name: &String| !self.services[name].profiles.is_empty();
        if plan.services.iter().all(has_profile) {
            let _ = writeln!(services, "  {IDLE_NAME}: {IDLE_SETTINGS}");
        }

        let mut networks = String::new();
        for (key, network) in &self.networks {
            networks += &network.plan(key, host, &mut plan)?;
        }
        for (section, text) in [("services", services), ("networks", networks)] {
            if !text.is_empty() {
                let _ = write!(plan.document, "{section}:\n{text}");
            }
        }

        for (name, service) in &self.services {
            if plan.services.contains(name) {
                plan.warnings
                    .extend(self.warnings(name, service, &plan.elsewhere));
            }
        }
        Ok(plan)
    }

    /// Fails unless the project has these services, and a name that DNS can have.
    pub fn check_names(&self, services: &BTreeSet<String>) -> Result<(), Refusal> {
        if !is_project(&self.name) {
            return Err(Refusal {
                cause: format!(
                    "the project's name {:?} cannot be part of a DNS name",
                    self.name
                ),
                hint: "give it a name of at most 63 small letters, digits, - and _".to_owned(),
            });
        }

        let is_known = |name: &&String| self.services.contains_key(*name) && is_service(name);
        match services.iter().find(|name| !is_known(name)) {
            None => Ok(()),
            Some(name) => Err(Refusal {
                cause: format!("the project {} has no service {name:?}", self.name),
                hint: format!(
                    "its services are: {}",
                    Vec::from_iter(self.services.keys().map(String::as_str)).join(" ")
                ),
            }),
        }
    }

    /// Fails if only one of two services that must be on one host is on this one.
    fn check_shared_namespaces(&self, own: &BTreeSet<String>) -> Result<(), Refusal> {
        for (name, service) in &self.services {
            let modes = [
                ("network_mode", &service.network_mode),
                ("ipc", &service.ipc),
                ("pid", &service.pid),
            ];
            let modes = modes
                .into_iter()
                .filter_map(|(key, mode)| Some((key, mode.strip_prefix("service:")?)));
            let sources = service
                .volumes_from
                .iter()
                .filter_map(|source| source.split(':').next());
            let mut ties = modes.chain(sources.map(|source| ("volumes_from", source)));

            let is_split = |other: &str| {
                self.services.contains_key(other) && own.contains(name) != own.contains(other)
            };
            if let Some((key, other)) = ties.find(|(_, other)| is_split(other)) {
                return Err(Refusal {
                    cause: format!("{name} names {other} in {key}, which works only within a host"),
                    hint: format!("give {name} and {other} the same hosts"),
                });
            }
        }
        Ok(())
    }

    /// Returns the lines under a service's name in the document.
    fn service_settings(
        &self,
        name: &str,
        service: &ServiceDefinition,
        own: &BTreeSet<String>,
        host: &Host<'_>,
    ) -> String {
        let mut text = String::new();
        let has_profiles = !service.profiles.is_empty();
        if !own.contains(name) {
            // An included file can only add to a service's profiles, and so cannot hide a service that has some.
            text += &match has_profiles {
                true => "    scale: 0\n    deploy: { replicas: 0 }\n".to_owned(),
                false => format!("    profiles: [{PROFILE}]\n"),
            };
        }

        let may_be_selected = own.contains(name) || has_profiles;
        let dependencies = service.depends_on.iter();
        let remote = dependencies.filter(|(other, _)| may_be_selected && !own.contains(*other));
        let lines = remote.map(|(other, dependency)| {
            let condition = quoted(&dependency.condition);
            format!(
                "      {}: {{ condition: {condition}, required: false }}\n",
                quoted(other)
            )
        });
        push_section(&mut text, "depends_on", &String::from_iter(lines));

        // Compose links only to containers that it has, but passes an external link on as it is.
        let is_remote = |link: &&String| {
            link.split_once(':').is_some_and(|(other, alias)| {
                other != alias && own.contains(name) && !own.contains(other)
            })
        };
        let links = service.links.iter().filter(is_remote);
        let lines = links.map(|link| format!("      - {}\n", quoted(link)));
        if service.network_mode.is_empty() {
            push_section(&mut text, "external_links", &String::from_iter(lines));
        }

        let with_ipv6 = service.networks.iter().filter(|(key, attachment)| {
            let has_address = attachment
                .as_ref()
                .is_some_and(|attachment| attachment.ipv6_address.is_some());
            has_address
                && self
                    .networks
                    .get(*key)
                    .is_some_and(|network| network.spans_hosts(host))
        });
        let lines =
            with_ipv6.map(|(key, _)| format!("      {}: {{ ipv6_address: \"\" }}\n", quoted(key)));
        push_section(&mut text, "networks", &String::from_iter(lines));
        text
    }

    /// Returns what does not work between a service of this host and those `elsewhere`.
    fn warnings(
        &self,
        name: &str,
        service: &ServiceDefinition,
        elsewhere: &BTreeSet<String>,
    ) -> Vec<String> {
        let mut warnings = Vec::new();

        if ["host", "bridge"].contains(&service.network_mode.as_str()) && !elsewhere.is_empty() {
            warnings.push(format!(
                "{name} has network_mode {}, so it stays off Weft",
                service.network_mode
            ));
        }

        for own in service
            .volumes
            .iter()
            .filter(|volume| volume.kind == "volume" && !volume.source.is_empty())
            .filter(|_| !service.labels.contains_key(SEPARATE_LABEL))
        {
            let conflicts = |theirs: &VolumeUse| {
                theirs.source == own.source && !(own.read_only && theirs.read_only)
            };
            let mut others = self
                .services
                .iter()
                .filter(|(other, _)| elsewhere.contains(*other));
            if let Some((other, _)) = others.find(|(_, other)| other.volumes.iter().any(conflicts))
            {
                warnings.push(format!(
                    "{name} shares the volume {} with {other}, which runs on another host; Weft will not start both unless \
                     their label {SEPARATE_LABEL} names that volume",
                    own.source
                ));
            }
        }
        warnings
    }
}

impl NetworkDefinition {
    fn is_external(&self) -> bool {
        !matches!(self.external, Value::Null | Value::Bool(false))
    }

    fn spans_hosts(&self, host: &Host<'_>) -> bool {
        !self.is_external() && ["", "bridge", "weft", host.driver].contains(&self.driver.as_str())
    }

    /// Adds a network to a plan, and returns its lines in the document.
    fn plan(&self, key: &str, host: &Host<'_>, plan: &mut Plan) -> Result<String, Refusal> {
        if !self.spans_hosts(host) {
            plan.warnings.extend(self.warning(host));
            return Ok(String::new());
        }
        self.check_options(key, host)?;
        plan.networks.push(self.name.clone());

        let mut pools = Vec::new();
        for pool in &self.ipam.config {
            if let Some(subnet) = pool
                .get("subnet")
                .and_then(Value::as_str)
                .filter(|subnet| !subnet.contains(':'))
            {
                plan.subnets.push((key.to_owned(), subnet.to_owned()));
                pools.push(Value::Object(pool.clone()));
            }
        }

        let driver = format!("\"${{{DRIVER_VARIABLE}:-weft}}\"");
        let config = match pools.is_empty() {
            true => String::new(),
            false => format!(", config: {}", Value::Array(pools)).replace('$', "$$"),
        };
        let mut text = format!(
            "  {}:\n    driver: {driver}\n    ipam: {{ driver: {driver}{config} }}\n",
            quoted(key)
        );
        if self.enable_ipv6 {
            text += "    enable_ipv6: false\n";
            plan.warnings.push(format!(
                "the network {key} loses enable_ipv6, its IPv6 subnet and each ipv6_address; its containers have IPv6 only \
                 if all hosts have the setting ipv6-prefix"
            ));
        }
        Ok(text)
    }

    /// Returns why a network that keeps its driver does not span hosts, if it does not.
    fn warning(&self, host: &Host<'_>) -> Option<String> {
        let Self { name, driver, .. } = self;
        if !self.is_external() {
            return Some(format!(
                "the network {name} keeps its driver {driver}, so Weft does not connect it to other hosts"
            ));
        }

        let weft = host.driver;
        let remedy = format!(
            "create it on each host with 'docker network create -d {weft} --ipam-driver {weft} {name}'"
        );
        let Some(networks) = host.networks else {
            return Some(format!(
                "the external network {name} spans hosts only with Weft's driver; {remedy}"
            ));
        };
        match networks.get(name) {
            // The second is the driver of the shared network, which spans hosts too.
            Some(driver) if driver == weft || driver == "weavemesh" => None,
            Some(driver) => Some(format!(
                "the external network {name} has the driver {driver}; to make it span hosts, remove it and {remedy}"
            )),
            None => Some(format!(
                "the external network {name} does not exist; {remedy}"
            )),
        }
    }

    /// Fails if the driver would refuse the network. Compose would notice that only after it has stopped the containers.
    fn check_options(&self, key: &str, host: &Host<'_>) -> Result<(), Refusal> {
        let mut given = self.driver_opts.clone();
        // The driver checks the rules of network policy.
        given.retain(|name, _| !name.starts_with("weft."));
        options::check(&given, host.bridges).map_err(|Refusal { cause, hint }| Refusal {
            cause: format!("the network {key} cannot span hosts: {cause}"),
            hint,
        })
    }
}

/// Appends a key of a service with the lines under it, unless there are none.
fn push_section(text: &mut String, key: &str, lines: &str) {
    if !lines.is_empty() {
        let _ = write!(text, "    {key}:\n{lines}");
    }
}

/// Returns a text as a YAML string, whatever it contains.
fn quoted(text: &str) -> Value {
    Value::from(text)
}

#[cfg(test)]
mod tests;
