//! What the original has in the kernel (docs/protocol/fastdp.md 3.1 and 4, docs/protocol/cli-api.md 9), for a host that changes hands: found,
//! cleared away around its containers, and put back. Each function may be called again after any interruption.

use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixDatagram;

use wire::Cidr;
use wire::ethernet::MacAddr;

use crate::attachments::find_attachments;
use crate::bridge::BridgeError;
use crate::iptables::{self, IptablesError};
use crate::netlink::{Link, LinkError, LinkKind, LinkProperty, Netlink, openvswitch, xfrm};
use crate::netns::run_in;
use crate::nft::{self, NftError};

/// What its datapath is called, unless it is told.
pub const DEFAULT_DATAPATH: &str = "datapath";
/// The port of the bridge by which its router is reached, one end of a pair.
const PORT: &str = "vethwe-bridge";

/// Where its containers are plugged in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Switch {
    /// What it is called.
    pub name: String,
    /// The name of its peer.
    pub mac: MacAddr,
    /// Largest IP packet, bytes.
    pub mtu_bytes: u32,
    /// Its datapath of Open vSwitch, if it has one: behind a bridge, or else called like the switch, which it is itself.
    pub datapath: Option<String>,
    /// The host's ends of its containers' interfaces.
    pub ports: Vec<String>,
    /// The host's own addresses on it.
    pub exposed: Vec<Cidr>,
}

/// What the kernel refused.
#[derive(Debug, thiserror::Error)]
pub enum WeaveError {
    /// A link.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The bridge.
    #[error(transparent)]
    Bridge(#[from] BridgeError),
    /// The interface of a container, by its port.
    #[error("checksum offload behind {0}: {1}")]
    Offload(String, io::Error),
    /// A datapath.
    #[error("datapath {0} of Open vSwitch: {1}")]
    Datapath(String, io::Error),
    /// Associations or policies.
    #[error("IPsec of Weave Net: {0}")]
    Ipsec(io::Error),
    /// Its rules, or ours in foreign tables.
    #[error(transparent)]
    Iptables(#[from] IptablesError),
    /// Our own table.
    #[error(transparent)]
    Nft(#[from] NftError),
}

impl Switch {
    /// The one of this name, whose datapath would be called so.
    pub fn find(name: &str, datapath: &str) -> Result<Option<Self>, LinkError> {
        let mut netlink = Netlink::open()?;
        let links = netlink.links()?;
        let Some((own, mac)) = links
            .iter()
            .find(|link| link.name == name)
            .and_then(|link| Some((link, link.mac?)))
        else {
            return Ok(None);
        };
        let is_its =
            |link: &&Link| is_datapath(link) && [name, datapath].contains(&link.name.as_str());
        let is_port = |link: &&Link| {
            link.master == Some(own.index) && link.kind == LinkKind::Veth && link.name != PORT
        };
        let mut exposed = netlink.addresses(own)?;
        exposed.retain(|cidr| cidr.address().is_ipv4());
        Ok(Some(Self {
            name: name.to_owned(),
            mac,
            mtu_bytes: own.mtu_bytes,
            datapath: links.iter().find(is_its).map(|link| link.name.clone()),
            ports: links
                .iter()
                .filter(is_port)
                .map(|link| link.name.clone())
                .collect(),
            exposed,
        }))
    }

    /// Whether there is no bridge.
    pub fn is_datapath(&self) -> bool {
        self.datapath.as_ref() == Some(&self.name)
    }

    /// Has the tunnels of its datapath carry frames, or none. A router that is stopped takes IPsec along, and leaves them its
    /// flows: they would send in clear.
    pub fn set_tunnels_up(&self, is_up: bool) -> Result<(), LinkError> {
        let mut netlink = Netlink::open()?;
        let links = netlink.links()?;
        let datapath = links
            .iter()
            .find(|link| is_datapath(link) && Some(&link.name) == self.datapath.as_ref());
        let is_tunnel = |link: &&Link| {
            link.kind == LinkKind::Vxlan && datapath.is_some_and(|of| link.master == Some(of.index))
        };
        links
            .iter()
            .filter(is_tunnel)
            .try_for_each(|link| netlink.change(link, &[LinkProperty::Up(is_up)]))
    }

    /// Leaves a bridge with the containers on it, and nothing that forwards: no datapath, no port for the router.
    pub fn clear(&self) -> Result<(), WeaveError> {
        let mut netlink = Netlink::open()?;
        for link in netlink.links()? {
            let is_its = is_datapath(&link) && Some(&link.name) == self.datapath.as_ref();
            if is_its || link.name == PORT && link.kind == LinkKind::Veth {
                remove_link(&mut netlink, &link)?;
            }
        }
        if self.is_datapath() {
            if netlink.link(&self.name)?.is_none() {
                netlink.create_bridge(&self.name, self.mac)?;
            }
            let bridge = self.dress(&mut netlink)?;
            for port in self.free_ports(&mut netlink)? {
                netlink.change(&port, &[LinkProperty::Master(Some(bridge.index))])?;
            }
        }
        Ok(())
    }

    /// Has a bridge be of the kind that the original expects to find; the rest that sets up by itself.
    pub fn restore(&self) -> Result<(), WeaveError> {
        match &self.datapath {
            None => self.end_offload(),
            Some(name) if Netlink::open()?.link(name)?.is_some() => Ok(()),
            Some(name) => {
                openvswitch::create(name).map_err(|error| WeaveError::Datapath(name.clone(), error))
            }
        }
    }

    /// Without a datapath it captures frames, and sends them on as they are: containers have to make whole ones, with checksums.
    fn end_offload(&self) -> Result<(), WeaveError> {
        for container in find_attachments(&self.name)? {
            // One that cannot be entered has ended.
            let ended = run_in(&container.netns, || {
                end_checksum_offload(&container.interface)
            });
            ended
                .unwrap_or(Ok(()))
                .map_err(|error| WeaveError::Offload(container.port.name, error))?;
        }
        Ok(())
    }

    /// Gives the interface of its name all that it had.
    fn dress(&self, netlink: &mut Netlink) -> Result<Link, LinkError> {
        let link = netlink.need_link(&self.name)?;
        for change in [
            LinkProperty::Mac(self.mac),
            LinkProperty::Mtu(self.mtu_bytes),
            LinkProperty::Up(true),
        ] {
            netlink.change(&link, &[change])?;
        }
        for cidr in &self.exposed {
            netlink.add_address(&link, *cidr)?;
        }
        Ok(link)
    }

    fn free_ports(&self, netlink: &mut Netlink) -> Result<Vec<Link>, LinkError> {
        let mut links = netlink.links()?;
        links.retain(|link| link.master.is_none() && self.ports.contains(&link.name));
        Ok(links)
    }
}

/// Whether this kernel has Open vSwitch.
pub fn can_have_datapaths() -> bool {
    openvswitch::is_known()
}

/// Removes its security associations, policies and firewall rules, but those that let containers ask for names. Nothing may forward for it any more.
pub fn remove_protections(bridge: &str) -> Result<(), WeaveError> {
    match xfrm::of_original() {
        Ok(objects) => objects
            .iter()
            .try_for_each(xfrm::Object::remove)
            .map_err(WeaveError::Ipsec)?,
        Err(error) if error.raw_os_error() == Some(libc::EPROTONOSUPPORT) => {}
        Err(error) => return Err(WeaveError::Ipsec(error)),
    }
    Ok(iptables::remove_original(bridge, &["53"])?)
}

/// Removes our firewall rules, so that only its own count.
pub fn remove_our_rules() -> Result<(), WeaveError> {
    match nft::remove() {
        Ok(()) | Err(NftError::Missing) => Ok(iptables::remove_forwarding()?),
        Err(error) => Err(error.into()),
    }
}

/// Removes a link, also one that is a datapath: those go by a family of their own.
pub(crate) fn remove_link(netlink: &mut Netlink, link: &Link) -> Result<(), WeaveError> {
    if is_datapath(link) {
        return openvswitch::delete(link.index)
            .map_err(|error| WeaveError::Datapath(link.name.clone(), error));
    }
    Ok(netlink.delete_link(link).map(drop)?)
}

fn is_datapath(link: &Link) -> bool {
    matches!(&link.kind, LinkKind::Other(kind) if kind == "openvswitch")
}

/// `ethtool -K INTERFACE tx off`, which ends segmentation offload too.
fn end_checksum_offload(interface: &str) -> io::Result<()> {
    const ETHTOOL_STXCSUM: u32 = 0x17;
    /// `struct ifreq`, with a `struct ethtool_value`.
    #[repr(C)]
    struct Request<'v> {
        name: [u8; libc::IFNAMSIZ],
        value: &'v mut [u32; 2],
        rest: [u8; 20],
    }
    let mut request = Request {
        name: [0; libc::IFNAMSIZ],
        value: &mut [ETHTOOL_STXCSUM, 0],
        rest: [0; 20],
    };
    request
        .name
        .iter_mut()
        .zip(interface.bytes())
        .for_each(|(place, byte)| *place = byte);
    let socket = UnixDatagram::unbound()?;
    // SAFETY: the request is at least as long as `struct ifreq`, has its layout, and outlives the call with what it points to.
    match unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCETHTOOL as _, &raw mut request) } {
        0.. => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
