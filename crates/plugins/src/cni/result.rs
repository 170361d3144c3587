//! The result of ADD in each version: written for the runtime, and read from other plugins.

use std::net::Ipv4Addr;

use api::v1::endpoint::{Checked, HOST_GATEWAY, Interface, Route};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use wire::{Cidr, Ipv4Cidr};

use super::{Code, Error, Version};
use crate::addresses::{IPV6_LEADING_BITS, is_ipv6, is_on_link, parse_subnet};
use crate::input::{or_default, quoted};

/// A route as CNI writes it.
#[derive(Debug, Deserialize)]
pub(super) struct CniRoute {
    pub(super) dst: String,
    #[serde(default, deserialize_with = "or_default")]
    pub(super) gw: String,
    mtu: Option<u32>,
    advmss: Option<u32>,
    priority: Option<u32>,
    table: Option<u32>,
    scope: Option<u8>,
}

/// An address in a result. Up to version 0.2.0 it has the routes too.
#[derive(Debug, Deserialize)]
pub(super) struct CniAddress {
    #[serde(alias = "ip")]
    pub(super) address: String,
    #[serde(default, deserialize_with = "or_default")]
    gateway: String,
    pub(super) interface: Option<i64>,
    #[serde(default, deserialize_with = "or_default")]
    routes: Vec<CniRoute>,
}

/// An interface in a result.
#[derive(Debug, Deserialize)]
pub(super) struct CniInterface {
    #[serde(default, deserialize_with = "or_default")]
    pub(super) name: String,
    #[serde(default, deserialize_with = "or_default")]
    pub(super) mac: String,
    #[serde(default, deserialize_with = "or_default")]
    pub(super) sandbox: String,
}

/// A result of any version.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct CniResult {
    #[serde(deserialize_with = "or_default")]
    pub(super) interfaces: Vec<CniInterface>,
    #[serde(deserialize_with = "or_default")]
    pub(super) ips: Vec<CniAddress>,
    #[serde(deserialize_with = "or_default")]
    pub(super) routes: Vec<CniRoute>,
    ip4: Option<CniAddress>,
    ip6: Option<CniAddress>,
    #[serde(deserialize_with = "or_default")]
    dns: Map<String, Value>,
}

/// The addresses, gateway, routes and DNS settings of an interface.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Assignment {
    pub(super) addresses: Vec<String>,
    pub(super) gateway: Option<String>,
    pub(super) ipv6_gateway: Option<String>,
    pub(super) routes: Vec<Route>,
    pub(super) dns: Map<String, Value>,
}

impl CniRoute {
    pub(super) fn checked(self) -> Result<Route, String> {
        let destination = parse_subnet(&self.dst).ok_or_else(|| {
            format!(
                "invalid route {}: use an IPv4 subnet, such as 10.0.0.0/8",
                quoted(&self.dst)
            )
        })?;
        let is_set = |number: &u32| *number > 0;
        Ok(Route {
            destination: destination.to_string(),
            gateway: parse_gateway(&self.gw)?.map(|gateway| gateway.to_string()),
            metric: self.priority.filter(is_set),
            mtu_bytes: self.mtu.filter(is_set),
            advmss_bytes: self.advmss.filter(is_set),
            table: self.table.filter(is_set),
            scope: self.scope,
        })
    }
}

/// Parses a gateway; an empty text means none.
pub(super) fn parse_gateway(text: &str) -> Result<Option<Ipv4Addr>, String> {
    let parsed = (!text.is_empty()).then(|| text.parse()).transpose();
    parsed.map_err(|_| format!("invalid gateway {}: use an IPv4 address", quoted(text)))
}

impl Assignment {
    /// Parses the result of a delegated IPAM plugin.
    pub fn of_delegate(name: &str, output: &[u8]) -> Result<Self, Error> {
        let result: CniResult = serde_json::from_slice(output).map_err(|error| {
            Error::new(
                Code::Undecodable,
                format!("cannot decode the result of {name}: {error}"),
            )
        })?;
        let unusable = |why| {
            Error::new(
                Code::InvalidConfig,
                format!("cannot use the result of {name}: {why}"),
            )
        };

        let mut assignment = Self {
            dns: result.dns,
            ..Self::default()
        };
        let mut routes = result.routes;
        for found in result.ips.into_iter().chain(result.ip4).chain(result.ip6) {
            let address: Ipv4Cidr = found.address.parse().map_err(|_| {
                unusable(format!(
                    "{} is not an IPv4 address with a prefix length",
                    quoted(&found.address)
                ))
            })?;
            assignment.addresses.push(address.to_string());
            let gateway = parse_gateway(&found.gateway).map_err(unusable)?;
            assignment.gateway = assignment.gateway.or_else(|| Some(gateway?.to_string()));
            routes.extend(found.routes);
        }
        if assignment.addresses.is_empty() {
            return Err(unusable("it has no address".to_owned()));
        }

        let routes = routes.into_iter().map(CniRoute::checked);
        assignment.routes = routes.collect::<Result<_, _>>().map_err(unusable)?;
        Ok(assignment)
    }

    /// Returns what an earlier ADD assigned, if the endpoint exists.
    pub fn of_existing(checked: Checked) -> Option<Self> {
        let is_default = checked.requested_gateway.as_deref() == Some(HOST_GATEWAY);
        let mut addresses = checked.endpoint.addresses;

        // The daemon derives the IPv6 addresses again, unless there are no others.
        let has_ipv4 = addresses.iter().any(|address| !is_ipv6(address));
        let is_derived = |address: &str| {
            address
                .parse::<Cidr>()
                .is_ok_and(|cidr| cidr.prefix_len() >= IPV6_LEADING_BITS)
        };
        addresses.retain(|address| !is_ipv6(address) || !has_ipv4 && is_derived(address));

        (!addresses.is_empty()).then(|| Self {
            addresses,
            gateway: checked.requested_gateway.filter(|_| !is_default),
            ipv6_gateway: None,
            routes: if is_default {
                Vec::new()
            } else {
                checked.requested_routes
            },
            dns: Map::new(),
        })
    }

    /// Writes the result of versions 0.1.0 and 0.2.0, which have one address of each family and no interfaces.
    pub(super) fn to_legacy_result(&self, version: Version) -> Value {
        let family_result = |wants_ipv6: bool, gateway: &Option<String>| {
            let address = self
                .addresses
                .iter()
                .find(|address| is_ipv6(address) == wants_ipv6)?;
            let routes = self
                .routes
                .iter()
                .filter(|route| is_ipv6(&route.destination) == wants_ipv6);
            let routes = Vec::from_iter(routes.map(|route| route_to_json(route, version)));
            Some(without_nulls(
                json!({"ip": address, "gateway": gateway, "routes": routes}),
            ))
        };
        without_nulls(json!({
            "cniVersion": version.as_str(),
            "ip4": family_result(false, &self.gateway),
            "ip6": family_result(true, &self.ipv6_gateway),
            "dns": self.dns,
        }))
    }

    /// Adds this and its interface, which is in the namespace at a path, to the `previous` plugin's result.
    pub(super) fn to_result(
        &self,
        version: Version,
        previous: &Map<String, Value>,
        interface: Option<(&Interface, &str)>,
    ) -> Value {
        let mut result = Map::from_iter([("cniVersion".to_owned(), Value::Null)]);
        result.extend(previous.clone());
        result["cniVersion"] = version.as_str().into();

        // Appends items to one of the result's lists, and returns the new length of that list.
        let mut append = |key: &str, items: Vec<Value>| {
            let mut all = result
                .get(key)
                .and_then(Value::as_array)
                .cloned()
                .unwrap_or_default();
            all.extend(items.into_iter().map(without_nulls));
            let count = all.len();
            if count > 0 {
                result.insert(key.to_owned(), all.into());
            }
            count
        };

        // The addresses refer to the container's interface by its index, and it is the last in the list.
        let index = interface.map(|(interface, sandbox)| {
            let mtu = (version >= Version::V1_1_0).then_some(interface.mtu_bytes);
            let outer = json!({"name": interface.host_name, "mac": interface.host_mac});
            let inner = json!({"name": interface.name, "mac": interface.mac, "mtu": mtu, "sandbox": sandbox});
            append("interfaces", vec![outer, inner]) - 1
        });

        let ips = self.addresses.iter().enumerate().map(|(nth, address)| {
            let (family, gateway) = if is_ipv6(address) {
                ("6", &self.ipv6_gateway)
            } else {
                ("4", &self.gateway)
            };
            let gateway = gateway
                .as_ref()
                .filter(|gateway| nth == 0 || is_on_link(gateway, address));
            let family = (version < Version::V1_0_0).then_some(family);
            json!({"version": family, "interface": index, "address": address, "gateway": gateway})
        });
        append("ips", ips.collect());
        append(
            "routes",
            self.routes
                .iter()
                .map(|route| route_to_json(route, version))
                .collect(),
        );

        // The plugin that came first decides the name servers, as it does the default route.
        if result
            .get("dns")
            .and_then(Value::as_object)
            .is_none_or(Map::is_empty)
        {
            result.insert("dns".to_owned(), self.dns.clone().into());
        }
        result.into()
    }
}

fn route_to_json(route: &Route, version: Version) -> Value {
    let mut written = json!({"dst": route.destination, "gw": route.gateway});
    if version >= Version::V1_1_0 {
        written["mtu"] = route.mtu_bytes.into();
        written["advmss"] = route.advmss_bytes.into();
        written["priority"] = route.metric.into();
        written["table"] = route.table.into();
        written["scope"] = route.scope.into();
    }
    without_nulls(written)
}

fn without_nulls(mut value: Value) -> Value {
    if let Value::Object(object) = &mut value {
        object.retain(|_, value| !value.is_null());
    }
    value
}
