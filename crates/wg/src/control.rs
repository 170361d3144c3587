//! The thread that does handshakes and timers.

use std::io;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use linux::control::Correspondent;
use wireguard::lane::Endpoint;
use wireguard::output::{Notice, Now, Output};

use crate::clock;
use crate::shared::{Shared, entropy, ring, without_traces};
use crate::waiting::News;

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
/// Time between two notices of a kind: strangers may cause them.
const NOTICE_PAUSE: Duration = Duration::from_secs(10);

/// Runs until nobody can tell it anything any more.
pub(crate) fn run(shared: &Shared, news: &Receiver<News>) -> io::Result<()> {
    // Packets go first: what strangers have us do is not to keep anybody's datagram waiting.
    rustix::process::nice(GIVES_WAY)?;
    let mut busy_until = Duration::ZERO;
    let mut places_due = Duration::ZERO;
    let mut is_up = false;
    let mut noticed = [Duration::ZERO; 4];
    loop {
        let due = shared.device().poll_timeout();
        let sleep = due.map_or(SLEEP_MAX, |due| {
            due.saturating_sub(clock::up()).min(SLEEP_MAX)
        });
        let heard = news.recv_timeout(sleep);
        let now = clock::now();
        if shared.waiting.has_changed() || !is_up {
            // Who calls may be faster than the news that it is.
            look(shared, &mut is_up, now);
        }
        match heard {
            Ok(first) => {
                if shared.waiting.datagrams() > BUSY_FROM {
                    busy_until = now.up + BUSY_FOR;
                    if now.up >= places_due {
                        places_due = now.up + PLACES_AGE;
                        shared.waiting.reserve_for(shared.device().note_places());
                    }
                }
                let entropy = entropy()?;
                let batch = std::iter::once(first).chain(news.try_iter()).take(BATCH);
                without_traces(|| take(shared, &entropy, batch, now.up < busy_until, now));
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
        if due.is_some_and(|due| due <= now.up) {
            without_traces(|| shared.device().handle_timeout(now));
        }
        carry_out(shared, now.up, &mut noticed);
    }
}

/// `is_busy`: more datagrams come than can be served.
fn take(
    shared: &Shared,
    entropy: &[u8; 32],
    batch: impl Iterator<Item = News>,
    is_busy: bool,
    now: Now,
) {
    let mut device = shared.device();
    device.stir(entropy);
    for news in batch {
        shared.waiting.took(&news);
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

/// Looks what the interface carries and whether it is up, and tells the device if that has changed.
fn look(shared: &Shared, is_up: &mut bool, now: Now) {
    if let Some(mtu_bytes) = shared.tun().mtu_bytes() {
        shared.mtu_bytes.store(mtu_bytes, Relaxed);
    }
    let mut set_up = |up: bool| {
        if std::mem::replace(is_up, up) != up {
            without_traces(|| shared.device().set_up(up, now));
        }
    };
    // It may be up again by now.
    if shared.was_set_down.swap(false, SeqCst) {
        set_up(false);
    }
    // Of one in another namespace we would not hear when it comes up again.
    set_up(shared.tun().is_up().unwrap_or(true));
}

fn carry_out(shared: &Shared, now: Duration, noticed: &mut [Duration; 4]) {
    loop {
        // Not held while something is sent.
        let Some(output) = shared.device().poll_output() else {
            return;
        };
        match output {
            Output::Offer { to, is_known, .. } if !has_room(shared, to, is_known) => {}
            Output::Send { to, message } | Output::Offer { to, message, .. } => {
                let port = shared.port.load();
                let sent = port.send(correspondent(to), 0, &message, message.len());
                if let Err(error) = sent {
                    tracing::debug!(to = %to.address, %error, "not sent");
                }
            }
            Output::Ready => shared.queues.iter().for_each(|queue| ring(&queue.ready)),
            Output::Notice(notice) => {
                let last = &mut noticed[kind(notice)];
                if matches!(notice, Notice::NoEndpoint(_)) {
                    // Peers that call when they want to have none until then.
                    tracing::debug!("{notice}");
                } else if *last == Duration::ZERO || now >= *last + NOTICE_PAUSE {
                    *last = now;
                    tracing::warn!("{notice}");
                }
            }
        }
    }
}

/// Cookies may take a quarter of a socket's room, and half where peers are known to be.
fn has_room(shared: &Shared, to: Endpoint, is_known: bool) -> bool {
    shared.port.load().taken(to.address) < if is_known { 0.5 } else { 0.25 }
}

const fn kind(notice: Notice) -> usize {
    match notice {
        Notice::ClockSetBack(_) => 0,
        Notice::OldHandshake { .. } => 1,
        Notice::GaveUp(_) => 2,
        Notice::NoEndpoint(_) => 3,
    }
}

/// A peer's place in the words of the socket.
pub(crate) const fn correspondent(endpoint: Endpoint) -> Correspondent {
    Correspondent {
        address: endpoint.address,
        local: endpoint.local,
    }
}
