//! What is in flight between peers.

use wire::message::Delivery;

use super::scene::name;

/// How a message travels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    /// Periodic gossip; a newer one may take its place.
    Neighbour,
    /// Broadcast gossip; a newer one may take its place.
    Broadcast,
    /// To one peer.
    Unicast,
    /// What only Wefts say, to one or to all.
    Weft,
}

/// A message in flight.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Message {
    /// Whose.
    pub from: usize,
    /// To whom.
    pub to: usize,
    /// How it travels.
    pub kind: Kind,
    /// What it says.
    pub payload: Vec<u8>,
}

impl Message {
    /// How the receiver is told that it comes.
    pub fn delivery(&self) -> Option<Delivery> {
        let from = name(self.from);
        match self.kind {
            Kind::Neighbour => Some(Delivery::Neighbour(from)),
            Kind::Broadcast => Some(Delivery::Broadcast(from)),
            Kind::Unicast => Some(Delivery::Unicast(from)),
            Kind::Weft => None,
        }
    }
}
