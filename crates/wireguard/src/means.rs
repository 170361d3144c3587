//! What an interface has for all its peers: its key, its numbers, and the list of what is to be done.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::inbound::Table;
use crate::keys::{PrivateKey, PublicKey};
use crate::output::{Notice, Output};
use crate::session::Session;

/// What all peers need.
pub(crate) struct Means {
    pub(crate) identity: Option<Arc<PrivateKey>>,
    pub(crate) chance: StdRng,
    pub(crate) table: Arc<Table>,
    /// Handshakes we began, by their number.
    pub(crate) handshakes: HashMap<u32, PublicKey>,
    pub(crate) outputs: VecDeque<Output>,
}

impl Means {
    /// A number that no handshake and no session has.
    pub(crate) fn index(&mut self) -> u32 {
        loop {
            let index = self.chance.random();
            if !self.handshakes.contains_key(&index) && self.table.peer(index).is_none() {
                return index;
            }
        }
    }

    /// From now on nobody can find out what was drawn so far, whatever of this process he sees.
    pub(crate) fn renew(&mut self) {
        self.chance = StdRng::from_seed(self.chance.random());
    }

    /// Nothing is received on these any more.
    pub(crate) fn retire(&self, sessions: impl IntoIterator<Item = Arc<Session>>) {
        for session in sessions {
            self.table.remove(session.local);
        }
    }

    pub(crate) fn notice(&mut self, notice: Notice) {
        self.outputs.push_back(Output::Notice(notice));
    }
}
