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
    pub(crate) private_key: Option<Arc<PrivateKey>>,
    pub(crate) rng: StdRng,
    pub(crate) lookup_tables: Arc<LookupTables>,
    /// The peers of our pending initiations, by sender index.
    pub(crate) handshakes: HashMap<u32, PublicKey>,
    pub(crate) outputs: VecDeque<Output>,
}

impl DeviceContext {
    /// Returns a random index that no handshake or session uses.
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

    /// Removes sessions from the index table, so that they receive nothing more.
    pub(crate) fn remove_sessions(&self, sessions: impl IntoIterator<Item = Arc<Session>>) {
        for session in sessions {
            self.lookup_tables.remove_session(session.local_index);
        }
    }

    pub(crate) fn push_notice(&mut self, notice: Notice) {
        self.outputs.push_back(Output::Notice(notice));
    }
}
