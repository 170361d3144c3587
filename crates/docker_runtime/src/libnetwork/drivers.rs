//! The state of the libnetwork drivers, and the request handlers of the network driver.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use daemon::runtime::{Confinement, Endpoints, WayOut};
use linux::container::libnetwork_veth::{INSIDE_PREFIX, LibnetworkVeth};
use parking_lot::{Mutex, MutexGuard};
use platform::store::Store;
use policy::containers::select_network_keys;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use tokio::sync::Notify;
use wire::ethernet::MacAddr;
use wire::{Cidr, Ipv4Cidr};

use super::Kind;
use super::default_network::DefaultNetwork;
use super::messages::{CreateEndpoint, CreateNetwork, EndpointRequest, RequestPool, multicast};
use super::named_pools;
use super::network_policies::{NetworkPolicies, NetworkPolicy};
use super::own_rules::OwnRules;
use super::pools::Pools;
use crate::plugin_config::DriverSetup;
use crate::sandboxes::Sandboxes;

/// Why a container with egress rules needs a DNS server of its own.
const RESOLVER_OF_HOST: &str = "the container has egress rules, but Docker would look up any name for it from outside, where no rule \
    applies: give it Weft's DNS server, with $(weft dns-args), with dns: in Compose, or for all containers with \"dns\" in daemon.json";

/// The state of both drivers, shared by all sockets.
pub(crate) struct Plugin {
    pub(super) endpoints: Endpoints,
    pub(super) default_network: Arc<DefaultNetwork>,
    pub(super) pools: Mutex<Pools>,
    /// Wakes the reconciliation of networks.
    pub(super) pass_wanted: Notify,
    pub(super) setup: Arc<DriverSetup>,
    /// Whether each known network has a multicast route, by network id.
    pub(super) networks: Mutex<BTreeMap<String, bool>>,
    /// Persists `networks`. At boot the Engine cannot be asked for them: it serves no requests until it has started
    /// its containers, and those starts wait for this driver.
    pub(super) store: Arc<Store>,
    /// The policy options of each Docker network.
    pub(super) policies: Mutex<NetworkPolicies>,
    /// The networks that span hosts by their names.
    pub(super) named: Mutex<named_pools::Listed>,
    /// Held while the Engine's networks are listed.
    pub(super) listing_turn: tokio::sync::Mutex<()>,
    /// What Weft has put into the containers of named networks.
    pub(crate) sandboxes: Arc<Sandboxes>,
    /// The containers that have had rules of their own.
    pub(super) own_rules: OwnRules,
    pub(super) guard: Arc<crate::guard::Guard>,
    /// Whether the reconciler has a subscription to the Engine's events.
    pub(super) is_engine_serving: AtomicBool,
}

/// The name of the record that stores `networks`.
pub(super) const NETWORKS: &str = "docker_networks";

/// The reason why a driver call fails.
#[derive(Debug)]
pub(super) enum CallError {
    /// The call is not implemented, which Docker Engine tolerates.
    Unknown,
    /// The request cannot be parsed.
    Malformed(String),
    /// The request is refused for this reason.
    Refused(String),
}

impl CallError {
    pub(super) fn refused(error: impl Display) -> Self {
        Self::Refused(error.to_string())
    }
}

pub(super) type Answer = Result<Value, CallError>;

pub(super) fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, CallError> {
    serde_json::from_slice(body).map_err(|error| CallError::Malformed(error.to_string()))
}

impl Plugin {
    /// Handles a driver call (docs/protocol/docker.md D2).
    pub(super) async fn call(&self, kind: Kind, call: &str, body: &[u8]) -> Answer {
        let (driver, method) = call.split_once('.').ok_or(CallError::Unknown)?;
        match (driver, method, kind) {
            ("Plugin", "Activate", Kind::Mesh | Kind::Named) => {
                Ok(json!({ "Implements": ["NetworkDriver", "IpamDriver"] }))
            }
            ("Plugin", "Activate", Kind::Global) => Ok(json!({ "Implements": ["NetworkDriver"] })),
            ("NetworkDriver", _, _) => self.network(kind, method, body).await,
            ("IpamDriver", _, Kind::Mesh | Kind::Named) => self.address(kind, method, body).await,
            _ => Err(CallError::Unknown),
        }
    }

    /// Handles a call to the network driver.
    async fn network(&self, kind: Kind, method: &str, body: &[u8]) -> Answer {
        match method {
            "GetCapabilities" => {
                let scope = match kind {
                    Kind::Mesh | Kind::Named => "local",
                    Kind::Global => "global",
                };
                Ok(json!({ "Err": "", "Scope": scope, "ConnectivityScope": "" }))
            }
            "CreateNetwork" => self.create_network(kind, &read(body)?),
            "AllocateNetwork" => {
                let request: Map<String, Value> = read(body)?;
                Ok(json!({ "Options": request.get("Options") }))
            }
            "FreeNetwork" => Ok(Value::Null),
            "DeleteNetwork" => {
                let request: CreateNetwork = read(body)?;
                self.change_networks(|all| all.remove(&request.network));
                self.set_network_policy(&request.network, None);
                self.leave_network(&request.network).await;
                Ok(json!({}))
            }
            "Leave" => Ok(json!({})),
            "CreateEndpoint" => self.create_endpoint(kind, read(body)?).await,
            "DeleteEndpoint" => {
                let request: EndpointRequest = read(body)?;
                let removed = self.endpoints.delete_pair(&request.endpoint).await;
                self.sandboxes.leave(&request.endpoint).await;
                removed.map_err(CallError::refused)?;
                tracing::info!(endpoint = request.endpoint, "detached");
                Ok(json!({}))
            }
            "EndpointOperInfo" => Ok(json!({ "Err": "", "Value": {} })),
            "Join" => self.join(read(body)?).await,
            // Docker Engine calls these for the one endpoint that has the container's gateway. A revocation names no
            // ports.
            "ProgramExternalConnectivity" | "RevokeExternalConnectivity"
                if self.endpoints.enforces_policy() =>
            {
                self.publish(&read(body)?).await
            }
            _ => Err(CallError::Unknown),
        }
    }

    fn create_network(&self, kind: Kind, request: &CreateNetwork) -> Answer {
        if kind == Kind::Named {
            self.check_pools(request.pools.as_deref().unwrap_or_default())?;
        }
        let is_multicast = request.multicast().map_err(CallError::Refused)?;
        let keys = select_network_keys(request.driver_options()).map_err(CallError::Refused)?;
        request
            .refuse_unknown_options()
            .map_err(CallError::Refused)?;
        self.endpoints
            .check_policy(&keys)
            .map_err(CallError::refused)?;

        let is_internal = request.is_internal();
        self.set_network_policy(
            &request.network,
            Some(NetworkPolicy {
                keys,
                is_internal,
                slip: None,
            }),
        );

        self.record_network(&request.network, is_multicast);
        for subnet in request
            .pools
            .iter()
            .flatten()
            .filter_map(|data| data.pool.parse().ok())
        {
            self.pools().finish(subnet);
        }
        Ok(json!({}))
    }

    /// Fails unless a named network has one pool, from its own IPAM driver. Each Engine would otherwise allocate on its own.
    fn check_pools(&self, pools: &[RequestPool]) -> Result<(), CallError> {
        let driver = self.setup.named_driver().unwrap_or_default();
        match pools {
            [pool] if pool.address_space == named_pools::ADDRESS_SPACE => Ok(()),
            [] | [_] => Err(CallError::Refused(format!(
                "a network with the driver {driver} needs Weft's addresses: add --ipam-driver {driver}, or in Compose ipam: {{driver: {driver}}}"
            ))),
            _ => Err(CallError::Refused(format!(
                "a network with the driver {driver} has one subnet: give --subnet only once"
            ))),
        }
    }

    pub(super) fn pools(&self) -> MutexGuard<'_, Pools> {
        self.pools.lock()
    }

    pub(super) fn networks(&self) -> MutexGuard<'_, BTreeMap<String, bool>> {
        self.networks.lock()
    }

    fn record_network(&self, network: &str, is_multicast: bool) {
        self.change_networks(|all| all.insert(network.to_owned(), is_multicast));
    }

    fn change_networks(&self, change: impl FnOnce(&mut BTreeMap<String, bool>) -> Option<bool>) {
        let mut networks = self.networks();
        change(&mut networks);
        self.store.put_eventually(NETWORKS, &*networks);
    }

    /// Returns whether a network has a multicast route. Asks Docker Engine if the network is not recorded.
    pub(super) async fn is_multicast(&self, network: &str) -> Result<bool, CallError> {
        let options = &self.setup.options;
        if options.is_managed {
            return Ok(options.multicast);
        }
        let known = self.networks().get(network).copied();
        if let Some(is_multicast) = known {
            return Ok(is_multicast);
        }

        let unknown = |error: &dyn Display| {
            CallError::Refused(format!("unable to find network info: {error}"))
        };
        let described = self.setup.docker.describe_network(network).await;
        let described = described.map_err(|error| unknown(&error))?;
        let described: Value =
            serde_json::from_slice(&described).map_err(|error| unknown(&error))?;

        let options = described.get("Options").and_then(Value::as_object);
        let is_multicast = options.map_or(Ok(false), multicast);
        let is_multicast = is_multicast.map_err(CallError::Refused)?;
        self.record_network(network, is_multicast);
        Ok(is_multicast)
    }

    /// Returns the network policy settings of a new endpoint: the container's own options and those of its network.
    async fn confinement(&self, request: &CreateEndpoint) -> Result<Confinement, String> {
        let mut keys = request.policy_keys()?;
        let network = self
            .network_policy(&request.network, !keys.is_empty())
            .await?;
        network.check()?;
        keys.extend(network.keys);
        self.qualify_keys(&request.network, &mut keys);

        let options = self
            .endpoints
            .check_policy(&keys)
            .map_err(|error| error.to_string())?;
        if options.restricts_lookups() && !network.is_internal && request.uses_resolver_of_host() {
            return Err(RESOLVER_OF_HOST.to_owned());
        }
        Ok(Confinement {
            keys,
            ports: Vec::new(),
            way_out: if network.is_internal {
                WayOut::OfRuntime
            } else {
                WayOut::InPlaceOfRuntime
            },
        })
    }

    /// Sets the published ports of an endpoint to those in the request.
    async fn publish(&self, request: &EndpointRequest) -> Answer {
        let pair = LibnetworkVeth::new(&request.endpoint).map_err(CallError::refused)?;
        let default_address = self.policies.lock().default_port_address;
        let ports = request.ports(default_address).map_err(CallError::Refused)?;
        let published = self.endpoints.publish_for_pair(&pair, ports).await;
        published.map(|()| json!({})).map_err(CallError::refused)
    }

    /// Creates the veth pair of a new endpoint.
    async fn create_endpoint(&self, kind: Kind, request: CreateEndpoint) -> Answer {
        let confinement = self
            .confinement(&request)
            .await
            .map_err(CallError::Refused)?;
        let Some(interface) = request.interface else {
            let error = "Not supported: creating an interface from within CreateEndpoint";
            return Err(CallError::refused(error));
        };
        let given: Option<MacAddr> =
            match interface.mac_address.as_str() {
                "" => None,
                text => Some(text.parse().map_err(|_| {
                    CallError::Refused(format!("invalid hardware address {text:?}"))
                })?),
            };
        let address: Option<Ipv4Cidr> = interface.address.parse().ok();
        if kind == Kind::Named {
            self.check_member(&request.network, address).await?;
        }

        let created = self
            .endpoints
            .create_pair(
                &request.endpoint,
                (address, kind != Kind::Global),
                given,
                confinement,
            )
            .await;
        let mac = created.map_err(CallError::refused)?;
        tracing::info!(
            endpoint = request.endpoint,
            addresses = interface.address,
            "attached"
        );

        // Docker Engine rejects a MAC address in the response if it chose one itself.
        let reported_mac = given.map_or_else(|| mac.to_string(), |_| String::new());

        // Likewise, the response may have an IPv6 address only if the Engine chose none. The Engine configures the
        // driver's IPv6 address even in a network without `--ipv6`.
        let prefix = self
            .endpoints
            .families()
            .available()
            .prefix()
            .filter(|_| interface.ipv6_address.is_empty());
        let derived = match (prefix, address) {
            (Some(prefix), Some(address)) => prefix.cidr(address).to_string(),
            _ => String::new(),
        };

        Ok(json!({
            "Err": "",
            "Interface": { "Address": "", "AddressIPv6": derived, "MacAddress": reported_mac }
        }))
    }

    /// Admits a starting container, and tells the Engine which interface, gateways and routes to give it.
    async fn join(&self, request: EndpointRequest) -> Answer {
        let endpoint = LibnetworkVeth::new(&request.endpoint).map_err(CallError::refused)?;
        let network = request.network.clone();
        let is_multicast = self.is_multicast(&network).await?;
        if is_multicast {
            self.endpoints.note_multicast_route(&request.endpoint).await;
        }

        let joined = self.endpoints.join_pair(&endpoint, &request.sandbox).await;
        let (options, routing) = joined.map_err(CallError::refused)?;
        let (entered, checked) = tokio::join!(
            self.enter_sandbox(&request),
            self.check_start(&request, &options)
        );
        entered.and(checked).map_err(CallError::Refused)?;

        let named = self.named_network(&network);
        let parts = named.map_or_default(|named| self.endpoints.networks().parts_of(named.subnet));
        let on_link = parts
            .into_iter()
            .map(Cidr::from)
            .chain(is_multicast.then_some(Cidr::MULTICAST_V4));
        let routes = Vec::from_iter(on_link.map(
            |subnet| json!({ "Destination": subnet.to_string(), "RouteType": 1, "NextHop": "" }),
        ));

        // With a gateway, Docker Engine gives the container no second interface.
        Ok(json!({
            "Err": "",
            "InterfaceName": {
                "SrcName": endpoint.container_end_name(), "DstName": "", "DstPrefix": INSIDE_PREFIX
            },
            "Gateway": routing.gateway.map_or_default(|address| address.to_string()),
            "GatewayIPv6": routing.ipv6_gateway.map_or_default(|address| address.to_string()),
            "StaticRoutes": (!routes.is_empty()).then_some(routes),
            "DisableGatewayService": false
        }))
    }
}
