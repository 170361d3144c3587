//! The data-plane threads. Each queue of the TAP has a transmit and a receive thread. With only one core, one thread
//! does both, so that a TCP acknowledgement does not cost two context switches.
//!
//! Each direction tracks whether its descriptor may be readable. It reads batch after batch until the descriptor is
//! empty, and then waits in epoll.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use linux::tap::{READ_BYTES, Tap};
use linux::udp::{RECEIVE_BYTES, Received};
use overlay::forward::{Framings, SleeveDecoder, WireguardDecoder};
use overlay::frame::capture::{CapturePath, PuntedWork};
use overlay::frame::counters::{Counters, DropReason};
use overlay::frame::gro_monitor::{GroMonitor, ReceiveBuffer};
use overlay::frame::receive::{ReceiveContext, ReceivePath};
use overlay::frame::segment::VnetHeader;
use wg::engine::InputReceiver;
use wireguard::inbound::Inbound;

use crate::clock;
use crate::events::StopReason;
use crate::frame_metadata::{self, FrameAction, FrameMetadata};
use crate::packet_io::PacketIo;
use crate::poller::{Poller, SOCKETS, Source, Wait};
use crate::shared::Shared;
use crate::sockets::Sockets;
use crate::streams::Stream;

/// Frames read from the TAP before their datagrams leave.
const CAPTURE_FRAMES_MAX: usize = 64;
/// A frame of this size fills a batch by itself.
const LARGE_FRAME_BYTES: usize = 32 << 10;
/// Receive calls on one socket before frames are injected.
const RECEIVE_CALLS_MAX: usize = 64;
/// Room for what those calls give; a batch ends when another full one might not fit.
const ARENA_BYTES: usize = 8 * RECEIVE_BYTES;
/// How often the MAC table is swept.
const SWEEP_EVERY: Duration = Duration::from_secs(60);
/// Batches of a busy thread before it looks at the descriptors it believes idle.
const BATCHES_UNTIL_POLL: u32 = 8;
/// Place of userspace WireGuard's first socket among those that receive, behind sleeve's of IPv4 and IPv6.
const FIRST_OF_ENGINE: usize = 2;

/// Starts the packet threads, given two [`PacketIo`] for each queue: one thread per direction, or one for both if the
/// process has only one core.
pub(crate) fn spawn_all(
    shared: &Arc<Shared>,
    ports: Vec<PacketIo>,
) -> io::Result<Vec<JoinHandle<()>>> {
    let is_alone = std::thread::available_parallelism().map_or(1, usize::from) == 1;
    let mut threads = Vec::with_capacity(ports.len());
    let mut ports = ports.into_iter();
    for queue in 0.. {
        let (Some(tx), Some(rx)) = (ports.next(), ports.next()) else {
            break;
        };
        let capture = Capture::new(tx);
        let receive = Receive::new(rx, queue, shared.bridge_mtu_bytes);
        let waker = 2 * queue;
        let spawned = if is_alone {
            let both = spawn("weft-data", shared, waker, Some(capture), Some(receive));
            both.map(|both| threads.push(both))
        } else {
            let tx = spawn("weft-tx", shared, waker, Some(capture), None);
            tx.and_then(|tx| {
                threads.push(tx);
                threads.push(spawn("weft-rx", shared, waker + 1, None, Some(receive))?);
                Ok(())
            })
        };
        spawned.inspect_err(|_| shared.stop(StopReason::Stopped))?;
    }
    Ok(threads)
}

/// Runs directions on a named thread. When it ends, so does the other, and with both the event queue.
fn spawn(
    name: &'static str,
    shared: &Arc<Shared>,
    waker: usize,
    capture: Option<Capture>,
    receive: Option<Receive>,
) -> io::Result<JoinHandle<()>> {
    let shared = Arc::clone(shared);
    Builder::new().name(name.to_owned()).spawn(move || {
        let why = run_catching_panics(name, || work(&shared, waker, capture, receive));
        shared.stop(why);
    })
}

/// Starts the handshake thread of userspace WireGuard.
pub(crate) fn spawn_handshakes(
    shared: &Arc<Shared>,
    inbox: InputReceiver,
) -> io::Result<JoinHandle<()>> {
    const NAME: &str = "weft-handshakes";
    let own = Arc::clone(shared);
    let spawned = Builder::new().name(NAME.to_owned()).spawn(move || {
        let work = || own.wireguard.iter().try_for_each(|of| of.run(&inbox));
        match run_catching_panics(NAME, work) {
            // It was asked to stop, and the other threads may still be needed for a moment.
            StopReason::Stopped => {}
            why @ (StopReason::Failed { .. }
            | StopReason::Panicked { .. }
            | StopReason::Removed(_)) => own.stop(why),
        }
    });
    spawned.inspect_err(|_| shared.stop(StopReason::Stopped))
}

/// Starts the thread that reads the TCP tunnels. `waker` is the index of its eventfd in `Shared::wakers`.
pub(crate) fn spawn_streams(
    shared: &Arc<Shared>,
    waker: usize,
    mut port: PacketIo,
) -> io::Result<JoinHandle<()>> {
    const NAME: &str = "weft-tcp";
    let own = Arc::clone(shared);
    let spawned = Builder::new().name(NAME.to_owned()).spawn(move || {
        let (counters, streams) = (Arc::clone(&port.counters), Arc::clone(&port.streams));
        let mut path =
            ReceivePath::new(port.tap.supports_udp_gso()).with_bridge_mtu(own.bridge_mtu_bytes);
        let take = |stream: &Stream, arena: &mut [u8], records: &[(Range<usize>, usize)]| {
            let table = own.table.load();
            let ctx = ReceiveContext {
                table: &table,
                macs: own.macs(),
                now_millis: own.millis(clock::now()),
                counters: &counters,
            };
            let decoder = &mut SleeveDecoder::for_tcp_tunnel(&table, stream.remote, stream.link);
            for (range, size) in records {
                counters
                    .datagrams_in
                    .fetch_add(range.len().div_ceil(*size) as u64, Relaxed);
                counters.bytes_in.fetch_add(range.len() as u64, Relaxed);
                path.handle_datagrams(ctx, decoder, arena, range.clone(), *size, &mut port);
            }
            path.flush(ctx, arena, &mut port);
        };
        own.stop(run_catching_panics(NAME, || {
            streams.serve(&own.wakers[waker], || own.is_stopped(), take)
        }));
    });
    spawned.inspect_err(|_| shared.stop(StopReason::Stopped))
}

/// Runs a thread's work, and returns why it ended: normally, with an error, or in a panic.
pub(crate) fn run_catching_panics(
    thread: &'static str,
    work: impl FnOnce() -> io::Result<()>,
) -> StopReason {
    // What a panic leaves half-done is dropped with the thread, or is behind a lock or an atomic.
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(())) => StopReason::Stopped,
        Ok(Err(error)) => StopReason::Failed {
            thread,
            source: Arc::new(error),
        },
        Err(panic) => {
            let message = panic
                .downcast_ref::<&str>()
                .map(|text| (*text).to_owned())
                .or_else(|| panic.downcast_ref::<String>().cloned())
                .unwrap_or_default();
            StopReason::Panicked { thread, message }
        }
    }
}

fn work(
    shared: &Shared,
    waker: usize,
    mut capture: Option<Capture>,
    mut receive: Option<Receive>,
) -> io::Result<()> {
    let poller = poller(shared, waker, capture.as_ref(), receive.as_ref())?;
    let mut batches = 0;
    while !shared.is_stopped() {
        let now = clock::now();
        if let Some(capture) = capture.as_mut().filter(|capture| capture.is_ready) {
            capture.run_batch(shared, now)?;
        }
        if let Some(receive) = receive.as_mut().filter(|receive| receive.is_ready()) {
            receive.run_batch(shared, now);
            if let Some(capture) = &mut capture {
                // A container's TCP acknowledges during the write to the TAP.
                capture.is_ready = true;
            }
        }
        batches += 1;
        if batches >= BATCHES_UNTIL_POLL {
            batches = 0;
            poll_sources(shared, &poller, Wait::Never, &mut capture, &mut receive)?;
        }
        let is_idle = capture.as_ref().is_none_or(|capture| !capture.is_ready)
            && receive.as_ref().is_none_or(|receive| !receive.is_ready());
        if !is_idle {
            continue;
        }
        batches = 0;
        let wait = Wait::UntilReady;
        poll_sources(shared, &poller, wait, &mut capture, &mut receive)?;
    }
    Ok(())
}

/// Returns the place where the thread of these directions waits.
fn poller(
    shared: &Shared,
    waker: usize,
    capture: Option<&Capture>,
    receive: Option<&Receive>,
) -> io::Result<Poller> {
    let mut poller = Poller::new(shared.wakers[waker].as_fd())?;
    if let Some(capture) = capture {
        poller.add(Source::Tap, capture.tap.as_fd())?;
    }
    if let Some(receive) = receive {
        let sockets = receivers(shared, &receive.sockets, receive.queue);
        for (place, socket) in sockets.into_iter().enumerate() {
            if let Some(socket) = socket {
                poller.add(Source::Socket(place), socket)?;
            }
        }
        if receive.queue == 0 {
            poller.add_sweep(SWEEP_EVERY)?;
        }
    }
    Ok(poller)
}

/// Finds out which descriptors have something.
fn poll_sources(
    shared: &Shared,
    poller: &Poller,
    wait: Wait,
    capture: &mut Option<Capture>,
    receive: &mut Option<Receive>,
) -> io::Result<()> {
    let seen = |source| match (source, &mut *capture, &mut *receive) {
        (Source::Tap, Some(capture), _) => capture.is_ready = true,
        (Source::Socket(place), _, Some(receive)) => receive.ready[place] = true,
        (Source::Sweep, _, Some(_)) => sweep(shared),
        (_, None, _) | (_, _, None) => {}
    };
    poller.poll(wait, seen)?;
    Ok(())
}

/// Lets old addresses expire.
fn sweep(shared: &Shared) {
    let Some(macs) = shared.macs() else {
        return;
    };
    let mut macs = macs.write().unwrap_or_else(PoisonError::into_inner);
    macs.expire(shared.millis(clock::now()));
}

/// The transmit direction, from the TAP to the sockets.
struct Capture {
    port: PacketIo,
    tap: Arc<Tap>,
    counters: Arc<Counters>,
    path: CapturePath<Framings>,
    buffer: Box<[u8]>,
    /// Whether frames may be waiting.
    is_ready: bool,
}

impl Capture {
    fn new(port: PacketIo) -> Self {
        Self {
            tap: Arc::clone(&port.tap),
            counters: Arc::clone(&port.counters),
            port,
            path: CapturePath::new(),
            buffer: vec![0; READ_BYTES].into_boxed_slice(),
            is_ready: true,
        }
    }

    /// Reads some frames and sends them on.
    fn run_batch(&mut self, shared: &Shared, now: Instant) -> io::Result<()> {
        let table = shared.table.load();
        let now_millis = shared.millis(now);
        let counters = &*self.counters;
        for _ in 0..CAPTURE_FRAMES_MAX {
            let bytes = match self.tap.read(&mut self.buffer) {
                Ok(bytes) => bytes,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.is_ready = false;
                    break;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            counters.frames_in.fetch_add(1, Relaxed);
            let Some((header, frame)) = self.buffer[..bytes].split_first_chunk_mut() else {
                counters.count_drop(DropReason::MalformedFrame);
                continue;
            };
            let header = VnetHeader::from_bytes(header);
            let port = &mut self.port;
            match &shared.kernel {
                Some(kernel) => {
                    let Some((metadata, frame)) = FrameMetadata::split(frame) else {
                        counters.count_drop(DropReason::MalformedFrame);
                        continue;
                    };
                    let header = frame_metadata::without_metadata(&header);
                    match punted_work(metadata) {
                        Some(punted) => self
                            .path
                            .handle_punted(&table, punted, &header, frame, counters, port),
                        None => kernel
                            .handle_probe(&metadata, &header, frame)
                            .into_iter()
                            .for_each(|event| port.report(event)),
                    }
                }
                None => {
                    let macs = &shared.macs;
                    self.path
                        .handle_frame(&table, macs, now_millis, &header, frame, counters, port);
                }
            }
            if bytes >= LARGE_FRAME_BYTES {
                break;
            }
        }
        self.path.flush(counters, &mut self.port);
        Ok(())
    }
}

/// Returns the work that the eBPF programs left for a frame, or `None` for a probe.
const fn punted_work(metadata: FrameMetadata) -> Option<PuntedWork> {
    let origin = metadata.envelope.origin;
    match metadata.action {
        FrameAction::Frame => Some(PuntedWork::Unicast(metadata.envelope)),
        FrameAction::Flood => Some(PuntedWork::PartialFlood { origin }),
        FrameAction::FloodAll => Some(PuntedWork::FullFlood { origin }),
        FrameAction::Probe
        | FrameAction::AsFromBridge
        | FrameAction::ForBridge
        | FrameAction::NotToFlood => None,
    }
}

/// The receive direction, from the sockets to the TAP or to other sockets.
struct Receive {
    port: PacketIo,
    /// Whose sockets are read.
    queue: usize,
    sockets: Arc<Sockets>,
    counters: Arc<Counters>,
    path: ReceivePath<Framings>,
    arena: Box<[u8]>,
    gro_monitor: GroMonitor,
    /// Whether datagrams may be waiting: on each of its [`receivers`].
    ready: [bool; SOCKETS],
    inbound: Inbound,
}

impl Receive {
    fn new(port: PacketIo, queue: usize, bridge_mtu_bytes: usize) -> Self {
        let sockets = Arc::clone(&port.sockets);
        Self {
            ready: [true; SOCKETS],
            inbound: Inbound::default(),
            queue,
            sockets,
            counters: Arc::clone(&port.counters),
            path: ReceivePath::new(port.tap.supports_udp_gso()).with_bridge_mtu(bridge_mtu_bytes),
            port,
            arena: vec![0; ARENA_BYTES].into_boxed_slice(),
            gro_monitor: GroMonitor::new(),
        }
    }

    fn is_ready(&self) -> bool {
        self.ready != [false; SOCKETS]
    }

    /// Receives some datagrams from each socket that has any, and passes their frames on.
    fn run_batch(&mut self, shared: &Shared, now: Instant) {
        let table = shared.table.load();
        let ctx = ReceiveContext {
            table: &table,
            macs: shared.macs(),
            now_millis: shared.millis(now),
            counters: &self.counters,
        };
        // Where several sockets have something each gets its share of the room, so that a flood on one
        // does not starve the others.
        let busy = self.ready.iter().filter(|&&is_ready| is_ready).count();
        let room = ARENA_BYTES / busy.max(1);
        let mut filled = 0;
        let sockets = receivers(shared, &self.sockets, self.queue);
        let engine = shared.wireguard.as_ref().and_then(|of| of.userspace());
        for (index, (socket, is_ready)) in sockets.into_iter().zip(&mut self.ready).enumerate() {
            let Some(socket) = socket.filter(|_| *is_ready) else {
                *is_ready = false;
                continue;
            };
            let limit = filled + room;
            for _ in 0..RECEIVE_CALLS_MAX {
                let Some(buffer) = self.arena[filled..limit].get_mut(..RECEIVE_BYTES) else {
                    break;
                };
                let Some(got) = receive_from(socket, buffer) else {
                    *is_ready = false;
                    self.gro_monitor.end_burst();
                    break;
                };
                let range = filled..filled + got.bytes;
                count_received(ctx, &mut self.gro_monitor, got);
                let size = got.datagram_bytes;
                let (arena, port) = (&mut self.arena, &mut self.port);
                if let Some(engine) = engine.filter(|_| index >= FIRST_OF_ENGINE) {
                    let (engine, now) = ((&**engine, &mut self.inbound), wg::clock::uptime());
                    let decoder = &mut WireguardDecoder::new(&table, engine, got.from, now);
                    self.path
                        .handle_datagrams(ctx, decoder, arena, range, size, port);
                } else {
                    let decoder = &mut SleeveDecoder::new(&table, got.from);
                    self.path
                        .handle_datagrams(ctx, decoder, arena, range, size, port);
                }
                filled += got.bytes;
            }
        }
        self.path.flush(ctx, &mut self.arena, &mut self.port);
    }
}

/// Returns the sockets that the thread of a queue reads, each in its place.
fn receivers<'s>(
    shared: &'s Shared,
    of_sleeve: &'s Sockets,
    queue: usize,
) -> [Option<BorrowedFd<'s>>; SOCKETS] {
    let [v4, v6] = of_sleeve.receivers(queue);
    let engine = shared
        .wireguard
        .as_ref()
        .filter(|of| of.userspace().is_some());
    let [engine_v4, engine_v6] = engine.map_or([None; 2], |of| of.sockets.receivers(queue));
    [v4, v6, engine_v4, engine_v6]
}

/// Counts what one receive call gave, and says when the kernel stopped merging.
fn count_received(ctx: ReceiveContext<'_, Framings>, watch: &mut GroMonitor, got: Received) {
    let datagrams = got.bytes.div_ceil(got.datagram_bytes.max(1)) as u64;
    let counters = ctx.counters;
    counters.receive_buffers.fetch_add(1, Relaxed);
    counters.datagrams_in.fetch_add(datagrams, Relaxed);
    counters.bytes_in.fetch_add(got.bytes as u64, Relaxed);
    let buffer = ReceiveBuffer {
        from: got.from,
        datagram_bytes: got.datagram_bytes,
        datagrams,
    };
    let Some(found) = watch.observe(buffer, ctx.now_millis) else {
        return;
    };
    counters
        .datagrams_unmerged
        .fetch_add(found.datagrams, Relaxed);
    if found.should_log {
        tracing::warn!(
            from = %got.from,
            "UDP datagrams arrive unbatched, which reduces throughput; check that GRO is on \
             (ethtool -K INTERFACE gro on)"
        );
    }
}

/// One receive call. Errors are those of earlier sends, of strangers, or of a network that went
/// away: none is a reason to stop.
fn receive_from(socket: BorrowedFd<'_>, buffer: &mut [u8]) -> Option<Received> {
    for _ in 0..8 {
        match linux::udp::receive(socket, buffer) {
            Ok(got) => return Some(got),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return None,
            Err(error) => tracing::trace!(%error, "receiving"),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn end_of_a_thread_says_which_and_why() {
        let said = |work: fn() -> io::Result<()>| run_catching_panics("weft-rx", work).to_string();
        assert_eq!(said(|| Ok(())), "the data plane was stopped");
        assert_eq!(
            said(|| Err(io::Error::other("file descriptor in bad state"))),
            "data-plane thread weft-rx: file descriptor in bad state"
        );
        assert_eq!(
            said(|| panic!("{} is not a tunnel", 7)),
            "data-plane thread weft-rx panicked: 7 is not a tunnel"
        );
    }
}
