//! Captures outgoing frames, as `tcpdump -i any -Q out` would, and sends test frames to look for (`packet(7)`).

use std::io;
use std::os::fd::AsRawFd;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{SockAddr, SockFilter, Socket};

use crate::network::arp::packet_socket_address;
use crate::socket::udp::set_buffer_size;

/// A filtered capture of outgoing frames. No interface becomes promiscuous.
#[derive(Debug)]
pub struct Capture {
    socket: Socket,
    packet: Vec<u8>,
}

/// An outgoing frame that was captured.
#[derive(Debug, Clone, Copy)]
pub struct CapturedFrame<'a> {
    /// The index of the interface that sent the frame.
    pub interface: u32,
    /// Its EtherType.
    pub ethertype: u16,
    /// The bytes after the link-layer header.
    pub payload: &'a [u8],
}

impl Capture {
    /// Starts to capture frames of one EtherType, and IP packets of `least_bytes` to `most_bytes`, on all interfaces.
    /// The kernel filters out the rest, so that bulk traffic and its acknowledgements do not fill the buffer.
    pub fn open(ethertype: u16, least_bytes: u16, most_bytes: u16) -> io::Result<Self> {
        Self::bind(0, ethertype, least_bytes, most_bytes)
    }

    /// Starts to capture the IP packets of `least_bytes` to `most_bytes` that one interface sends. On a bridge, these
    /// are the packets that the host itself sends or routes into it.
    pub fn open_on(index: u32, least_bytes: u16, most_bytes: u16) -> io::Result<Self> {
        // No frame has the type 0.
        Self::bind(index, 0, least_bytes, most_bytes)
    }

    fn bind(index: u32, ethertype: u16, least_bytes: u16, most_bytes: u16) -> io::Result<Self> {
        // Without a protocol, the socket receives nothing until it is bound, so no frame bypasses the filter.
        let socket = Socket::new(libc::AF_PACKET.into(), libc::SOCK_DGRAM.into(), None)?;
        socket.attach_filter(&filter(ethertype, least_bytes, most_bytes))?;
        set_buffer_size(&socket, libc::SO_RCVBUFFORCE, libc::SO_RCVBUF)?;
        socket.set_nonblocking(true)?;
        socket.bind(&packet_socket_address(index, libc::ETH_P_ALL)?)?;

        let packet = vec![0; most_bytes.into()];
        Ok(Self { socket, packet })
    }

    /// Returns the next captured frame, or `None` if none is waiting.
    pub fn receive(&mut self) -> io::Result<Option<CapturedFrame<'_>>> {
        // SAFETY: all-zero bytes are a valid `sockaddr_ll`.
        let mut from: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
        let mut from_bytes = size_of_val(&from) as libc::socklen_t;
        // SAFETY: the kernel writes no more to either buffer than the length that is given with it.
        let bytes = unsafe {
            libc::recvfrom(
                self.socket.as_raw_fd(),
                self.packet.as_mut_ptr().cast(),
                self.packet.len(),
                0,
                (&raw mut from).cast(),
                &raw mut from_bytes,
            )
        };
        let Ok(bytes) = usize::try_from(bytes) else {
            let error = io::Error::last_os_error();
            let is_empty = error.kind() == io::ErrorKind::WouldBlock;
            return if is_empty { Ok(None) } else { Err(error) };
        };

        Ok(Some(CapturedFrame {
            interface: from.sll_ifindex.cast_unsigned(),
            ethertype: u16::from_be(from.sll_protocol),
            payload: &self.packet[..bytes],
        }))
    }

    /// Waits until a frame can be received or the timeout expires.
    pub fn wait(&self, timeout: Duration) -> io::Result<()> {
        let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
        let mut wanted = [PollFd::new(&self.socket, PollFlags::IN)];
        match poll(&mut wanted, Some(&timeout)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Stops capturing; buffered frames can still be received. Returns the number of packets that the kernel dropped.
    pub fn stop(&self) -> io::Result<u32> {
        self.socket.attach_filter(&[keep(0)])?;

        let mut counts = libc::tpacket_stats {
            tp_packets: 0,
            tp_drops: 0,
        };
        let mut bytes = size_of_val(&counts) as libc::socklen_t;
        // SAFETY: the kernel writes at most `bytes` bytes, which is the size of `counts`, and any bit pattern is valid for it.
        let result = unsafe {
            libc::getsockopt(
                self.socket.as_raw_fd(),
                libc::SOL_PACKET,
                libc::PACKET_STATISTICS,
                (&raw mut counts).cast(),
                &raw mut bytes,
            )
        };
        if result != 0 {
            return Err(io::Error::last_os_error());
        }

        Ok(counts.tp_drops)
    }
}

/// A send-only packet socket for whole Ethernet frames on one interface.
#[derive(Debug)]
pub struct FrameSender {
    socket: Socket,
    from: SockAddr,
}

impl FrameSender {
    /// Opens a socket for frames of this EtherType on the interface with this index.
    pub fn open(index: u32, ethertype: u16) -> io::Result<Self> {
        let socket = Socket::new(libc::AF_PACKET.into(), libc::SOCK_RAW.into(), None)?;
        set_buffer_size(&socket, libc::SO_SNDBUFFORCE, libc::SO_SNDBUF)?;
        socket.set_nonblocking(true)?;
        let from = packet_socket_address(index, ethertype.into())?;
        Ok(Self { socket, from })
    }

    /// Sends a frame. If the buffer is full, the frame is dropped without an error.
    pub fn send(&self, frame: &[u8]) -> io::Result<()> {
        match self.socket.send_to(frame, &self.from) {
            Err(error) if !matches!(error.raw_os_error(), Some(libc::EAGAIN | libc::ENOBUFS)) => {
                Err(error)
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

/// Builds a classic BPF filter that accepts outgoing frames of this EtherType, and outgoing IPv4 or IPv6 packets
/// within these lengths.
fn filter(ethertype: u16, least_bytes: u16, most_bytes: u16) -> [SockFilter; 11] {
    let load_metadata = |field: libc::c_int| {
        let offset = (libc::SKF_AD_OFF + field).cast_unsigned();
        SockFilter::new((libc::BPF_LD | libc::BPF_ABS) as u16, 0, 0, offset)
    };
    // A jump's two offsets are the numbers of instructions to skip if the test is true, and if it is false.
    let jump = |test: u32, value: u32, (if_true, if_false)| {
        SockFilter::new((libc::BPF_JMP | test) as u16, if_true, if_false, value)
    };

    [
        load_metadata(libc::SKF_AD_PKTTYPE),
        jump(libc::BPF_JEQ, libc::PACKET_OUTGOING.into(), (0, 8)),
        load_metadata(libc::SKF_AD_PROTOCOL),
        jump(libc::BPF_JEQ, ethertype.into(), (5, 0)),
        jump(libc::BPF_JEQ, libc::ETH_P_IP as u32, (1, 0)),
        jump(libc::BPF_JEQ, libc::ETH_P_IPV6 as u32, (0, 4)),
        SockFilter::new((libc::BPF_LD | libc::BPF_LEN) as u16, 0, 0, 0),
        jump(libc::BPF_JGE, least_bytes.into(), (0, 2)),
        jump(libc::BPF_JGT, most_bytes.into(), (1, 0)),
        keep(most_bytes.into()),
        keep(0),
    ]
}

/// Returns the instruction that ends a filter and keeps this many bytes of the packet. Zero drops the packet.
fn keep(bytes: u32) -> SockFilter {
    SockFilter::new(libc::BPF_RET as u16, 0, 0, bytes)
}
