//! The state of the libnetwork drivers, and the request handlers of the network driver.

use std::fmt::Display;
use std::sync::Arc;

use daemon::runtime::{Confinement, Endpoints, WayOut};
use docker::network::options::{self, Bridges, Options};
use docker_engine::client::DockerError;
use linux::container::libnetwork_veth::LibnetworkVeth;
use parking_lot::{Mutex, MutexGuard};
use platform::store::Store;
use policy::containers::{resembles_key, select_network_keys};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use tokio::sync::Notify;
use wire::ethernet::MacAddr;
use wire::{Cidr, Ipv4Cidr};

use super::Kind;
use super::default_network::DefaultNetwork;
use super::gateway_network::GatewayNetwork;
use super::messages::{CreateEndpoint, CreateNetwork, EndpointRequest, RequestPool};
use super::named_pools;
use super::own_rules::OwnRules;
use super::pools::Pools;
use crate::plugin_config::DriverSetup;
use crate::sandboxes::Sandboxes;
use crate::view::{EngineView, NetworkRecord, Rules, Start, Starts};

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
    pub(super) view: Arc<EngineView>,
    pub(super) starts: Starts,
    pub(crate) gateway_network: Arc<GatewayNetwork>,
    pub(super) store: Arc<Store>,
    /// Held while the Engine's networks are listed.
    pub(super) listing_turn: tokio::sync::Mutex<()>,
    /// What Weft has put into the containers of named networks.
    pub(crate) sandboxes: Arc<Sandboxes>,
    /// The containers that have had rules of their own.
    pub(super) own_rules: OwnRules,
    pub(super) guard: Arc<crate::guard::Guard>,
}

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

pub(super) fn unknown_network(error: DockerError) -> String {
    format!("unable to find network info: {error}")
}

fn only_on_named_networks(option: &str) -> CallError {
    CallError::Refused(format!(
        "the option {option} needs a network of the driver weft: use one, or remove the option"
    ))
}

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
            "CreateNetwork" => self.create_network(kind, &read(body)?).await,
            "AllocateNetwork" => {
                let request: Map<String, Value> = read(body)?;
                Ok(json!({ "Options": request.get("Options") }))
            }
            "FreeNetwork" => Ok(Value::Null),
            "DeleteNetwork" => {
                let request: CreateNetwork = read(body)?;
                self.leave_network(&request.network).await;
                Ok(json!({}))
            }
            "Leave" => {
                let request: EndpointRequest = read(body)?;
                let pair = LibnetworkVeth::new(&request.endpoint).map_err(CallError::refused)?;
                let left = self.endpoints.leave_pair(&pair).await;
                left.map(|()| json!({})).map_err(CallError::refused)
            }
            "CreateEndpoint" => self.create_endpoint(kind, read(body)?).await,
            "DeleteEndpoint" => {
                let request: EndpointRequest = read(body)?;
                self.starts.take_endpoint(&request.endpoint);
                let removed = self.endpoints.delete_pair(&request.endpoint).await;
                self.sandboxes.leave(&request.endpoint).await;
                removed.map_err(CallError::refused)?;
                tracing::info!(endpoint = request.endpoint, "detached");
                Ok(json!({}))
            }
            // From version 28 on, the Engine asks after each change of a container's networks, and before its program runs.
            "EndpointOperInfo" => {
                let request: EndpointRequest = read(body)?;
                self.sandboxes.route_endpoint(&request.endpoint).await;
                Ok(json!({ "Err": "", "Value": {} }))
            }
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

    async fn create_network(&self, kind: Kind, request: &CreateNetwork) -> Answer {
        if kind == Kind::Named {
            self.check_pools(request.pools.as_deref().unwrap_or_default())?;
        }
        let mut given = Options::from_iter(request.driver_options());
        let keys = select_network_keys(given.clone()).map_err(CallError::Refused)?;
        self.endpoints
            .check_policy(&keys)
            .map_err(CallError::refused)?;
        options::multicast(&given).map_err(CallError::Refused)?;
        if self.mtu_in(&given).map_err(CallError::Refused)?.is_some() && kind != Kind::Named {
            return Err(only_on_named_networks(options::MTU));
        }
        let record = NetworkRecord {
            is_own: true,
            is_internal: request.is_internal(),
            options: given.clone(),
            rules: Some(Rules { keys, slip: None }),
            has_default_route: kind == Kind::Named,
            ..NetworkRecord::default()
        };

        // A named network takes the place of a bridge, so the Engine's defaults for bridges count.
        let bridges = match kind {
            Kind::Named => self.gateway_network.outlook().await.map_err(|error| {
                CallError::Refused(format!(
                    "cannot read Docker's defaults for bridges: {error}"
                ))
            })?,
            Kind::Mesh | Kind::Global => Bridges::default(),
        };
        given.retain(|name, _| !resembles_key(name));
        options::check(&given, &bridges).map_err(CallError::refused)?;

        self.view.note_created(&request.network, record);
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
        let driver = self.setup.options.named_driver().unwrap_or_default();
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

    async fn network_record(&self, id: &str) -> Result<Arc<NetworkRecord>, String> {
        self.view
            .network_for_driver(id)
            .await
            .map_err(unknown_network)
    }

    /// Returns what the earlier calls have learned of a joining container. After a restart, only the interface is left of that.
    async fn resume_start(&self, request: &EndpointRequest) -> Start {
        match self.starts.take_endpoint(&request.endpoint) {
            Some(start) => start,
            None => Start {
                network: request.network.clone(),
                endpoint: request.endpoint.clone(),
                address: self.endpoints.address_of_pair(&request.endpoint).await,
                ..Start::default()
            },
        }
    }

    /// Returns the network policy settings of a new endpoint: the container's own options and those of its network.
    async fn confinement(&self, request: &CreateEndpoint) -> Result<Confinement, String> {
        let mut keys = request.policy_keys()?;
        let mut network = self.network_record(&request.network).await?;
        // Releases without policy refused to create a network with rules, but did not record whether it is internal.
        if network.rules.is_none() && !keys.is_empty() {
            network = self
                .view
                .network(&request.network)
                .await
                .map_err(unknown_network)?;
        }
        keys.extend(network.policy_keys()?);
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
        let default_address = self.gateway_network.port_address();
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
        let interface_name = request.interface_name().map_err(CallError::Refused)?;
        if interface_name.is_some() && kind != Kind::Named {
            return Err(only_on_named_networks(docker::interface::NAME));
        }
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

        // The addresses of a global network are not from Weft's IPAM driver.
        let earlier = address.and_then(|cidr| self.starts.take(cidr.address()));
        self.starts.put(Start {
            network: request.network,
            endpoint: request.endpoint,
            address,
            interface_name,
            ..earlier.filter(|_| kind != Kind::Global).unwrap_or_default()
        });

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
        let network = self
            .network_record(&request.network)
            .await
            .map_err(CallError::Refused)?;
        let plugin = &self.setup.options;
        let is_multicast = options::multicast(&network.options).map_err(CallError::Refused)?
            || plugin.is_managed && plugin.multicast;
        if is_multicast {
            self.endpoints.note_multicast_route(&request.endpoint).await;
        }

        let joined = self.endpoints.join_pair(&endpoint, &request.sandbox).await;
        let (options, routing) = joined.map_err(CallError::refused)?;
        let mut start = self.resume_start(&request).await;
        let has_gateway_network = routing.gateway.is_none() && !network.is_internal;
        let takes_route = has_gateway_network && network.has_default_route;
        let routed_address = start.address.filter(|_| takes_route);
        let (entered, checked, gateways) = tokio::join!(
            self.enter_sandbox(&request),
            self.check_start(&mut start, &options, has_gateway_network),
            self.gateways_for(routed_address)
        );
        entered.and(checked).map_err(CallError::Refused)?;
        let gateways = takes_route.then_some(gateways);
        let inside = self.prepare_inside((&request, &start), &network, gateways, is_multicast);
        let inside = inside.await.map_err(CallError::Refused)?;

        let subnet = self.subnet_of(&network);
        let parts = subnet.map_or_default(|subnet| self.endpoints.networks().parts_of(subnet));
        let on_link = parts.into_iter().map(Cidr::from).chain(inside.routes);
        let routes = Vec::from_iter(on_link.map(
            |subnet| json!({ "Destination": subnet.to_string(), "RouteType": 1, "NextHop": "" }),
        ));

        // With a gateway, Docker Engine gives the container no second interface.
        Ok(json!({
            "Err": "",
            "InterfaceName": {
                "SrcName": endpoint.container_end_name(), "DstName": "", "DstPrefix": inside.prefix
            },
            "Gateway": routing.gateway.map_or_default(|address| address.to_string()),
            "GatewayIPv6": routing.ipv6_gateway.map_or_default(|address| address.to_string()),
            "StaticRoutes": (!routes.is_empty()).then_some(routes),
            "DisableGatewayService": false
        }))
    }
}
