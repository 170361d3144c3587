//! What an interface has for all its peers: its key, its numbers, and the list of what is to be done.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::inbound::LookupTables;
use crate::keys::{PrivateKey, PublicKey};
use crate::output::{Notice, Output};
use crate::session::Session;

/// What all peers need.
pub(crate) struct DeviceContext {
    pub(crate) private_key: Option<Arc<PrivateKey>>,
    pub(crate) rng: StdRng,
    pub(crate) table: Arc<LookupTables>,
    /// Handshakes we began, by their number.
    pub(crate) handshakes: HashMap<u32, PublicKey>,
    pub(crate) outputs: VecDeque<Output>,
}

impl DeviceContext {
    /// A number that no handshake and no session has.
    pub(crate) fn new_index(&mut self) -> u32 {
        loop {
            let index = self.rng.random();
            if !self.handshakes.contains_key(&index) && self.table.peer(index).is_none() {
                return index;
            }
        }
    }

    /// From now on nobody can find out what was drawn so far, whatever of this process he sees.
    pub(crate) fn ratchet_rng(&mut self) {
        self.rng = StdRng::from_seed(self.rng.random());
    }

    /// Nothing is received on these any more.
    pub(crate) fn remove_sessions(&self, sessions: impl IntoIterator<Item = Arc<Session>>) {
        for session in sessions {
            self.table.remove(session.local_index);
        }
    }

    pub(crate) fn notice(&mut self, notice: Notice) {
        self.outputs.push_back(Output::Notice(notice));
    }
}
