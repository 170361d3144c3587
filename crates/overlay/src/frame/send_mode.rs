//! How one copy of a frame travels, by what it says about fragmentation and what fits the tunnel
//! (docs/protocol/sleeve.md 8).

use wire::ethernet::{ETHERNET_HEADER_BYTES as ETHERNET_BYTES, EthernetView};

use crate::frame::counters::DropReason;

/// Every IPv6 path has to carry packets of this size (RFC 8200 5), so nobody sends smaller ones when told to.
const IPV6_MTU_MIN_BYTES: usize = 1280;

/// What the IP layer of a frame says about fragmentation (VLAN-tagged frames count as non-IP).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IpClass {
    /// IPv4 with the DF bit.
    DontFragment,
    /// IPv4 without it.
    MayFragment,
    /// IPv6 to one receiver: only its sender may cut it.
    Ipv6,
    /// Anything else.
    NonIp,
}

impl IpClass {
    /// Class of a frame. An IPv4 header that is cut short or malformed counts as non-IP. To a group DF means nothing:
    /// nobody could be told to send less, and one small tunnel would keep all from hearing it.
    pub fn of(frame: &[u8]) -> Self {
        let is_group = frame.first().is_some_and(|byte| byte & 1 == 1);
        let Some(frame) = EthernetView::new(frame) else {
            return Self::NonIp;
        };
        match frame.ipv4() {
            Some(ip) if ip.dont_fragment() && !is_group => Self::DontFragment,
            Some(_) => Self::MayFragment,
            None => match frame.ipv6() {
                Some(ip) if !is_group && !ip.destination().is_multicast() => Self::Ipv6,
                _ => Self::NonIp,
            },
        }
    }
}

/// How one copy of a frame travels (docs/protocol/sleeve.md 8).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendMode {
    /// In a DF datagram.
    Df,
    /// In a datagram the network may fragment.
    NonDf,
    /// As IP fragments of our own making, each in a DF datagram.
    Fragment,
    /// Dropped, and ICMP "fragmentation needed" or "packet too big" goes back.
    AnswerTooBig,
    /// Dropped.
    Drop(DropReason),
}

/// What fits a tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Largest overlay IP packet, bytes (frame length minus 14).
    pub mtu_bytes: usize,
    /// Whether datagrams that the network fragments were seen to arrive.
    pub may_be_fragmented: bool,
    /// Whether routers on the way cut what our kernel has left too long, as those of IPv4 do.
    pub routers_fragment: bool,
}

/// Chooses the path of a frame of `frame_bytes` through a tunnel.
pub fn choose_send_mode(
    class: IpClass,
    frame_bytes: usize,
    limits: Limits,
    is_copy: bool,
) -> SendMode {
    let fits = frame_bytes <= limits.mtu_bytes.saturating_add(ETHERNET_BYTES);
    match class {
        IpClass::DontFragment if fits => SendMode::Df,
        IpClass::DontFragment if is_copy => SendMode::Drop(DropReason::TooBigBroadcast),
        IpClass::DontFragment => SendMode::AnswerTooBig,
        // Cut by the underlay where that is seen to work, as the original does.
        IpClass::Ipv6 if limits.may_be_fragmented => SendMode::NonDf,
        IpClass::Ipv6 if fits => SendMode::Df,
        IpClass::Ipv6 if limits.mtu_bytes >= IPV6_MTU_MIN_BYTES && !is_copy => {
            SendMode::AnswerTooBig
        }
        // It would be lost on the way, and nobody would see why.
        IpClass::Ipv6 if !limits.routers_fragment && !is_copy => SendMode::AnswerTooBig,
        IpClass::Ipv6 | IpClass::NonIp => SendMode::NonDf,
        IpClass::MayFragment if limits.may_be_fragmented => SendMode::NonDf,
        IpClass::MayFragment if fits => SendMode::Df,
        IpClass::MayFragment => SendMode::Fragment,
    }
}
