//! Builds the control messages (`cmsg(3)`) of outgoing datagrams: the source address and the UDP GSO segment size.

use std::mem::{size_of, zeroed};
use std::net::{IpAddr, SocketAddr};

use libc::{c_int, c_uint};

/// The socket option that sets the segment size of UDP GSO.
pub(crate) const UDP_SEGMENT: c_int = 103;
/// The size of a control message buffer, in bytes: room for a source address, a traffic class, a hop limit and a GSO
/// segment size.
pub(crate) const CONTROL_BYTES: usize = 112;

/// A buffer for control messages, aligned as the kernel requires.
#[repr(C, align(8))]
#[derive(Clone, Copy)]
pub(crate) struct CmsgBuffer(pub(crate) [u8; CONTROL_BYTES]);

/// The remote address of a UDP exchange, and the local address that it uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UdpPeer {
    /// The remote address and port.
    pub address: SocketAddr,
    /// The local address, where the socket is bound to all addresses. With `None` the kernel chooses the source.
    pub local: Option<IpAddr>,
}

impl From<SocketAddr> for UdpPeer {
    fn from(address: SocketAddr) -> Self {
        let local = None;
        Self { address, local }
    }
}

/// Writes the control messages for a source address and a GSO segment size. Returns their length.
pub(crate) fn write_control(
    local: Option<IpAddr>,
    segment_bytes: Option<u16>,
    control: &mut CmsgBuffer,
) -> usize {
    let mut end = 0;
    match local {
        Some(IpAddr::V4(address)) => {
            let info = libc::in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: libc::in_addr {
                    s_addr: u32::from_ne_bytes(address.octets()),
                },
                ipi_addr: libc::in_addr { s_addr: 0 },
            };
            end = put_cmsg(control, end, libc::IPPROTO_IP, libc::IP_PKTINFO, info);
        }
        Some(IpAddr::V6(address)) => {
            let info = libc::in6_pktinfo {
                ipi6_addr: libc::in6_addr {
                    s6_addr: address.octets(),
                },
                ipi6_ifindex: 0,
            };
            end = put_cmsg(control, end, libc::IPPROTO_IPV6, libc::IPV6_PKTINFO, info);
        }
        None => {}
    }
    match segment_bytes {
        Some(size) => put_cmsg(control, end, libc::SOL_UDP, UDP_SEGMENT, size),
        None => end,
    }
}

/// Writes a control message at offset `start`, and returns the offset after it.
pub(crate) fn put_cmsg<T: Copy>(
    control: &mut CmsgBuffer,
    start: usize,
    level: c_int,
    kind: c_int,
    value: T,
) -> usize {
    // SAFETY: these only compute lengths.
    let (length, space) = unsafe {
        let bytes = size_of::<T>() as c_uint;
        (libc::CMSG_LEN(bytes), libc::CMSG_SPACE(bytes) as usize)
    };
    let slot = &mut control.0[start..start + space];

    // SAFETY: all-zero is a valid header.
    let mut header: libc::cmsghdr = unsafe { zeroed() };
    header.cmsg_len = length as _;
    header.cmsg_level = level;
    header.cmsg_type = kind;

    // SAFETY: the slot has room for header, padding and value.
    unsafe {
        slot.as_mut_ptr()
            .cast::<libc::cmsghdr>()
            .write_unaligned(header);
        let data = slot.as_mut_ptr().add(length as usize - size_of::<T>());
        data.cast::<T>().write_unaligned(value);
    }
    start + space
}
