//! Keeps the default route of a sandbox on the first of its networks (docs/internals/networks.md#the-default-route).
//!
//! Routes are written only when Docker has changed the container's networks, because its programs may change them too.

use std::net::IpAddr;
use std::sync::Arc;

use linux::container::default_route::{self, Exit, Plan};
use linux::container::inside_end;
use linux::netlink::Netlink;
use linux::netns::run_in;
use platform::task;
use serde::{Deserialize, Serialize};

use super::installed::port_ranges;
use super::{Sandboxes, Wanted, report};

/// What an endpoint's interface gets after Docker has configured it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Interface {
    /// The host's addresses in its network, if it can have the default route.
    pub(crate) gateways: Vec<IpAddr>,
    /// The network's own MTU.
    pub(crate) mtu_bytes: Option<u32>,
    pub(crate) name: Option<String>,
    /// Whether Docker gives it the route for multicast, which only one interface can have.
    pub(crate) has_multicast_route: bool,
}

impl Sandboxes {
    /// Returns whether a sandbox's namespace has an interface of this name, or `None` if the namespace does not exist yet.
    pub(crate) async fn has_link(self: &Arc<Self>, path: &str, name: &str) -> Option<bool> {
        let (this, path, name) = (Arc::clone(self), path.to_owned(), name.to_owned());
        task::run_blocking(move || {
            let found = run_in(&this.open(&path)?, || Netlink::open()?.link(&name));
            Some(matches!(found, Ok(Ok(Some(_)))))
        })
        .await
    }

    /// Records what a joining endpoint's interface is to get, and the `order` of the container's networks if that is known.
    /// Returns whether it gets the route for multicast.
    pub(crate) fn equip(
        &self,
        (path, endpoint): (&str, &str),
        mut interface: Interface,
        order: Option<Vec<String>>,
    ) -> bool {
        let mut all = self.all.lock();
        let Some(Wanted {
            members,
            network_order,
            ..
        }) = all.get_mut(path).map(|sandbox| &mut sandbox.wanted)
        else {
            return interface.has_multicast_route;
        };
        interface.has_multicast_route &= !members
            .iter()
            .any(|member| member.interface.has_multicast_route);
        let has_multicast_route = interface.has_multicast_route;

        if let Some(member) = members
            .iter_mut()
            .find(|member| member.endpoint == endpoint)
        {
            member.interface = interface;
        }
        if let Some(order) = order {
            *network_order = order;
        }
        self.changed.notify_one();
        has_multicast_route
    }

    /// Writes the routes of the sandbox that has an endpoint, after Docker has written its own.
    pub(crate) async fn route_endpoint(self: &Arc<Self>, endpoint: &str) {
        if let Some(path) = self.path_of(endpoint) {
            let this = Arc::clone(self);
            task::run_blocking(move || this.route(&path)).await;
        }
    }

    /// Corrects the routes if the container's networks have another order than the driver could know.
    pub(crate) async fn reorder(self: &Arc<Self>, path: &str, order: Vec<String>) {
        let is_settled = self.all.lock().get_mut(path).is_none_or(|sandbox| {
            let wanted = &mut sandbox.wanted;
            let former = plan(wanted);
            wanted.network_order = order;
            let plan = plan(wanted);
            plan == former && (wanted.is_routed || !is_needed(&plan))
        });
        if !is_settled {
            let (this, path) = (Arc::clone(self), path.to_owned());
            task::run_blocking(move || this.route(&path)).await;
        }
    }

    /// Gives a sandbox its routes, and its interfaces their names. Blocks.
    pub(super) fn route(&self, path: &str) {
        let installed = self
            .all
            .lock()
            .get(path)
            .map(|sandbox| Arc::clone(&sandbox.installed));
        let Some(installed) = installed else {
            return;
        };
        let installed = installed.lock();
        let current = self
            .all
            .lock()
            .get(path)
            .map(|sandbox| (sandbox.wanted.clone(), sandbox.pid));
        let Some((wanted, pid)) = current else {
            return;
        };
        let Some(netns) = self.open(path).or_else(|| installed.reopen(pid)) else {
            return;
        };

        let plan = plan(&wanted);
        let write = || -> anyhow::Result<()> {
            if is_needed(&plan) {
                default_route::apply(&plan)?;
            } else if wanted.is_routed {
                default_route::remove()?;
            }
            for member in &wanted.members {
                if let Some(name) = &member.interface.name {
                    inside_end::rename(member.address, name)?;
                }
            }
            Ok(())
        };
        let written = netns.ensure_not_host().and_then(|()| run_in(&netns, write));
        report(
            written
                .unwrap_or_else(|error| Err(error.into()))
                .map_err(|error| {
                    error.context("cannot set a container's routes or the name of its interface")
                }),
        );

        if let Some(sandbox) = self.all.lock().get_mut(path) {
            sandbox.wanted.is_routed = is_needed(&plan);
        }
        self.changed.notify_one();
    }
}

const fn is_needed(plan: &Plan) -> bool {
    !plan.exits.is_empty() || plan.mtu_bytes.is_some()
}

fn plan(wanted: &Wanted) -> Plan {
    let order = &wanted.network_order;
    let place = |network: &str| {
        order
            .iter()
            .position(|name| name == network)
            .unwrap_or(order.len())
    };
    let mut members = Vec::from_iter(&wanted.members);
    members.sort_by_key(|member| (place(&member.network), &member.network));
    let first = members.first().filter(|member| place(&member.network) == 0);
    let mtu_bytes = first.and_then(|member| member.interface.mtu_bytes);

    members.retain(|member| !member.interface.gateways.is_empty());
    let exits = members
        .iter()
        .enumerate()
        .map(|(earlier_exits, member)| Exit {
            address: member.address,
            gateways: member.interface.gateways.clone(),
            precedes_docker: place(&member.network) <= earlier_exits,
        });
    Plan {
        exits: exits.collect(),
        mtu_bytes,
        ports: port_ranges(wanted),
    }
}
