//! The requests of libnetwork's remote driver protocol, for networks and IPAM (docs/protocol/docker.md D2).

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use api::v1::endpoint::PublishedPort;
use docker::interface;
use docker::ports::DriverBinding;
use policy::containers::{Keys, select_keys};
use serde::Deserialize;
use serde_json::{Map, Value};
use wire::Ipv4Cidr;
use wire::quote::printable;

use crate::published_ports::published;

/// The beginning of the names of Docker's own options.
const DOCKER_PREFIX: &str = "com.docker.";
/// The key of the driver options that the user gave.
const GENERIC: &str = "com.docker.network.generic";
/// The key of the ports that a container publishes.
const PORT_MAP: &str = "com.docker.network.portmap";
/// The key of the DNS servers that were given for a container or for the Engine. It is absent if there are none.
const DNS_SERVERS: &str = "com.docker.network.endpoint.dnsservers";
/// The key of the option that `docker network create --internal` sets.
const INTERNAL: &str = "com.docker.network.internal";
/// The key of the option that says what an address is for.
const PURPOSE: &str = "RequestAddressType";
/// The value of [`PURPOSE`] for a gateway address.
const GATEWAY: &str = "com.docker.network.gateway";
/// The key of the name of the container that an address is for. Docker Engine sends it from version 29 on.
const CONTAINER_NAME: &str = "com.docker.network.endpoint.name";
/// The pool id of Weave Net before 2.0. It means the default subnet.
const OLD_POOL: &str = "weavepool";

/// A request to create or delete a network.
#[derive(Debug, Deserialize)]
pub(super) struct CreateNetwork {
    #[serde(rename = "NetworkID")]
    pub(super) network: String,
    #[serde(rename = "Options", default)]
    options: Option<Map<String, Value>>,
    #[serde(rename = "IPv4Data", default)]
    pub(super) pools: Option<Vec<RequestPool>>,
}

/// A request to create a container's interface in a network.
#[derive(Debug, Deserialize)]
pub(super) struct CreateEndpoint {
    #[serde(rename = "NetworkID", default)]
    pub(super) network: String,
    #[serde(rename = "EndpointID")]
    pub(super) endpoint: String,
    #[serde(rename = "Interface", default)]
    pub(super) interface: Option<Interface>,
    /// The container's `driver-opt` options, beside those of Docker Engine.
    #[serde(rename = "Options", default)]
    options: Option<Map<String, Value>>,
}

impl CreateEndpoint {
    /// Returns the container's own options of network policy. Any other option of the user's is an error.
    pub(super) fn policy_keys(&self) -> Result<Keys, String> {
        select_endpoint_keys(self.options.iter().flatten().map(as_texts).collect())
    }

    /// Returns the name that the user has chosen for the interface.
    pub(super) fn interface_name(&self) -> Result<Option<String>, String> {
        let given = self
            .options
            .as_ref()
            .and_then(|all| all.get(interface::NAME));
        let Some(name) = given
            .and_then(Value::as_str)
            .filter(|name| !name.is_empty())
        else {
            return Ok(None);
        };
        linux::netlink::check_name(name)
            .map_err(|error| format!("{error} in the option {}", interface::NAME))?;
        interface::check_name(name).map(|()| Some(name.to_owned()))
    }

    /// Returns whether Docker's resolver forwards the container's queries to the host's servers, from outside the
    /// container.
    pub(super) fn uses_resolver_of_host(&self) -> bool {
        let option = |key: &str| self.options.as_ref()?.get(key);
        let servers = option(DNS_SERVERS).and_then(Value::as_array);

        // Once another network publishes the container's ports, old Engines omit both the ports and the DNS servers. A
        // missing list of servers therefore means something only if the ports are present.
        option(PORT_MAP).is_some() && servers.is_none_or(Vec::is_empty)
    }
}

/// Picks the options of network policy from those of an endpoint. Any other that is not Docker's own is an error.
pub(crate) fn select_endpoint_keys(options: Keys) -> Result<Keys, String> {
    let keys = select_keys(options.clone(), false)?;
    for name in options.keys() {
        if let Some(meant) = interface::misspelt_option(name) {
            return Err(format!("unknown option {}: write {meant}", printable(name)));
        }
    }
    refuse_unknown(
        options.keys().filter(|name| !keys.contains_key(*name)),
        "a container's driver options are its rules, such as weft.ingress",
    )?;
    Ok(keys)
}

/// Fails for the first of these options that is not Docker's own. `known` says which options there are.
fn refuse_unknown(names: impl IntoIterator<Item: AsRef<str>>, known: &str) -> Result<(), String> {
    let mut names = names.into_iter();
    match names.find(|name| !name.as_ref().starts_with(DOCKER_PREFIX)) {
        Some(name) => Err(format!(
            "unknown option {}: remove it; {known}",
            printable(name.as_ref())
        )),
        None => Ok(()),
    }
}

fn as_texts((name, value): (&String, &Value)) -> (String, String) {
    let text = value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned);
    (name.clone(), text)
}

/// The addresses that Docker Engine has already chosen for an interface. A missing one is empty.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Interface {
    pub(super) address: String,
    #[serde(rename = "AddressIPv6")]
    pub(super) ipv6_address: String,
    pub(super) mac_address: String,
}

/// A request that refers to an existing endpoint.
#[derive(Debug, Deserialize)]
pub(super) struct EndpointRequest {
    #[serde(rename = "NetworkID", default)]
    pub(super) network: String,
    #[serde(rename = "EndpointID")]
    pub(super) endpoint: String,
    /// Names the container's network namespace, in a request to join.
    #[serde(rename = "SandboxKey", default)]
    pub(super) sandbox: String,
    #[serde(rename = "Options", default)]
    options: Option<Map<String, Value>>,
}

impl EndpointRequest {
    /// Returns the ports that the endpoint's container publishes.
    pub(super) fn ports(
        &self,
        default_address: Option<IpAddr>,
    ) -> Result<Vec<PublishedPort>, String> {
        let Some(given) = self
            .options
            .as_ref()
            .and_then(|options| options.get(PORT_MAP))
        else {
            return Ok(Vec::new());
        };
        let bindings = Option::<Vec<DriverBinding>>::deserialize(given)
            .map_err(|error| format!("cannot read the published ports: {error}"))?;
        let bindings = bindings.into_iter().flatten();
        Ok(bindings
            .map(|binding| published(binding.into(), default_address))
            .collect())
    }
}

/// A request for a network's address pool.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct RequestPool {
    pub(super) address_space: String,
    pub(super) pool: String,
    pub(super) sub_pool: String,
    pub(super) v6: bool,
    options: Option<Map<String, Value>>,
}

impl RequestPool {
    /// Fails if the user has given an `--ipam-opt`.
    pub(super) fn refuse_options(&self) -> Result<(), String> {
        let names = self.options.iter().flat_map(Map::keys);
        refuse_unknown(names, "Weft's IPAM driver has no options")
    }
}

/// A request to allocate or release an address of a pool.
#[derive(Debug, Deserialize)]
pub(super) struct AddressRequest {
    #[serde(rename = "PoolID")]
    pub(super) pool: String,
    #[serde(rename = "Address", default)]
    pub(super) address: String,
    #[serde(rename = "Options", default)]
    options: Option<Map<String, Value>>,
}

impl AddressRequest {
    /// Returns the name of the container that the address is for, if the Engine says so.
    pub(super) fn container_name(&self) -> Option<&str> {
        self.options.as_ref()?.get(CONTAINER_NAME)?.as_str()
    }

    /// Returns whether the address is for a gateway, and so belongs to no container.
    pub(super) fn is_gateway(&self) -> bool {
        let purpose = self.options.as_ref().and_then(|all| all.get(PURPOSE));
        purpose.is_some_and(|purpose| purpose == GATEWAY)
    }
}

impl CreateNetwork {
    /// Returns the options that the user gave for the driver.
    pub(super) fn driver_options(&self) -> impl Iterator<Item = (String, String)> {
        let given = self
            .options
            .as_ref()
            .and_then(|options| options.get(GENERIC));
        given
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
            .map(as_texts)
    }

    pub(super) fn is_internal(&self) -> bool {
        let given = self
            .options
            .as_ref()
            .and_then(|options| options.get(INTERNAL));
        given.is_some_and(|value| *value == true || value == "true")
    }
}

/// An address pool: a network's subnet, and the range within it from which addresses are allocated automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pool {
    pub(super) subnet: Ipv4Cidr,
    pub(super) range: Ipv4Cidr,
}

impl fmt::Display for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "weave-{}-{}", self.subnet, self.range)
    }
}

impl Pool {
    /// Parses a pool id that this driver issued. The id of Weave Net before 2.0 means `default`.
    pub(super) fn parse(text: &str, default: Ipv4Cidr) -> Result<Self, String> {
        if text == OLD_POOL {
            return Ok(Self {
                subnet: default,
                range: default,
            });
        }
        let read = || {
            let (subnet, range) = text.strip_prefix("weave-")?.split_once('-')?;
            Some(Self {
                subnet: subnet.parse().ok()?,
                range: range.parse().ok()?,
            })
        };
        read().ok_or_else(|| format!("Unrecognized pool ID: {text}"))
    }

    /// Returns `address` with the prefix length of the pool's subnet.
    pub(super) fn cidr(&self, address: Ipv4Addr) -> Option<Ipv4Cidr> {
        Ipv4Cidr::new(address, self.subnet.prefix_len())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn cidr(text: &str) -> Ipv4Cidr {
        text.parse().expect("a subnet")
    }

    #[test]
    fn a_pool_is_read_as_it_was_written() {
        let pool = Pool {
            subnet: cidr("10.40.0.0/16"),
            range: cidr("10.40.2.0/24"),
        };
        let default = cidr("10.32.0.0/12");
        assert_eq!(pool.to_string(), "weave-10.40.0.0/16-10.40.2.0/24");
        assert_eq!(Pool::parse(&pool.to_string(), default), Ok(pool));
        let old = Pool::parse("weavepool", default).expect("a pool");
        assert_eq!((old.subnet, old.range), (default, default));
        for text in ["bogus", "weave-", "weave-10.1.0.0/16", "weave-a-b"] {
            let error = Pool::parse(text, default).expect_err(text);
            assert_eq!(error, format!("Unrecognized pool ID: {text}"));
        }
    }

    #[test]
    fn an_unknown_option_is_refused_unless_it_is_dockers() {
        for (name, is_accepted) in [
            ("com.docker.network.endpoint.sysctls", true),
            ("works.weave.multicats", false),
            ("encrypted", false),
        ] {
            let options = json!({ name: "1" });
            let other = json!({"EndpointID": "e", "Options": options});
            let results = [
                CreateEndpoint::deserialize(&other)
                    .unwrap()
                    .policy_keys()
                    .map(drop),
                RequestPool::deserialize(&other).unwrap().refuse_options(),
            ];
            assert_eq!(
                results.map(|result| result.is_ok()),
                [is_accepted; 2],
                "{name}"
            );
        }
    }
}
