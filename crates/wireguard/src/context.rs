//! The state of a device that all its peers use: the private key, the random generator, indices and the output queue.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::inbound::LookupTables;
use crate::keys::{PrivateKey, PublicKey};
use crate::output::{Notice, Output};
use crate::session::Session;

/// The device-wide state that is passed to each peer's methods.
pub(crate) struct DeviceContext {
    /// This interface's static private key, once it is configured.
    pub(crate) private_key: Option<Arc<PrivateKey>>,
    /// The cryptographic random generator for ephemeral keys, indices, cookies and timer jitter.
    pub(crate) rng: StdRng,
    /// The allowed IPs and sessions, in which the data threads look up each packet's peer.
    pub(crate) lookup_tables: Arc<LookupTables>,
    /// The peer to which each of our unanswered handshake initiations was sent, by the initiation's sender index.
    pub(crate) handshakes: HashMap<u32, PublicKey>,
    /// The actions that the device's caller has yet to carry out, oldest first.
    pub(crate) outputs: VecDeque<Output>,
}

impl DeviceContext {
    /// Returns a random index that no handshake or session uses. The peer will send it back as the receiver index.
    pub(crate) fn new_index(&mut self) -> u32 {
        loop {
            let index = self.rng.random();
            if !self.handshakes.contains_key(&index) && self.lookup_tables.peer(index).is_none() {
                return index;
            }
        }
    }

    /// Reseeds the generator from its own output, so that reading this process's memory cannot reveal earlier output.
    pub(crate) fn ratchet_rng(&mut self) {
        self.rng = StdRng::from_seed(self.rng.random());
    }

    /// Removes sessions from the receiver index table, so that they receive nothing more.
    pub(crate) fn remove_sessions(&self, sessions: impl IntoIterator<Item = Arc<Session>>) {
        for session in sessions {
            self.lookup_tables.remove_session(session.local_index);
        }
    }

    /// Queues a notice for the device's caller to log.
    pub(crate) fn push_notice(&mut self, notice: Notice) {
        self.outputs.push_back(Output::Notice(notice));
    }
}
