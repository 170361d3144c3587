//! An engine at work: its device, and the thread that does handshakes and timers. The interface of `weft wg` has one, and so
//! has the data plane of a daemon whose kernel has no WireGuard.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use overlay::forward::Handshakes;
use wireguard::device::Device;
use wireguard::inbound::Table;
use wireguard::lane::{Endpoint, Event};
use wireguard::output::{Now, Output};
use zeroize::Zeroizing;

use crate::clock;
use crate::waiting::{News, Waiting};

/// When so many datagrams wait, strangers have to show where they are.
const BUSY_FROM: usize = 512;
/// How long that goes on.
const BUSY_FOR: Duration = Duration::from_secs(1);
/// How often it is looked meanwhile where peers are.
const PLACES_AGE: Duration = Duration::from_secs(1);
/// How much the thread gives way to others, as `nice` counts it.
const GIVES_WAY: i32 = 10;
/// News taken before anything is sent.
const BATCH: usize = 64;
/// Longest sleep: the clock that counts it stands still while the machine is suspended, and that of the timers does not.
const SLEEP_MAX: Duration = Duration::from_secs(30);

/// What the threads of an engine have in common.
pub struct Engine {
    table: Arc<Table>,
    device: Mutex<Device>,
    waiting: Waiting,
}

/// What its thread is told; [`Engine::run`] takes it.
pub struct Inbox(Receiver<News>);

/// What is around an engine.
pub trait Surroundings {
    /// Its thread is awake; `has_changed`: by [`Engine::tell_changed`]. Whether it goes on.
    fn look(&mut self, has_changed: bool, now: Now) -> bool;
    /// Does what the device says.
    fn carry_out(&mut self, output: Output, now: Now);
}

impl Engine {
    /// With a device that is up, and has neither key nor peers.
    pub fn new() -> io::Result<(Self, Inbox)> {
        let device = Device::new(*entropy()?);
        let (waiting, news) = Waiting::new();
        let engine = Self {
            table: device.table(),
            device: Mutex::new(device),
            waiting,
        };
        Ok((engine, Inbox(news)))
    }

    /// The control half. Threads that carry packets never ask for it.
    pub fn device(&self) -> MutexGuard<'_, Device> {
        self.device.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes its thread: the device was changed, or something around it.
    pub fn tell_changed(&self) {
        self.waiting.tell_changed();
    }

    /// Makes the calling thread its own, until the surroundings say otherwise.
    pub fn run(&self, Inbox(news): &Inbox, around: &mut dyn Surroundings) -> io::Result<()> {
        // Packets go first: what strangers have us do is not to keep anybody's datagram waiting.
        rustix::process::nice(GIVES_WAY)?;
        let mut busy_until = Duration::ZERO;
        let mut places_due = Duration::ZERO;
        loop {
            let due = self.device().poll_timeout();
            let sleep = due.map_or(SLEEP_MAX, |due| {
                due.saturating_sub(clock::up()).min(SLEEP_MAX)
            });
            let heard = news.recv_timeout(sleep);
            let now = clock::now();
            if !around.look(self.waiting.has_changed(), now) {
                return Ok(());
            }
            match heard {
                Ok(first) => {
                    if self.waiting.datagrams() > BUSY_FROM {
                        busy_until = now.up + BUSY_FOR;
                        if now.up >= places_due {
                            places_due = now.up + PLACES_AGE;
                            self.waiting.reserve_for(self.device().note_places());
                        }
                    }
                    let entropy = entropy()?;
                    let batch = std::iter::once(first).chain(news.try_iter()).take(BATCH);
                    without_traces(|| self.take(&entropy, batch, now.up < busy_until, now));
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            if due.is_some_and(|due| due <= now.up) {
                without_traces(|| self.device().handle_timeout(now));
            }
            // The device is not held while something is sent.
            let outputs = std::iter::from_fn(|| self.device().poll_output());
            outputs.for_each(|output| around.carry_out(output, now));
        }
    }

    /// `is_busy`: more datagrams come than can be served.
    fn take(&self, entropy: &[u8; 32], batch: impl Iterator<Item = News>, is_busy: bool, now: Now) {
        let mut device = self.device();
        device.stir(entropy);
        for news in batch {
            self.waiting.took(&news);
            match news {
                News::Event(event) => device.handle_event(event, now),
                News::Datagram {
                    from,
                    message,
                    is_pressing,
                } => device.handle_datagram(from, &message, is_pressing || is_busy, now),
                News::Changed => {}
            }
        }
    }
}

impl Handshakes for Engine {
    #[inline]
    fn table(&self) -> &Table {
        &self.table
    }

    fn tell(&self, event: Event) -> bool {
        self.waiting.tell(News::Event(event))
    }

    fn hand_over(&self, from: Endpoint, message: &[u8]) {
        self.waiting.tell_datagram(from, message);
    }
}

/// Bytes nobody can know.
pub fn entropy() -> io::Result<Zeroizing<[u8; 32]>> {
    let mut bytes = Zeroizing::new([0; 32]);
    rustix::rand::getrandom(&mut *bytes, rustix::rand::GetRandomFlags::empty())?;
    Ok(bytes)
}

/// Does something with keys, and writes over what that left on the stack.
pub fn without_traces<T>(work: impl FnOnce() -> T) -> T {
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
