//! Donates space to a peer that asks for it (docs/protocol/ipam.md 3), unless it has enough.

use std::time::Instant;

use tracing::{debug, info, warn};
use wire::ipam::Unicast;
use wire::{PeerName, Range};

use super::Ipam;
use crate::IpamOutput;
use crate::address::Subnet;
use crate::ring::Ring;

/// The addresses of a subnet that no host can use: the first and the last.
const RESERVED_PER_SUBNET: u32 = 2;

impl Ipam {
    /// Answers a request for space: with a part of ours, with a denial, or later.
    pub(super) fn donate(&mut self, to: PeerName, range: Range, now: Instant) {
        self.answer_space_requests(to, &[range], false, now);
    }

    /// Decides a peer's pending requests, now that its ring shows how much it has free.
    pub(super) fn donate_to_ring_sender(&mut self, to: PeerName, now: Instant) {
        let ranges = self.requesters.take_awaiting_ring(to);
        self.answer_space_requests(to, &ranges, true, now);
    }

    /// Handles a peer's notice that it may not use its free addresses in a range. They are then no reason to refuse its
    /// requests for that range.
    pub(super) fn handle_held_back_notice(&mut self, to: PeerName, range: Range, now: Instant) {
        self.requesters.record_held_back(to, range, now);
        self.donate_to_ring_sender(to, now);
    }

    /// Answers requests that waited long enough.
    pub(super) fn answer_due_space_requests(&mut self, now: Instant) {
        for (to, was_asked_for_ring, ranges) in self.requesters.take_due(now) {
            self.answer_space_requests(to, &ranges, was_asked_for_ring, now);
        }
    }

    /// Answers a peer's requests with one donation, as far as its rate limit allows. `was_asked_for_ring` says that the
    /// peer has had its chance to show that it has used up its addresses.
    fn answer_space_requests(
        &mut self,
        to: PeerName,
        ranges: &[Range],
        was_asked_for_ring: bool,
        now: Instant,
    ) {
        if self.ring.is_empty() {
            return debug!(%to, "not donating: there is no ring yet");
        }
        if self.event.name_conflict.is_some() {
            return debug!(%to, "not donating: another host has our peer name");
        }
        if self.is_unsaved() {
            return debug!(%to, "not donating: the state cannot be written");
        }
        if self.disputes.refused().contains_key(&to) {
            debug!(%to, "not donating: the requester's ring is incompatible with ours");
            return ranges.iter().for_each(|range| self.deny(to, *range));
        }

        self.serve_prior_rights();
        let mut donation = self.requesters.donation(to, now);
        let mut owned_before = None;
        let mut is_answered = false;
        for &range in ranges {
            if self.has_enough(to, range) && !self.requesters.is_held(to, range, now) {
                // Send no denial: it would fail claims of a Weave Net peer that another peer may still grant. Without
                // an answer, the requester asks another peer anyway.
                is_answered |= was_asked_for_ring;
                if !was_asked_for_ring {
                    self.ask_for_free_counts(to, range, now);
                }
                continue;
            }
            let Some(wanted) = self.useful_part(range) else {
                self.refuse(to, range, now);
                is_answered = true;
                continue;
            };
            if !self.requesters.has_room(&donation, range) {
                self.requesters.wait(to, range, now);
            } else if let Some(block) =
                self.outside_networks(range, |ipam| ipam.take_donation(to, wanted, range, now))
            {
                info!(%to, %block, "donating addresses");
                owned_before.get_or_insert_with(|| owned_by(&self.ring, to));
                self.ring.grant(block, to);
                self.disputes.lose(block);
                self.requesters.charge(&mut donation, to, range, block, now);
            } else {
                self.deny(to, range);
                is_answered = true;
            }
        }

        if let Some(owned) = owned_before {
            let owned = self.requesters.owned_before(to, owned, now);
            self.watch_hoarder(to, owned);
            self.ring_changed();
            self.effect(IpamOutput::Broadcast);
            is_answered = true;
        }
        if is_answered {
            self.send_ring(to);
        }
    }

    /// Asks a peer that seems to have enough for its ring, and lets its request wait. It may have used up its addresses
    /// since we last heard from it.
    fn ask_for_free_counts(&mut self, to: PeerName, range: Range, now: Instant) {
        self.requesters.wait(to, range, now);
        if self.requesters.should_ask_for_ring(to, now) {
            self.ask_for_ring(to);
        }
    }

    /// Donates addresses that are no longer held back to the peers that asked for them meanwhile, before anyone else
    /// gets them. A peer that asks for a single address usually has it in use.
    pub(super) fn donate_claimed(&mut self, now: Instant) {
        let space = &self.space;
        let claims = self
            .requesters
            .take_claims(|address| space.is_usable(address), now);
        for (to, ranges) in claims {
            if self.mesh.reachable.contains(&to) {
                debug!(%to, "donating addresses that a peer claimed while they were held");
                // Skip the pause, during which the addresses would go to someone else.
                self.requesters.end_pause(to);
                self.answer_space_requests(to, &ranges, true, now);
            }
        }
    }

    /// Sends a denial, unless our ring shows the peer whom to ask instead, or the range is only held back for now.
    fn refuse(&mut self, to: PeerName, range: Range, now: Instant) {
        let address = range.start;
        if range.size() == 1 && self.is_unused_of_ours(address) {
            let mut own_claims = self.queues.claims.iter();
            if !own_claims.any(|claim| claim.request.cidr.address().to_bits() == address) {
                self.requesters.claim(to, address, now);
            }
        } else if !self.disputes.awaits(to, range) && !self.is_better_asked_elsewhere(range) {
            self.deny(to, range);
        }
    }

    fn deny(&mut self, to: PeerName, range: Range) {
        let payload = Unicast::Denied(range).encode();
        self.effect(IpamOutput::Unicast { to, payload });
    }

    /// Returns whether a peer's entries report more than half of its addresses in a range as free. A peer that really
    /// needs an address there has none free.
    fn has_enough(&self, peer: PeerName, range: Range) -> bool {
        let subnet = range.as_cidr().and_then(|cidr| Subnet::new(cidr).ok());
        let hosts = subnet.map_or(range, Subnet::host_range);
        let part = self.free_by_owner(hosts).remove(&peer);
        part.is_some_and(|part| 2 * part.free > part.size)
    }

    /// Warns the operator if a peer that owned `before` addresses a minute ago has since received half of all
    /// addresses, from us or others.
    fn watch_hoarder(&mut self, peer: PeerName, before: u64) {
        let half = self.config.universe.size() / 2;
        let ring = &self.ring;
        let hoarders = &mut self.requesters.hoarders;
        hoarders.retain(|peer| owned_by(ring, *peer) >= half);

        let owned = owned_by(ring, peer);
        if owned > before + half && hoarders.insert(peer) {
            let peer = self.label(peer);
            warn!(
                peer,
                owned, "one peer received half of all addresses within a minute"
            );
        }
    }

    /// Returns the part of a range to donate from, if anything is free there. The first and last address of a subnet
    /// cannot be allocated in it. They are kept when little else is left, or two waiting peers would pass them back and
    /// forth for ever.
    fn useful_part(&self, range: Range) -> Option<Range> {
        let wanted = range.intersection(self.config.universe.range())?;
        let largest = self.space.largest_free_block(wanted)?;
        let subnet = range.as_cidr().and_then(|cidr| Subnet::new(cidr).ok());
        let useful = match subnet {
            Some(subnet) if largest.size() <= RESERVED_PER_SUBNET => {
                wanted.intersection(subnet.host_range())
            }
            Some(_) | None => Some(wanted),
        };
        useful.filter(|useful| self.space.largest_free_block(*useful).is_some())
    }

    /// Returns whether the request is for a single address that another peer owns. Our ring shows the owner, and a
    /// denial would end a claim that the owner may grant.
    fn is_better_asked_elsewhere(&self, range: Range) -> bool {
        let is_one = range.size() == 1;
        let owner = self.ring.owner(range.start);
        is_one && owner.is_some_and(|owner| owner != self.config.name)
    }
}

fn owned_by(ring: &Ring, peer: PeerName) -> u64 {
    let owned = ring.owned_ranges(peer).into_iter();
    owned.map(|range| u64::from(range.size())).sum()
}
