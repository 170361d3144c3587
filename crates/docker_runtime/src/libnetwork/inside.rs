//! The driver's part in the routes, the name and the MTU of a container's interface on a named network
//! (docs/internals/networks.md#the-default-route).

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use docker::container::Endpoint;
use docker::interface::{self, DOCKER_PREFIX, FIRST_DOCKER_NAME, NAME, USUAL_MTU_BYTES};
use docker::network::options::{MTU, Options};
use docker::order::Standing;
use linux::container::inside_end;
use linux::container::libnetwork_veth::{INSIDE_PREFIX, LibnetworkVeth};
use platform::task;
use wire::Cidr;

use super::drivers::Plugin;
use super::messages::EndpointRequest;
use crate::sandboxes::Interface;
use crate::view::{NetworkRecord, Start};

/// What the Engine is told about an interface.
pub(super) struct Inside {
    /// The interface's name, to which the Engine appends a number.
    pub(super) prefix: &'static str,
    /// The routes for multicast and broadcast on its link.
    pub(super) routes: Vec<Cidr>,
}

impl Plugin {
    /// Returns the MTU in a network's options.
    pub(super) fn mtu_in(&self, options: &Options) -> Result<Option<u32>, String> {
        let has_ipv6 = self.endpoints.families().available().prefix().is_some();
        options
            .get(MTU)
            .map_or(Ok(None), |text| interface::parse_mtu(text, has_ipv6))
    }

    /// Makes this host the gateway of a joining container, and returns its addresses. If that fails, Docker's route stays.
    pub(super) async fn gateways_for(&self, address: Option<wire::Ipv4Cidr>) -> Vec<IpAddr> {
        let Some(address) = address else {
            return Vec::new();
        };
        self.endpoints.become_gateway(address).await.unwrap_or_else(|error| {
            tracing::warn!(%address, %error, "this host has no address in a container's network, so the container keeps Docker's default route");
            Vec::new()
        })
    }

    /// Decides how a joining interface is configured. `gateways` is `None` unless the default route is Weft's to give.
    pub(super) async fn prepare_inside(
        &self,
        (request, start): (&EndpointRequest, &Start),
        network: &NetworkRecord,
        gateways: Option<Vec<IpAddr>>,
        is_multicast: bool,
    ) -> Result<Inside, String> {
        if network.shared_name().is_none() {
            return Ok(Inside {
                prefix: INSIDE_PREFIX,
                routes: Vec::from_iter(is_multicast.then_some(Cidr::MULTICAST_V4)),
            });
        }

        let name = start.interface_name.clone();
        let mtu_bytes = self.mtu_in(&network.options)?;
        let is_taken = self
            .sandboxes
            .has_link(&request.sandbox, name.as_deref().unwrap_or("lo"))
            .await;
        // The Engine that creates the namespace after this call runs the program without another one.
        let is_late = is_taken.is_none();
        let limits_docker =
            !network.is_internal && mtu_bytes.is_some_and(|bytes| bytes < USUAL_MTU_BYTES);
        if is_late && name.is_some() {
            return Err(format!(
                "the option {NAME} needs Docker Engine 28 or later on a Weft network: upgrade Docker, or remove the option"
            ));
        }
        if let (Some(name), Some(true)) = (&name, is_taken) {
            return Err(format!(
                "the container already has an interface {name:?}: choose another value for {NAME} (interface_name)"
            ));
        }

        let limit = mtu_bytes.or(self.mtu_in(&self.gateway_network.stored_defaults())?);
        self.prepare_pair(start, limit, gateways.as_deref().unwrap_or_default())
            .await?;

        let order = self.order_at_start(start, network).await;
        let is_first = order
            .iter()
            .flatten()
            .next()
            .is_none_or(|first| *first == network.name);
        let needs_routes = is_first
            && gateways
                .as_ref()
                .is_some_and(|gateways| is_late || gateways.is_empty());
        let prefix = if name.as_deref() == Some(FIRST_DOCKER_NAME) {
            DOCKER_PREFIX
        } else {
            INSIDE_PREFIX
        };
        let interface = Interface {
            gateways: gateways.filter(|_| !is_late).unwrap_or_default(),
            mtu_bytes: mtu_bytes.filter(|_| limits_docker),
            name,
            has_multicast_route: is_multicast || needs_routes,
        };

        let mut routes = Vec::new();
        if self
            .sandboxes
            .equip((&request.sandbox, &request.endpoint), interface, order)
        {
            routes.push(Cidr::MULTICAST_V4);
            routes.extend(Cidr::new(Ipv4Addr::BROADCAST.into(), 32).filter(|_| needs_routes));
        }
        Ok(Inside { prefix, routes })
    }

    /// Prepares a pair for its name and its MTU, and limits the host's route to that MTU.
    async fn prepare_pair(
        &self,
        start: &Start,
        mtu_bytes: Option<u32>,
        gateways: &[IpAddr],
    ) -> Result<(), String> {
        let will_be_renamed = start.interface_name.is_some();
        if mtu_bytes.is_some() || will_be_renamed {
            let pair = LibnetworkVeth::new(&start.endpoint).map_err(|error| error.to_string())?;
            let prepare = move || inside_end::prepare(&pair, mtu_bytes, will_be_renamed);
            task::run_blocking(prepare)
                .await
                .map_err(|error| error.to_string())?;
        }
        if let Some((bytes, address)) = mtu_bytes.zip(start.address) {
            self.endpoints
                .limit_gateway_mtu(address, gateways, bytes)
                .await;
        }
        Ok(())
    }

    /// Returns the order of a joining container's networks, unless the Engine is booting.
    async fn order_at_start(&self, start: &Start, joined: &NetworkRecord) -> Option<Vec<String>> {
        let listed = start
            .container
            .as_ref()?
            .network_settings
            .as_ref()?
            .networks
            .as_ref()?;
        let mut priorities = BTreeMap::from_iter(
            listed
                .iter()
                .map(|(name, endpoint)| (name.as_str(), endpoint.priority)),
        );
        // The list lacks a network to which a running container is being connected.
        priorities.entry(&joined.name).or_default();
        Some(self.order(priorities).await)
    }

    /// Returns the order of a running container's networks.
    pub(super) async fn order_of(&self, endpoints: &[Endpoint]) -> Vec<String> {
        self.order(
            endpoints
                .iter()
                .map(|endpoint| (endpoint.network_name.as_str(), endpoint.priority))
                .collect(),
        )
        .await
    }

    /// Returns the names of the networks that have a way out, the one for the default route first.
    async fn order(&self, priorities: BTreeMap<&str, i64>) -> Vec<String> {
        let mut networks = Vec::new();
        for (reference, priority) in priorities {
            let known = self
                .view
                .find_recorded(|_, record| record.name == reference);
            let record = match known {
                Some((_, record)) => Some(record),
                None => self.view.network(reference).await.ok(),
            };
            networks.extend(
                record
                    .filter(|record| !record.is_internal)
                    .map(|record| (priority, record)),
            );
        }

        let mut standings = Vec::from_iter(networks.iter().map(|(priority, record)| Standing {
            priority: *priority,
            is_internal: false,
            is_dual_stack: record.has_ipv6,
            name: &record.name,
        }));
        standings.sort_by_key(|standing| standing.rank());
        standings
            .iter()
            .map(|standing| standing.name.to_owned())
            .collect()
    }
}
