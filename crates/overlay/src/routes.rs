//! The known peers and the routes to them.

use std::collections::BTreeMap;

use wire::PeerName;

/// The known peers, with the unicast and broadcast routes computed from the topology.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Routes {
    /// All peers known, ascending; frames from or to others are ignored.
    pub peers: Vec<PeerName>,
    /// Destination to next hop over established symmetric connections (docs/protocol/mesh.md 12.1).
    pub unicast: BTreeMap<PeerName, PeerName>,
    /// Origin to the neighbours that get a copy (docs/protocol/mesh.md 12.2), established and symmetric.
    pub broadcast: BTreeMap<PeerName, Vec<PeerName>>,
    /// Origin to our parent in its broadcast tree: the only neighbour whose frames of that origin are passed on.
    pub parents: BTreeMap<PeerName, PeerName>,
    /// The owner of each short id in use (docs/protocol/mesh.md 9).
    pub short_ids: BTreeMap<u16, PeerName>,
}

impl Routes {
    /// Returns whether a peer is known.
    pub fn knows(&self, peer: PeerName) -> bool {
        self.peers.binary_search(&peer).is_ok()
    }

    /// Returns the short id of each peer that has one.
    pub fn short_ids_by_name(&self) -> BTreeMap<PeerName, u16> {
        let owners = self.short_ids.iter();
        owners.map(|(&id, &peer)| (peer, id)).collect()
    }

    /// Returns the neighbours that get a copy of a broadcast of this origin.
    pub fn flood_targets(&self, origin: PeerName) -> &[PeerName] {
        self.broadcast.get(&origin).map_or(&[], Vec::as_slice)
    }
}
