//! Traffic that goes on while something is done to the hosts it passes: one TCP connection, and numbered datagrams.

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
/// Room for datagrams that wait for whoever counts them, bytes.
const RECEIVE_BYTES: usize = 64 << 20;

/// How much.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// Between two writes of 32 KiB to the stream.
    pub pause: Duration,
    /// Datagrams of 1,200 bytes.
    pub per_second: u32,
}

impl Load {
    /// What any machine carries, however busy.
    pub const LIGHT: Self = Self {
        pause: Duration::from_millis(50),
        per_second: 500,
    };
}

/// What became of it.
#[derive(Debug, Clone, Copy)]
pub struct Seen {
    /// Of the stream, all of which arrived.
    pub bytes: u64,
    /// The longest time in which none did.
    pub longest_pause: Duration,
    /// Datagrams.
    pub sent: u64,
    /// Those of them that never came.
    pub lost: u64,
}

/// Says that the work is over, however it ends.
struct Over<'f>(&'f AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Has it flow from one namespace to an address in another for as long as the work takes. Panics if the stream breaks.
pub fn during(
    from: &Namespace,
    (to, address): (&Namespace, &str),
    load: Load,
    work: impl FnOnce(),
) -> Seen {
    let (listener, inlet) = to.within(|| {
        (
            TcpListener::bind((address, 0)),
            UdpSocket::bind((address, 0)),
        )
    });
    let (listener, inlet) = (
        listener.expect("the address is there"),
        inlet.expect("a port is free"),
    );
    rustix::net::sockopt::set_socket_recv_buffer_size_force(&inlet, RECEIVE_BYTES)
        .expect("we are root");
    let [stream_at, inlet_at] =
        [listener.local_addr(), inlet.local_addr()].map(|at| at.expect("it is bound"));
    let any = if inlet_at.is_ipv6() {
        "[::]:0"
    } else {
        "0.0.0.0:0"
    };
    let (near, outlet) = from.within(|| (TcpStream::connect(stream_at), UdpSocket::bind(any)));
    let (near, outlet) = (
        near.expect("the stream begins"),
        outlet.expect("a port is free"),
    );
    outlet.connect(inlet_at).expect("there is a route");
    let (far, is_over) = (
        listener.accept().expect("it has connected").0,
        &AtomicBool::new(false),
    );
    std::thread::scope(|scope| {
        let written = scope.spawn(move || write(near, load.pause, is_over));
        let read = scope.spawn(move || read(far));
        let sent = scope.spawn(|| send(&outlet, load.per_second, is_over));
        let received = scope.spawn(|| receive(&inlet, is_over));
        let over = Over(is_over);
        work();
        drop(over);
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
    let (block, mut bytes) = (marked(32 << 10), 0);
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
    let (mut block, mut bytes, mut longest) = (vec![0; 256 << 10], 0, Duration::ZERO);
    loop {
        let watch = Stopwatch::start();
        match stream
            .read(&mut block)
            .expect("the stream is neither reset nor stuck")
        {
            0 => return (bytes, longest),
            more => (bytes, longest) = (bytes + more as u64, longest.max(watch.elapsed())),
        }
    }
}

fn send(socket: &UdpSocket, per_second: u32, is_over: &AtomicBool) -> u64 {
    let (datagram, watch, mut sent) = (marked(DATAGRAM_BYTES), Stopwatch::start(), 0);
    while !is_over.load(Relaxed) {
        let due = (watch.elapsed() * per_second).as_secs();
        // One that does not leave is lost too.
        (sent..due).for_each(|_| drop(socket.send(&datagram)));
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
