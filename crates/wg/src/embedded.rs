//! An interface inside another program, which configures it directly.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use linux::datapath::tap::Tap;
use linux::socket::port::UdpPort;
use wireguard::keys::PublicKey;
use wireguard::settings::Settings;

use crate::engine::with_stack_wiped;
use crate::shared::{InterfaceState, signal_eventfd};
use crate::{Error, clock, start_threads};

/// A running interface. Its threads end soon after it is dropped.
pub struct Interface(Arc<InterfaceState>);

impl Interface {
    /// Serves a TUN device that is up, through a port. They may be in different network namespaces.
    pub fn start(tun: Tap, port: UdpPort) -> Result<Self, Error> {
        let (shared, inbox) = InterfaceState::new(vec![tun], port)
            .map_err(|error| Error::System("descriptors", error))?;
        shared.engine.device().set_up(true, clock::now());
        let interface = Self(Arc::new(shared));
        start_threads(&interface.0, inbox).map_err(|error| Error::System("threads", error))?;
        Ok(interface)
    }

    /// Changes its key or its peers.
    pub fn apply(&self, settings: Settings) {
        with_stack_wiped(|| self.0.engine.device().apply(settings, clock::now()));
        self.0.engine.notify_changed();
    }

    /// Returns the Unix time of the last handshake with a peer.
    pub fn last_handshake(&self, key: &PublicKey) -> Option<Duration> {
        self.0.engine.device().last_handshake(key)
    }

    /// Returns the address from which a peer has last sent.
    pub fn endpoint(&self, key: &PublicKey) -> Option<SocketAddr> {
        let peer = self.0.engine.device().shared_peer(key)?;
        Some(peer.endpoint()?.address)
    }

    /// Starts a handshake with a peer that has an endpoint.
    pub fn greet(&self, key: PublicKey) {
        with_stack_wiped(|| self.0.engine.device().initiate_handshake(key, clock::now()));
        self.0.engine.notify_changed();
    }

    /// Returns an error, once, if one of its threads has failed.
    pub fn check(&self) -> std::io::Result<()> {
        self.0.exit_result()
    }
}

impl Drop for Interface {
    fn drop(&mut self) {
        self.0.is_stopping.store(true, SeqCst);
        self.0.engine.notify_changed();
        for queue in &self.0.queues {
            signal_eventfd(&queue.session_ready);
            signal_eventfd(&queue.port_changed);
        }
    }
}
