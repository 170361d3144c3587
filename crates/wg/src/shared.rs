//! The state that all threads of a `weft wg` interface share.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use arc_swap::ArcSwap;
use linux::datapath::tap::Tap;
use linux::socket::port::UdpPort;
use parking_lot::Mutex;
use rustix::event::{EventfdFlags, eventfd};
use rustix::fd::OwnedFd;

use crate::clock;
use crate::engine::{InputReceiver, WireguardEngine};

/// The default MTU in bytes, which fits a 1500-byte path over IPv6.
pub(crate) const MTU_BYTES: u32 = 1420;
/// The largest GSO packet that the kernel may pass us, in bytes, so that its datagrams fit one send call.
pub(crate) const GSO_PACKET_BYTES_MAX: u32 = 62_000;

/// One TUN queue, served by one thread for each direction.
pub(crate) struct Queue {
    /// The descriptor of this queue of the TUN device.
    pub(crate) tun: Tap,
    /// An eventfd that is signalled when packets that waited for a session can be sent.
    pub(crate) session_ready: OwnedFd,
    /// An eventfd that is signalled when the UDP port has changed.
    pub(crate) port_changed: OwnedFd,
}

/// The TUN queues, UDP port and WireGuard engine of an interface, which all its threads share.
pub(crate) struct InterfaceState {
    /// The TUN queues; there is at least one. A flow always uses the same queue.
    pub(crate) queues: Vec<Queue>,
    /// The UDP sockets of the listen port. They are replaced when another port is configured.
    pub(crate) port: ArcSwap<UdpPort>,
    /// The fwmark of outgoing datagrams; 0 means none.
    pub(crate) fwmark: AtomicUsize,
    /// The interface's MTU, as the handshake thread last read it.
    pub(crate) mtu_bytes: AtomicUsize,
    /// Whether the interface was set down since the handshake thread last checked.
    pub(crate) was_set_down: AtomicBool,
    /// Whether the threads are to end when they next wake.
    pub(crate) is_stopping: AtomicBool,
    /// The WireGuard state machine, with the queue of the handshake thread.
    pub(crate) engine: WireguardEngine,
    /// An eventfd that is signalled when a thread has ended, which stops the interface.
    pub(crate) thread_exited: OwnedFd,
    exit_error: Mutex<Option<io::Error>>,
}

impl InterfaceState {
    /// Creates the state of an interface that is down, from its TUN queues and UDP port. Also returns the receiving end
    /// of the handshake queue.
    pub(crate) fn new(tuns: Vec<Tap>, port: UdpPort) -> io::Result<(Self, InputReceiver)> {
        let event_fd = || eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK);
        let queue = |tun| {
            Ok(Queue {
                tun,
                session_ready: event_fd()?,
                port_changed: event_fd()?,
            })
        };

        let (engine, inbox) = WireguardEngine::new()?;
        engine.device().set_up(false, clock::now());
        let shared = Self {
            queues: tuns.into_iter().map(queue).collect::<io::Result<_>>()?,
            port: ArcSwap::from_pointee(port),
            fwmark: AtomicUsize::new(0),
            mtu_bytes: AtomicUsize::new(MTU_BYTES as usize),
            was_set_down: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            engine,
            thread_exited: event_fd()?,
            exit_error: Mutex::new(None),
        };
        Ok((shared, inbox))
    }

    /// Returns the first TUN queue, for queries about the interface.
    pub(crate) fn tun(&self) -> &Tap {
        &self.queues[0].tun
    }

    /// Takes the result of the interface's thread that ended last: its error, or `Ok` if it had none.
    pub(crate) fn exit_result(&self) -> io::Result<()> {
        self.exit_error.lock().take().map_or(Ok(()), Err)
    }
}

/// Makes an eventfd readable, which wakes the thread that polls it.
pub(crate) fn signal_eventfd(event_fd: &OwnedFd) {
    // This fails only if the counter is full, and then the eventfd is already readable.
    let _ = rustix::io::write(event_fd, &1_u64.to_ne_bytes());
}

/// Resets an eventfd.
pub(crate) fn clear_eventfd(event_fd: &OwnedFd) {
    // This fails only if it was not signalled.
    let _ = rustix::io::read(event_fd, &mut [0; 8]);
}

/// Starts a thread that runs `work`. When it ends or panics, the whole interface stops.
pub(crate) fn spawn(
    name: &'static str,
    shared: &Arc<InterfaceState>,
    work: impl FnOnce(&InterfaceState) -> io::Result<()> + Send + 'static,
) -> io::Result<()> {
    let shared = Arc::clone(shared);
    let thread = std::thread::Builder::new().name(name.to_owned());
    let spawned = thread.spawn(move || {
        // What a panic leaves half-done ends with the process.
        let ended = catch_unwind(AssertUnwindSafe(|| work(&shared)));
        let ended = ended.unwrap_or_else(|_| Err(io::Error::other(format!("{name} panicked"))));
        *shared.exit_error.lock() = ended.err();
        signal_eventfd(&shared.thread_exited);
    });
    spawned.map(drop)
}
