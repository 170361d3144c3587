//! What the threads of an interface have in common.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::ArcSwap;
use linux::port::Port;
use linux::tap::Tap;
use rustix::event::{EventfdFlags, eventfd};
use rustix::fd::OwnedFd;

use crate::clock;
use crate::engine::{InputReceiver, WireguardEngine};

/// Largest packet unless somebody says otherwise, bytes: what fits into 1500 over IPv6.
pub(crate) const MTU_BYTES: u32 = 1420;
/// Most bytes the kernel hands over at once: its datagrams fit one call.
pub(crate) const SUPER_PACKET_BYTES_MAX: u32 = 62_000;

/// What one pair of threads serves, one for each way.
pub(crate) struct Queue {
    pub(crate) tun: Tap,
    /// Written to when packets that wait for a session may go.
    pub(crate) ready: OwnedFd,
    /// Written to when there is another port.
    pub(crate) port_changed: OwnedFd,
}

/// What they share.
pub(crate) struct Shared {
    /// At least one. A flow is always in the same.
    pub(crate) queues: Vec<Queue>,
    pub(crate) port: ArcSwap<Port>,
    pub(crate) mark: AtomicUsize,
    /// Largest packet of the interface, as the control thread last saw it.
    pub(crate) mtu_bytes: AtomicUsize,
    /// Whether the interface was set down since the control thread last looked.
    pub(crate) was_set_down: AtomicBool,
    pub(crate) engine: WireguardEngine,
    /// Written to when a thread has ended.
    pub(crate) ended: OwnedFd,
    why: Mutex<Option<io::Error>>,
}

impl Shared {
    pub(crate) fn new(tuns: Vec<Tap>, port: Port) -> io::Result<(Self, InputReceiver)> {
        let event_fd = || eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK);
        let queue = |tun| {
            let (ready, moved) = (event_fd()?, event_fd()?);
            Ok(Queue {
                tun,
                ready,
                port_changed: moved,
            })
        };
        let (engine, inbox) = WireguardEngine::new()?;
        engine.device().set_up(false, clock::now());
        let shared = Self {
            queues: tuns.into_iter().map(queue).collect::<io::Result<_>>()?,
            port: ArcSwap::from_pointee(port),
            mark: AtomicUsize::new(0),
            mtu_bytes: AtomicUsize::new(MTU_BYTES as usize),
            was_set_down: AtomicBool::new(false),
            engine,
            ended: event_fd()?,
            why: Mutex::new(None),
        };
        Ok((shared, inbox))
    }

    /// The interface, to ask it something.
    pub(crate) fn tun(&self) -> &Tap {
        &self.queues[0].tun
    }

    /// Why a thread ended.
    pub(crate) fn exit_result(&self) -> io::Result<()> {
        let mut why = self.why.lock().unwrap_or_else(PoisonError::into_inner);
        why.take().map_or(Ok(()), Err)
    }
}

/// Rings a bell.
pub(crate) fn signal_eventfd(event_fd: &OwnedFd) {
    // Fails only when the counter is full, and then it rings already.
    let _ = rustix::io::write(event_fd, &1_u64.to_ne_bytes());
}

/// Silences a bell.
pub(crate) fn clear_eventfd(event_fd: &OwnedFd) {
    // Fails only when it does not ring.
    let _ = rustix::io::read(event_fd, &mut [0; 8]);
}

/// Starts a thread; when it ends, so does the interface.
pub(crate) fn spawn(
    name: &'static str,
    shared: &Arc<Shared>,
    work: impl FnOnce(&Shared) -> io::Result<()> + Send + 'static,
) -> io::Result<()> {
    let shared = Arc::clone(shared);
    let thread = std::thread::Builder::new().name(name.to_owned());
    let spawned = thread.spawn(move || {
        // What a panic leaves half-done ends with the process.
        let ended = catch_unwind(AssertUnwindSafe(|| work(&shared)));
        let ended = ended.unwrap_or_else(|_| Err(io::Error::other(format!("{name} panicked"))));
        *shared.why.lock().unwrap_or_else(PoisonError::into_inner) = ended.err();
        signal_eventfd(&shared.ended);
    });
    spawned.map(drop)
}
