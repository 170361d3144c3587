//! A machine of another cluster that a peer meets by mistake. It has the nickname of that peer, and a ring of another range,
//! or of the same range divided among others. Its ring has to be refused, and to give it nothing.

use std::time::Duration;

use rand::RngExt;
use wire::PeerName;
use wire::ipam::{Entry, GossipState, Ring, encode_state};
use wire::message::Delivery;

use super::{Happening, World};
use crate::addresses::peer::nickname;
use crate::violation::Violation;

/// No site is called so.
const STRANGER: PeerName = PeerName::from_u64(0x0600_0000_0001);
/// How long it stays at most: longer than the impatient wait.
const STAY: Duration = Duration::from_secs(10);

impl World<'_> {
    /// A peer meets it, and hears its ring.
    pub(super) fn stranger(&mut self, site: usize) -> Result<(), Violation> {
        if !self.peers[site].is_running() {
            return Ok(());
        }

        // Who has no ring takes any of its range.
        let is_same_range = self.peers[site].has_ring() && self.rng.random();
        let fault = if is_same_range {
            "ring of other seeds"
        } else {
            "ring of another range"
        };
        self.befell(fault, || format!("{site} hears a {fault}"));

        let universe = self.plan.universe.range();
        let start = if is_same_range {
            universe.start
        } else {
            universe.end
        };
        let ring = Ring {
            start,
            end: start + universe.size(),
            peer: STRANGER,
            entries: vec![Entry {
                token: start,
                peer: STRANGER,
                ..Entry::default()
            }],
            seeds: vec![STRANGER],
        };
        let state = GossipState {
            ring: Some(ring),
            ..GossipState::default()
        };

        let mut known = self.known_to(site);
        known.insert(STRANGER, nickname(site));
        let peer = &mut self.peers[site];
        let local = peer.local(self.now);
        let run = peer.run;
        let ipam = peer.ipam.as_mut().expect("it runs");
        ipam.handle_peers(known, local);
        ipam.handle_gossip(Delivery::Neighbour(STRANGER), &encode_state(&state), local);

        let status = ipam.status();
        if status.refused.is_empty() || status.owners.iter().any(|owner| owner.peer == STRANGER) {
            return Err(format!("{site} does not refuse a {fault}"));
        }

        let about = Vec::new();
        self.queue
            .push(self.now + STAY, Happening::Learn { site, run, about });
        self.after_input(site)
    }
}
