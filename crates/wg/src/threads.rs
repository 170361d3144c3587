//! The data threads: two for each queue, one for each direction. If the process may use only one core, one thread
//! serves both directions, so that an acknowledgement does not cost two context switches.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fd::BorrowedFd;

use crate::receive::Receiver;
use crate::send::{STAGED_RETRY, Sender};
use crate::shared::{InterfaceState, clear_eventfd, spawn};

/// How long a receive-only thread sleeps during a flood. Waking it and the handshake thread for each datagram costs
/// more than reading the datagrams.
const FLOOD_PAUSE: Duration = Duration::from_micros(200);

/// Starts the data threads of all queues.
pub(crate) fn spawn_all(shared: &Arc<InterfaceState>) -> io::Result<()> {
    let has_one_core = std::thread::available_parallelism().map_or(1, usize::from) == 1;
    for queue_index in 0..shared.queues.len() {
        if has_one_core {
            spawn("wg-data", shared, move |shared| {
                run(shared, queue_index, true, true)
            })?;
            continue;
        }
        spawn("wg-out", shared, move |shared| {
            run(shared, queue_index, true, false)
        })?;
        spawn("wg-in", shared, move |shared| {
            run(shared, queue_index, false, true)
        })?;
    }
    Ok(())
}

/// Serves a queue, one way or both, until the interface is gone.
fn run(
    shared: &InterfaceState,
    queue_index: usize,
    is_sending: bool,
    is_receiving: bool,
) -> io::Result<()> {
    let queue = &shared.queues[queue_index];
    let mut sender = is_sending.then(|| Sender::new(shared, queue));
    let mut receiver = is_receiving.then(|| Receiver::new(shared, queue));
    loop {
        // A send-only thread holds no reference, or it would keep a replaced port open.
        let port = receiver.is_some().then(|| shared.port.load_full());
        let sockets = port.iter().flat_map(|port| port.sockets(queue_index));
        let sockets: Vec<BorrowedFd<'_>> = sockets.collect();

        let mut poll_fds: Vec<PollFd<'_>> = Vec::with_capacity(sockets.len() + 3);
        poll_fds.extend(
            sockets
                .iter()
                .map(|socket| PollFd::new(socket, PollFlags::IN)),
        );
        if receiver.is_some() {
            poll_fds.push(PollFd::new(&queue.port_changed, PollFlags::IN));
        }

        if sender.is_some() {
            poll_fds.push(PollFd::new(&queue.tun, PollFlags::IN));
            poll_fds.push(PollFd::new(&queue.session_ready, PollFlags::IN));
        }
        // Poll these sockets until the port changes.
        let mut has_port_changed = false;
        while !has_port_changed {
            if shared.is_stopping.load(SeqCst) {
                return Ok(());
            }
            let retry_timeout = Timespec {
                tv_sec: STAGED_RETRY.as_secs().cast_signed(),
                tv_nsec: 0,
            };
            let waits = sender.as_ref().is_some_and(Sender::has_staged);
            match poll(&mut poll_fds, waits.then_some(&retry_timeout)) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }

            if let Some(receiver) = &mut receiver {
                let mut is_flooded = false;
                for (socket, poll_fd) in sockets.iter().zip(&poll_fds) {
                    if !poll_fd.revents().is_empty() {
                        is_flooded = receiver.receive_batch(*socket);
                    }
                }
                if is_flooded && !is_sending {
                    std::thread::sleep(FLOOD_PAUSE);
                }
                has_port_changed = !poll_fds[sockets.len()].revents().is_empty();
            }

            if let Some(sender) = &mut sender {
                let has_new_session = poll_fds
                    .last()
                    .is_some_and(|event_fd| !event_fd.revents().is_empty());
                if has_new_session {
                    clear_eventfd(&queue.session_ready);
                }
                if !sender.send_batch(has_new_session)? {
                    return Ok(());
                }
            }
        }
        clear_eventfd(&queue.port_changed);
    }
}
