//! Interfaces for networks that a Docker engine manages: made here, moved into the container and given addresses
//! by the engine (docs/protocol/docker.md D2).

use host::IfaliasTag;
use wire::Cidr;
use wire::ethernet::MacAddr;

use crate::attach::AttachError;
use crate::bridge::need_bridge;
use crate::netlink::{Link, LinkProperty, Netlink, VethConfig};
use crate::netns::{Netns, run_in};
use crate::{arp, sysctl};

/// Characters of an endpoint's id in the names of its interfaces.
const ID_CHARS: usize = 9;
const PORT_PREFIX: &str = "vethwl";
const GUEST_PREFIX: &str = "vethwg";
/// How the engine calls them in containers, with a number behind.
pub const INSIDE_PREFIX: &str = "ethwe";

/// The pair of interfaces of an endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    port: String,
    guest: String,
}

impl Endpoint {
    /// Of this id.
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

    /// What the container's end is called before the engine moves it.
    pub fn guest(&self) -> &str {
        &self.guest
    }

    /// Makes the pair, with this hardware address if one is given, and plugs the host's end into the bridge.
    pub fn create(
        &self,
        bridge: &str,
        mac: Option<MacAddr>,
        label: &IfaliasTag,
    ) -> Result<MacAddr, AttachError> {
        let mut netlink = Netlink::open()?;
        let bridge = need_bridge(&mut netlink, bridge)?;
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
    ) -> Result<MacAddr, AttachError> {
        sysctl::ignore_router_advertisements(&self.port);
        let port = netlink.need_link(&self.port)?;
        let changes = [
            LinkProperty::IfaliasTag(label),
            LinkProperty::Master(Some(bridge.index)),
            LinkProperty::Up(true),
        ];
        netlink.change(&port, &changes)?;
        netlink.set_hairpin(&port, true)?;
        let guest = netlink.need_link(&self.guest)?;
        if let Some(mac) = mac {
            netlink.change(&guest, &[LinkProperty::Mac(mac)])?;
        }
        mac.or(guest.mac).ok_or(AttachError::LinkNotFound)
    }

    /// Removes the pair, if it is there.
    pub fn remove(&self) -> Result<(), AttachError> {
        let mut netlink = Netlink::open()?;
        // One end takes the other with it.
        if let Some(port) = netlink.link(&self.port)? {
            netlink.delete_link(&port)?;
        }
        Ok(())
    }

    /// Whose it is, if it is there.
    pub fn label(&self) -> Result<Option<IfaliasTag>, AttachError> {
        let port = Netlink::open()?.link(&self.port)?;
        Ok(port.and_then(|port| port.label))
    }

    /// Says whose it is.
    pub fn set_label(&self, label: &IfaliasTag) -> Result<(), AttachError> {
        let mut netlink = Netlink::open()?;
        let port = netlink.need_link(&self.port)?;
        Ok(netlink.change(&port, &[LinkProperty::IfaliasTag(label)])?)
    }
}

/// Has a container that the engine plugged in notice soon that an address moved, and others that this one did.
pub fn introduce(netns: &Netns) -> Result<(), AttachError> {
    run_in(netns, || {
        let mut netlink = Netlink::open()?;
        for link in netlink.links()? {
            if !link.name.starts_with(INSIDE_PREFIX) {
                continue;
            }
            sysctl::shorten_arp_cache(&link.name);
            let addresses = netlink.addresses(&link)?.into_iter();
            let addresses = addresses.filter_map(Cidr::ipv4);
            arp::announce(&link, addresses.map(|cidr| cidr.address()));
        }
        Ok(())
    })?
}
