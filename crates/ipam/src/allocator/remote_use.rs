//! Reserves addresses that we hold back and that are in use on other hosts, so that nobody else gets them.
//!
//! A host yields to the peer that took over its range, and its ring then confirms the takeover. Each ring that it sends
//! lists the addresses that it still uses there (`GossipState::used`), so the confirmation never arrives without them.
//! We store them before we count the ring as a confirmation, and donate them to that host as soon as they are no
//! longer held back.

use std::collections::BTreeSet;

use tracing::{debug, info};
use wire::ipam::USED_MAX;
use wire::{PeerName, Range};

use super::Ipam;
use crate::IpamOutput;

/// The most addresses that are reserved for all peers together. The limit for one peer is [`USED_MAX`].
const KEPT_MAX: usize = 4 * USED_MAX;

impl Ipam {
    /// Returns the addresses that we use in other peers' ranges, so that their owners can reserve them.
    pub(super) fn used_in_foreign_ranges(&self) -> Vec<u32> {
        if self.event.is_leaving {
            return Vec::new();
        }
        let addresses = self.displaced.iter().map(|entry| entry.cidr.address());
        addresses.map(u32::from).take(USED_MAX).collect()
    }

    /// Reserves the addresses that a peer reports as in use. If two peers report the same one, they already conflict,
    /// and the first wins.
    pub(super) fn reserve_for_remote_user(&mut self, user: PeerName, addresses: &[u32]) {
        if addresses.is_empty() {
            return;
        }

        let kept_count = self
            .occupants
            .values()
            .filter(|occupant| **occupant == user)
            .count();
        let limit = KEPT_MAX.min(self.occupants.len() + USED_MAX.saturating_sub(kept_count));
        for &address in addresses {
            let is_held = self.is_unused_of_ours(address) && !self.space.is_usable(address);
            let is_new = !self.occupants.contains_key(&address);
            if is_held && is_new && self.occupants.len() < limit {
                debug!(%user, "reserving a held address for the peer that uses it");
                self.occupants.insert(address, user);
            }
        }
    }

    /// Donates reserved addresses that are no longer held back to their users, reachable or not. This must run before
    /// any allocation or other donation.
    pub(super) fn donate_to_remote_users(&mut self) {
        if self.event.name_conflict.is_some() {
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
