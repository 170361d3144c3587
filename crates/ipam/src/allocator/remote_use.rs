//! Addresses that we hold back and that are in use at other hosts: nobody else gets them.
//!
//! A host gives way to whoever took its range over, and its ring then agrees. So that this cannot be heard without what it
//! still uses there, each ring it tells names those addresses (`GossipState::used`). We write them down before we count the
//! ring as its consent, and give them to it the moment they are held no more.

use std::collections::BTreeSet;

use tracing::{debug, info};
use wire::ipam::USED_MAX;
use wire::{PeerName, Range};

use super::Ipam;
use crate::IpamOutput;

/// Most addresses that are kept for all others together; for one, [`USED_MAX`].
const KEPT_MAX: usize = 4 * USED_MAX;

impl Ipam {
    /// What we use of ranges that are not ours, for who may hold them back.
    pub(super) fn used_of_others(&self) -> Vec<u32> {
        if self.event.is_leaving {
            return Vec::new();
        }
        let addresses = self.displaced.iter().map(|lost| lost.cidr.address());
        addresses.map(u32::from).take(USED_MAX).collect()
    }

    /// A peer told that it has addresses in use. Of two who say so the first counts: they clash already.
    pub(super) fn keep_for_user(&mut self, user: PeerName, addresses: &[u32]) {
        if addresses.is_empty() {
            return;
        }
        let has = self.occupants.values().filter(|of| **of == user).count();
        let full = KEPT_MAX.min(self.occupants.len() + USED_MAX.saturating_sub(has));
        for &address in addresses {
            let is_held = self.is_unused_of_ours(address) && !self.space.is_usable(address);
            let is_new = !self.occupants.contains_key(&address);
            if is_held && is_new && self.occupants.len() < full {
                debug!(%user, "an address that is held is kept for who uses it");
                self.occupants.insert(address, user);
            }
        }
    }

    /// Gives those that are held no more to their users, in reach or not. Comes before whatever gives out or away.
    pub(super) fn give_to_users(&mut self) {
        if self.event.namesake.is_some() {
            return;
        }
        let mut served = BTreeSet::new();
        for (address, user) in std::mem::take(&mut self.occupants) {
            if self.space.is_usable(address) {
                let block = Range::single(address);
                info!(to = %user, %block, "donating an address to the peer that uses it");
                self.space.disown(block);
                self.ring.grant(block, user);
                self.disputes.lose(block);
                served.insert(user);
            } else if self.is_unused_of_ours(address) {
                self.occupants.insert(address, user);
            }
        }
        if served.is_empty() {
            return;
        }
        self.ring_changed();
        self.effect(IpamOutput::Broadcast);
        for user in served {
            self.send_ring(user);
        }
    }

    pub(super) fn is_unused_of_ours(&self, address: u32) -> bool {
        self.space.is_owned(address) && !self.space.is_used(address)
    }
}
