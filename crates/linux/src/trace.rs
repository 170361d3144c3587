//! The probes of `weft explain` and `weft doctor --peer`, and packet sockets that record where they get to (`packet(7)`).
//!
//! A token marks the probes: it is the identifier of echoes, and the first of four source ports. Sockets belong to the network
//! namespace of the thread that opens them.

use std::io::{self, ErrorKind, Read as _};
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, SocketAddr};

use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use wire::ethernet::{MacAddr, checksum, ethertype, protocol};

use crate::arp::packet_socket_address;

/// The bits that the source ports of one token have in common.
pub const TOKEN_MASK: u16 = !3;
/// The most packets that are read from a socket at once.
const READS_MAX: usize = 256;
/// How much of a packet is recorded: the largest offset, and the headers.
const HEAD_BYTES: usize = 255 + 42;
/// The ICMP type "destination unreachable", and its codes for a closed port or a firewall's refusal.
const UNREACHABLE: u8 = 3;
const REFUSALS: [u8; 5] = [2, 3, 9, 10, 13];
/// The size of a small echo without its IP header.
const SMALL_BYTES: usize = 16;
/// A packet of more bytes than this is a large echo, or its first fragment.
const SMALL_BYTES_MAX: u16 = 128;

/// A kind of probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeType {
    /// ARP.
    Arp,
    /// A small echo.
    Echo,
    /// A large echo.
    LargeEcho,
    /// TCP or UDP.
    Port,
}

/// A probe, or a reply to one, on an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordedProbe {
    /// The index of the interface.
    pub interface: u32,
    /// Its kind.
    pub probe: ProbeType,
    /// Its source address.
    pub from: Ipv4Addr,
    /// Its destination MAC address.
    pub to_mac: MacAddr,
}

/// Records the probes between two addresses on all interfaces, in both directions. No interface becomes promiscuous.
#[derive(Debug)]
pub struct Recorder {
    socket: Socket,
    ends: [Ipv4Addr; 2],
    token: u16,
    offset: usize,
}

impl Recorder {
    /// Begins to record frames that follow `offset` other bytes. The kernel leaves out all other traffic.
    pub fn open(ends: [Ipv4Addr; 2], token: u16, offset: u8) -> io::Result<Self> {
        let socket = Socket::new(libc::AF_PACKET.into(), Type::RAW, None)?;
        socket.attach_filter(&filter(ends, token, offset.into()))?;
        socket.set_nonblocking(true)?;
        socket.bind(&packet_socket_address(0, libc::ETH_P_ALL)?)?;
        Ok(Self {
            socket,
            ends,
            token,
            offset: offset.into(),
        })
    }

    /// Returns what was recorded.
    pub fn collect(&self) -> Vec<RecordedProbe> {
        let next = || {
            let mut frame = [0_u8; HEAD_BYTES];
            // SAFETY: both types have the same layout, and the kernel writes only initialised bytes.
            let buffer = unsafe { &mut *(&raw mut frame).cast::<[MaybeUninit<u8>; HEAD_BYTES]>() };
            let (_, from) = self.socket.recv_from(buffer).ok()?;
            // SAFETY: the storage is large enough and aligned for any address, and that of a packet socket is a `sockaddr_ll`.
            let interface = unsafe { (*from.as_ptr().cast::<libc::sockaddr_ll>()).sll_ifindex };
            Some(classify(
                frame[self.offset..].first_chunk()?,
                interface.cast_unsigned(),
                self.ends,
                self.token,
            ))
        };
        std::iter::from_fn(next).take(READS_MAX).flatten().collect()
    }
}

fn classify(
    frame: &[u8; 42],
    interface: u32,
    ends: [Ipv4Addr; 2],
    token: u16,
) -> Option<RecordedProbe> {
    let half = |at: usize| u16::from_be_bytes([frame[at], frame[at + 1]]);
    let ip = |at: usize| Ipv4Addr::new(frame[at], frame[at + 1], frame[at + 2], frame[at + 3]);
    let (probe, from) = match (half(12), frame[23]) {
        // The destination's own request is not its reply.
        (ethertype::ARP, _) if (half(20) == 1) != (ip(28) == ends[0]) => return None,
        (ethertype::ARP, _) => (ProbeType::Arp, ip(28)),
        (_, protocol::ICMP) if half(38) != token => return None,
        (_, protocol::ICMP) if half(16) > SMALL_BYTES_MAX => (ProbeType::LargeEcho, ip(26)),
        (_, protocol::ICMP) => (ProbeType::Echo, ip(26)),
        _ if [34, 36].iter().any(|at| half(*at) & TOKEN_MASK == token) => (ProbeType::Port, ip(26)),
        _ => return None,
    };
    let to_mac = MacAddr(*frame.first_chunk()?);
    ends.contains(&from).then_some(RecordedProbe {
        interface,
        probe,
        from,
        to_mac,
    })
}

fn load(size: u32, at: u32) -> SockFilter {
    SockFilter::new((libc::BPF_LD | libc::BPF_ABS | size) as u16, 0, 0, at)
}

/// Skips so many instructions if the accumulator has this value, and so many if not.
fn jump(value: u32, if_so: u8, if_not: u8) -> SockFilter {
    SockFilter::new((libc::BPF_JMP | libc::BPF_JEQ) as u16, if_so, if_not, value)
}

fn keep(bytes: u32) -> SockFilter {
    SockFilter::new(libc::BPF_RET as u16, 0, 0, bytes)
}

/// Classic BPF: ARP between the two addresses, and IPv4 between them with the token as a port or an echo identifier.
fn filter(ends: [Ipv4Addr; 2], token: u16, offset: u32) -> Vec<SockFilter> {
    let load = |size, at| load(size, offset + at);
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
    let mut program = vec![load(libc::BPF_H, 12), jump(ethertype::ARP.into(), 0, 5)];
    program.extend(add(28, 38));
    program.extend([jump(sum, 16, 15), jump(ethertype::IPV4.into(), 0, 14)]);
    program.extend(add(26, 30));
    program.push(jump(sum, 0, 9));
    for (at, to_keep) in [(34, 7), (36, 4), (38, 1)] {
        program.extend([
            load(libc::BPF_H, at),
            mask(),
            jump(token.into(), to_keep, 0),
        ]);
    }
    program.extend([keep(0), keep(HEAD_BYTES as u32)]);
    program
}

/// The replies that have reached the sockets of a [`Prober`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Replies {
    /// Whether any echo was answered.
    pub echo: bool,
    /// Whether the large echo was answered.
    pub large_echo: bool,
    /// Whether the probed port is open; `None` if nothing came back.
    pub is_port_open: Option<bool>,
}

/// Sends probes through ordinary sockets, so that they meet the routes and the firewall that a program would meet.
#[derive(Debug)]
pub struct Prober {
    ends: [Ipv4Addr; 2],
    token: u16,
    echoes: Socket,
    ports: Vec<Socket>,
    replies: Replies,
}

impl Prober {
    /// Prepares probes from the first address to the second.
    pub fn open(ends: [Ipv4Addr; 2], token: u16) -> io::Result<Self> {
        let echoes = Socket::new(
            Domain::IPV4,
            Type::RAW.nonblocking(),
            Some(Protocol::ICMPV4),
        )?;
        let unreachable = [load(libc::BPF_B, 20), jump(UNREACHABLE.into(), 2, 0)];
        let echo = [
            load(libc::BPF_H, 24),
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

    /// Sends an echo that fills this MTU, first in case echoes are rate-limited, and a small one. A probe that cannot be sent is one that nobody records.
    pub fn send_echoes(&self, mtu_bytes: usize) {
        for bytes in [mtu_bytes.clamp(576, 65_000) - 20, SMALL_BYTES] {
            let mut echo = vec![0; bytes];
            echo[0] = 8;
            echo[4..6].copy_from_slice(&self.token.to_be_bytes());
            let check = checksum(&echo);
            echo[2..4].copy_from_slice(&check.to_be_bytes());
            let _ = self
                .echoes
                .send_to(&echo, &SocketAddr::from((self.ends[1], 0)).into());
        }
    }

    /// Opens a TCP connection or sends an empty UDP datagram, from the next source port.
    pub fn probe_port(&mut self, port: u16, is_udp: bool) -> io::Result<()> {
        let kind = if is_udp { Type::DGRAM } else { Type::STREAM };
        let socket = Socket::new(Domain::IPV4, kind.nonblocking(), None)?;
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

    /// Returns the replies so far.
    pub fn replies(&mut self) -> Replies {
        let mut head = [0; 64];
        for _ in 0..READS_MAX {
            if (&self.echoes).read(&mut head).is_err() {
                break;
            }
            // TCP ignores most of these errors until its next attempt.
            let is_ours = head[44..48] == self.ends[1].octets()
                && u16::from_be_bytes([head[48], head[49]]) & TOKEN_MASK == self.token;
            if head[20] == UNREACHABLE && REFUSALS.contains(&head[21]) && is_ours {
                self.replies.is_port_open.get_or_insert(false);
            }
            if head[12..16] == self.ends[1].octets() && head[20] == 0 {
                let is_large = u16::from_be_bytes([head[2], head[3]]) > SMALL_BYTES_MAX;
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

/// Records marked UDP datagrams that this host's firewall lets in, whether a program listens or not.
#[derive(Debug)]
pub struct UdpProbeListener(Vec<(Socket, u32)>);

impl UdpProbeListener {
    /// Begins to record datagrams whose payload is the token, over both IP versions where the host has them.
    pub fn open(token: u16) -> io::Result<Self> {
        let open = |domain, header: u32| {
            let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(Protocol::UDP))?;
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
        let sockets = [open(Domain::IPV4, 20)?].into_iter();
        Ok(Self(sockets.chain(open(Domain::IPV6, 0)).collect()))
    }

    /// Returns the destination ports of the datagrams.
    pub fn collect(&self) -> Vec<u16> {
        let mut ports = Vec::new();
        for (socket, header) in &self.0 {
            let (mut socket, at, mut head) = (socket, *header as usize + 2, [0; 32]);
            let next = || {
                socket
                    .read(&mut head)
                    .ok()
                    .map(|_| u16::from_be_bytes([head[at], head[at + 1]]))
            };
            ports.extend(std::iter::from_fn(next).take(READS_MAX));
        }
        ports.sort_unstable();
        ports.dedup();
        ports
    }
}
