//! A container as Docker Engine describes it, and the DNS names that follow from that.

mod listed;
mod network_names;
mod own_names;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use jiff::Timestamp;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::call::INSPECT_NETWORK;
use crate::compose::mounts::MountPoint;
use crate::compose::{CONFIG_HASH_LABEL, LISTED_LABEL, Service};
use crate::membership::{self, Exclusion};
use crate::naming::{FOLLOWS_NAME_LABEL, Naming, SHORT_ID_CHARS};
use crate::ports::{self, Binding, HostPort};
use crate::{DIRECTORY, PROGRAM};
pub use listed::{ListEntry, STOPPED_STATES};
pub use own_names::{InterfaceNames, NameSettings};

/// A container with this label is in DNS only while its health check passes.
pub const HEALTH_LABEL: &str = "weft.dns.require-healthy";

/// The proxy gives this label to a container with rules. Its value is the network mode that the user has asked for.
pub const NETWORK_MODE_LABEL: &str = "weft.requested-network";

/// Returns whether a label is one of Weft's that has nothing to do with network policy.
pub fn is_known_label(name: &str) -> bool {
    [HEALTH_LABEL, FOLLOWS_NAME_LABEL, NETWORK_MODE_LABEL].contains(&name)
        || name.starts_with("weft.compose.")
}

/// A container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Container {
    /// Full id.
    pub id: String,
    /// Name without the slash.
    pub name: String,
    /// The PID of the container's first process, while it runs.
    pub pid: Option<u32>,
    /// The host name that its processes see.
    pub host_name: String,
    /// The domain of that name; may be empty.
    pub domain: String,
    /// The `--add-host` entries.
    pub extra_hosts: Vec<String>,
    /// The file that Docker Engine mounts as its `/etc/hosts`; empty if there is none.
    pub hosts_path: String,
    /// Whether its entry point is Weft's wait program.
    pub waits: bool,
    /// Its `--link` options.
    pub links: Vec<String>,
    /// The file that Docker Engine mounts as its `/etc/hostname`.
    pub hostname_path: String,
    /// The path at which Docker Engine mounts its network namespace; empty if there is none.
    pub sandbox_path: String,
    /// Its endpoints in Docker networks.
    pub endpoints: Vec<Endpoint>,
    /// Whether one of those networks has the name [`INSPECT_NETWORK`].
    pub is_on_weave_network: bool,
    /// Whether its health check passes; `None` if it has none.
    pub is_healthy: Option<bool>,
    /// Whether its user has turned IPv6 off with `--sysctl`.
    pub disables_ipv6: bool,
    /// Whether IPv6 is turned off for all of the container's interfaces.
    pub disables_all_ipv6: bool,
    /// Whether the proxy has created it. An image can have the wait program's entry point, but not its mount.
    pub is_from_proxy: bool,
    /// The id of its image.
    pub image: String,
    /// The ports that it publishes.
    pub ports: Vec<Binding>,
    /// Its `--dns` options.
    pub dns_servers: Vec<String>,
    /// The file that Docker Engine mounts as its `/etc/resolv.conf`.
    pub resolv_conf_path: String,
    /// The signal with which `docker stop` begins; empty for the default.
    pub stop_signal: String,
    /// Its Compose service.
    pub service: Option<Service>,
    /// Whether Compose runs a hook of that service in it.
    pub is_hook: bool,
    /// When it was created, or the Unix epoch if the Engine does not say.
    pub created: Timestamp,
    /// When it was last started, or the Unix epoch if the Engine does not say.
    pub started: Timestamp,
    /// How often Docker has restarted it since a user started it.
    pub restarts: u32,
    /// Such as `running` or `restarting`.
    pub state: String,
    /// Its image, as its user has named it.
    pub image_name: String,
    /// Whether another host has the valid copy of its data. The Engine does not know that.
    pub is_outranked: bool,
    /// The ports that it or its image declares, such as `80/tcp`.
    pub exposed_ports: Vec<String>,
    /// `starting`, `healthy` or `unhealthy`, if it has a health check.
    pub health: Option<String>,
    /// Its labels, with those of its image.
    pub labels: BTreeMap<String, String>,
    /// Its volumes and bind mounts.
    pub mounts: Vec<MountPoint>,
    network_mode: String,
    variables: Vec<String>,
}

/// A container's endpoint in one Docker network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Endpoint {
    /// The id of the network.
    #[serde(rename = "NetworkID")]
    pub network: String,
    /// The name of the network. Only the endpoints of a [`Container`] have it.
    #[serde(skip)]
    pub network_name: String,
    /// The id of the endpoint; empty unless the container runs.
    #[serde(rename = "EndpointID")]
    pub id: String,
    /// The IPv4 address, which may be empty.
    #[serde(rename = "IPAddress")]
    pub address: String,
    /// The options for the network's driver.
    #[serde(rename = "DriverOpts")]
    pub options: Option<BTreeMap<String, String>>,
    /// Its `gw-priority`, which decides the [order](crate::order) of the container's networks.
    #[serde(rename = "GwPriority")]
    pub priority: i64,
    /// The container's links in this network, each as `TARGET:ALIAS`.
    #[serde(rename = "Links")]
    pub links: Option<Vec<String>>,
    #[serde(rename = "DNSNames")]
    dns_names: Option<Vec<String>>,
    #[serde(rename = "Aliases")]
    aliases: Option<Vec<String>>,
}

/// The networks in a container's description, and in a list of containers.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NetworkSettings {
    /// The endpoints, by the name of their network.
    pub networks: Option<BTreeMap<String, Endpoint>>,
    /// The path of the container's network namespace. A list of containers leaves it out.
    sandbox_key: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Health {
    status: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Described {
    id: String,
    #[serde(default)]
    name: String,
    #[serde(default)]
    created: String,
    #[serde(default)]
    state: State,
    #[serde(default)]
    restart_count: u32,
    #[serde(default)]
    config: Config,
    #[serde(default)]
    host_config: HostConfig,
    hosts_path: Option<String>,
    hostname_path: Option<String>,
    resolv_conf_path: Option<String>,
    image: Option<String>,
    network_settings: Option<NetworkSettings>,
    mounts: Option<Vec<MountPoint>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct State {
    status: String,
    running: bool,
    pid: u32,
    started_at: String,
    health: Option<Health>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Config {
    image: String,
    hostname: String,
    domainname: String,
    stop_signal: Option<String>,
    labels: Option<BTreeMap<String, String>>,
    env: Option<Vec<String>>,
    entrypoint: Option<Vec<String>>,
    exposed_ports: Option<BTreeMap<String, IgnoredAny>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct HostConfig {
    network_mode: String,
    extra_hosts: Option<Vec<String>>,
    links: Option<Vec<String>>,
    sysctls: Option<BTreeMap<String, String>>,
    binds: Option<Vec<String>>,
    volumes_from: Option<Vec<String>>,
    dns: Option<Vec<String>>,
    port_bindings: Option<BTreeMap<String, Option<Vec<HostPort>>>>,
    publish_all_ports: bool,
}

impl Container {
    /// Parses Docker Engine's description of a container.
    pub fn parse(json: &[u8]) -> Result<Self, serde_json::Error> {
        let described: Described = serde_json::from_slice(json)?;
        let entrypoint = described.config.entrypoint.unwrap_or_default();
        let settings = described.network_settings.unwrap_or_default();

        let sysctls = described.host_config.sysctls.iter().flatten();
        let is_set = |ending: &str| {
            let mut sysctls = sysctls.clone();
            sysctls.any(|(name, value)| name.ends_with(ending) && value != "0")
        };

        let disables_ipv6 = is_set("disable_ipv6");
        let disables_all_ipv6 = is_set(".all.disable_ipv6") || is_set(".default.disable_ipv6");

        let waits = entrypoint.first().is_some_and(|first| first == PROGRAM);
        let mut binds = described.host_config.binds.iter().flatten();

        let exposed = described.config.exposed_ports.unwrap_or_default();
        let exposed_ports = Vec::from_iter(exposed.keys().cloned());
        let published = described.host_config.publish_all_ports.then_some(exposed);

        let labels = described.config.labels.unwrap_or_default();
        let health = described.state.health.map(|health| health.status);

        let networks = settings.networks.unwrap_or_default();
        let is_on_weave_network = networks.contains_key(INSPECT_NETWORK);
        let endpoints = named_endpoints(networks);

        let shares_volumes = described
            .host_config
            .volumes_from
            .is_some_and(|sources| !sources.is_empty());
        let hook_service = service_of_hook(&labels, &endpoints).filter(|_| shares_volumes);

        Ok(Self {
            disables_ipv6,
            disables_all_ipv6,
            is_from_proxy: waits && binds.any(|bind| bind.contains(&format!(":{DIRECTORY}:ro"))),
            image: described.image.unwrap_or_default(),
            ports: ports::bindings(
                described.host_config.port_bindings.unwrap_or_default(),
                published.unwrap_or_default(),
            ),
            dns_servers: described.host_config.dns.unwrap_or_default(),
            resolv_conf_path: described.resolv_conf_path.unwrap_or_default(),
            id: described.id,
            name: described.name.trim_start_matches('/').to_owned(),
            pid: Some(described.state.pid).filter(|pid| described.state.running && *pid != 0),
            host_name: described.config.hostname,
            domain: described.config.domainname,
            extra_hosts: described.host_config.extra_hosts.unwrap_or_default(),
            hosts_path: described.hosts_path.unwrap_or_default(),
            waits,
            links: described.host_config.links.unwrap_or_default(),
            hostname_path: described.hostname_path.unwrap_or_default(),
            sandbox_path: settings.sandbox_key.unwrap_or_default(),
            endpoints,
            is_on_weave_network,
            is_healthy: health.as_ref().map(|status| status == "healthy"),
            health,
            is_hook: hook_service.is_some(),
            service: hook_service.or_else(|| Service::from_labels(&labels)),
            created: described.created.parse().unwrap_or_default(),
            started: described.state.started_at.parse().unwrap_or_default(),
            restarts: described.restart_count,
            state: described.state.status,
            image_name: described.config.image,
            is_outranked: false,
            exposed_ports,
            stop_signal: described.config.stop_signal.unwrap_or_default(),
            labels,
            mounts: described.mounts.unwrap_or_default(),
            network_mode: described.host_config.network_mode,
            variables: described.config.env.unwrap_or_default(),
        })
    }

    /// Returns the value of an environment variable. `name` includes the `=`.
    pub fn variable(&self, name: &str) -> Option<&str> {
        self.variables
            .iter()
            .find_map(|text| text.strip_prefix(name))
    }

    /// Returns the value of a label.
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels.get(name).map(String::as_str)
    }

    /// Returns its IPv4 address in each Docker network, by the network's name.
    pub fn addresses_by_network(&self) -> BTreeMap<String, Vec<IpAddr>> {
        let item = |endpoint: &Endpoint| {
            let address = endpoint.address.parse().ok()?;
            Some((endpoint.network_name.clone(), vec![address]))
        };
        self.endpoints.iter().filter_map(item).collect()
    }

    /// Returns whether it gets no network from Docker Engine.
    pub fn has_no_docker_network(&self) -> bool {
        self.network_mode == "none"
    }

    /// Returns whether the proxy has taken the container off Docker's bridge, as it does if the container has policy
    /// rules. Earlier releases did not set [`NETWORK_MODE_LABEL`], so a container without that label counts as taken
    /// off.
    pub fn has_left_docker_network(&self) -> bool {
        self.is_from_proxy
            && self.has_no_docker_network()
            && self.label(NETWORK_MODE_LABEL) != Some("none")
    }

    /// Returns whether it uses the network namespace of the host or of another container.
    pub fn shares_network(&self) -> bool {
        self.network_mode == "host" || self.network_mode.starts_with("container:")
    }

    /// Returns the id or name of the container whose network namespace it uses.
    pub fn network_owner(&self) -> Option<&str> {
        self.network_mode.strip_prefix("container:")
    }

    /// Returns the container's service, if the proxy has created it for a project in `--compose-projects`.
    pub fn listed_service(&self) -> Option<&Service> {
        self.service
            .as_ref()
            .filter(|_| self.label(LISTED_LABEL) == Some("true"))
    }

    /// Returns whether the container has Weft's interface beside the bridge networks of a listed project. The proxy
    /// creates no more such containers, but those that exist must start until `weft compose` has replaced them.
    pub fn is_split_by_proxy(&self) -> bool {
        self.is_from_proxy && self.listed_service().is_some()
    }

    /// Returns whether it asks to be in DNS only while its health check passes.
    pub fn requires_health(&self) -> bool {
        self.is_label_on(HEALTH_LABEL)
    }

    /// Returns whether it is out of DNS: until its health check passes, or because its data is not the valid copy.
    pub fn is_suspended(&self) -> bool {
        self.is_outranked
            || self.requires_health() && !self.shares_network() && self.is_healthy == Some(false)
    }

    fn is_label_on(&self, label: &str) -> bool {
        let is_off = |value: &str| {
            ["false", "0", "no", "off"]
                .iter()
                .any(|off| value.eq_ignore_ascii_case(off))
        };
        self.labels.get(label).is_some_and(|value| !is_off(value))
    }

    /// Returns the DNS names for the interface that Weft attaches. They may be outside `domain`.
    pub fn interface_names(&self, domain: &str, naming: Option<&Naming>) -> Vec<String> {
        match naming.filter(|_| self.waits && self.is_label_on(FOLLOWS_NAME_LABEL)) {
            Some(naming) => {
                let name = naming.host_name(&self.name, &self.labels);
                let domains = [domain, &self.domain]
                    .into_iter()
                    .filter(|domain| !domain.is_empty() && !name.is_empty());
                domains.map(|domain| format!("{name}.{domain}")).collect()
            }
            None if !self.domain.is_empty() => vec![format!("{}.{}", self.host_name, self.domain)],
            None if is_qualified(&self.host_name) => vec![self.host_name.clone()],
            None => Vec::new(),
        }
    }

    /// Returns the DNS names for an endpoint in a Docker network: also the container's name and its aliases there.
    pub fn endpoint_names(
        &self,
        endpoint: &Endpoint,
        domain: &str,
        naming: Option<&Naming>,
    ) -> Vec<String> {
        let mut names = self.interface_names(domain, naming);
        names.push(format!("{}.{domain}", self.name));
        for alias in self.aliases(endpoint) {
            names.push(if is_qualified(alias) {
                alias.clone()
            } else {
                format!("{alias}.{domain}")
            });
        }
        names
    }

    /// Returns the DNS name for a host name that its user has chosen without a domain, as in `--hostname rabbit1`. A
    /// container of a listed project has such a name only in its project.
    pub fn qualified_host_name(&self, domain: &str) -> Option<String> {
        let name = self.chosen_host_name()?.trim_end_matches('.');
        let is_from_name = self.waits && self.is_label_on(FOLLOWS_NAME_LABEL);
        // Programs that ask DNS for `localhost` must not reach another container.
        let is_usable = !is_qualified(name) && !name.eq_ignore_ascii_case("localhost");

        (is_usable && !is_from_name && self.listed_service().is_none())
            .then(|| format!("{name}.{domain}"))
    }

    /// Returns its host name, unless Docker Engine has made that from its id.
    fn chosen_host_name(&self) -> Option<&String> {
        // A container of `compose run` has the host name of its service, and must not answer for that.
        let is_one_off = self
            .service
            .as_ref()
            .is_some_and(|service| service.is_one_off);
        let is_generated = self.host_name.is_empty()
            || self.id.get(..SHORT_ID_CHARS) == Some(self.host_name.as_str());

        (!is_generated && !is_one_off).then_some(&self.host_name)
    }

    /// Returns the names that a Compose container has in its project: for its name, its host name, its service, and
    /// its aliases in these endpoints. The first is the best reverse name.
    pub fn project_names(&self, endpoints: &[Endpoint], domain: &str) -> Vec<String> {
        let Some(service) = &self.service else {
            return Vec::new();
        };

        let mut names = BTreeSet::from([&self.name]);
        names.extend((!service.is_one_off).then_some(&service.name));
        names.extend(endpoints.iter().flat_map(|endpoint| self.aliases(endpoint)));
        names.extend(self.chosen_host_name());

        let mut names = Vec::from_iter(names);
        let suffix = format!(".{domain}");
        names.sort_by_key(|name| {
            let is_in_domain = name.trim_end_matches('.').ends_with(&suffix);
            let is_full_host_name = **name == self.host_name && is_in_domain;
            (!is_full_host_name, **name != self.name)
        });

        names
            .into_iter()
            .map(|name| service.qualify(name, domain))
            .collect()
    }

    /// For a container of `compose run`, returns the DNS names of its service. Policy rules that refer to those names
    /// also match this container, but DNS does not return its address for them.
    pub fn withheld_names(&self, domain: &str) -> Vec<String> {
        let Some(service) = self.service.as_ref().filter(|service| service.is_one_off) else {
            return Vec::new();
        };
        let mut names = vec![service.qualify(&service.name, domain)];
        if self.listed_service().is_none() {
            names.push(format!("{}.{domain}", service.name));
        }
        names
    }

    /// Returns the aliases that its user has given an endpoint.
    fn aliases<'a>(&'a self, endpoint: &'a Endpoint) -> impl Iterator<Item = &'a String> {
        // Engines before version 26 add the short id as an alias, and the host name, which a rename does not change.
        let is_implied = |alias: &str| {
            self.id.get(..SHORT_ID_CHARS) == Some(alias) || self.waits && alias == self.host_name
        };
        let all = endpoint.aliases.iter().flatten();
        all.filter(move |alias| !is_implied(alias))
    }

    /// Returns the addresses that the container requests, or why it is not attached. `gives_unasked` is whether a
    /// container without `WEAVE_CIDR` gets an address.
    pub fn addresses(&self, gives_unasked: bool) -> Result<Vec<String>, Exclusion> {
        if self.is_split_by_proxy() {
            return membership::addresses("bridge", &self.variables, true);
        }
        membership::addresses(&self.network_mode, &self.variables, gives_unasked)
    }
}

/// Returns the endpoints, each with the name of its network.
fn named_endpoints(networks: BTreeMap<String, Endpoint>) -> Vec<Endpoint> {
    let named = |(network_name, endpoint)| Endpoint {
        network_name,
        ..endpoint
    };
    networks.into_iter().map(named).collect()
}

/// Recognises a hook's container among those that share another's volumes.
fn service_of_hook(labels: &BTreeMap<String, String>, endpoints: &[Endpoint]) -> Option<Service> {
    // The proxy labels a hook's container like one of `compose run`. Only the latter has a configuration hash.
    if let Some(service) = Service::from_labels(labels) {
        return (service.is_one_off && !labels.contains_key(CONFIG_HASH_LABEL)).then_some(service);
    }

    // A hook's container that bypassed the proxy still has the service's name as a network alias. That tells it from a
    // container that has only inherited the labels from its image.
    let service = Service::of_possible_hook(labels)?;
    let mut aliases = endpoints
        .iter()
        .flat_map(|endpoint| endpoint.aliases.iter().flatten());
    aliases
        .any(|alias| *alias == service.name)
        .then_some(service)
}

fn is_qualified(name: &str) -> bool {
    name.trim_end_matches('.').contains('.')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_is_parsed_from_the_inspect_response() {
        let json = br#"{"Id":"abc","Name":"/web","State":{"Running":true,"Pid":42,"New":1},
            "Config":{"Hostname":"web","Domainname":"weave.local","Env":["WEAVE_CIDR=net:10.2.0.0/16"],
                "Entrypoint":["/w/w","/bin/sh"],"Cmd":null},
            "HostConfig":{"NetworkMode":"default","ExtraHosts":["a:10.0.0.1"]},
            "Mounts":[{"Destination":"/w"}],"HostsPath":"/x/hosts"}"#;
        let container = Container::parse(json).expect("understood");
        assert_eq!((container.name.as_str(), container.pid), ("web", Some(42)));
        assert!(container.waits);
        assert_eq!(container.variable("WEAVE_CIDR="), Some("net:10.2.0.0/16"));
        assert_eq!(container.variable("WEAVE="), None);
        assert_eq!(
            container.addresses(false),
            Ok(vec!["net:10.2.0.0/16".to_owned()])
        );
    }

    #[test]
    fn an_endpoint_has_the_host_name_the_container_name_and_the_aliases() {
        let json = br#"{"Id":"0123456789abcdef","Name":"/web","Config":{"Hostname":"h","Domainname":"weave.local"},
            "NetworkSettings":{"Networks":{"weave":{"Aliases":["short","0123456789ab","other.weave.local"]}}}}"#;
        let container = Container::parse(json).expect("a container");
        let names = container.endpoint_names(&container.endpoints[0], "weave.local", None);
        assert_eq!(
            names,
            ["h", "web", "short", "other"].map(|name| format!("{name}.weave.local"))
        );
    }

    /// Returns a container called `shop-db-1`.
    fn with_host_name(host_name: &str, labels: &[(&str, &str)]) -> Container {
        let labels = BTreeMap::from_iter(labels.iter().copied());
        let json = serde_json::json!({"Id": "db23456789abcdef", "Name": "/shop-db-1",
            "Config": {"Hostname": host_name, "Labels": labels, "Entrypoint": [PROGRAM]}});
        Container::parse(json.to_string().as_bytes()).expect("a container")
    }

    /// Returns the labels of the service `db` in the project `shop`.
    fn service_labels(is_one_off: bool) -> Vec<(&'static str, &'static str)> {
        vec![
            ("com.docker.compose.project", "shop"),
            ("com.docker.compose.service", "db"),
            (
                "com.docker.compose.oneoff",
                if is_one_off { "True" } else { "False" },
            ),
            (CONFIG_HASH_LABEL, "1"),
        ]
    }

    #[test]
    fn only_a_chosen_host_name_without_a_dot_gets_the_domain() {
        let listed = [service_labels(false), vec![(LISTED_LABEL, "true")]].concat();

        for (host_name, labels, expected) in [
            ("rabbit", vec![], Some("rabbit.weave.local")),
            ("db", vec![], Some("db.weave.local")),
            ("rabbit", service_labels(false), Some("rabbit.weave.local")),
            ("db23456789ab", vec![], None),
            ("localhost", vec![], None),
            ("rabbit.example.com", vec![], None),
            ("old-name", vec![(FOLLOWS_NAME_LABEL, "true")], None),
            ("rabbit", service_labels(true), None),
            ("rabbit", listed, None),
        ] {
            let name = with_host_name(host_name, &labels).qualified_host_name("weave.local");
            assert_eq!(name.as_deref(), expected, "{host_name} {labels:?}");
        }
    }

    #[test]
    fn project_names_begin_with_a_host_name_in_the_domain_or_else_the_container_name() {
        for (host_name, expected) in [
            ("alpha", "shop-db-1.shop.weave.local"),
            ("zulu.weave.local", "zulu.weave.local"),
        ] {
            let container = with_host_name(host_name, &service_labels(false));
            assert_eq!(container.project_names(&[], "weave.local")[0], expected);
        }
    }

    #[test]
    fn a_hook_is_told_from_a_container_of_an_image_that_compose_has_built() {
        let is_hook = |alias: &str, sources: &[&str]| {
            let json = serde_json::json!({"Id": "abc", "HostConfig": {"VolumesFrom": sources},
                "Config": {"Labels": {"com.docker.compose.project": "shop", "com.docker.compose.service": "web"}},
                "NetworkSettings": {"Networks": {"weave": {"Aliases": [alias]}}}});
            let container = Container::parse(json.to_string().as_bytes()).unwrap();
            assert_eq!(
                container.is_hook,
                !container.withheld_names("weave.local").is_empty()
            );
            container.is_hook
        };

        assert!(is_hook("web", &["def"]));
        assert!(!is_hook("other", &["def"]) && !is_hook("web", &[]));
    }

    #[test]
    fn missing_and_null_fields_get_their_defaults() {
        let json = br#"{"Id":"abc","State":{"Running":false,"Pid":42},
            "Config":{"Env":null,"Entrypoint":null},"HostConfig":{"ExtraHosts":null},"Mounts":null}"#;
        let container = Container::parse(json).expect("understood");
        assert_eq!(container.pid, None);
        assert!(!container.waits);
        assert!(Container::parse(b"{}").is_err());
    }
}
