//! ADD: the request to the daemon, and the result for the runtime.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use api::v1::endpoint::{AddRequest, Endpoint, HOST_GATEWAY, Id, Pod, Route};
use serde_json::{Map, Value};
use wire::Cidr;

use super::config::{self, Arguments, Interface, Ipam, invalid};
use super::input::{Input, check_id, key, required};
use super::nomad::Allocation;
use super::result::CniResult;
use super::{Assignment, Code, Environment, Error, Role, Version, keys};

/// The fewest hexadecimal digits by which a container id counts as generated, and so is no name.
const GENERATED_ID_CHARS_MIN: usize = 12;

/// The parameters of ADD.
#[derive(Debug)]
pub struct Add {
    /// The endpoint.
    pub id: Id,
    /// The path of the container's network namespace.
    pub netns: String,
    /// The keys that have no effect, for the runtime's log.
    pub warnings: Vec<String>,
    role: Role,
    version: Version,
    ipam: Ipam,
    interface: Interface,
    pod: Option<Pod>,
    name: Option<String>,
    names: Vec<String>,
    policy: BTreeMap<String, String>,
    dns: Map<String, Value>,
    previous: Map<String, Value>,
}

impl Add {
    pub(super) fn new(
        given: Input,
        environment: Environment<'_>,
        is_delegated: bool,
    ) -> Result<Self, Error> {
        let id = given.id(environment)?;
        check_id(&id)?;
        let netns = required(environment, "CNI_NETNS")?;
        let arguments = Arguments::parse(environment)?;
        let input = &given.json;

        arguments.refuse_misspelt()?;
        let mut warnings = Vec::new();
        for ignored in keys::in_plugin(given.role, input) {
            if ignored.changes_result {
                return Err(Error::new(Code::UnsupportedField, ignored.message));
            }
            warnings.push(ignored.message);
        }

        let mut add = Self {
            warnings,
            role: given.role,
            version: given.version,
            ipam: if is_delegated {
                Ipam::default()
            } else {
                Ipam::parse(&given, &arguments)?
            },
            interface: Interface::default(),
            pod: arguments.pod(),
            name: None,
            names: config::names(&given, &arguments)?,
            policy: config::policy(&given, &arguments)?,
            dns: Map::new(),
            previous: Map::new(),
            id,
            netns,
        };

        // The IPAM plugin gets the configuration of its caller, and only the section `ipam` is meant for it.
        if add.role == Role::Network {
            add.interface = Interface::parse(input, &arguments)?;
            add.dns = key(input, "dns")?;

            // The previous result is passed on as raw JSON, but must be well-formed.
            key::<CniResult>(input, "prevResult")?;
            add.previous = key(input, "prevResult")?;

            if let Some(allocation) = Allocation::of(&arguments, &add.id.container) {
                add.names.push(allocation.dns_name);
                add.name = Some(allocation.name);
            } else if add.names.is_empty() && add.pod.is_none() && !is_generated(&add.id.container)
            {
                add.names.push(add.id.container.clone());
            }
        }
        Ok(add)
    }

    /// Returns whether [`request`](Self::request) needs the daemon's default subnet.
    pub fn needs_default_subnet(&self) -> bool {
        let Ipam {
            addresses,
            gateway,
            has_implicit_gateway,
            ..
        } = &self.ipam;
        addresses.needs_default_subnet()
            || *has_implicit_gateway && gateway.is_none() && addresses.subnets.is_empty()
    }

    /// Returns the request to the daemon. `delegated` is the result of another IPAM plugin.
    pub fn request(
        &self,
        delegated: Option<&Assignment>,
        default_subnet: Option<Cidr>,
    ) -> Result<AddRequest, Error> {
        let (addresses, mut gateway, mut routes) = match delegated {
            Some(assigned) => (
                assigned.addresses.clone(),
                assigned.gateway.clone(),
                assigned.routes.clone(),
            ),
            None => (
                self.ipam
                    .addresses
                    .requested(default_subnet)
                    .map_err(invalid)?,
                self.gateway(default_subnet)
                    .map(|gateway| gateway.to_string()),
                self.ipam.routes.clone(),
            ),
        };

        // As in Weave Net, routes that are configured replace the default route.
        if self.role == Role::Ipam {
            routes.clear();
        } else if routes.is_empty() {
            gateway.get_or_insert_with(|| HOST_GATEWAY.to_owned());
            routes.push(Route {
                destination: "0.0.0.0/0".to_owned(),
                ..Route::default()
            });
        } else if routes.iter().any(|route| {
            route.destination == "0.0.0.0/0" && route.gateway.is_none() && route.scope.is_none()
        }) {
            gateway.get_or_insert_with(|| HOST_GATEWAY.to_owned());
        }

        Ok(AddRequest {
            id: self.id.clone(),
            netns: Some(self.netns.clone()),
            addresses_only: self.role == Role::Ipam,
            pod: self.pod.clone(),
            name: self.name.clone(),
            addresses,
            mac: self.interface.mac.clone(),
            names: self.names.clone(),
            gateway,
            routes,
            mtu_bytes: self.interface.mtu_bytes,
            hairpin: self.interface.hairpin,
            bridge: self.interface.bridge.clone(),
            policy: self.policy.clone(),
            ..AddRequest::default()
        })
    }

    /// Returns the result for the daemon's response to a request.
    pub fn result(
        &self,
        request: &AddRequest,
        delegated: Option<&Assignment>,
        added: &Endpoint,
    ) -> Value {
        let own_dns = added.dns.as_ref().map(|dns| {
            Map::from_iter([
                ("nameservers".to_owned(), vec![dns.server.clone()].into()),
                ("search".to_owned(), vec![dns.domain.clone()].into()),
            ])
        });
        let candidates = [
            Some(&self.dns),
            delegated.map(|assigned| &assigned.dns),
            own_dns.as_ref(),
        ];
        let dns = candidates.into_iter().flatten().find(|dns| !dns.is_empty());

        let (gateway, routes) = match self.role {
            Role::Network => (&added.gateway, &added.routes),
            Role::Ipam => (&request.gateway, &self.ipam.routes),
        };
        let assignment = Assignment {
            addresses: added.addresses.clone(),
            gateway: gateway.clone(),
            ipv6_gateway: added.ipv6_gateway.clone(),
            routes: routes.clone(),
            dns: dns.cloned().unwrap_or_default(),
        };

        if self.version < Version::V0_3_0 {
            return assignment.to_legacy_result(self.version);
        }
        let interface = added
            .interface
            .as_ref()
            .map(|interface| (interface, self.netns.as_str()));
        assignment.to_result(self.version, &self.previous, interface)
    }

    /// Returns the configured gateway, or else the subnet's first address if the calling plugin gives that to the host.
    fn gateway(&self, default_subnet: Option<Cidr>) -> Option<Ipv4Addr> {
        let first_address = || {
            let addresses = &self.ipam.addresses;
            let fixed = addresses
                .fixed
                .first()
                .and_then(|(ip, prefix)| Cidr::new(*ip, (*prefix)?))
                .filter(|cidr| !cidr.is_ipv6());
            let subnet = fixed
                .or_else(|| addresses.subnets.first().copied())
                .or(default_subnet)?;
            let network = subnet.network().ipv4()?.address().to_bits();
            network.checked_add(1).map(Ipv4Addr::from_bits)
        };
        self.ipam
            .gateway
            .or_else(|| first_address().filter(|_| self.ipam.has_implicit_gateway))
    }
}

/// Returns whether a container id is a hash or a UUID. Those of `ctr` are names, such as `default-web`.
fn is_generated(id: &str) -> bool {
    id.len() >= GENERATED_ID_CHARS_MIN
        && id
            .bytes()
            .all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
}
