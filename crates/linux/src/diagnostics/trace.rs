//! The diagnostic probes of `weft explain` and `weft doctor --peer` (ARP, ICMP echo, TCP and UDP), and packet sockets
//! that record which interfaces they reach (`packet(7)`).
//!
//! A 16-bit token marks the probes of one run: it is the identifier of the ICMP echoes, and the first of four source
//! ports. Sockets belong to the network namespace of the thread that opens them.

mod ipv6;

use std::io::{self, ErrorKind, Read as _};
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use wire::embedded_ipv4;
use wire::ethernet::{MacAddr, checksum, ethertype, protocol};

use crate::network::arp::packet_socket_address;

/// Recovers a run's token from a probe's source port, which is the token plus 0 to 3.
pub const TOKEN_MASK: u16 = !3;
/// The most packets that are read from a socket at once.
const READS_MAX: usize = 256;
/// How much of a packet is recorded: the largest offset, and the headers.
const HEAD_BYTES: usize = 255 + ipv6::HEAD_BYTES;
/// The ICMP type "destination unreachable", and its codes for a closed port or a firewall's refusal.
const UNREACHABLE: u8 = 3;
const REFUSALS: [u8; 5] = [2, 3, 9, 10, 13];
/// The size of a small echo without its IP header.
const SMALL_BYTES: usize = 16;
/// A packet of more bytes than this is a large echo, or its first fragment.
const SMALL_BYTES_MAX: u16 = 128;

/// The ICMP types of an echo.
const ECHO_REQUEST: u8 = 8;
const ECHO_REPLY: u8 = 0;
/// The ARP operation of a request.
const ARP_REQUEST: u16 = 1;
/// The sizes of the IP headers, without options or extension headers.
const IPV4_HEADER_BYTES: u32 = 20;
const IPV6_HEADER_BYTES: u32 = 40;

// Offsets in an Ethernet frame. Those of the ports and the echo identifier assume an IPv4 header without options.
const ETHERTYPE_AT: u32 = 12;
const ARP_OPERATION_AT: u32 = 20;
const ARP_SENDER_AT: u32 = 28;
const ARP_TARGET_AT: u32 = 38;
const TOTAL_LENGTH_AT: u32 = 16;
const PROTOCOL_AT: u32 = 23;
const SOURCE_AT: u32 = 26;
const DESTINATION_AT: u32 = 30;
const SOURCE_PORT_AT: u32 = 34;
const DESTINATION_PORT_AT: u32 = 36;
const ECHO_ID_AT: u32 = 38;

/// The type of a diagnostic probe packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeType {
    /// An ARP request or reply, or their IPv6 counterparts.
    Arp,
    /// A small ICMP echo request or reply.
    Echo,
    /// An ICMP echo request or reply that fills the MTU.
    LargeEcho,
    /// A TCP or UDP packet that tests whether a port is reachable.
    Port,
}

/// A diagnostic probe, or a reply to one, that was captured on an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordedProbe {
    /// The index of the interface.
    pub interface: u32,
    /// The type of the packet.
    pub probe: ProbeType,
    /// Its source address.
    pub from: IpAddr,
    /// Its destination MAC address.
    pub to_mac: MacAddr,
}

/// Captures the diagnostic probes between two addresses on all interfaces, in both directions. No interface becomes
/// promiscuous.
#[derive(Debug)]
pub struct Recorder {
    socket: Socket,
    ends: [IpAddr; 2],
    token: u16,
    offset: usize,
}

impl Recorder {
    /// Starts to capture ARP and the probes marked with `token` between the addresses `ends`. The Ethernet header is
    /// expected after `offset` bytes. The kernel filters out all other traffic.
    pub fn open(ends: [IpAddr; 2], token: u16, offset: u8) -> io::Result<Self> {
        let socket = Socket::new(libc::AF_PACKET.into(), Type::RAW, None)?;
        let filter = if ends[0].is_ipv6() {
            ipv6::filter
        } else {
            filter
        };
        socket.attach_filter(&filter(ends.map(embedded_ipv4), token, offset.into()))?;
        socket.set_nonblocking(true)?;
        socket.bind(&packet_socket_address(0, libc::ETH_P_ALL)?)?;
        Ok(Self {
            socket,
            ends,
            token,
            offset: offset.into(),
        })
    }

    /// Returns the probes and replies that were captured since the last call.
    pub fn collect(&self) -> Vec<RecordedProbe> {
        let next = || {
            let mut frame = [0_u8; HEAD_BYTES];
            // SAFETY: both types have the same layout, and the kernel writes only initialised bytes.
            let buffer = unsafe { &mut *(&raw mut frame).cast::<[MaybeUninit<u8>; HEAD_BYTES]>() };
            let (_, from) = self.socket.recv_from(buffer).ok()?;
            // SAFETY: the storage is large enough and aligned for any address, and that of a packet socket is a `sockaddr_ll`.
            let interface = unsafe { (*from.as_ptr().cast::<libc::sockaddr_ll>()).sll_ifindex };

            let frame = &frame[self.offset..];
            let found = if self.ends[0].is_ipv6() {
                ipv6::classify(frame.first_chunk()?, self.ends, self.token)
            } else {
                classify(
                    frame.first_chunk()?,
                    embedded_ipv4(self.ends[0]),
                    self.token,
                )
            };

            let interface = interface.cast_unsigned();
            let to_mac = MacAddr(*frame.first_chunk()?);
            let found = found.filter(|(_, from)| self.ends.contains(from));
            Some(found.map(|(probe, from)| RecordedProbe {
                interface,
                probe,
                from,
                to_mac,
            }))
        };

        std::iter::from_fn(next).take(READS_MAX).flatten().collect()
    }
}

/// Returns the type and the source address of a probe from `source`, or of a reply.
fn classify(frame: &[u8; 42], source: Ipv4Addr, token: u16) -> Option<(ProbeType, IpAddr)> {
    let byte_at = |at: u32| frame[at as usize];
    let u16_at = |at: u32| u16::from_be_bytes([byte_at(at), byte_at(at + 1)]);
    let ip_at = |at: u32| {
        Ipv4Addr::new(
            byte_at(at),
            byte_at(at + 1),
            byte_at(at + 2),
            byte_at(at + 3),
        )
    };
    let has_token = |port_at: u32| u16_at(port_at) & TOKEN_MASK == token;

    let (probe, from) = match (u16_at(ETHERTYPE_AT), byte_at(PROTOCOL_AT)) {
        (ethertype::ARP, _) => {
            let is_request = u16_at(ARP_OPERATION_AT) == ARP_REQUEST;
            let sender = ip_at(ARP_SENDER_AT);
            // Only the source's requests and the destination's replies count, not the destination's own request.
            if is_request != (sender == source) {
                return None;
            }
            (ProbeType::Arp, sender)
        }
        (_, protocol::ICMP) if u16_at(ECHO_ID_AT) != token => return None,
        (_, protocol::ICMP) if u16_at(TOTAL_LENGTH_AT) > SMALL_BYTES_MAX => {
            (ProbeType::LargeEcho, ip_at(SOURCE_AT))
        }
        (_, protocol::ICMP) => (ProbeType::Echo, ip_at(SOURCE_AT)),
        _ if has_token(SOURCE_PORT_AT) || has_token(DESTINATION_PORT_AT) => {
            (ProbeType::Port, ip_at(SOURCE_AT))
        }
        _ => return None,
    };
    Some((probe, from.into()))
}

fn load(size: u32, at: u32) -> SockFilter {
    SockFilter::new((libc::BPF_LD | libc::BPF_ABS | size) as u16, 0, 0, at)
}

/// Skips `if_equal` instructions if the accumulator has this value, and `if_not` instructions otherwise.
fn jump(value: u32, if_equal: u8, if_not: u8) -> SockFilter {
    SockFilter::new(
        (libc::BPF_JMP | libc::BPF_JEQ) as u16,
        if_equal,
        if_not,
        value,
    )
}

/// Ends a filter and keeps this many bytes of the packet. Zero drops the packet.
fn keep(bytes: u32) -> SockFilter {
    SockFilter::new(libc::BPF_RET as u16, 0, 0, bytes)
}

/// Classic BPF: ARP between the two addresses, and IPv4 between them with the token as a port or an echo identifier.
fn filter(ends: [Ipv4Addr; 2], token: u16, offset: u32) -> Vec<SockFilter> {
    let load = |size, at| load(size, offset + at);
    // Comparing the sum of the addresses matches both directions with one test.
    let sum = ends[0].to_bits().wrapping_add(ends[1].to_bits());
    let add = |first, second| {
        [
            load(libc::BPF_W, first),
            SockFilter::new((libc::BPF_MISC | libc::BPF_TAX) as u16, 0, 0, 0),
            load(libc::BPF_W, second),
            SockFilter::new(
                (libc::BPF_ALU | libc::BPF_ADD | libc::BPF_X) as u16,
                0,
                0,
                0,
            ),
        ]
    };
    let mask = || {
        SockFilter::new(
            (libc::BPF_ALU | libc::BPF_AND) as u16,
            0,
            0,
            TOKEN_MASK.into(),
        )
    };

    let mut program = vec![
        load(libc::BPF_H, ETHERTYPE_AT),
        jump(ethertype::ARP.into(), 0, 5),
    ];
    program.extend(add(ARP_SENDER_AT, ARP_TARGET_AT));
    program.extend([jump(sum, 16, 15), jump(ethertype::IPV4.into(), 0, 14)]);
    program.extend(add(SOURCE_AT, DESTINATION_AT));
    program.push(jump(sum, 0, 9));
    for (at, skip_to_accept) in [
        (SOURCE_PORT_AT, 7),
        (DESTINATION_PORT_AT, 4),
        (ECHO_ID_AT, 1),
    ] {
        program.extend([
            load(libc::BPF_H, at),
            mask(),
            jump(token.into(), skip_to_accept, 0),
        ]);
    }
    program.extend([keep(0), keep(HEAD_BYTES as u32)]);
    program
}

/// The replies that have reached the sockets of a [`Prober`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Replies {
    /// Whether any ICMP echo request was answered.
    pub echo: bool,
    /// Whether the ICMP echo request that fills the MTU was answered.
    pub large_echo: bool,
    /// Whether the probed TCP or UDP port is open; `None` if nothing came back.
    pub is_port_open: Option<bool>,
}

/// Sends diagnostic probes through ordinary sockets, so that they take the routes and pass the firewall rules that a
/// program's packets would.
#[derive(Debug)]
pub struct Prober {
    ends: [IpAddr; 2],
    token: u16,
    echoes: Socket,
    ports: Vec<Socket>,
    replies: Replies,
}

impl Prober {
    /// Prepares to send probes marked with `token` from the first address of `ends` to the second.
    pub fn open(ends: [IpAddr; 2], token: u16) -> io::Result<Self> {
        // Only an IPv4 socket gets the IP header.
        let (domain, protocol, header, unreachable) = match ends[0] {
            IpAddr::V4(_) => (
                Domain::IPV4,
                Protocol::ICMPV4,
                IPV4_HEADER_BYTES,
                UNREACHABLE,
            ),
            IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6, 0, ipv6::UNREACHABLE),
        };
        let echoes = Socket::new(domain, Type::RAW.nonblocking(), Some(protocol))?;

        // Accept "destination unreachable", and the messages whose echo identifier is the token.
        let unreachable = [load(libc::BPF_B, header), jump(unreachable.into(), 2, 0)];
        let echo = [
            load(libc::BPF_H, header + 4),
            jump(token.into(), 0, 1),
            keep(64),
            keep(0),
        ];
        echoes.attach_filter(&Vec::from_iter(unreachable.into_iter().chain(echo)))?;
        echoes.bind(&SocketAddr::from((ends[0], 0)).into())?;

        Ok(Self {
            ends,
            token,
            echoes,
            ports: Vec::new(),
            replies: Replies::default(),
        })
    }

    /// Sends two ICMP echo requests: one that fills this MTU, and then a small one. The large one goes first in case
    /// echoes are rate-limited. Send errors are ignored; such a probe is just never captured.
    pub fn send_echoes(&self, mtu_bytes: usize) {
        let (header_bytes, request) = if self.ends[0].is_ipv6() {
            (IPV6_HEADER_BYTES as usize, ipv6::ECHO_REQUEST)
        } else {
            (IPV4_HEADER_BYTES as usize, ECHO_REQUEST)
        };

        for bytes in [mtu_bytes.clamp(576, 65_000) - header_bytes, SMALL_BYTES] {
            let mut echo = vec![0; bytes];
            echo[0] = request;
            echo[4..6].copy_from_slice(&self.token.to_be_bytes());
            // The kernel replaces the checksum for IPv6.
            let check = checksum(&echo);
            echo[2..4].copy_from_slice(&check.to_be_bytes());
            let _ = self
                .echoes
                .send_to(&echo, &SocketAddr::from((self.ends[1], 0)).into());
        }
    }

    /// Probes a destination port: opens a TCP connection or sends an empty UDP datagram, from the next of the token's
    /// four source ports.
    pub fn probe_port(&mut self, port: u16, is_udp: bool) -> io::Result<()> {
        let kind = if is_udp { Type::DGRAM } else { Type::STREAM };
        let domain = Domain::for_address((self.ends[0], 0).into());
        let socket = Socket::new(domain, kind.nonblocking(), None)?;
        let source = self.token | (self.ports.len() as u16 & !TOKEN_MASK);
        socket.bind(&SocketAddr::from((self.ends[0], source)).into())?;

        match socket.connect(&SocketAddr::from((self.ends[1], port)).into()) {
            Ok(()) if is_udp => drop(socket.send(&[])),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
                self.replies.is_port_open = Some(false)
            }
            Ok(()) | Err(_) => {}
        }
        self.ports.push(socket);
        Ok(())
    }

    /// Reads the sockets, and returns which probes have been answered so far.
    pub fn replies(&mut self) -> Replies {
        let mut head = [0; 64];
        for _ in 0..READS_MAX {
            let Ok(bytes) = (&self.echoes).read(&mut head) else {
                break;
            };
            let target = match self.ends[1] {
                IpAddr::V4(target) => target.octets(),
                IpAddr::V6(target) => {
                    ipv6::note_reply(&mut self.replies, (&head, bytes), target, self.token);
                    continue;
                }
            };

            // The socket delivers the IP header, then the ICMP header. An error goes on to quote the probe's headers.
            let total_length = u16::from_be_bytes([head[2], head[3]]);
            let sender = &head[12..16];
            let icmp_type = head[20];
            let icmp_code = head[21];
            let quoted_destination = &head[44..48];
            let quoted_source_port = u16::from_be_bytes([head[48], head[49]]);

            // TCP ignores most of these errors until its next attempt.
            let is_ours =
                *quoted_destination == target && quoted_source_port & TOKEN_MASK == self.token;
            if icmp_type == UNREACHABLE && REFUSALS.contains(&icmp_code) && is_ours {
                self.replies.is_port_open.get_or_insert(false);
            }
            if *sender == target && icmp_type == ECHO_REPLY {
                let is_large = total_length > SMALL_BYTES_MAX;
                self.replies.large_echo |= is_large;
                self.replies.echo = true;
            }
        }

        for mut socket in &self.ports {
            let is_tcp = socket.r#type().is_ok_and(|kind| kind == Type::STREAM);
            let is_open = match socket.read(&mut head) {
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => Some(false),
                Ok(bytes) if bytes > 0 || !is_tcp => Some(true),
                Ok(_) | Err(_) => (is_tcp && socket.peer_addr().is_ok()).then_some(true),
            };
            self.replies.is_port_open = self.replies.is_port_open.or(is_open);
        }
        self.replies
    }
}

/// Raw sockets that record the UDP probes that this host's firewall lets in, whether or not a program listens on their
/// port.
#[derive(Debug)]
pub struct UdpProbeListener(Vec<(Socket, u32)>);

impl UdpProbeListener {
    /// Starts to record the UDP datagrams whose payload is `token`, over both IP versions where the host has them.
    pub fn open(token: u16) -> io::Result<Self> {
        let open = |domain, header: u32| {
            let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(Protocol::UDP))?;
            // Accept a UDP length of 10, which is the header and two bytes, if those bytes are the token.
            socket.attach_filter(&[
                load(libc::BPF_H, header + 4),
                jump(10, 0, 3),
                load(libc::BPF_H, header + 8),
                jump(token.into(), 0, 1),
                keep(32),
                keep(0),
            ])?;
            Ok::<_, io::Error>((socket, header))
        };

        let mut sockets = vec![open(Domain::IPV4, IPV4_HEADER_BYTES)?];
        if let Ok(ipv6_socket) = open(Domain::IPV6, 0) {
            sockets.push(ipv6_socket);
        }
        Ok(Self(sockets))
    }

    /// Returns the destination ports of the probes that have arrived since the last call, sorted and without
    /// duplicates.
    pub fn collect(&self) -> Vec<u16> {
        let mut ports = Vec::new();
        for (socket, header) in &self.0 {
            let mut socket = socket;
            let port_at = *header as usize + 2;
            let mut head = [0; 32];
            let next = || {
                socket
                    .read(&mut head)
                    .ok()
                    .map(|_| u16::from_be_bytes([head[port_at], head[port_at + 1]]))
            };
            ports.extend(std::iter::from_fn(next).take(READS_MAX));
        }

        ports.sort_unstable();
        ports.dedup();
        ports
    }
}
