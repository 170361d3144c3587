//! The way out: packets of the interface are sent to peers.
//!
//! What is cut and sealed here has room for an Ethernet header in front of each packet, since `overlay::frame` cuts
//! frames: it lies where the head of the message comes afterwards.
//!
//! ```text
//! datagram   .. | Ethernet 14 | packet | padding | 16
//!            head of the message 16 | …
//! ```

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use linux::tap::READ_BYTES;
use overlay::forward::Handshakes as _;
use overlay::frame::segment::{SuperFrame, VNET_HEADER_BYTES, VnetHeader, complete_checksum};
use overlay::frame::train::RUN_DATAGRAMS_MAX;
use wire::ethernet::{ETHERNET_HEADER_BYTES, ethertype};
use wire::sleeve::UDP_PAYLOAD_MAX_BYTES;
use wireguard::lane::{Event, Lane, Way};
use wireguard::limits::REKEY_ATTEMPT_TIME;
use wireguard::message::DATA_HEAD_BYTES;
use wireguard::packet::{Packet, congestion};
use wireguard::session::Session;

use crate::clock;
use crate::control::correspondent;
use crate::shared::{Queue, Shared, ring};

/// Packets read before all that was made of them is sent.
const PACKETS_MAX: usize = 64;
/// Packets that wait for a session with one peer, and in all.
const PARKED_MAX: usize = 128;
const PARKED_ALL_MAX: usize = 1024;
/// How often those are looked at without being called.
pub(crate) const PARKED_LOOK: Duration = Duration::from_secs(1);
/// How often the control thread is to ask a busy interface what it carries: nobody tells of one in another namespace.
const MTU_LOOK: Duration = Duration::from_secs(1);
/// The Ethernet header begins so far into a datagram.
const FRAME_START: usize = DATA_HEAD_BYTES - ETHERNET_HEADER_BYTES;

/// A packet that waits for a session.
struct Parked {
    lane: Arc<Lane>,
    since: Duration,
    header: VnetHeader,
    frame: Vec<u8>,
}

/// What the way out remembers.
pub(crate) struct Outward<'s> {
    shared: &'s Shared,
    queue: &'s Queue,
    buffer: Box<[u8]>,
    now: Duration,
    /// Who got the last packet, by its address.
    recent: Option<(IpAddr, Arc<Lane>)>,
    train: Train<'s>,
    parked: VecDeque<Parked>,
    /// When those were last looked at.
    unparked: Duration,
}

impl<'s> Outward<'s> {
    pub(crate) fn new(shared: &'s Shared, queue: &'s Queue) -> Self {
        Self {
            shared,
            queue,
            buffer: vec![0; ETHERNET_HEADER_BYTES + READ_BYTES].into(),
            now: Duration::ZERO,
            recent: None,
            train: Train::new(shared),
            parked: VecDeque::new(),
            unparked: Duration::ZERO,
        }
    }

    /// Whether packets wait for a session.
    pub(crate) fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    /// Sends what the interface has, for a while. `is_called`: there are new sessions. False: it was removed.
    pub(crate) fn take_all(&mut self, is_called: bool) -> io::Result<bool> {
        self.now = clock::up();
        self.recent = None;
        self.train.begin(self.now);
        if is_called || self.now >= self.unparked + PARKED_LOOK {
            self.unpark();
        }
        let mut buffer = std::mem::take(&mut self.buffer);
        let taken = (0..PACKETS_MAX).try_for_each(|_| self.take_one(&mut buffer));
        self.buffer = buffer;
        self.train.end();
        match taken {
            ControlFlow::Continue(()) => Ok(true),
            ControlFlow::Break(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
            ControlFlow::Break(error) if self.queue.tun.name().is_none() => {
                tracing::info!(%error, "the interface was removed");
                Ok(false)
            }
            ControlFlow::Break(error) => Err(error),
        }
    }

    fn take_one(&mut self, buffer: &mut [u8]) -> ControlFlow<io::Error> {
        // The virtio header ends where the packet begins; the Ethernet header takes its place.
        let front = ETHERNET_HEADER_BYTES - VNET_HEADER_BYTES;
        let bytes = match self.queue.tun.read(&mut buffer[front..]) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => 0,
            Err(error) => return ControlFlow::Break(error),
        };
        if let Some(header) = buffer[front..front + bytes].first_chunk() {
            let header = VnetHeader::from_bytes(header);
            self.take(header, &mut buffer[..front + bytes], None);
        }
        ControlFlow::Continue(())
    }

    /// Packets whose session may be there now.
    fn unpark(&mut self) {
        self.unparked = self.now;
        for Parked {
            lane,
            since,
            header,
            mut frame,
        } in std::mem::take(&mut self.parked)
        {
            lane.parked.fetch_sub(1, Relaxed);
            if self.now < since + REKEY_ATTEMPT_TIME {
                self.take(header, &mut frame, Some(since));
            }
        }
    }

    /// Takes one packet, with room for an Ethernet header in front; `since`: when it first came.
    fn take(&mut self, header: VnetHeader, frame: &mut [u8], since: Option<Duration>) {
        let Some(packet) = Packet::read(&frame[ETHERNET_HEADER_BYTES..]) else {
            return;
        };
        let Some(lane) = self.lane(packet.destination) else {
            return;
        };
        let waits = since.is_none() && lane.parked.load(Relaxed) > 0;
        if waits && lane.is_open(self.now) {
            // They came before.
            self.unpark();
        }
        let congestion = congestion(&frame[ETHERNET_HEADER_BYTES..]);
        let since = since.unwrap_or(self.now);
        // The session may have come just now, after others were parked.
        if !self.train.aim(&lane, congestion, since) || self.first_parked(&lane).is_some() {
            return self.park(lane, header, frame, since);
        }
        let kind = match packet.destination {
            IpAddr::V4(_) => ethertype::IPV4,
            IpAddr::V6(_) => ethertype::IPV6,
        };
        frame[..ETHERNET_HEADER_BYTES].fill(0);
        frame[ETHERNET_HEADER_BYTES - 2..ETHERNET_HEADER_BYTES]
            .copy_from_slice(&kind.to_be_bytes());
        let shift = ETHERNET_HEADER_BYTES as u16;
        let moved = VnetHeader {
            header_bytes: header.header_bytes.saturating_add(shift),
            checksum_start: header.checksum_start.saturating_add(shift),
            ..header
        };
        match SuperFrame::parse(&moved, frame) {
            Ok(Some(cut)) => {
                for at in 0..cut.count() {
                    self.train.append(cut.frame_bytes_of(at), |out| {
                        cut.write(frame, at, out);
                    });
                }
            }
            Ok(None) if complete_checksum(&moved, frame).is_ok() => {
                self.train
                    .append(frame.len(), |out| out.copy_from_slice(frame));
            }
            Ok(None) | Err(_) => {}
        }
    }

    fn lane(&mut self, destination: IpAddr) -> Option<Arc<Lane>> {
        if let Some((_, lane)) = self
            .recent
            .as_ref()
            .filter(|(known, _)| *known == destination)
        {
            return Some(Arc::clone(lane));
        }
        let lane = Arc::clone(self.shared.engine.table().routes().find(destination)?);
        self.recent = Some((destination, Arc::clone(&lane)));
        Some(lane)
    }

    /// Where the oldest packet is that waits for this peer in our queue.
    fn first_parked(&self, lane: &Arc<Lane>) -> Option<usize> {
        if lane.parked.load(Relaxed) == 0 {
            return None;
        }
        let is_for_it = |parked: &Parked| Arc::ptr_eq(&parked.lane, lane);
        self.parked.iter().position(is_for_it)
    }

    fn park(&mut self, lane: Arc<Lane>, header: VnetHeader, frame: &[u8], since: Duration) {
        if lane.endpoint().is_none() {
            return;
        }
        // The oldest makes room: it is least likely to be waited for.
        let oldest = if lane.parked.load(Relaxed) >= PARKED_MAX {
            let Some(at) = self.first_parked(&lane) else {
                // Other queues have them all.
                return;
            };
            Some(at)
        } else {
            (self.parked.len() >= PARKED_ALL_MAX).then_some(0)
        };
        if let Some(oldest) = oldest.and_then(|at| self.parked.remove(at)) {
            oldest.lane.parked.fetch_sub(1, Relaxed);
        }
        lane.parked.fetch_add(1, Relaxed);
        if lane.is_open(self.now) {
            // Since it was asked, so nobody may call.
            ring(&self.queue.ready);
        }
        self.parked.push_back(Parked {
            lane,
            since,
            header,
            frame: frame.to_vec(),
        });
    }
}

/// Datagrams to one peer that leave by one call.
struct Train<'s> {
    shared: &'s Shared,
    now: Duration,
    mtu_bytes: usize,
    mtu_looked: Duration,
    aim: Option<(Arc<Lane>, Way, u8)>,
    buffer: Box<[u8]>,
    filled: usize,
    count: usize,
    /// Length of each but the last.
    datagram_bytes: usize,
    /// Whether the last is shorter, so that none can follow.
    is_closed: bool,
}

impl<'s> Train<'s> {
    fn new(shared: &'s Shared) -> Self {
        Self {
            shared,
            now: Duration::ZERO,
            mtu_bytes: 0,
            mtu_looked: Duration::ZERO,
            aim: None,
            buffer: vec![0; 2 * READ_BYTES].into(),
            filled: 0,
            count: 0,
            datagram_bytes: 0,
            is_closed: false,
        }
    }

    fn begin(&mut self, now: Duration) {
        self.now = now;
        self.mtu_bytes = self.shared.mtu_bytes.load(Relaxed);
        if now >= self.mtu_looked + MTU_LOOK {
            self.mtu_looked = now;
            self.shared.engine.tell_changed();
        }
    }

    /// What follows is for this peer, and has waited `since` some time; false: it cannot be sent to yet.
    fn aim(&mut self, lane: &Arc<Lane>, congestion: u8, since: Duration) -> bool {
        let is_same =
            |(to, _, class): &(Arc<Lane>, Way, u8)| Arc::ptr_eq(to, lane) && *class == congestion;
        if self.aim.as_ref().is_some_and(is_same) {
            return true;
        }
        self.end();
        let shared = self.shared;
        let way = lane.way_since(since, self.now, &mut |event: Event| {
            shared.engine.tell(event)
        });
        self.aim = way.map(|way| (Arc::clone(lane), way, congestion));
        self.aim.is_some()
    }

    /// Adds one packet, which `write` puts behind an Ethernet header; `frame_bytes` is both.
    fn append(&mut self, frame_bytes: usize, write: impl FnOnce(&mut [u8])) {
        let packet_bytes = frame_bytes - ETHERNET_HEADER_BYTES;
        let bytes = Session::message_bytes(packet_bytes, self.mtu_bytes);
        if bytes > UDP_PAYLOAD_MAX_BYTES {
            return;
        }
        let is_full = self.is_closed
            || self.count == RUN_DATAGRAMS_MAX
            || bytes > self.datagram_bytes
            || self.filled + bytes > UDP_PAYLOAD_MAX_BYTES;
        if self.count > 0 && is_full {
            self.send();
        }
        let Some((_, way, _)) = &self.aim else { return };
        let datagram = &mut self.buffer[self.filled..self.filled + bytes];
        write(&mut datagram[FRAME_START..FRAME_START + frame_bytes]);
        datagram[DATA_HEAD_BYTES + packet_bytes..].fill(0);
        if !way.session.seal(datagram) {
            return;
        }
        if self.count == 0 {
            self.datagram_bytes = bytes;
        }
        self.is_closed = bytes < self.datagram_bytes;
        self.count += 1;
        self.filled += bytes;
    }

    fn send(&mut self) {
        let bytes = &self.buffer[..self.filled];
        if let Some((lane, way, congestion)) = self.aim.as_ref().filter(|_| self.count > 0) {
            let port = self.shared.port.load();
            let to = correspondent(way.endpoint);
            // Before they leave: the answer may be faster than we.
            lane.note_sent(bytes.len(), true, self.now, &mut |event: Event| {
                self.shared.engine.tell(event)
            });
            if let Err(error) = port.send(to, *congestion, bytes, self.datagram_bytes) {
                tracing::debug!(to = %to.address, %error, "packets not sent");
            }
        }
        self.filled = 0;
        self.count = 0;
        self.is_closed = false;
    }

    fn end(&mut self) {
        self.send();
        self.aim = None;
    }
}
