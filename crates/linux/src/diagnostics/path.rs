//! Measures network paths: reads the kernel's statistics of a TCP connection (`tcp(7)`), and exchanges raw frames
//! between the host and the containers on its bridge (`packet(7)`).

use std::io::{self, Read};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use socket2::{SockFilter, Socket};

use crate::network::arp::packet_socket_address;

/// The number of bytes that are read of each frame: its headers, and those that an ICMP error quotes.
const HEAD_BYTES: usize = 128;
/// Offsets in `struct tcp_info`, in words of 32 bits: `tcpi_unacked`, `_last_data_sent`, `_last_ack_recv`, `_pmtu`,
/// `_rtt`, `_segs_in`, `_min_rtt`, `_data_segs_in`.
const UNACKNOWLEDGED: usize = 6;
const SINCE_WRITE: usize = 11;
const SINCE_ACKNOWLEDGEMENT: usize = 14;
const PATH_MTU: usize = 15;
const SMOOTHED_RTT: usize = 17;
const SEGMENTS_IN: usize = 35;
const MIN_RTT: usize = 37;
const DATA_SEGMENTS_IN: usize = 38;

/// The round-trip times and path MTU that the kernel has measured on a TCP connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TcpPath {
    /// The minimum round-trip time of the last five minutes.
    pub min_rtt: Duration,
    /// The smoothed round-trip time, which includes delayed acknowledgements.
    pub smoothed_rtt: Duration,
    /// The path MTU that the kernel assumes, in bytes.
    pub mtu_bytes: usize,
}

impl TcpPath {
    /// Reads a socket's measurements. Returns `None` before the first round-trip sample.
    pub fn of(socket: impl AsFd) -> Option<Self> {
        let words = tcp_info(socket)?;
        (words[MIN_RTT] != u32::MAX).then(|| Self {
            min_rtt: Duration::from_micros(words[MIN_RTT].into()),
            smoothed_rtt: Duration::from_micros(words[SMOOTHED_RTT].into()),
            mtu_bytes: words[PATH_MTU] as usize,
        })
    }
}

/// The acknowledgement state of a TCP connection. Times have the resolution of the kernel's tick, up to 10 ms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TcpAckState {
    /// Segments that were sent and are not acknowledged.
    pub unacknowledged: u32,
    /// The time since data was last sent or retransmitted.
    pub since_write: Duration,
    /// The time since the last acknowledgement was accepted, even a duplicate one.
    pub since_acknowledgement: Duration,
    /// The number of received segments without data, such as pure ACKs, including rejected ones. It wraps.
    pub segments_without_data: u32,
}

impl TcpAckState {
    /// Reads a socket's state. This also works after its connection has ended.
    pub fn of(socket: impl AsFd) -> Option<Self> {
        let words = tcp_info(socket)?;
        Some(Self {
            unacknowledged: words[UNACKNOWLEDGED],
            since_write: Duration::from_millis(words[SINCE_WRITE].into()),
            since_acknowledgement: Duration::from_millis(words[SINCE_ACKNOWLEDGEMENT].into()),
            segments_without_data: words[SEGMENTS_IN].wrapping_sub(words[DATA_SEGMENTS_IN]),
        })
    }
}

fn tcp_info(socket: impl AsFd) -> Option<[u32; DATA_SEGMENTS_IN + 1]> {
    let mut words = [0_u32; DATA_SEGMENTS_IN + 1];
    let mut bytes = libc::socklen_t::try_from(size_of_val(&words)).ok()?;
    // SAFETY: the kernel writes at most `bytes` bytes, which is the size of `words`, and any bits are a `u32`.
    let result = unsafe {
        libc::getsockopt(
            socket.as_fd().as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            words.as_mut_ptr().cast(),
            &raw mut bytes,
        )
    };
    (result == 0).then_some(words)
}

/// Packet sockets that send frames on an interface, and receive the replies to probes of an address.
#[derive(Debug)]
pub struct FrameSockets([Socket; 2]);

impl FrameSockets {
    /// Opens the sockets on the interface with this index. Each is bound to one protocol, so they are not a capture:
    /// the interface does not become promiscuous, and frames for other hosts are not copied.
    /// They receive ARP replies and the packets for `address`, or without one, neighbour advertisements and "packet too big".
    pub fn open(index: u32, address: Option<Ipv4Addr>) -> io::Result<Self> {
        const ICMPV6_TYPE_OFFSET: u32 = 54;
        const ICMPV6_PACKET_TOO_BIG: u32 = 2;
        const ICMPV6_NEIGHBOUR_ADVERTISEMENT: u32 = 136;
        const IPV4_DESTINATION_OFFSET: u32 = 30;
        // The two address lengths and the operation of an ARP packet, and their values in a reply.
        const ARP_LENGTHS_OFFSET: u32 = 18;
        const ARP_REPLY: u32 = 0x0604_0002;

        // Each socket accepts the frames that have `value` at `offset`.
        let open = |protocol: libc::c_int, (size, offset, value): (u32, u32, u32)| {
            let socket = Socket::new(libc::AF_PACKET.into(), libc::SOCK_RAW.into(), None)?;
            socket.attach_filter(&[
                SockFilter::new((libc::BPF_LD | libc::BPF_ABS | size) as u16, 0, 0, offset),
                SockFilter::new((libc::BPF_JMP | libc::BPF_JEQ) as u16, 0, 1, value),
                SockFilter::new(libc::BPF_RET as u16, 0, 0, HEAD_BYTES as u32),
                SockFilter::new(libc::BPF_RET as u16, 0, 0, 0),
            ])?;
            socket.set_nonblocking(true)?;
            socket.bind(&packet_socket_address(index, protocol)?)?;
            Ok::<_, io::Error>(socket)
        };

        let Some(address) = address else {
            let [too_big, advertisements] = [ICMPV6_PACKET_TOO_BIG, ICMPV6_NEIGHBOUR_ADVERTISEMENT]
                .map(|kind| open(libc::ETH_P_IPV6, (libc::BPF_B, ICMPV6_TYPE_OFFSET, kind)));
            return Ok(Self([too_big?, advertisements?]));
        };

        let packets = open(
            libc::ETH_P_IP,
            (libc::BPF_W, IPV4_DESTINATION_OFFSET, address.into()),
        )?;
        let arp_replies = open(
            libc::ETH_P_ARP,
            (libc::BPF_W, ARP_LENGTHS_OFFSET, ARP_REPLY),
        )?;
        Ok(Self([packets, arp_replies]))
    }

    /// Sends a whole frame of IP or ARP.
    pub fn send(&self, frame: &[u8]) -> io::Result<()> {
        // Bytes 12 and 13 are the EtherType, and ARP's is 0x0806.
        let is_arp = frame.get(12..14) == Some(&[8, 6]);
        self.0[usize::from(is_arp)].send(frame).map(drop)
    }

    /// Returns the start of the next frame, IP packets before ARP, or `None` if none arrives before the timeout.
    pub fn receive(&self, timeout: Duration) -> io::Result<Option<Vec<u8>>> {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
        let mut wanted = self
            .0
            .each_ref()
            .map(|socket| PollFd::new(socket, PollFlags::IN));
        match poll(&mut wanted, Some(&timeout)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }

        let mut head = [0; HEAD_BYTES];
        for mut socket in &self.0 {
            match socket.read(&mut head) {
                Ok(bytes) => return Ok(Some(head[..bytes].to_vec())),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }
}

/// Tunes a TCP connection for tunnelling frames: limits unsent data (`TCP_NOTSENT_LOWAT`), and sets keepalives and
/// `TCP_USER_TIMEOUT` so that it fails after 6 s without an acknowledgement.
pub fn configure_tcp_tunnel(stream: &std::net::TcpStream) -> io::Result<()> {
    const UNSENT_BYTES_MAX: u32 = 16 << 10;
    let socket = socket2::SockRef::from(stream);
    let keepalive = socket2::TcpKeepalive::new()
        .with_time(Duration::from_secs(2))
        .with_interval(Duration::from_secs(1));
    socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(Some(Duration::from_secs(6)))
}
