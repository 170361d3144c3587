//! An engine at work: its device, and the thread that does handshakes and timers. The interface of `weft wg` has one, and so
//! has the data plane of a daemon whose kernel has no WireGuard.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use overlay::forward::HandshakeHandler;
use wireguard::device::Device;
use wireguard::inbound::LookupTables;
use wireguard::output::{Now, Output};
use wireguard::shared_peer::{Endpoint, Event};
use zeroize::Zeroizing;

use crate::clock;
use crate::handshake_queue::{EngineInput, HandshakeQueue};

/// When so many datagrams wait, strangers have to show where they are.
const UNDER_LOAD_FROM: usize = 512;
/// How long that goes on.
const UNDER_LOAD_FOR: Duration = Duration::from_secs(1);
/// How often it is looked meanwhile where peers are.
const ENDPOINT_REFRESH: Duration = Duration::from_secs(1);
/// How much the thread gives way to others, as `nice` counts it.
const NICENESS: i32 = 10;
/// News taken before anything is sent.
const BATCH: usize = 64;
/// Longest sleep: the clock that counts it stands still while the machine is suspended, and that of the timers does not.
const SLEEP_MAX: Duration = Duration::from_secs(30);

/// What the threads of an engine have in common.
pub struct WireguardEngine {
    table: Arc<LookupTables>,
    device: Mutex<Device>,
    queue: HandshakeQueue,
}

/// What its thread is told; [`WireguardEngine::run`] takes it.
pub struct InputReceiver(Receiver<EngineInput>);

/// What is around an engine.
pub trait EngineIo {
    /// Its thread is awake; `has_changed`: by [`WireguardEngine::notify_changed`]. Whether it goes on.
    fn on_wake(&mut self, has_changed: bool, now: Now) -> bool;
    /// Does what the device says.
    fn handle_output(&mut self, output: Output, now: Now);
}

impl WireguardEngine {
    /// With a device that is up, and has neither key nor peers.
    pub fn new() -> io::Result<(Self, InputReceiver)> {
        let device = Device::new(*entropy()?);
        let (waiting, input) = HandshakeQueue::new();
        let engine = Self {
            table: device.table(),
            device: Mutex::new(device),
            queue: waiting,
        };
        Ok((engine, InputReceiver(input)))
    }

    /// The control half. Threads that carry packets never ask for it.
    pub fn device(&self) -> MutexGuard<'_, Device> {
        self.device.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes its thread: the device was changed, or something around it.
    pub fn notify_changed(&self) {
        self.queue.notify_changed();
    }

    /// Makes the calling thread its own, until the surroundings say otherwise.
    pub fn run(
        &self,
        InputReceiver(input): &InputReceiver,
        owner: &mut dyn EngineIo,
    ) -> io::Result<()> {
        // Packets go first: what strangers have us do is not to keep anybody's datagram waiting.
        rustix::process::nice(NICENESS)?;
        let mut busy_until = Duration::ZERO;
        let mut places_due = Duration::ZERO;
        loop {
            let due = self.device().poll_timeout();
            let sleep = due.map_or(SLEEP_MAX, |due| {
                due.saturating_sub(clock::uptime()).min(SLEEP_MAX)
            });
            let heard = input.recv_timeout(sleep);
            let now = clock::now();
            if !owner.on_wake(self.queue.take_changed(), now) {
                return Ok(());
            }
            match heard {
                Ok(first) => {
                    if self.queue.datagrams() > UNDER_LOAD_FROM {
                        busy_until = now.uptime + UNDER_LOAD_FOR;
                        if now.uptime >= places_due {
                            places_due = now.uptime + ENDPOINT_REFRESH;
                            self.queue.reserve_for(self.device().refresh_endpoint_ips());
                        }
                    }
                    let entropy = entropy()?;
                    let batch = std::iter::once(first).chain(input.try_iter()).take(BATCH);
                    with_stack_wiped(|| self.take(&entropy, batch, now.uptime < busy_until, now));
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            if due.is_some_and(|due| due <= now.uptime) {
                with_stack_wiped(|| self.device().handle_timeout(now));
            }
            // The device is not held while something is sent.
            let outputs = std::iter::from_fn(|| self.device().poll_output());
            outputs.for_each(|output| owner.handle_output(output, now));
        }
    }

    /// `is_busy`: more datagrams come than can be served.
    fn take(
        &self,
        entropy: &[u8; 32],
        batch: impl Iterator<Item = EngineInput>,
        is_busy: bool,
        now: Now,
    ) {
        let mut device = self.device();
        device.reseed(entropy);
        for input in batch {
            self.queue.note_dequeued(&input);
            match input {
                EngineInput::Event(event) => device.handle_event(event, now),
                EngineInput::Datagram {
                    from,
                    message,
                    needs_cookie: is_pressing,
                } => device.handle_datagram(from, &message, is_pressing || is_busy, now),
                EngineInput::Changed => {}
            }
        }
    }
}

impl HandshakeHandler for WireguardEngine {
    #[inline]
    fn table(&self) -> &LookupTables {
        &self.table
    }

    fn tell(&self, event: Event) -> bool {
        self.queue.push(EngineInput::Event(event))
    }

    fn hand_over(&self, from: Endpoint, message: &[u8]) {
        self.queue.push_datagram(from, message);
    }
}

/// Bytes nobody can know.
pub fn entropy() -> io::Result<Zeroizing<[u8; 32]>> {
    let mut bytes = Zeroizing::new([0; 32]);
    rustix::rand::getrandom(&mut *bytes, rustix::rand::GetRandomFlags::empty())?;
    Ok(bytes)
}

/// Does something with keys, and writes over what that left on the stack.
pub fn with_stack_wiped<T>(work: impl FnOnce() -> T) -> T {
    /// More than a handshake takes, bytes.
    const STACK_BYTES: usize = 48 << 10;
    #[inline(never)]
    fn below<T>(work: impl FnOnce() -> T) -> T {
        work()
    }
    let done = below(work);
    zeroize::zeroize_stack::<STACK_BYTES>();
    done
}
