//! The records of a TCP tunnel that its connection has not yet taken.

use std::io::{self, ErrorKind, IoSlice, Write as _};
use std::net::TcpStream;

use overlay::frame::counters::{Counters, DropReason};
use overlay::queue::flow_queue::{Capacity, Congestion, FlowQueue};

/// The length of a record's header.
pub(super) const HEAD_BYTES: usize = 4;
/// The capacity of the flow queue, which takes about 2 MiB.
const CAPACITY: Capacity = [256, 32, 16];

/// The data that waits to be written to one TCP connection.
#[derive(Default)]
pub(super) struct Outbox {
    /// The rest of a record that the kernel took in part.
    unsent: Vec<u8>,
    /// The records behind `unsent`, each with its number of datagrams. A connection that was never full has no queue.
    queue: Option<FlowQueue<u64>>,
}

/// Counts dropped records. They are encrypted, and so cannot take a congestion mark.
struct Drops<'c>(&'c Counters);

impl Congestion<u64> for Drops<'_> {
    fn overflowed(&mut self, datagrams: &u64) {
        self.0.count_drops(DropReason::TcpQueueFull, *datagrams);
    }

    fn signal(&mut self, datagrams: &u64, _: &mut [u8]) -> bool {
        self.overflowed(datagrams);
        false
    }
}

impl Outbox {
    /// Writes a record, or queues it if others wait.
    pub(super) fn send(
        &mut self,
        socket: &TcpStream,
        flow: u16,
        (head, body): ([u8; HEAD_BYTES], &[u8]),
        counters: &Counters,
    ) -> io::Result<()> {
        let datagram_bytes = usize::from(u16::from_be_bytes([head[2], head[3]]));
        let datagrams = body.len().div_ceil(datagram_bytes.max(1)) as u64;

        self.write(socket, counters)?;
        if self.unsent.is_empty() {
            counters.count_sent(datagrams, body.len());
            return write_or_keep(socket, [&head, body], &mut self.unsent);
        }

        let queue = self.queue.get_or_insert_with(|| FlowQueue::new(CAPACITY));
        let record = 0..HEAD_BYTES + body.len();
        let room = queue.spare();
        room[..HEAD_BYTES].copy_from_slice(&head);
        room[HEAD_BYTES..record.end].copy_from_slice(body);
        queue.push(
            flow.into(),
            (record, datagrams),
            wg::clock::uptime(),
            &mut Drops(counters),
        );
        Ok(())
    }

    /// Writes what waits, until the connection is full.
    pub(super) fn write(&mut self, socket: &TcpStream, counters: &Counters) -> io::Result<()> {
        if !self.unsent.is_empty() {
            let written = write_some(socket, &[IoSlice::new(&self.unsent)])?;
            self.unsent.drain(..written);
        }
        while self.unsent.is_empty()
            && let Some(queue) = self.queue.as_mut().filter(|queue| !queue.is_empty())
            && let Some((datagrams, record)) = queue.pop(wg::clock::uptime(), &mut Drops(counters))
        {
            counters.count_sent(datagrams, record.len() - HEAD_BYTES);
            write_or_keep(socket, [record, &[]], &mut self.unsent)?;
        }
        Ok(())
    }
}

/// Writes the parts of a record, and appends what the kernel does not take to `unsent`.
fn write_or_keep(socket: &TcpStream, parts: [&[u8]; 2], unsent: &mut Vec<u8>) -> io::Result<()> {
    let mut written = write_some(socket, &parts.map(IoSlice::new))?;
    for part in parts {
        let taken = written.min(part.len());
        unsent.extend_from_slice(&part[taken..]);
        written -= taken;
    }
    Ok(())
}

/// Returns how many bytes the kernel took. If that is not all, epoll reports when it takes more.
fn write_some(mut socket: &TcpStream, parts: &[IoSlice<'_>]) -> io::Result<usize> {
    match socket.write_vectored(parts) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
        written => written,
    }
}
