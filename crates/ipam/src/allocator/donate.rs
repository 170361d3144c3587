//! Giving space to a peer that asks for it (docs/protocol/ipam.md 3), unless it has enough.

use std::time::Instant;

use tracing::{debug, info, warn};
use wire::ipam::Unicast;
use wire::{PeerName, Range};

use super::Ipam;
use crate::IpamOutput;
use crate::address::Subnet;
use crate::ring::Ring;

impl Ipam {
    /// Answers a request for space: with a part of ours, with a denial, or later.
    pub(super) fn donate(&mut self, to: PeerName, range: Range, now: Instant) {
        self.consider(to, &[range], false, now);
    }

    /// A peer told what it has: what it asked for is decided by that.
    pub(super) fn donate_to_teller(&mut self, to: PeerName, now: Instant) {
        let ranges = self.askers.take_questioned(to);
        self.consider(to, &ranges, true, now);
    }

    /// A peer told that it may not use what it has free in a range: what it asked for there is not
    /// refused for that.
    pub(super) fn donate_to_holder(&mut self, to: PeerName, range: Range, now: Instant) {
        self.askers.holds(to, range, now);
        self.donate_to_teller(to, now);
    }

    /// Answers requests that waited long enough.
    pub(super) fn donate_late(&mut self, now: Instant) {
        for (to, was_questioned, ranges) in self.askers.take_due(now) {
            self.consider(to, &ranges, was_questioned, now);
        }
    }

    /// Answers requests of one peer with one donation, as far as it has room for them.
    fn consider(&mut self, to: PeerName, ranges: &[Range], was_questioned: bool, now: Instant) {
        if self.ring.is_empty() {
            return debug!(%to, "no ring to give from yet");
        }
        if self.event.namesake.is_some() {
            return debug!(%to, "nothing is given away under a contested name");
        }
        if self.is_unsaved() {
            return debug!(%to, "nothing is donated while the state cannot be written");
        }
        if self.disputes.refused().contains_key(&to) {
            debug!(%to, "its ring is another: it would not hear of what we gave it");
            return ranges.iter().for_each(|range| self.deny(to, *range));
        }
        self.serve_prior_rights();
        let mut donation = self.askers.donation(to, now);
        let mut owned_before = None;
        let mut is_answered = false;
        for &range in ranges {
            if self.has_enough(to, range) && !self.askers.is_held(to, range, now) {
                // A denial would end claims of a Weave Net peer that others may grant; it asks somebody else anyway.
                is_answered |= was_questioned;
                if !was_questioned {
                    self.question(to, range, now);
                }
                continue;
            }
            let Some(wanted) = self.useful_part(range) else {
                self.refuse(to, range, now);
                is_answered = true;
                continue;
            };
            if !self.askers.has_room(&donation, range) {
                self.askers.wait(to, range, now);
            } else if let Some(block) = self.space.donate(wanted) {
                info!(%to, %block, "donating addresses");
                owned_before.get_or_insert_with(|| owned_by(&self.ring, to));
                self.ring.grant(block, to);
                self.disputes.lose(block);
                self.askers.gives(&mut donation, to, range, block, now);
            }
        }
        if let Some(owned) = owned_before {
            let owned = self.askers.owned_before(to, owned, now);
            self.watch_hoarder(to, owned);
            self.ring_changed();
            self.effect(IpamOutput::Broadcast);
            is_answered = true;
        }
        if is_answered {
            self.send_ring(to);
        }
    }

    /// Asks a peer that seems to have enough what it has, and lets its request wait: it may have used up
    /// what it had since we heard of it.
    fn question(&mut self, to: PeerName, range: Range, now: Instant) {
        self.askers.wait(to, range, now);
        if self.askers.question(to, now) {
            self.ask_for_ring(to);
        }
    }

    /// Gives addresses that were held back to those who asked for them meanwhile, before anybody else gets them: who asks for
    /// just one has it in use, as a rule.
    pub(super) fn donate_claimed(&mut self, now: Instant) {
        let space = &self.space;
        let claims = self
            .askers
            .take_claims(|address| space.is_usable(address), now);
        for (to, ranges) in claims {
            if self.mesh.known.contains(&to) {
                debug!(%to, "who asked for an address that was held comes first");
                // In a second they would be somebody else's.
                self.askers.end_pause(to);
                self.consider(to, &ranges, true, now);
            }
        }
    }

    /// Says that there is nothing for a peer, unless our ring tells it better whom to ask, or what it asks for is held back
    /// for now.
    fn refuse(&mut self, to: PeerName, range: Range, now: Instant) {
        let address = range.start;
        if range.size() == 1 && self.is_unused_of_ours(address) {
            let mut ours = self.queues.claims.iter();
            if !ours.any(|claim| claim.what.cidr.address().to_bits() == address) {
                self.askers.claim(to, address, now);
            }
        } else if !self.disputes.awaits(to, range) && !self.is_better_asked_elsewhere(range) {
            self.deny(to, range);
        }
    }

    fn deny(&mut self, to: PeerName, range: Range) {
        let payload = Unicast::Denied(range).encode();
        self.effect(IpamOutput::Unicast { to, payload });
    }

    /// Whether more than half of what a peer owns in a range is free, by its own entries. Who needs
    /// an address there has none.
    fn has_enough(&self, peer: PeerName, range: Range) -> bool {
        let subnet = range.as_cidr().and_then(|cidr| Subnet::new(cidr).ok());
        let hosts = subnet.map_or(range, Subnet::host_range);
        let part = self.free_by_owner(hosts).remove(&peer);
        part.is_some_and(|part| 2 * part.free > part.size)
    }

    /// Tells the operator of a peer that owned `before` addresses a minute ago and got half of all
    /// since, from us or others.
    fn watch_hoarder(&mut self, peer: PeerName, before: u64) {
        let half = self.config.universe.size() / 2;
        let ring = &self.ring;
        let hoarders = &mut self.askers.hoarders;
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

    /// What of a range to give from, if anything is free there. The first and the last address of a
    /// subnet serve nobody who allocates in it: where little is left they are kept, or two who wait
    /// would hand them back and forth for ever.
    fn useful_part(&self, range: Range) -> Option<Range> {
        let wanted = range.intersection(self.config.universe.range())?;
        let largest = self.space.largest_free_block(wanted)?;
        let subnet = range.as_cidr().and_then(|cidr| Subnet::new(cidr).ok());
        let useful = match subnet {
            Some(subnet) if largest.size() <= 2 => wanted.intersection(subnet.host_range()),
            Some(_) | None => Some(wanted),
        };
        useful.filter(|useful| self.space.largest_free_block(*useful).is_some())
    }

    /// Whether somebody asks for one address that is not ours: our ring tells whose it is, and a
    /// denial would end a claim the owner may grant.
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
