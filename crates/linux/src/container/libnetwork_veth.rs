//! Veth pairs for libnetwork endpoints. Weft creates them; Docker Engine moves one end into the container and assigns
//! its addresses (docs/protocol/docker.md D2).

use host::IfaliasTag;
use wire::ethernet::MacAddr;
use wire::{Cidr, IpFamilies};

use crate::container::attach::AttachError;
use crate::netlink::{Link, LinkProperty, Netlink, VethConfig};
use crate::netns::{Netns, run_in};
use crate::network::arp;
use crate::network::bridge::require_bridge;
use crate::system::sysctl;

/// The number of characters of an endpoint's id that its interface names contain.
const ID_CHARS: usize = 9;
const PORT_PREFIX: &str = "vethwl";
const GUEST_PREFIX: &str = "vethwg";
/// The name prefix of the interfaces inside containers. Docker Engine appends a number.
pub const INSIDE_PREFIX: &str = "ethwe";

/// The link group that identifies an interface inside a container whose name has no such prefix.
pub(super) const RENAMED_GROUP: u32 = u32::from_be_bytes(*b"weft");

/// Returns whether a container's interface is one of Weft's.
pub(super) fn is_inside_end(link: &Link) -> bool {
    link.name.starts_with(INSIDE_PREFIX) || link.group == RENAMED_GROUP
}

/// The veth pair of an endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LibnetworkVeth {
    port: String,
    guest: String,
}

impl LibnetworkVeth {
    /// Derives the interface names from an endpoint id.
    pub fn new(id: &str) -> Result<Self, AttachError> {
        let short: String = id.chars().take(ID_CHARS).collect();
        if short.is_empty() || !short.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Err(AttachError::Id(id.to_owned()));
        }
        Ok(Self {
            port: format!("{PORT_PREFIX}{short}"),
            guest: format!("{GUEST_PREFIX}{short}"),
        })
    }

    /// Lists the veth pairs that are not in use by a container. Each is given as the start of its endpoint id, and its
    /// ifalias tag if it has one.
    pub fn unused() -> Result<Vec<(String, Option<IfaliasTag>)>, AttachError> {
        let links = Netlink::open()?.links()?.into_iter();
        let unused = links.filter(|link| link.peer_netns_id.is_none());
        Ok(unused
            .filter_map(|link| Some((link.name.strip_prefix(PORT_PREFIX)?.to_owned(), link.label)))
            .collect())
    }

    /// Counts the pairs whose other end is in a container.
    pub fn count_in_use() -> Result<usize, AttachError> {
        let links = Netlink::open()?.links()?.into_iter();
        Ok(links
            .filter(|link| link.name.starts_with(PORT_PREFIX) && link.peer_netns_id.is_some())
            .count())
    }

    /// Returns the name of the host's end.
    pub fn port_name(&self) -> &str {
        &self.port
    }

    /// Returns the name of the container's end before Docker Engine moves it.
    pub fn container_end_name(&self) -> &str {
        &self.guest
    }

    /// Creates the pair, with the given MAC address if any, and attaches the host end to the bridge. Returns the host
    /// end, and the MAC address of the other.
    pub fn create(
        &self,
        bridge: &str,
        mac: Option<MacAddr>,
        label: &IfaliasTag,
    ) -> Result<(Link, MacAddr), AttachError> {
        let mut netlink = Netlink::open()?;
        let bridge = require_bridge(&mut netlink, bridge)?;
        let veth = VethConfig {
            name: &self.port,
            peer_name: &self.guest,
            peer_netns: None,
            mtu_bytes: bridge.mtu_bytes,
            gso_max_bytes: bridge.gso_max_bytes,
        };

        let created = netlink.create_veth(&veth);
        created.map_err(|source| AttachError::Create {
            host: self.port.clone(),
            guest: self.guest.clone(),
            source,
        })?;

        let plugged = self.plug(&mut netlink, &bridge, mac, label);
        if plugged.is_err() {
            self.remove()?;
        }
        plugged
    }

    fn plug(
        &self,
        netlink: &mut Netlink,
        bridge: &Link,
        mac: Option<MacAddr>,
        label: &IfaliasTag,
    ) -> Result<(Link, MacAddr), AttachError> {
        sysctl::ignore_router_advertisements(&self.port);
        let port = netlink.require_link(&self.port)?;
        let changes = [
            LinkProperty::IfaliasTag(label),
            LinkProperty::Master(Some(bridge.index)),
            LinkProperty::Up(true),
        ];
        netlink.change(&port, &changes)?;
        netlink.set_hairpin(&port, true)?;

        let guest = netlink.require_link(&self.guest)?;
        if let Some(mac) = mac {
            netlink.change(&guest, &[LinkProperty::Mac(mac)])?;
        }
        Ok((port, mac.or(guest.mac).ok_or(AttachError::LinkNotFound)?))
    }

    /// Removes the pair if it exists.
    pub fn remove(&self) -> Result<(), AttachError> {
        let mut netlink = Netlink::open()?;
        // Deleting one end deletes both.
        if let Some(port) = netlink.link(&self.port)? {
            netlink.delete_link(&port)?;
        }
        Ok(())
    }

    /// Returns whether the pair exists.
    pub fn exists(&self) -> Result<bool, AttachError> {
        Ok(Netlink::open()?.link(&self.port)?.is_some())
    }

    /// Returns the host end's ifalias tag, which names its owner, if the pair exists and has one.
    pub fn tag(&self) -> Result<Option<IfaliasTag>, AttachError> {
        let port = Netlink::open()?.link(&self.port)?;
        Ok(port.and_then(|port| port.label))
    }

    /// Sets the host end's ifalias tag, which names its owner.
    pub fn set_tag(&self, label: &IfaliasTag) -> Result<(), AttachError> {
        let mut netlink = Netlink::open()?;
        let port = netlink.require_link(&self.port)?;
        Ok(netlink.change(&port, &[LinkProperty::IfaliasTag(label)])?)
    }
}

/// Turns IPv6 off on the interfaces that Docker Engine attached to a container, which removes their IPv6 addresses.
pub fn disable_ipv6(netns: &Netns) -> Result<(), AttachError> {
    run_in(netns, || {
        for link in Netlink::open()?.links()? {
            if is_inside_end(&link) {
                sysctl::disable_ipv6(&link.name);
            }
        }
        Ok(())
    })?
}

/// Shortens the ARP cache timeout of a container that Docker Engine attached and sends gratuitous ARP, so that it and
/// its neighbours quickly notice moved addresses.
pub fn announce_addresses(netns: &Netns, families: IpFamilies) -> Result<(), AttachError> {
    run_in(netns, || {
        let mut netlink = Netlink::open()?;
        for link in netlink.links()? {
            if !is_inside_end(&link) {
                continue;
            }
            sysctl::shorten_arp_cache(&link.name);
            let mut addresses = netlink.addresses(&link)?;
            addresses.retain(|cidr| families.allocation_of(cidr.address()).is_some());
            if addresses.iter().any(Cidr::is_ipv6) {
                sysctl::shorten_neighbour_cache(&link.name);
            }
            arp::announce(&link, addresses.iter().map(Cidr::address));
        }
        Ok(())
    })?
}
