//! The response to `GET /ui/status`, which the status page shows. Only that page uses it, so it may change.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::status::{Status, Trouble};

/// The status, with the topology in a form that stays small in a large network.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Overview {
    /// The status, in which peers list no connections, and without the deprecated fields.
    pub status: Status,
    /// Each link of the topology once: the indexes of its peers, whether both ends call it established, and its tunnel if that is known.
    pub links: Vec<(usize, usize, bool, Option<String>)>,
    /// For the other peers that have replied, by name: the number of their containers, and their health conditions.
    pub hosts: BTreeMap<String, (usize, Vec<Trouble>)>,
    /// How long the page waits before its next request.
    pub period_secs: u32,
}
