//! The receive direction of a thread, from the UDP sockets to the TAP or to other tunnels.

use std::io::{self, ErrorKind};
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use linux::socket::udp::Received;
use overlay::forward::{Framings, SleeveDecoder, WireguardDecoder};
use overlay::frame::counters::Counters;
use overlay::frame::gro_monitor::{GroMonitor, ReceiveBuffer};
use overlay::frame::receive::{ReceiveContext, ReceivePath};
use overlay::queue::inbox::{Batch, Inbox, SPARSE};
use wg::engine::WireguardEngine;
use wireguard::inbound::Inbound;

use crate::clock;
use crate::packet_io::PacketIo;
use crate::poller::{Poller, Source};
use crate::shared::Shared;
use crate::sockets::Sockets;

/// The thread's sockets for one port and IP version.
struct Listener<'s> {
    sockets: Vec<BorrowedFd<'s>>,
    inbox: Inbox,
    /// Userspace WireGuard if the port is its own, or `None` for sleeve's.
    engine: Option<&'s WireguardEngine>,
}

/// The receive direction of one queue.
pub(super) struct Receive<'s> {
    shared: &'s Shared,
    listeners: Vec<Listener<'s>>,
    /// The listener and the socket of each [`Source::Socket`].
    sources: Vec<(usize, usize)>,
    port: PacketIo,
    counters: Arc<Counters>,
    path: ReceivePath<Framings>,
    gro_monitor: GroMonitor,
    inbound: Inbound,
    /// Whether any inbox has work. Asking them all for each turn would cost too much.
    has_work: bool,
}

impl<'s> Receive<'s> {
    /// Creates the direction for a queue's sockets of sleeve and userspace WireGuard, and registers them with `poller`.
    pub(super) fn new(
        shared: &'s Shared,
        port: PacketIo,
        (of_sleeve, queue): (&'s Sockets, usize),
        poller: &Poller,
    ) -> io::Result<Self> {
        let engine = shared
            .wireguard
            .as_ref()
            .and_then(|of| of.userspace())
            .map(Arc::as_ref);
        let of_engine = shared
            .wireguard_sockets()
            .into_iter()
            .flat_map(Sockets::groups);
        let groups = of_sleeve.groups().map(|group| (group, None));
        let (mut listeners, mut sources) = (Vec::new(), Vec::new());
        for (group, engine) in groups.chain(of_engine.map(|group| (group, engine))) {
            let sockets = Vec::from_iter(group.receivers(queue));
            for (index, socket) in sockets.iter().enumerate() {
                poller.add(Source::Socket(sources.len()), *socket)?;
                sources.push((listeners.len(), index));
            }
            listeners.push(Listener {
                inbox: Inbox::new(sockets.len()),
                sockets,
                engine,
            });
        }
        let path = ReceivePath::new(port.tap.supports_udp_gso());
        Ok(Self {
            shared,
            listeners,
            sources,
            counters: Arc::clone(&port.counters),
            port,
            path: path.with_bridge_mtu(shared.bridge_mtu_bytes),
            gro_monitor: GroMonitor::new(),
            inbound: Inbound::default(),
            has_work: true,
        })
    }

    /// Records that the socket of this [`Source::Socket`] is readable.
    pub(super) fn set_readable(&mut self, source: usize) {
        let (listener, socket) = self.sources[source];
        self.listeners[listener].inbox.set_readable(socket);
        self.has_work = true;
    }

    /// Returns whether a turn may find something to do.
    pub(super) const fn has_work(&self) -> bool {
        self.has_work
    }

    /// Gives each listener that has work a turn, so that a flood on one port does not starve the others.
    pub(super) fn run_turn(&mut self) {
        self.has_work = false;
        for index in 0..self.listeners.len() {
            if self.listeners[index].inbox.has_work() {
                self.serve(index);
                self.has_work |= self.listeners[index].inbox.has_work();
            }
        }
    }

    /// Passes on the datagrams that have been read.
    pub(super) fn finish(&mut self, deadline: Instant) {
        for index in 0..self.listeners.len() {
            self.listeners[index].inbox.stop_reading_lanes();
            while self.listeners[index].inbox.holds_datagrams() && clock::now() < deadline {
                self.serve(index);
            }
        }
    }

    fn serve(&mut self, index: usize) {
        let (shared, listener, port) = (self.shared, &mut self.listeners[index], &mut self.port);
        let (table, now) = (shared.table.load(), wg::clock::now());
        let mut ctx = ReceiveContext {
            table: &table,
            macs: shared.macs(),
            now_millis: shared.millis(clock::now()),
            traffic_class: 0,
            counters: &self.counters,
        };
        listener.inbox.fill(|socket, buffer| {
            let Some(got) = receive_from(listener.sockets[socket], buffer) else {
                self.gro_monitor.end_burst();
                return None;
            };
            count_received(ctx, &mut self.gro_monitor, got);
            Some(Batch {
                range: 0..got.bytes,
                datagram_bytes: got.datagram_bytes,
                from: got.from,
                traffic_class: got.traffic_class,
                arrived: got.arrived.unwrap_or(now.unix),
            })
        });
        self.path.lanes().set_time(ctx.now_millis);
        let mut previous = None;
        while let Some((socket, batch)) = listener.inbox.pop(now.unix, ctx.counters) {
            let (arena, size) = (listener.inbox.arena(), batch.datagram_bytes);
            if previous.replace(socket) == Some(SPARSE) && socket != SPARSE {
                // Sparse frames must not wait for the decryption of bulk ones.
                self.path.flush(ctx, arena, port);
            }
            ctx.traffic_class = batch.traffic_class;
            if let Some(engine) = listener.engine {
                let sessions = (engine, &mut self.inbound);
                let decoder = &mut WireguardDecoder::new(&table, sessions, batch.from, now.uptime);
                self.path
                    .handle_datagrams(ctx, decoder, arena, batch.range, size, port);
            } else {
                let decoder = &mut SleeveDecoder::new(&table, batch.from);
                self.path
                    .handle_datagrams(ctx, decoder, arena, batch.range, size, port);
            }
        }
        self.path.flush(ctx, listener.inbox.arena(), port);
        self.path.lanes().record_sent(shared.millis(clock::now()));
    }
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
        match linux::socket::udp::receive(socket, buffer) {
            Ok(got) => return Some(got),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return None,
            Err(error) => tracing::trace!(%error, "receiving"),
        }
    }
    None
}
