//! The name and the MTU that a user chooses for Weft's interface in a Docker container. Docker Engine applies neither for a plugin.

use std::net::Ipv4Addr;

use super::libnetwork_veth::{INSIDE_PREFIX, LibnetworkVeth, RENAMED_GROUP};
use crate::netlink::{Link, LinkError, LinkProperty, Netlink};

/// Prepares the container's end of a pair, which Docker Engine has not moved yet. The host's end keeps its MTU, because the
/// bridge has the lowest of its ports.
pub fn prepare(
    pair: &LibnetworkVeth,
    mtu_max_bytes: Option<u32>,
    will_be_renamed: bool,
) -> Result<(), LinkError> {
    let mut netlink = Netlink::open()?;
    let link = netlink.require_link(pair.container_end_name())?;
    let mut changes = Vec::new();
    changes.extend(mtu_max_bytes.map(|bytes| LinkProperty::Mtu(bytes.min(link.mtu_bytes))));
    changes.extend(will_be_renamed.then_some(LinkProperty::Group(RENAMED_GROUP)));
    netlink.change(&link, &changes)
}

/// Renames the interface that has an address, in the namespace of the calling thread. Docker Engine knows it by its former
/// name, so that becomes an alternative name.
pub fn rename(address: Ipv4Addr, name: &str) -> Result<(), LinkError> {
    let mut netlink = Netlink::open()?;
    let mut addresses = netlink.all_addresses()?.into_iter();
    let Some((index, _)) = addresses.find(|(_, cidr)| cidr.address() == address) else {
        return Ok(());
    };
    let link = netlink.link_by_index(index)?;
    let Some(link) = link.filter(|link| link.name.starts_with(INSIDE_PREFIX)) else {
        return Ok(());
    };

    match netlink.change(&link, &[LinkProperty::Name(name)]) {
        Err(error) if error.errno() == Some(libc::EBUSY) => {
            rename_while_down(&mut netlink, &link, name)?;
        }
        renamed => renamed?,
    }
    netlink.add_alternative_name(&link, &link.name)
}

/// Kernels before 6.2 rename only a link that is down, which loses its routes and its IPv6 addresses.
fn rename_while_down(netlink: &mut Netlink, link: &Link, name: &str) -> Result<(), LinkError> {
    let addresses = netlink.addresses(link)?;
    let routes = netlink.save_routes(link.index)?;

    netlink.change(link, &[LinkProperty::Up(false)])?;
    let renamed = netlink.change(link, &[LinkProperty::Name(name)]);
    netlink.change(link, &[LinkProperty::Up(true)])?;

    for cidr in addresses {
        netlink.add_address(link, cidr)?;
    }
    netlink.restore_routes(routes)?;
    renamed
}
