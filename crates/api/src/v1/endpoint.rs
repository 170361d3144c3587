//! The types of `/v1/endpoints`, through which container runtimes other than Docker manage their endpoints.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The value of [`AddRequest::gateway`] that makes this host the gateway.
pub const HOST_GATEWAY: &str = "host";

/// Identifies one interface of a container in one network of a runtime.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Id {
    /// The name of the runtime, such as `cni`. `docker` is reserved.
    pub runtime: String,
    /// The runtime's name for the network.
    pub network: String,
    /// The runtime's id of the container.
    pub container: String,
    /// The name of the interface in the container.
    pub interface: String,
}

/// The request of `POST /v1/endpoints/add`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddRequest {
    /// The endpoint.
    pub id: Id,
    /// The path of the network namespace. Without it, the endpoint has addresses and names but no interface.
    #[serde(default)]
    pub netns: Option<String>,
    /// The inode of that namespace, so that a daemon in a container does not act on another one at the same path.
    #[serde(default)]
    pub netns_inode: Option<u64>,
    /// Whether the caller creates the interface. `netns` then only says when the addresses can be released.
    #[serde(default)]
    pub addresses_only: bool,
    /// The Kubernetes pod that the endpoint belongs to.
    #[serde(default)]
    pub pod: Option<Pod>,
    /// The name that `weft ps` shows; the container's id if absent.
    #[serde(default)]
    pub name: Option<String>,
    /// The addresses; none means `net:default`.
    #[serde(default)]
    pub addresses: Vec<String>,
    /// The MAC address of the interface; the kernel chooses one if absent.
    #[serde(default)]
    pub mac: Option<String>,
    /// Fully qualified DNS names for the addresses.
    #[serde(default)]
    pub aliases: Vec<String>,
    /// Further DNS names, to which the network's domain is appended. They are ignored if DNS is off.
    #[serde(default)]
    pub names: Vec<String>,
    /// The gateway of the routes that name none: an address, which is then never allocated, or [`HOST_GATEWAY`].
    #[serde(default)]
    pub gateway: Option<String>,
    /// The routes through the interface.
    #[serde(default)]
    pub routes: Vec<Route>,
    /// The MTU of the interface, if it is to be lower than the bridge's.
    #[serde(default)]
    pub mtu_bytes: Option<u32>,
    /// Whether the bridge port has hairpin mode; true if absent.
    #[serde(default)]
    pub hairpin: Option<bool>,
    /// The bridge that the caller expects. The request is refused if the daemon has another.
    #[serde(default)]
    pub bridge: Option<String>,
    /// Whether multicast is routed through the interface.
    #[serde(default)]
    pub multicast: bool,
    /// Whether to wait for each address without the limit of five seconds.
    #[serde(default)]
    pub wait: bool,
    /// The options of network policy, such as `weft.ingress`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub policy: BTreeMap<String, String>,
    /// The ports to publish. Without `--policy`, the daemon publishes only those of Podman, and refuses others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PublishedPort>,
    /// Makes `id.network` a named network, which has its own subnet and DNS names on all hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub named_network: Option<NamedNetwork>,
}

/// The settings of an endpoint's named network, and the addresses that it wants there.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NamedNetwork {
    /// The subnet; the daemon chooses one from the name if absent.
    pub subnet: Option<String>,
    /// Whether its containers may not look up outside names.
    pub is_internal: bool,
    /// The endpoint's static addresses; none means any address. They take the place of `addresses`.
    pub static_addresses: Vec<IpAddr>,
}

/// Ports of the host that lead to a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PublishedPort {
    /// `tcp`, `udp` or `sctp`.
    pub protocol: String,
    /// The host's address; all addresses of both families if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_address: Option<IpAddr>,
    /// The host's port, or 0 for any free one.
    pub host_port: u16,
    /// If present, the first free port from `host_port` up to this one is taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_port_max: Option<u16>,
    /// The container's port.
    pub port: u16,
    /// How many ports follow on both sides.
    #[serde(default)]
    pub more: u16,
}

/// A Kubernetes pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pod {
    /// Its Kubernetes namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its UID. Old runtimes do not pass it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
}

/// A route in a container. The kernel's default applies to each absent attribute.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// The destination, with its prefix length.
    pub destination: String,
    /// The next hop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<String>,
    /// The metric. The route with the lowest one is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metric: Option<u32>,
    /// The path MTU.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu_bytes: Option<u32>,
    /// The MSS that TCP advertises.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advmss_bytes: Option<u32>,
    /// The routing table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<u32>,
    /// The scope, as in `rtnetlink(7)`. A route with the scope link (253) or host (254) gets no gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<u8>,
}

/// The DNS settings for a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dns {
    /// The address at which it reaches this host's DNS server.
    pub server: String,
    /// The network's domain, without the final dot.
    pub domain: String,
}

/// The request of `POST /v1/endpoints/delete` and `/v1/endpoints/check`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IdRequest {
    /// The endpoint.
    pub id: Id,
}

/// An endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// The owner of its addresses, as `GET /ip` lists it.
    pub owner: String,
    /// Its veth pair, if it has one.
    pub interface: Option<Interface>,
    /// Its addresses with their prefix lengths, IPv4 first.
    pub addresses: Vec<String>,
    /// The gateway that it was given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<String>,
    /// Its gateway for IPv6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipv6_gateway: Option<String>,
    /// The routes that it was given.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
    /// Its DNS settings, if this host is its gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<Dns>,
    /// The Kubernetes pod that it belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<Pod>,
    /// What the operator should know although the request succeeded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The veth pair of an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interface {
    /// The name in the container.
    pub name: String,
    /// The name of the host end.
    pub host_name: String,
    /// The MAC address of the host end.
    #[serde(default)]
    pub host_mac: Option<String>,
    /// The MAC address in the container.
    pub mac: String,
    /// The MTU.
    pub mtu_bytes: u32,
    /// The destinations that are routed through it, all without a gateway.
    pub routes: Vec<String>,
}

/// The response of `POST /v1/endpoints/check`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checked {
    /// The endpoint as it is now.
    pub endpoint: Endpoint,
    /// What is not as it should be.
    pub problems: Vec<String>,
    /// The destinations and gateways of the routes in its namespace: for IPv6 only if it has such an address.
    #[serde(default)]
    pub routes: Vec<Route>,
    /// The `gateway` with which it was added.
    #[serde(default)]
    pub requested_gateway: Option<String>,
    /// The `routes` with which it was added.
    #[serde(default)]
    pub requested_routes: Vec<Route>,
}

/// The request of `POST /v1/endpoints/gc`, which deletes the other endpoints in one network of one runtime.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GcRequest {
    /// The name of the runtime.
    pub runtime: String,
    /// The runtime's name for the network.
    pub network: String,
    /// The endpoints that are still in use.
    pub keep: Vec<Kept>,
}

/// An endpoint that garbage collection keeps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Kept {
    /// The runtime's id of the container.
    pub container: String,
    /// The name of the interface in the container.
    pub interface: String,
}

/// The response of `POST /v1/endpoints/gc`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Collected {
    /// The owners of the deleted endpoints.
    pub deleted: Vec<String>,
    /// The endpoints of the runtime `cni` that were not listed, but whose containers may be running.
    #[serde(default)]
    pub spared: Vec<Kept>,
    /// One message for each endpoint that could not be deleted.
    pub errors: Vec<String>,
}

/// One line of the stream `GET /v1/endpoints/changes`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The owner of the addresses.
    pub owner: String,
    /// The addresses that it gained, without prefix lengths.
    pub added: Vec<String>,
    /// The addresses that it lost.
    pub removed: Vec<String>,
}
