//! The names on this host's networks of other drivers. Their runtime resolves them, and the zone only knows that they exist.

use std::collections::{HashMap, HashSet};

use super::Zone;
use crate::key::boxed_key;

/// The names of each [local](crate::Network::local) network, by its id.
pub type LocalNetworks = HashMap<String, LocalNames>;

/// The names on one local network.
#[derive(Debug, Clone, Default)]
pub struct LocalNames {
    keys: HashSet<Box<[u8]>>,
    is_growing: bool,
}

impl LocalNames {
    /// `is_growing` says that a container has joined the network whose names are not known yet.
    pub fn new<'a>(names: impl IntoIterator<Item = &'a String>, is_growing: bool) -> Self {
        let keys = names.into_iter().map(|name| boxed_key(name)).collect();
        Self { keys, is_growing }
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.keys.contains(key)
    }

    pub(crate) const fn is_growing(&self) -> bool {
        self.is_growing
    }
}

impl Zone {
    /// Replaces the names of all local networks.
    pub fn set_local_networks(&mut self, local: LocalNetworks) {
        self.local = local;
    }

    pub(crate) fn local_names(&self, id: &str) -> Option<&LocalNames> {
        self.local.get(id)
    }
}
