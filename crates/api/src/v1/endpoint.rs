//! The types of `/v1/endpoints`, through which container runtimes other than Docker manage their endpoints.

use serde::{Deserialize, Serialize};

/// Identifies one interface of a container in one network of a runtime.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddRequest {
    /// The endpoint.
    pub id: Id,
    /// The path of the network namespace. Without it, the endpoint has addresses and names but no interface.
    #[serde(default)]
    pub netns: Option<String>,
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
    /// Whether multicast is routed through the interface.
    #[serde(default)]
    pub multicast: bool,
    /// Whether to wait for each address without the limit of five seconds.
    #[serde(default)]
    pub wait: bool,
}

/// The request of `POST /v1/endpoints/delete` and `/v1/endpoints/check`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IdRequest {
    /// The endpoint.
    pub id: Id,
}

/// An endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// The owner of its addresses, as `GET /ip` lists it.
    pub owner: String,
    /// Its veth pair, if it has one.
    pub interface: Option<Interface>,
    /// Its addresses with their prefix lengths.
    pub addresses: Vec<String>,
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
