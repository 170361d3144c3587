//! Chooses how to send a frame, from its DF bit and the tunnel's MTU: whole, fragmented, or not at all
//! (docs/protocol/sleeve.md 8).

use wire::ethernet::{ETHERNET_HEADER_BYTES as ETHERNET_BYTES, EthernetView};

use crate::frame::counters::DropReason;

/// No IPv6 sender goes below this size, so a tunnel with a smaller MTU has to split such packets itself.
const IPV6_MTU_MIN_BYTES: usize = wire::IPV6_MTU_MIN_BYTES as usize;

/// What the IP layer of a frame says about fragmentation (VLAN-tagged frames count as non-IP).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IpClass {
    /// IPv4 with the DF bit.
    DontFragment,
    /// IPv4 without the DF bit.
    MayFragment,
    /// Unicast IPv6, which its sender should fragment.
    Ipv6,
    /// IPv6 multicast, whose sender is never told of a smaller MTU.
    Ipv6Multicast,
    /// Any other frame.
    NonIp,
}

impl IpClass {
    /// Classifies a frame. A truncated or malformed IPv4 header counts as non-IP. DF is ignored for multicast and
    /// broadcast: no ICMP error could be sent, and one tunnel with a small MTU would keep the frame from all receivers.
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
                Some(_) => Self::Ipv6Multicast,
                None => Self::NonIp,
            },
        }
    }

    /// Returns the MTU that an ICMP error reports for a tunnel with this one.
    pub(crate) fn reported_mtu(self, mtu_bytes: usize) -> usize {
        if self == Self::Ipv6 {
            mtu_bytes.max(IPV6_MTU_MIN_BYTES)
        } else {
            mtu_bytes
        }
    }
}

/// How one frame is sent through a tunnel (docs/protocol/sleeve.md 8).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendMode {
    /// In a datagram with the don't-fragment (DF) bit set.
    Df,
    /// In a datagram the network may fragment.
    NonDf,
    /// Split into IP fragments by Weft, each sent in a DF datagram.
    Fragment,
    /// Dropped, and ICMP "fragmentation needed" or "packet too big" goes back.
    AnswerTooBig,
    /// Dropped for this reason, without an ICMP error.
    Drop(DropReason),
}

/// The size limits of a tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TunnelLimits {
    /// Largest overlay IP packet, in bytes (frame length minus 14).
    pub mtu_bytes: usize,
    /// Whether datagrams that the network fragments were seen to arrive.
    pub may_be_fragmented: bool,
}

/// Chooses how to send a frame of `frame_bytes` through a tunnel. `is_copy` says that the frame is being flooded.
pub fn choose_send_mode(
    class: IpClass,
    frame_bytes: usize,
    limits: TunnelLimits,
    is_copy: bool,
) -> SendMode {
    let fits = frame_bytes <= limits.mtu_bytes.saturating_add(ETHERNET_BYTES);
    match class {
        IpClass::DontFragment if fits => SendMode::Df,
        IpClass::DontFragment if is_copy => SendMode::Drop(DropReason::TooBigBroadcast),
        IpClass::DontFragment => SendMode::AnswerTooBig,
        // IPv6 never relies on underlay fragments. A firewall that begins to drop those goes unnoticed for minutes.
        IpClass::Ipv6 if fits => SendMode::Df,
        IpClass::Ipv6Multicast if fits => SendMode::NonDf,
        IpClass::Ipv6 if !is_copy && frame_bytes > ETHERNET_BYTES + IPV6_MTU_MIN_BYTES => {
            SendMode::AnswerTooBig
        }
        IpClass::Ipv6 | IpClass::Ipv6Multicast => SendMode::Fragment,
        IpClass::NonIp => SendMode::NonDf,
        IpClass::MayFragment if limits.may_be_fragmented => SendMode::NonDf,
        IpClass::MayFragment if fits => SendMode::Df,
        IpClass::MayFragment => SendMode::Fragment,
    }
}
