//! Probes: real packets that pass the same firewall hooks as those of containers, but reach no container.
//!
//! One kind enters the bridge by a TAP port in hairpin mode, addressed to its own sender, so that the bridge forwards
//! it back to that port alone. The other kind is addressed to the DNS server and is looped back on one of Docker's
//! bridges.

use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{Domain, SockFilter, Socket};
use wire::Cidr;

use super::packet::{SOURCE_PORT, is_same, packet};
use super::traffic::{DnsPath, RequiredTraffic, Transport, Version};
use crate::datapath::tap::{Layer, Tap};
use crate::netlink::Netlink;
use crate::network::bridge;
use crate::system::sysctl;

/// The name of the TAP.
const PORT: &str = "weft-probe";
/// The source and destination of its frames: a locally administered address that never leaves the host.
const MAC: [u8; 6] = *b"\x02wprob";
/// The destination port of those frames: the discard service.
const DISCARD: u16 = 9;
/// The length of the TAP's virtio header.
const VIRTIO_BYTES: usize = 10;
/// The kernel normally delivers a probe before the call that sends it returns.
const TIMEOUT: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 10_000_000,
};
/// The number of other packets after which a probe is inconclusive.
const READS_MAX: usize = 1024;
/// The number of blocked DNS paths after which the others are not probed.
const DNS_FAILURES_MAX: usize = 3;

/// The probes that were lost on one path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) path: Path,
    pub(super) lost: Vec<Transport>,
}

/// Where a probe goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Path {
    /// Across Weft's bridge.
    Across(Version),
    /// To the DNS server.
    Dns(DnsPath),
}

/// Sends probes. It keeps its TAP on the bridge between runs, because the kernel logs every port that joins or leaves
/// a bridge.
#[derive(Debug, Default)]
pub(super) struct Prober {
    port: Option<Tap>,
}

impl Prober {
    /// Returns the probes that were sent and lost. One that cannot be sent proves nothing.
    pub(super) fn run(&mut self, traffic: &RequiredTraffic) -> Vec<Failure> {
        let log_skipped =
            |error: &io::Error| tracing::debug!(%error, "cannot send a firewall probe");
        let failure = |path, probe: &dyn Fn(Transport) -> io::Result<bool>| {
            let is_lost = |transport: &Transport| {
                matches!(probe(*transport).inspect_err(log_skipped), Ok(false))
            };
            let lost = Vec::from_iter(Transport::ALL.into_iter().filter(is_lost));
            (!lost.is_empty()).then_some(Failure { path, lost })
        };

        let mut failures = Vec::new();
        if let Ok(port) = self.plug(&traffic.bridge).inspect_err(log_skipped) {
            for version in [Version::V4, Version::V6] {
                let (first, last) = first_and_last_address(version, traffic.subnet(version));
                // On an exposed host, rules against broadcasts match the last address.
                let probe = |transport| {
                    Ok(crosses(port, transport, (first, last))?
                        || crosses(port, transport, (first, first))?)
                };
                failures.extend(failure(Path::Across(version), &probe));
            }
        }

        let paths = traffic.dns.iter().filter(|path| path.server.is_ipv4());
        let blocked = paths.filter_map(|path| {
            failure(Path::Dns(path.clone()), &|transport| {
                reaches_server(path, transport)
            })
        });
        failures.extend(blocked.take(DNS_FAILURES_MAX));
        failures
    }

    /// Creates the TAP and adds it to the bridge, if necessary. Fails unless the port is forwarding.
    fn plug(&mut self, bridge: &str) -> io::Result<&Tap> {
        let kept = self
            .port
            .take()
            .filter(|tap| tap.name().as_deref() == Some(PORT));
        let tap = kept
            .map_or_else(|| Tap::create(PORT, Layer::Frames), Ok)
            .map_err(io::Error::other)?;
        let tap = self.port.insert(tap);

        let configure = || -> Result<bool, bridge::BridgeError> {
            let mut netlink = Netlink::open()?;
            let link = netlink.require_link(PORT)?;
            if !link.up || link.hairpin != Some(true) {
                sysctl::disable_ipv6_link_local(PORT);
                // Older kernels give a bridge the lowest GSO limit of its ports.
                bridge::add_port(bridge, PORT, bridge::KERNEL_GSO_MAX_BYTES)?;
                netlink.stop_flooding(&link)?;
                netlink.set_hairpin(&link, true)?;
            }
            Ok(netlink.require_link(PORT)?.forwarding == Some(true))
        };
        if configure().map_err(io::Error::other)? {
            Ok(tap)
        } else {
            Err(io::ErrorKind::NetworkDown.into())
        }
    }
}

/// Returns the first and last address of a subnet: rules for the subnet match them, and those for a container do not.
fn first_and_last_address(version: Version, subnet: Option<Cidr>) -> (IpAddr, IpAddr) {
    let fallback: (IpAddr, u8) = match version {
        Version::V4 => (Ipv4Addr::new(10, 32, 0, 0).into(), 12),
        Version::V6 => (Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0).into(), 64),
    };
    let (first, bits) = subnet.map_or(fallback, |subnet| (subnet.address(), subnet.prefix_len()));
    let last = match first {
        IpAddr::V4(first) => {
            Ipv4Addr::from_bits(first.to_bits() | u32::MAX.unbounded_shr(bits.into())).into()
        }
        IpAddr::V6(first) => {
            Ipv6Addr::from_bits(first.to_bits() | u128::MAX.unbounded_shr(bits.into())).into()
        }
    };
    (first, last)
}

/// Sends a test packet into the bridge through the TAP, and returns whether the bridge forwarded it back.
fn crosses(port: &Tap, transport: Transport, (from, to): (IpAddr, IpAddr)) -> io::Result<bool> {
    let ethertype: &[u8] = if from.is_ipv4() {
        &[0x08, 0x00]
    } else {
        &[0x86, 0xdd]
    };
    let head = [&[0; VIRTIO_BYTES][..], &MAC, &MAC, ethertype].concat();
    let packet = packet(transport, from, (to, DISCARD).into(), 64);
    port.write(&[IoSlice::new(&head), IoSlice::new(&packet)])?;
    arrives(port.as_fd(), head.len(), &packet)
}

/// Returns whether a test packet for the DNS server passes the input firewall. The kernel routes a raw packet by the
/// address that it is sent to, whatever its header says. For a multicast address it loops a copy back as input of the
/// chosen interface, and with a TTL of 0 it transmits nothing. A raw socket gets that copy only after the input hook
/// has accepted it, and neither TCP nor the DNS server responds.
pub(super) fn reaches_server(path: &DnsPath, transport: Transport) -> io::Result<bool> {
    let socket = Socket::new(
        Domain::IPV4,
        libc::SOCK_RAW.into(),
        Some((transport as i32).into()),
    )?;
    // Accept only the probe's pair of ports, which follows the IPv4 header of 20 bytes.
    let ports = u32::from(SOURCE_PORT) << 16 | u32::from(path.server.port());
    socket.attach_filter(&[
        SockFilter::new((libc::BPF_LD | libc::BPF_ABS) as u16, 0, 0, 20),
        SockFilter::new((libc::BPF_JMP | libc::BPF_JEQ) as u16, 0, 1, ports),
        SockFilter::new(libc::BPF_RET as u16, 0, 0, u32::MAX),
        SockFilter::new(libc::BPF_RET as u16, 0, 0, 0),
    ])?;
    socket.set_header_included_v4(true)?;
    socket.set_nonblocking(true)?;
    socket.bind_device_by_index_v4(path.index.try_into().ok())?;

    let packet = packet(transport, path.subnet.address(), path.server, 0);
    socket.send_to(&packet, &SocketAddr::from(([224, 0, 0, 1], 0)).into())?;
    arrives(socket.as_fd(), 0, &packet)
}

/// Returns whether a packet can be read, behind `offset` bytes of other headers.
fn arrives(from: BorrowedFd<'_>, offset: usize, packet: &[u8]) -> io::Result<bool> {
    for _ in 0..READS_MAX {
        if poll(&mut [PollFd::new(&from, PollFlags::IN)], Some(&TIMEOUT))? == 0 {
            return Ok(false);
        }
        let mut received = [0; 128];
        rustix::io::read(from, &mut received)?;
        if is_same(packet, &received[offset..]) {
            return Ok(true);
        }
    }
    Err(io::Error::other("too many other packets"))
}
