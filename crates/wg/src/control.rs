//! The I/O of the handshake thread in `weft wg`: sends handshake messages, logs notices and tracks the link's state.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use linux::socket::cmsg::UdpPeer;
use wireguard::output::{Notice, Now, Output};
use wireguard::shared_peer::Endpoint;

use crate::engine::{EngineIo, with_stack_wiped};
use crate::shared::{InterfaceState, signal_eventfd};

/// The minimum time between two logged notices of one kind, because remote senders can cause them.
const NOTICE_INTERVAL: Duration = Duration::from_secs(10);
/// The number of kinds of notice, each of which has its own rate limit.
const NOTICE_KINDS: usize = 4;

/// Sends the handshake thread's messages on the UDP port, and tells it when the TUN interface goes up or down.
pub(crate) struct HandshakeIo<'s> {
    shared: &'s InterfaceState,
    is_up: bool,
    /// When a notice of each kind was last logged.
    noticed: [Duration; NOTICE_KINDS],
}

impl<'s> HandshakeIo<'s> {
    /// Creates the handshake thread's I/O for an interface, which counts as down until it is first read.
    pub(crate) const fn new(shared: &'s InterfaceState) -> Self {
        Self {
            shared,
            is_up: false,
            noticed: [Duration::ZERO; NOTICE_KINDS],
        }
    }
}

impl EngineIo for HandshakeIo<'_> {
    fn on_wake(&mut self, has_changed: bool, now: Now) -> bool {
        // A peer's handshake may arrive before the notification that the link is up.
        if has_changed || !self.is_up {
            refresh_link(self.shared, &mut self.is_up, now);
        }
        !self.shared.is_stopping.load(SeqCst)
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
                .for_each(|queue| signal_eventfd(&queue.session_ready)),
            Output::Notice(notice) => {
                let last = &mut self.noticed[kind(notice)];
                if matches!(notice, Notice::NoEndpoint(_)) {
                    // This is normal for a peer that has no endpoint until it initiates.
                    tracing::debug!("{notice}");
                } else if *last == Duration::ZERO || now.uptime >= *last + NOTICE_INTERVAL {
                    *last = now.uptime;
                    tracing::warn!("{notice}");
                }
            }
        }
    }
}

/// Reads the interface's MTU and state, and tells the device if it went up or down.
fn refresh_link(shared: &InterfaceState, is_up: &mut bool, now: Now) {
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
    // An interface in another namespace counts as up, because no notification would say when it comes up again.
    set_up(shared.tun().is_up().unwrap_or(true));
}

/// Returns whether a cookie reply may be sent: up to a quarter of the send buffer, or half for a known peer's address.
fn has_room(shared: &InterfaceState, to: Endpoint, is_known: bool) -> bool {
    let usage_max = if is_known { 0.5 } else { 0.25 };
    shared.port.load().send_buffer_usage(to.address) < usage_max
}

const fn kind(notice: Notice) -> usize {
    match notice {
        Notice::ClockSetBack(_) => 0,
        Notice::OldHandshake { .. } => 1,
        Notice::GaveUp(_) => 2,
        Notice::NoEndpoint(_) => 3,
    }
}

/// Converts a peer's endpoint to the socket layer's type.
pub(crate) const fn udp_peer(endpoint: Endpoint) -> UdpPeer {
    UdpPeer {
        address: endpoint.address,
        local: endpoint.local,
    }
}
