//! The plugin interface of netavark, Podman's network stack, in its version 1.0.0.

mod container_options;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use api::v1::endpoint::{
    AddRequest, Endpoint, HOST_GATEWAY, Id, NamedNetwork, PublishedPort, Route,
};
use host::ManagedId;
use policy::containers::{Keys, resembles_key, resembles_label, select_network_keys};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use wire::Cidr;

use crate::addresses::{Addresses, is_on_link, parse_subnet};
use crate::input::{INPUT_BYTES_MAX, or_default, quoted};

/// The runtime name of the endpoints.
pub const PODMAN: &str = "podman";
/// The metric of the default route. Podman's own networks have 100, and so take precedence, which their published ports need.
const DEFAULT_METRIC: u32 = 200;
/// The one option that a container can set too.
const RESOLVER: &str = "resolver";
/// The option of a network that has its own subnet and names. `create` stores it, so networks from earlier releases lack it.
const ISOLATE: &str = "isolate";
/// The network whose containers are always on the shared network.
const SHARED_NETWORK: &str = "weave";
/// How many characters of a container's id Podman adds to its aliases.
const SHORT_ID_CHARS: usize = 12;
/// The search domain of Podman's own networks. Weft's DNS server looks its names up in the client's networks.
const PODMAN_DOMAIN: &str = "dns.podman";

/// A network as Podman stores it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Network {
    name: String,
    network_interface: Option<String>,
    #[serde(deserialize_with = "or_default")]
    subnets: Vec<Subnet>,
    #[serde(deserialize_with = "or_default")]
    routes: Vec<NetworkRoute>,
    ipv6_enabled: bool,
    internal: bool,
    #[serde(deserialize_with = "or_default")]
    ipam_options: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_default")]
    options: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_default")]
    labels: BTreeMap<String, String>,
}

#[derive(Debug, Deserialize)]
struct Subnet {
    subnet: String,
    gateway: Option<String>,
    lease_range: Option<Value>,
}

#[derive(Debug, Deserialize)]
struct NetworkRoute {
    destination: String,
    gateway: Option<String>,
    metric: Option<u32>,
}

/// The options of `podman network create -o`, and those of one container in `--network NAME:OPTION`.
#[derive(Debug)]
struct Options {
    mtu_bytes: Option<u32>,
    metric: u32,
    has_default_route: bool,
    has_dns: bool,
    /// Whether the network is a named one, and not a part of the shared network.
    is_isolated: bool,
    /// Whether Weft's DNS server is in the container's `resolv.conf`. Podman lists the servers of several networks in random
    /// order, and resolvers believe the first, so a container on another network with names must leave it out.
    lists_resolver: bool,
    /// The rules that the network gives all its containers.
    policy: Keys,
}

/// The input of `setup` and `teardown`.
#[derive(Debug, Deserialize)]
struct Input {
    container_id: String,
    #[serde(default)]
    container_name: String,
    #[serde(default, deserialize_with = "or_default")]
    port_mappings: Vec<PortMapping>,
    network: Network,
    network_options: ContainerOptions,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PortMapping {
    host_ip: String,
    host_port: u16,
    container_port: u16,
    /// One or more protocols, separated by commas.
    protocol: String,
    /// The number of consecutive ports.
    range: u16,
}

#[derive(Debug, Deserialize)]
struct ContainerOptions {
    interface_name: String,
    #[serde(default, deserialize_with = "or_default")]
    aliases: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    static_ips: Vec<String>,
    static_mac: Option<String>,
    #[serde(default, deserialize_with = "or_default")]
    options: BTreeMap<String, String>,
}

/// The parameters of `setup`.
#[derive(Debug)]
pub struct Setup {
    /// The addresses that are asked for.
    addresses: Addresses,
    input: Input,
    options: Options,
}

/// Returns the result of `info`.
pub fn info(version: &str) -> Value {
    json!({"version": version, "api_version": "1.0.0"})
}

/// Returns the error object to print.
pub fn error_object(message: &str) -> Value {
    json!({ "error": message })
}

/// Checks a new network, and returns it as Podman is to store it.
///
/// If the options do not say, the network is isolated where `can_isolate` allows that for its subnet.
pub fn create(
    input: &[u8],
    can_isolate: impl FnOnce(Option<Cidr>) -> bool,
) -> Result<Value, String> {
    let mut stored: Map<String, Value> = decode(input)?;
    let network: Network = decode(input)?;
    ManagedId::check_network(PODMAN, &network.name).map_err(|error| error.to_string())?;
    let subnets = network.checked_subnets()?;
    network.checked_routes()?;
    let parsed = Options::parse(&network)?;
    policy::containers::Options::check_syntax(&parsed.policy)?;

    let is_given = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.is_empty());
    let is_foreign = |(name, value): (&String, &String)| {
        name != "driver" || !["", "none", "default"].contains(&value.as_str())
    };
    let refusals = [
        (
            network.ipv6_enabled,
            "--ipv6 is not supported: containers get IPv6 addresses if Weft is launched with --ipv6-prefix",
        ),
        (
            network
                .subnets
                .iter()
                .any(|subnet| is_given(&subnet.gateway)),
            "--gateway is not supported: each host is the gateway of its own containers; choose its address with 'weft expose'",
        ),
        (
            network
                .subnets
                .iter()
                .any(|subnet| subnet.lease_range.is_some()),
            "--ip-range is not supported: use --subnet",
        ),
        (
            network.ipam_options.iter().any(is_foreign),
            "--ipam-driver is not supported: Weft allocates the addresses, so that they are unique on all hosts",
        ),
    ];
    if let Some((_, refusal)) = refusals.into_iter().find(|(applies, _)| *applies) {
        return Err(refusal.to_owned());
    }

    if network.can_be_isolated() && parsed.has_dns && can_isolate(subnets.first().copied()) {
        let mut options = network.options;
        options
            .entry(ISOLATE.to_owned())
            .or_insert_with(|| "true".to_owned());
        stored.insert("options".to_owned(), json!(options));
    }

    // Otherwise Podman would allocate addresses itself, and run its own DNS server.
    stored.insert("ipam_options".to_owned(), json!({"driver": "none"}));
    stored.insert("dns_enabled".to_owned(), false.into());
    Ok(stored.into())
}

/// Returns the endpoint that `teardown` deletes, or `None` if `setup` cannot have created one.
pub fn teardown(input: &[u8]) -> Result<Option<Id>, String> {
    Ok(decode::<Input>(input)?.id().ok())
}

impl Setup {
    /// Parses the standard input.
    pub fn parse(input: &[u8]) -> Result<Self, String> {
        let input: Input = decode(input)?;
        container_options::check(&input.network_options.options)?;

        let mut addresses = Addresses {
            subnets: input.network.checked_subnets()?,
            fixed: Vec::new(),
        };
        for text in &input.network_options.static_ips {
            addresses.add_fixed(text)?;
        }

        let mut options = Options::parse(&input.network)?;
        if let Some(value) = input.network_options.options.get(RESOLVER) {
            options.set(RESOLVER, value)?;
        }

        Ok(Self {
            addresses,
            input,
            options,
        })
    }

    /// Returns whether [`request`](Self::request) needs the daemon's default subnet.
    pub fn needs_default_subnet(&self) -> bool {
        !self.options.is_isolated && self.addresses.needs_default_subnet()
    }

    /// Returns the request to the daemon for the namespace at a path.
    pub fn request(&self, netns: &str, default_subnet: Option<Cidr>) -> Result<AddRequest, String> {
        let Self {
            addresses,
            input,
            options,
        } = self;

        let mut routes = input.network.checked_routes()?;
        if options.has_default_route {
            routes.push(Route {
                destination: "0.0.0.0/0".to_owned(),
                metric: Some(options.metric),
                ..Route::default()
            });
        }

        let mut policy = container_options::of_policy(&input.network_options.options)?;
        policy.extend(options.policy.clone());

        let mut ports = input.published_ports()?;
        // Podman's own internal networks publish no ports either.
        if input.network.internal {
            ports.clear();
        }

        let named_network = options.is_isolated.then(|| NamedNetwork {
            subnet: addresses.subnets.first().map(ToString::to_string),
            is_internal: input.network.internal,
            static_addresses: addresses
                .fixed
                .iter()
                .map(|(address, _)| *address)
                .collect(),
        });

        let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        Ok(AddRequest {
            id: input.id()?,
            netns: Some(netns.to_owned()),
            name: Some(input.container_name.clone()).filter(|name| !name.is_empty()),
            addresses: match named_network {
                Some(_) => Vec::new(),
                None => addresses.requested(default_subnet)?,
            },
            named_network,
            mac: given(&input.network_options.static_mac),
            names: self.names(),
            gateway: (options.has_dns || options.has_default_route)
                .then(|| HOST_GATEWAY.to_owned()),
            routes,
            mtu_bytes: options.mtu_bytes,
            bridge: given(&input.network.network_interface),
            multicast: true,
            policy,
            ports,
            ..AddRequest::default()
        })
    }

    /// Returns the container's DNS names.
    fn names(&self) -> Vec<String> {
        let Self { input, options, .. } = self;
        let is_short_id =
            |name: &str| name.len() == SHORT_ID_CHARS && input.container_id.starts_with(name);
        let mut names = Vec::from_iter(
            [&input.container_name]
                .into_iter()
                .chain(&input.network_options.aliases)
                .cloned(),
        );
        names.retain(|name| options.has_dns && !name.is_empty() && !is_short_id(name));

        // The container's name stays first, which makes it the reverse name.
        let mut seen = BTreeSet::new();
        names.retain(|name| seen.insert(name.clone()));
        names
    }

    /// Returns the status block for the daemon's response.
    pub fn result(&self, added: &Endpoint) -> Value {
        let dns = added.dns.as_ref().filter(|_| self.options.has_dns);
        let server = dns
            .filter(|_| self.options.lists_resolver)
            .map(|dns| &dns.server);
        // Podman changes no search domain when a container joins or leaves a network.
        let domain = match server {
            Some(_) if self.options.is_isolated => Some(PODMAN_DOMAIN),
            Some(_) | None => dns.map(|dns| dns.domain.as_str()),
        };

        let subnet = |address: &String| {
            let gateway = added
                .gateway
                .iter()
                .chain(&added.ipv6_gateway)
                .find(|gateway| is_on_link(gateway, address));

            json!({"ipnet": address, "gateway": gateway})
        };
        let interfaces = added.interface.iter().map(|interface| {
            let subnets = Vec::from_iter(added.addresses.iter().map(subnet));
            (
                interface.name.clone(),
                json!({"mac_address": interface.mac, "subnets": subnets}),
            )
        });
        json!({
            "dns_search_domains": Vec::from_iter(domain),
            "dns_server_ips": Vec::from_iter(server),
            "interfaces": Map::from_iter(interfaces),
        })
    }
}

impl Input {
    fn published_ports(&self) -> Result<Vec<PublishedPort>, String> {
        let mut ports = Vec::new();
        for mapping in &self.port_mappings {
            let host_address = if mapping.host_ip.is_empty() {
                None
            } else {
                let invalid =
                    |_| format!("invalid address {} in --publish", quoted(&mapping.host_ip));
                Some(mapping.host_ip.parse().map_err(invalid)?)
            };

            ports.extend(mapping.protocol.split(',').map(|protocol| PublishedPort {
                protocol: protocol.to_owned(),
                host_address,
                host_port: mapping.host_port,
                host_port_max: None,
                port: mapping.container_port,
                more: mapping.range.saturating_sub(1),
            }));
        }
        Ok(ports)
    }

    fn id(&self) -> Result<Id, String> {
        let id = Id {
            runtime: PODMAN.to_owned(),
            network: self.network.name.clone(),
            container: self.container_id.clone(),
            interface: self.network_options.interface_name.clone(),
        };
        ManagedId::new(PODMAN, &id.network, &id.container, &id.interface)
            .map_err(|error| error.to_string())?;
        Ok(id)
    }
}

impl Network {
    fn can_be_isolated(&self) -> bool {
        self.name != SHARED_NETWORK && self.subnets.len() <= 1
    }

    fn checked_subnets(&self) -> Result<Vec<Cidr>, String> {
        self.subnets
            .iter()
            .map(|entry| ipv4_subnet("--subnet", &entry.subnet))
            .collect()
    }

    fn checked_routes(&self) -> Result<Vec<Route>, String> {
        let checked = |route: &NetworkRoute| {
            let gateway = route
                .gateway
                .clone()
                .filter(|gateway| gateway.parse::<std::net::Ipv4Addr>().is_ok());
            Ok(Route {
                destination: ipv4_subnet("--route", &route.destination)?.to_string(),
                gateway: Some(gateway.ok_or("invalid --route: give it an IPv4 gateway")?),
                metric: route.metric,
                ..Route::default()
            })
        };
        self.routes.iter().map(checked).collect()
    }
}

impl Options {
    fn parse(network: &Network) -> Result<Self, String> {
        if let Some(label) = network.labels.keys().find(|name| resembles_label(name)) {
            return Err(format!(
                "the network's label {} would have no effect: create the network with -o in place of --label",
                quoted(label)
            ));
        }

        let mut options = Self {
            mtu_bytes: None,
            metric: DEFAULT_METRIC,
            has_default_route: !network.internal,
            has_dns: true,
            is_isolated: false,
            lists_resolver: true,
            policy: select_network_keys(network.options.clone())?,
        };
        for (name, value) in network
            .options
            .iter()
            .filter(|(name, _)| !resembles_key(name))
        {
            options.set(name, value)?;
        }

        if options.is_isolated && !network.can_be_isolated() {
            return Err(format!(
                "an isolated network cannot be called {SHARED_NETWORK}, or have several subnets: change that, or leave out -o {ISOLATE}"
            ));
        }
        Ok(options)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let invalid = |form: &str| format!("invalid option {name}={}: use {form}", quoted(value));
        let number = || value.parse::<u32>().map_err(|_| invalid("a number"));
        let switch = || match value.to_ascii_lowercase().as_str() {
            "1" | "true" => Ok(true),
            "0" | "false" => Ok(false),
            _ => Err(invalid("true or false")),
        };

        match name {
            "mtu" => self.mtu_bytes = Some(number()?).filter(|bytes| *bytes > 0),
            "metric" => self.metric = number()?,
            "no_default_route" => self.has_default_route &= !switch()?,
            "dns" => self.has_dns = switch()?,
            ISOLATE => self.is_isolated = switch()?,
            RESOLVER => self.lists_resolver = switch()?,
            _ => {
                return Err(format!(
                    "unknown option {}: use mtu, metric, no_default_route, dns, resolver, isolate, weft.ingress or weft.egress",
                    quoted(name)
                ));
            }
        }
        Ok(())
    }
}

fn ipv4_subnet(flag: &str, text: &str) -> Result<Cidr, String> {
    parse_subnet(text).ok_or_else(|| {
        format!(
            "invalid {flag} {}: use an IPv4 subnet, such as 10.32.1.0/24",
            quoted(text)
        )
    })
}

fn decode<T: DeserializeOwned>(input: &[u8]) -> Result<T, String> {
    if input.len() > INPUT_BYTES_MAX {
        return Err(format!("the input is larger than {INPUT_BYTES_MAX} bytes"));
    }
    serde_json::from_slice(input).map_err(|error| {
        format!(
            "cannot decode the input: {}",
            String::from_iter(error.to_string().chars().take(300))
        )
    })
}
