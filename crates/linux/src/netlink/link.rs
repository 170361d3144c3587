//! Reads, creates, changes and deletes links.

use std::os::fd::{AsRawFd, BorrowedFd};

use host::{IfaliasTag, Link, LinkKind};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::link::{
    BridgePortState, InfoBridge, InfoBridgePort, InfoData, InfoKind, InfoPortData, InfoVeth,
    InfoVxlan, LinkAttribute, LinkExtMask, LinkFlags, LinkInfo, LinkMessage, Prop,
};
use netlink_packet_route::nsid::{NsIdAttribute, NsIdMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use wire::Cidr;
use wire::ethernet::MacAddr;

use super::{LinkError, Netlink, check_name};

/// The configuration of a new veth pair. The peer is created in its final namespace, under its final name.
#[derive(Clone, Copy, Debug)]
pub struct VethConfig<'a> {
    /// Name of the end in this namespace.
    pub name: &'a str,
    /// Name of the other end.
    pub peer_name: &'a str,
    /// Namespace of the other end; this one if absent.
    pub peer_netns: Option<BorrowedFd<'a>>,
    /// MTU of both ends in bytes.
    pub mtu_bytes: u32,
    /// Segmentation-offload limit of both ends in bytes.
    pub gso_max_bytes: Option<u32>,
}

/// A link setting that [`Netlink::change`] applies, as `ip link set` would.
#[derive(Clone, Copy, Debug)]
pub enum LinkProperty<'a> {
    /// Sets the link administratively up or down.
    Up(bool),
    /// MTU in bytes.
    Mtu(u32),
    /// Hardware address.
    Mac(MacAddr),
    /// Makes the link a port of the bridge with this index; `None` removes it from its bridge.
    Master(Option<u32>),
    /// New name.
    Name(&'a str),
    /// Moves the link into another network namespace.
    Netns(BorrowedFd<'a>),
    /// Segmentation-offload limit in bytes.
    GsoMax(u32),
    /// The link group, which nftables can match.
    Group(u32),
    /// The ifalias tag, which names the owner of the container interface.
    IfaliasTag(&'a IfaliasTag),
}

impl Netlink {
    /// Returns all links in the namespace.
    pub fn links(&mut self) -> Result<Vec<Link>, LinkError> {
        self.dump(
            &RouteNetlinkMessage::GetLink(query()),
            "list links",
            link_of,
        )
    }

    /// Returns all links in the namespace with this id, without entering it.
    pub fn links_in(&mut self, netns_id: i32) -> Result<Vec<Link>, LinkError> {
        let mut message = query();
        message.attributes.push(LinkAttribute::IfNetNsId(netns_id));
        self.dump(
            &RouteNetlinkMessage::GetLink(message),
            "list links",
            link_of,
        )
    }

    /// Returns the link of that name, if there is one.
    pub fn link(&mut self, name: &str) -> Result<Option<Link>, LinkError> {
        check_name(name)?;
        let mut message = query();
        message
            .attributes
            .push(LinkAttribute::IfName(name.to_owned()));
        self.one_link(message, name)
    }

    /// Returns the link with that index, if there is one. The kernel reports 0 for a link that is not registered.
    pub fn link_by_index(&mut self, index: u32) -> Result<Option<Link>, LinkError> {
        // In a request, 0 means "look up by name", which fails with EINVAL.
        if index == 0 {
            return Ok(None);
        }
        let mut message = query();
        message.header.index = index;
        self.one_link(message, &format!("interface {index}"))
    }

    /// Returns the other end of a veth pair, with its addresses, without entering the namespace that it is in.
    pub fn veth_peer(&mut self, port: &Link) -> Result<Option<(Link, Vec<Cidr>)>, LinkError> {
        let (Some(index), Some(netns_id)) = (port.peer_index, port.peer_netns_id) else {
            return Ok(None);
        };

        let mut message = query();
        message.header.index = index;
        message.attributes.push(LinkAttribute::IfNetNsId(netns_id));
        let peer = self.one_link(message, &format!("the peer of {}", port.name))?;
        let Some(peer) = peer.filter(|peer| peer.is_paired_with(port)) else {
            return Ok(None);
        };
        Ok(Some((peer, self.addresses_in(netns_id, index)?)))
    }

    /// Returns the link of that name. Fails if there is none.
    pub fn require_link(&mut self, name: &str) -> Result<Link, LinkError> {
        self.link(name)?
            .ok_or_else(|| LinkError::NotFound(name.to_owned()))
    }

    fn one_link(&mut self, message: LinkMessage, name: &str) -> Result<Option<Link>, LinkError> {
        match self.get(RouteNetlinkMessage::GetLink(message), "read", name) {
            Ok(reply) => match link_of(reply) {
                Some(link) => Ok(Some(link)),
                None => Err(LinkError::Malformed(format!("read {name}"))),
            },
            Err(LinkError::NotFound(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates a bridge, down and without ports.
    pub fn create_bridge(&mut self, name: &str, mac: MacAddr) -> Result<(), LinkError> {
        check_name(name)?;
        let mut message = LinkMessage::default();
        message.attributes = vec![
            LinkAttribute::IfName(name.to_owned()),
            LinkAttribute::Address(mac.0.to_vec()),
            LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Bridge)]),
        ];
        self.act(
            RouteNetlinkMessage::NewLink(message),
            CREATE,
            "create bridge",
            name,
        )
    }

    /// Creates a VXLAN device on this UDP port, down, in external mode: each packet's metadata gives its destination.
    pub fn create_vxlan(&mut self, name: &str, udp_port: u16) -> Result<(), LinkError> {
        check_name(name)?;
        let mut message = LinkMessage::default();
        message.attributes = vec![
            LinkAttribute::IfName(name.to_owned()),
            LinkAttribute::LinkInfo(vec![
                LinkInfo::Kind(InfoKind::Vxlan),
                LinkInfo::Data(InfoData::Vxlan(vec![
                    InfoVxlan::CollectMetadata(true),
                    InfoVxlan::Port(udp_port),
                    InfoVxlan::Learning(false),
                    InfoVxlan::UdpZeroCsumRx(true),
                ])),
            ]),
        ];
        let message = RouteNetlinkMessage::NewLink(message);
        self.act(message, CREATE, "create VXLAN device", name)
    }

    /// Creates a kernel WireGuard interface, down.
    pub fn create_wireguard(&mut self, name: &str) -> Result<(), LinkError> {
        check_name(name)?;
        let mut message = LinkMessage::default();
        message.attributes = vec![
            LinkAttribute::IfName(name.to_owned()),
            LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Wireguard)]),
        ];
        let message = RouteNetlinkMessage::NewLink(message);
        self.act(message, CREATE, "create WireGuard device", name)
    }

    /// Turns IGMP and MLD snooping of a bridge on or off.
    pub fn set_multicast_snooping(&mut self, bridge: &Link, on: bool) -> Result<(), LinkError> {
        self.set_bridge(
            bridge,
            InfoBridge::MulticastSnooping(on),
            "set multicast snooping of",
        )
    }

    /// Sets a bridge's `nf_call_iptables` option, so that the IPv4 packets that it forwards pass the netfilter hooks.
    pub fn set_calls_iptables(&mut self, bridge: &Link) -> Result<(), LinkError> {
        self.set_bridge(
            bridge,
            InfoBridge::NfCallIpTables(true),
            "set nf_call_iptables of",
        )
    }

    /// Like [`set_calls_iptables`](Self::set_calls_iptables), for IPv6.
    pub fn set_calls_ip6tables(&mut self, bridge: &Link) -> Result<(), LinkError> {
        self.set_bridge(
            bridge,
            InfoBridge::NfCallIp6Tables(true),
            "set nf_call_ip6tables of",
        )
    }

    /// Clears a bridge's `nf_call_iptables` and `nf_call_ip6tables` options.
    pub fn clear_netfilter_calls(&mut self, bridge: &Link) -> Result<(), LinkError> {
        let options = [
            InfoBridge::NfCallIpTables(false),
            InfoBridge::NfCallIp6Tables(false),
        ];
        for option in options {
            self.set_bridge(bridge, option, "clear nf_call_iptables of")?;
        }
        Ok(())
    }

    fn set_bridge(
        &mut self,
        bridge: &Link,
        option: InfoBridge,
        action: &'static str,
    ) -> Result<(), LinkError> {
        let mut message = message_for(bridge.index);
        message.attributes = vec![LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::Bridge),
            LinkInfo::Data(InfoData::Bridge(vec![option])),
        ])];
        self.act(
            RouteNetlinkMessage::NewLink(message),
            0,
            action,
            &bridge.name,
        )
    }

    /// Creates a veth pair, both ends down.
    pub fn create_veth(&mut self, veth: &VethConfig<'_>) -> Result<(), LinkError> {
        check_name(veth.name)?;
        check_name(veth.peer_name)?;

        let end = |name: &str| {
            let mut attributes = vec![
                LinkAttribute::IfName(name.to_owned()),
                LinkAttribute::Mtu(veth.mtu_bytes),
            ];
            attributes.extend(veth.gso_max_bytes.map(LinkAttribute::GsoMaxSize));
            attributes
        };

        let mut peer = LinkMessage::default();
        peer.attributes = end(veth.peer_name);
        peer.attributes.extend(
            veth.peer_netns
                .map(|fd| LinkAttribute::NetNsFd(fd.as_raw_fd())),
        );

        let mut message = LinkMessage::default();
        message.attributes = end(veth.name);
        message.attributes.push(LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::Veth),
            LinkInfo::Data(InfoData::Veth(vec![InfoVeth::Peer(peer)])),
        ]));
        let message = RouteNetlinkMessage::NewLink(message);
        self.act(
            message,
            CREATE,
            "create veth pair",
            &format!("{}-{}", veth.name, veth.peer_name),
        )
    }

    /// Gives a link new properties in one request.
    pub fn change(&mut self, link: &Link, changes: &[LinkProperty<'_>]) -> Result<(), LinkError> {
        let mut message = message_for(link.index);
        for change in changes {
            message.attributes.push(match *change {
                LinkProperty::Up(up) => {
                    message.header.flags.set(LinkFlags::Up, up);
                    message.header.change_mask |= LinkFlags::Up;
                    continue;
                }
                LinkProperty::Mtu(mtu_bytes) => LinkAttribute::Mtu(mtu_bytes),
                LinkProperty::Mac(mac) => LinkAttribute::Address(mac.0.to_vec()),
                LinkProperty::Master(index) => LinkAttribute::Controller(index.unwrap_or(0)),
                LinkProperty::Name(name) => {
                    check_name(name)?;
                    LinkAttribute::IfName(name.to_owned())
                }
                LinkProperty::Netns(fd) => LinkAttribute::NetNsFd(fd.as_raw_fd()),
                LinkProperty::GsoMax(bytes) => LinkAttribute::GsoMaxSize(bytes),
                LinkProperty::Group(group) => LinkAttribute::Group(group),
                LinkProperty::IfaliasTag(label) => LinkAttribute::IfAlias(label.to_string()),
            });
        }

        let what = changes.iter().map(describe).collect::<Vec<_>>().join(", ");
        self.act(
            RouteNetlinkMessage::SetLink(message),
            0,
            &format!("set {what} of"),
            &link.name,
        )
    }

    /// Gives a link a further name by which requests can refer to it.
    pub(crate) fn add_alternative_name(
        &mut self,
        link: &Link,
        name: &str,
    ) -> Result<(), LinkError> {
        let mut message = message_for(link.index);
        let names = vec![Prop::AltIfName(name.to_owned())];
        message.attributes = vec![LinkAttribute::PropList(names)];
        let message = RouteNetlinkMessage::NewLinkProp(message);
        self.act(message, CREATE, "add the alternative name", name)
    }

    /// Sets hairpin mode, which lets frames leave by the bridge port that they arrived on.
    ///
    /// It uses an `AF_BRIDGE` request, because an ordinary link change makes the kernel walk all of the host's IPv6
    /// routes.
    pub fn set_hairpin(&mut self, port: &Link, on: bool) -> Result<(), LinkError> {
        let options = vec![InfoBridgePort::HairpinMode(on)];
        self.set_port(port, options, "set hairpin mode of")
    }

    /// Keeps the bridge from flooding frames to a port.
    pub(crate) fn stop_flooding(&mut self, port: &Link) -> Result<(), LinkError> {
        let options = vec![
            InfoBridgePort::UnicastFlood(false),
            InfoBridgePort::MulticastFlood(false),
            InfoBridgePort::BroadcastFlood(false),
        ];
        self.set_port(port, options, "turn off flooding to")
    }

    fn set_port(
        &mut self,
        port: &Link,
        options: Vec<InfoBridgePort>,
        what: &str,
    ) -> Result<(), LinkError> {
        let mut message = message_for(port.index);
        message.header.interface_family = AddressFamily::Bridge;
        message.attributes = vec![LinkAttribute::ProtoInfoBridge(options)];
        self.act(RouteNetlinkMessage::SetLink(message), 0, what, &port.name)
    }

    /// Returns the nsid by which this namespace refers to another, if it has one. The kernel assigns one when a link's
    /// peer is in that namespace.
    pub fn netns_id(&mut self, netns: BorrowedFd<'_>) -> Result<Option<i32>, LinkError> {
        let fd = u32::try_from(netns.as_raw_fd()).expect("open descriptors are not negative");
        let mut message = NsIdMessage::default();
        message.attributes.push(NsIdAttribute::Fd(fd));
        let message = RouteNetlinkMessage::GetNsId(message);
        let RouteNetlinkMessage::NewNsId(reply) = self.get(message, "read namespace number", "")?
        else {
            return Err(LinkError::Malformed("read namespace number".to_owned()));
        };

        let id = reply.attributes.iter().find_map(|attribute| {
            if let NsIdAttribute::Id(id) = attribute {
                Some(*id)
            } else {
                None
            }
        });
        Ok(id.filter(|&id| id >= 0))
    }

    /// Like [`netns_id`](Self::netns_id), but assigns an nsid if there is none. It lasts as long as that namespace.
    pub(crate) fn assign_netns_id(&mut self, netns: BorrowedFd<'_>) -> Result<i32, LinkError> {
        const ANY: i32 = -1;
        let fd = u32::try_from(netns.as_raw_fd()).expect("open descriptors are not negative");
        let mut message = NsIdMessage::default();
        message.attributes = vec![NsIdAttribute::Fd(fd), NsIdAttribute::Id(ANY)];
        let what = "assign namespace number";
        match self.act(RouteNetlinkMessage::NewNsId(message), 0, what, "") {
            Err(error) if error.errno() != Some(libc::EEXIST) => Err(error),
            Ok(()) | Err(_) => self
                .netns_id(netns)?
                .ok_or_else(|| LinkError::Malformed(what.to_owned())),
        }
    }

    /// Returns whether a namespace with this nsid exists.
    pub fn has_netns(&mut self, id: i32) -> Result<bool, LinkError> {
        let mut message = NsIdMessage::default();
        message.attributes.push(NsIdAttribute::Id(id));
        let message = RouteNetlinkMessage::GetNsId(message);
        match self.get(message, "look for namespace", "") {
            Ok(_) => Ok(true),
            Err(error) if error.errno() == Some(libc::ENOENT) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Deletes a link; `false` if it was gone already.
    pub fn delete_link(&mut self, link: &Link) -> Result<bool, LinkError> {
        let message = RouteNetlinkMessage::DelLink(message_for(link.index));
        match self.act(message, 0, "delete", &link.name) {
            Ok(()) => Ok(true),
            Err(LinkError::NotFound(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Deletes the link of that name; `false` if there is none.
    pub fn delete_link_named(&mut self, name: &str) -> Result<bool, LinkError> {
        match self.link(name)? {
            Some(link) => self.delete_link(&link),
            None => Ok(false),
        }
    }
}

fn describe(change: &LinkProperty<'_>) -> String {
    match change {
        LinkProperty::Up(true) => "up".to_owned(),
        LinkProperty::Up(false) => "down".to_owned(),
        LinkProperty::Mtu(mtu_bytes) => format!("mtu {mtu_bytes}"),
        LinkProperty::Mac(mac) => format!("address {mac}"),
        LinkProperty::Master(_) => "bridge".to_owned(),
        LinkProperty::Name(name) => format!("name {name}"),
        LinkProperty::Netns(_) => "namespace".to_owned(),
        LinkProperty::GsoMax(bytes) => format!("gso_max_size {bytes}"),
        LinkProperty::Group(group) => format!("group {group}"),
        LinkProperty::IfaliasTag(_) => "alias".to_owned(),
    }
}

pub(super) fn query() -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.interface_family = AddressFamily::Unspec;
    message
        .attributes
        .push(LinkAttribute::ExtMask(LinkExtMask::SkipStats));
    message
}

fn message_for(index: u32) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = index;
    message
}

pub(super) fn link_of(message: RouteNetlinkMessage) -> Option<Link> {
    let RouteNetlinkMessage::NewLink(message) = message else {
        return None;
    };
    let mut link = Link {
        index: message.header.index,
        name: String::new(),
        label: None,
        kind: LinkKind::Device,
        mac: None,
        mtu_bytes: 0,
        max_mtu_bytes: 0,
        up: message.header.flags.contains(LinkFlags::Up),
        master: None,
        group: 0,
        hairpin: None,
        forwarding: None,
        peer_index: None,
        peer_netns_id: None,
        gso_max_bytes: None,
        multicast_snooping: None,
        calls_iptables: None,
        calls_ip6tables: None,
    };
    for attribute in message.attributes {
        // The list of attributes grows with the kernel; these are the ones Weft reads.
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "an open set, read selectively"
        )]
        match attribute {
            LinkAttribute::IfName(name) => link.name = name,
            LinkAttribute::IfAlias(alias) => link.label = IfaliasTag::parse(&alias),
            LinkAttribute::Address(bytes) => link.mac = bytes.try_into().ok().map(MacAddr),
            LinkAttribute::Mtu(mtu_bytes) => link.mtu_bytes = mtu_bytes,
            LinkAttribute::MaxMtu(mtu_bytes) => link.max_mtu_bytes = mtu_bytes,
            LinkAttribute::Controller(index) => {
                link.master = Some(index).filter(|&index| index != 0)
            }
            LinkAttribute::Link(index) => link.peer_index = Some(index).filter(|&index| index != 0),
            LinkAttribute::Group(group) => link.group = group,
            LinkAttribute::LinkNetNsId(id) => link.peer_netns_id = Some(id),
            LinkAttribute::GsoMaxSize(bytes) => link.gso_max_bytes = Some(bytes),
            LinkAttribute::LinkInfo(parts) => {
                for part in &parts {
                    read_part(&mut link, part);
                }
            }
            _ => {}
        }
    }
    (!link.name.is_empty()).then_some(link)
}

fn read_part(link: &mut Link, part: &LinkInfo) {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "an open set, read selectively"
    )]
    match part {
        LinkInfo::Kind(kind) => link.kind = kind_of(kind),
        LinkInfo::Data(InfoData::Bridge(parts)) => {
            for part in parts {
                if let InfoBridge::MulticastSnooping(on) = part {
                    link.multicast_snooping = Some(*on);
                } else if let InfoBridge::NfCallIpTables(on) = part {
                    link.calls_iptables = Some(*on);
                } else if let InfoBridge::NfCallIp6Tables(on) = part {
                    link.calls_ip6tables = Some(*on);
                }
            }
        }
        LinkInfo::PortData(InfoPortData::BridgePort(parts)) => {
            for part in parts {
                if let InfoBridgePort::HairpinMode(on) = part {
                    link.hairpin = Some(*on);
                } else if let InfoBridgePort::State(state) = part {
                    link.forwarding = Some(*state == BridgePortState::Forwarding);
                }
            }
        }
        _ => {}
    }
}

fn kind_of(kind: &InfoKind) -> LinkKind {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "an open set, read selectively"
    )]
    match kind {
        InfoKind::Bridge => LinkKind::Bridge,
        InfoKind::Veth => LinkKind::Veth,
        InfoKind::Tun => LinkKind::Tun,
        InfoKind::Vxlan => LinkKind::Vxlan,
        InfoKind::Wireguard => LinkKind::Wireguard,
        other => LinkKind::Other(other.to_string()),
    }
}

const CREATE: u16 = NLM_F_CREATE | NLM_F_EXCL;
