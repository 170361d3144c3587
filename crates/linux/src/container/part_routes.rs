//! The routes by which a member of a named network reaches the network's other subnets (docs/internals/networks.md).

use std::collections::BTreeSet;

use wire::Cidr;

use super::attach::AttachError;
use super::attachments::Attachment;
use crate::netlink::{Netlink, StaticRoute};
use crate::netns::run_in;

/// Docker Engine may be about to add the same route without a metric, and would fail if that existed.
const METRIC: u32 = 1;

/// Gives a container's interface routes to the `wanted` subnets on its link, in place of those to the `former` ones.
pub fn replace(
    attachment: &Attachment,
    former: &BTreeSet<Cidr>,
    wanted: &BTreeSet<Cidr>,
) -> Result<(), AttachError> {
    let mut netlink = run_in(&attachment.netns, Netlink::open)??;
    let link = netlink.require_link(&attachment.interface)?;
    let mut missing = wanted.clone();
    for route in netlink.routes()? {
        if route.out_index == Some(link.index)
            && route.gateway.is_none()
            && !wanted.contains(&route.destination)
            && former.contains(&route.destination)
        {
            netlink.delete_route(&link, route.destination)?;
        } else if route.out_index == Some(link.index) {
            missing.remove(&route.destination);
        }
    }

    let routes = Vec::from_iter(missing.into_iter().map(|subnet| StaticRoute {
        metric: Some(METRIC),
        ..StaticRoute::new(subnet, None)
    }));
    Ok(netlink.add_static_routes(&link, &attachment.addresses, &routes)?)
}
