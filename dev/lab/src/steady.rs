//! Background traffic that runs while a test disturbs the hosts on its path: one TCP connection and a flow of datagrams.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use crate::capture::MARKER;
use crate::namespace::Namespace;
use crate::polling::Stopwatch;

/// How long the stream may stand still before it counts as broken.
const STALL_MAX: Duration = Duration::from_secs(60);
/// Longer than any queue on the way stays full.
const SILENCE: Duration = Duration::from_millis(500);
const DATAGRAM_BYTES: usize = 1200;
/// The size of the receive buffer, in which datagrams wait to be counted.
const RECEIVE_BYTES: usize = 64 << 20;

/// The rate of the traffic.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// The pause between two writes of 32 KiB to the stream.
    pub pause: Duration,
    /// The number of 1,200-byte datagrams per second.
    pub per_second: u32,
}

impl Load {
    /// A load that even a busy machine can carry.
    pub const LIGHT: Self = Self {
        pause: Duration::from_millis(50),
        per_second: 500,
    };
}

/// The statistics of one run.
#[derive(Debug, Clone, Copy)]
pub struct Seen {
    /// The bytes sent on the stream, all of which arrived.
    pub bytes: u64,
    /// The longest time in which the stream delivered nothing.
    pub longest_pause: Duration,
    /// The number of datagrams sent.
    pub sent: u64,
    /// The number of datagrams that never arrived.
    pub lost: u64,
}

/// Sets the flag when dropped, so that the threads also end after a panic.
struct StopGuard<'f>(&'f AtomicBool);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Sends traffic from one namespace to an address in another while `work` runs. Panics if the stream breaks.
pub fn during(
    from: &Namespace,
    (to, address): (&Namespace, &str),
    load: Load,
    work: impl FnOnce(),
) -> Seen {
    let (listener, udp_receiver) = to.within(|| {
        (
            TcpListener::bind((address, 0)),
            UdpSocket::bind((address, 0)),
        )
    });
    let listener = listener.expect("the address is there");
    let udp_receiver = udp_receiver.expect("a port is free");
    rustix::net::sockopt::set_socket_recv_buffer_size_force(&udp_receiver, RECEIVE_BYTES)
        .expect("we are root");
    let tcp_target = listener.local_addr().expect("it is bound");
    let udp_target = udp_receiver.local_addr().expect("it is bound");

    let any = if udp_target.is_ipv6() {
        "[::]:0"
    } else {
        "0.0.0.0:0"
    };
    let (client, udp_sender) =
        from.within(|| (TcpStream::connect(tcp_target), UdpSocket::bind(any)));
    let client = client.expect("the stream begins");
    let udp_sender = udp_sender.expect("a port is free");
    udp_sender.connect(udp_target).expect("there is a route");
    let (server, _) = listener.accept().expect("it has connected");

    let is_over = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let written = scope.spawn(move || write(client, load.pause, is_over));
        let read = scope.spawn(move || read(server));
        let sent = scope.spawn(|| send(&udp_sender, load.per_second, is_over));
        let received = scope.spawn(|| receive(&udp_receiver, is_over));

        let stop_guard = StopGuard(is_over);
        work();
        drop(stop_guard);

        let (bytes, longest_pause) = read.join().expect("the stream lasts");
        let [written, sent, received] =
            [written, sent, received].map(|thread| thread.join().expect("it lasts"));
        assert_eq!(bytes, written);
        let lost = sent.checked_sub(received).expect("no datagram comes twice");
        Seen {
            bytes,
            longest_pause,
            sent,
            lost,
        }
    })
}

fn marked(bytes: usize) -> Vec<u8> {
    MARKER.iter().copied().cycle().take(bytes).collect()
}

fn write(mut stream: TcpStream, pause: Duration, is_over: &AtomicBool) -> u64 {
    stream.set_write_timeout(Some(STALL_MAX)).expect("a socket");

    let block = marked(32 << 10);
    let mut bytes = 0;
    while !is_over.load(Relaxed) {
        stream
            .write_all(&block)
            .expect("the stream is neither reset nor stuck");
        bytes += block.len() as u64;
        std::thread::sleep(pause);
    }
    bytes
}

fn read(mut stream: TcpStream) -> (u64, Duration) {
    stream.set_read_timeout(Some(STALL_MAX)).expect("a socket");

    let mut block = vec![0; 256 << 10];
    let mut bytes = 0;
    let mut longest_pause = Duration::ZERO;
    loop {
        let watch = Stopwatch::start();
        let length = stream
            .read(&mut block)
            .expect("the stream is neither reset nor stuck");
        if length == 0 {
            return (bytes, longest_pause);
        }
        bytes += length as u64;
        longest_pause = longest_pause.max(watch.elapsed());
    }
}

fn send(socket: &UdpSocket, per_second: u32, is_over: &AtomicBool) -> u64 {
    let datagram = marked(DATAGRAM_BYTES);
    let watch = Stopwatch::start();
    let mut sent = 0;
    while !is_over.load(Relaxed) {
        let due = (watch.elapsed() * per_second).as_secs();
        for _ in sent..due {
            // A datagram that cannot be sent counts as lost.
            let _ = socket.send(&datagram);
        }
        sent = due;
        std::thread::sleep(Duration::from_micros(500));
    }
    sent
}

fn receive(socket: &UdpSocket, is_over: &AtomicBool) -> u64 {
    socket.set_read_timeout(Some(SILENCE)).expect("a socket");
    let mut received = 0;
    loop {
        let was_over = is_over.load(Relaxed);
        match socket.recv(&mut [0; 16]) {
            Ok(_) => received += 1,
            Err(_) if was_over => return received,
            Err(_) => {}
        }
    }
}
