//! What the thread that does handshakes and timers does for an interface.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use linux::cmsg::UdpPeer;
use wireguard::output::{Notice, Now, Output};
use wireguard::shared_peer::Endpoint;

use crate::engine::{EngineIo, with_stack_wiped};
use crate::shared::{Shared, signal_eventfd};

/// Time between two notices of a kind: strangers may cause them.
const NOTICE_INTERVAL: Duration = Duration::from_secs(10);

/// The interface, as that thread knows it.
pub(crate) struct Control<'s> {
    shared: &'s Shared,
    is_up: bool,
    /// When a notice of each kind was last logged.
    noticed: [Duration; 4],
}

impl<'s> Control<'s> {
    pub(crate) const fn new(shared: &'s Shared) -> Self {
        Self {
            shared,
            is_up: false,
            noticed: [Duration::ZERO; 4],
        }
    }
}

impl EngineIo for Control<'_> {
    fn on_wake(&mut self, has_changed: bool, now: Now) -> bool {
        // Who calls may be faster than the news that it is up.
        if has_changed || !self.is_up {
            refresh_link(self.shared, &mut self.is_up, now);
        }
        true
    }

    fn handle_output(&mut self, output: Output, now: Now) {
        let shared = self.shared;
        match output {
            Output::SendCookie { to, is_known, .. } if !has_room(shared, to, is_known) => {}
            Output::Send { to, message } | Output::SendCookie { to, message, .. } => {
                let port = shared.port.load();
                let sent = port.send(udp_peer(to), 0, &message, message.len());
                if let Err(error) = sent {
                    tracing::debug!(to = %to.address, %error, "not sent");
                }
            }
            Output::SendStaged => shared
                .queues
                .iter()
                .for_each(|queue| signal_eventfd(&queue.ready)),
            Output::Notice(notice) => {
                let last = &mut self.noticed[kind(notice)];
                if matches!(notice, Notice::NoEndpoint(_)) {
                    // Peers that call when they want to have none until then.
                    tracing::debug!("{notice}");
                } else if *last == Duration::ZERO || now.uptime >= *last + NOTICE_INTERVAL {
                    *last = now.uptime;
                    tracing::warn!("{notice}");
                }
            }
        }
    }
}

/// Looks what the interface carries and whether it is up, and tells the device if that has changed.
fn refresh_link(shared: &Shared, is_up: &mut bool, now: Now) {
    if let Some(mtu_bytes) = shared.tun().mtu_bytes() {
        shared.mtu_bytes.store(mtu_bytes, Relaxed);
    }
    let mut set_up = |up: bool| {
        if std::mem::replace(is_up, up) != up {
            with_stack_wiped(|| shared.engine.device().set_up(up, now));
        }
    };
    // It may be up again by now.
    if shared.was_set_down.swap(false, SeqCst) {
        set_up(false);
    }
    // Of one in another namespace we would not hear when it comes up again.
    set_up(shared.tun().is_up().unwrap_or(true));
}

/// Cookies may take a quarter of a socket's room, and half where peers are known to be.
fn has_room(shared: &Shared, to: Endpoint, is_known: bool) -> bool {
    shared.port.load().send_buffer_usage(to.address) < if is_known { 0.5 } else { 0.25 }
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
pub(crate) const fn udp_peer(endpoint: Endpoint) -> UdpPeer {
    UdpPeer {
        address: endpoint.address,
        local: endpoint.local,
    }
}
