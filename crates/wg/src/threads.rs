//! The data threads: two for each queue, one for each direction. If the process may use only one core, one thread
//! serves both directions, so that an acknowledgement does not cost two context switches.

use std::io;
use std::sync::Arc;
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
    let is_alone = std::thread::available_parallelism().map_or(1, usize::from) == 1;
    for place in 0..shared.queues.len() {
        if is_alone {
            spawn("wg-data", shared, move |shared| {
                run(shared, place, true, true)
            })?;
            continue;
        }
        spawn("wg-out", shared, move |shared| {
            run(shared, place, true, false)
        })?;
        spawn("wg-in", shared, move |shared| {
            run(shared, place, false, true)
        })?;
    }
    Ok(())
}

/// Serves a queue, one way or both, until the interface is gone.
fn run(shared: &InterfaceState, place: usize, is_out: bool, is_in: bool) -> io::Result<()> {
    let queue = &shared.queues[place];
    let mut outward = is_out.then(|| Sender::new(shared, queue));
    let mut inward = is_in.then(|| Receiver::new(shared, queue));
    loop {
        // A send-only thread holds no reference, or it would keep a replaced port open.
        let port = inward.is_some().then(|| shared.port.load_full());
        let sockets = port.iter().flat_map(|port| port.sockets(place));
        let sockets: Vec<BorrowedFd<'_>> = sockets.collect();
        let mut all: Vec<PollFd<'_>> = Vec::with_capacity(sockets.len() + 3);
        all.extend(
            sockets
                .iter()
                .map(|socket| PollFd::new(socket, PollFlags::IN)),
        );
        if inward.is_some() {
            all.push(PollFd::new(&queue.port_changed, PollFlags::IN));
        }
        if outward.is_some() {
            all.push(PollFd::new(&queue.tun, PollFlags::IN));
            all.push(PollFd::new(&queue.session_ready, PollFlags::IN));
        }
        // Poll these sockets until the port changes.
        let mut is_moved = false;
        while !is_moved {
            let look = Timespec {
                tv_sec: STAGED_RETRY.as_secs().cast_signed(),
                tv_nsec: 0,
            };
            let waits = outward.as_ref().is_some_and(Sender::has_staged);
            match poll(&mut all, waits.then_some(&look)) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
            if let Some(inward) = &mut inward {
                let mut is_flooded = false;
                for (socket, seen) in sockets.iter().zip(&all) {
                    if !seen.revents().is_empty() {
                        is_flooded = inward.receive_batch(*socket);
                    }
                }
                if is_flooded && !is_out {
                    std::thread::sleep(FLOOD_PAUSE);
                }
                is_moved = !all[sockets.len()].revents().is_empty();
            }
            if let Some(outward) = &mut outward {
                let has_new_session = all
                    .last()
                    .is_some_and(|event_fd| !event_fd.revents().is_empty());
                if has_new_session {
                    clear_eventfd(&queue.session_ready);
                }
                if !outward.send_batch(has_new_session)? {
                    return Ok(());
                }
            }
        }
        clear_eventfd(&queue.port_changed);
    }
}
