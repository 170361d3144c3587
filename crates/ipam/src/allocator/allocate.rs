//! Any free address (docs/protocol/ipam.md 5), and whom to ask for space (2.3).

use std::net::Ipv4Addr;
use std::time::Instant;

use rand::seq::IteratorRandom;
use tracing::debug;
use wire::ipam::Unicast;
use wire::{Ipv4Cidr, PeerName, Range};

use super::Ipam;
use super::holdings::keeper;
use super::ranges::Said;
use super::waiting::Allocation;
use crate::address::overlaps_any;
use crate::{ANONYMOUS, Answer, IpamOutput, Order, Outcome, Refusal, Ticket};

impl Ipam {
    /// Gives out an address, or asks for space and returns nothing.
    pub(super) fn try_allocate(
        &mut self,
        what: &Allocation,
        ticket: Option<Ticket>,
        now: Instant,
    ) -> Option<Outcome> {
        if self.event.is_leaving {
            return Some(Err(Refusal::Cancelled));
        }
        if let Some(cidr) = self.held_already(what) {
            let cidr = what.subnet.cidr(cidr.address().to_bits());
            return Some(Ok(Answer::Address(cidr)));
        }
        if let Some(namesake) = &self.event.namesake {
            return Some(Err(Refusal::NameTaken(namesake.clone())));
        }
        let universe = self.config.universe;
        if !what.subnet.range().overlaps(universe.range()) {
            let subnet = what.subnet;
            return Some(Err(Refusal::OutOfRange { subnet, universe }));
        }
        if let Some(refusal) = self.write_refusal() {
            return Some(Err(refusal));
        }
        if self.event.is_paused {
            return None;
        }
        self.establish();
        if self.ring.is_empty() {
            return None;
        }
        let hosts = what.subnet.host_range().intersection(universe.range());
        if let Some(address) = hosts.and_then(|hosts| self.take_free(hosts, what.order)) {
            let cidr = what.subnet.cidr(address);
            if !self.disputes.unknown.is_empty() {
                debug!(%cidr, "using new space while the old is held");
            }
            self.assign(ticket, &what.ident, cidr, what.is_container);
            return Some(Ok(Answer::Address(cidr)));
        }
        // Where our ring is frozen it may say that more is free than is.
        let has_held = hosts.is_some_and(|hosts| {
            self.space.free_in(hosts) > 0 || overlaps_any(&self.disputes.frozen(), hosts)
        });
        self.request_space(what.subnet.range(), has_held, now);
        None
    }

    /// Takes a free address out of the space.
    fn take_free(&mut self, hosts: Range, order: Order) -> Option<u32> {
        let Order::LongestFree { except } = order else {
            return self.space.allocate(hosts);
        };
        let except = except.map(Ipv4Addr::to_bits);
        let address = self.resting.longest_free(&self.space, hosts, except)?;
        self.space.claim(address).then_some(address)
    }

    /// What somebody holds in the subnet already. Whoever asks lives.
    fn held_already(&mut self, what: &Allocation) -> Option<Ipv4Cidr> {
        if what.ident == ANONYMOUS {
            return None;
        }
        let range = what.subnet.range();
        let held = self.holdings.first_in(&what.ident, range);
        if held.is_some() {
            self.holdings.mark_alive(&what.ident);
            self.holdings.flag(&what.ident, what.is_container);
            return held;
        }
        // A container keeps the address it uses while its new owner is asked for it; one that is
        // known to clash is given another.
        self.displaced.settle(&what.ident, range)
    }

    /// Records an address that a request has just got.
    pub(super) fn assign(
        &mut self,
        ticket: Option<Ticket>,
        ident: &str,
        cidr: Ipv4Cidr,
        is_container: bool,
    ) {
        let ident = keeper(ident, cidr.address());
        self.record(&ident, cidr, is_container);
        let assigned = ticket.map(|ticket| (ticket, ident, cidr.address()));
        self.event.unpolled.assigned.extend(assigned);
    }

    /// Notes that an address, taken from the space if it is in the universe, has a holder.
    pub(super) fn record(&mut self, ident: &str, cidr: Ipv4Cidr, is_container: bool) {
        self.displaced.remove_address(cidr.address());
        self.holdings.add(ident, cidr, is_container);
        self.holdings.mark_alive(ident);
        self.event.is_space_dirty = true;
    }

    /// Asks somebody who reports free addresses there, unless an answer is awaited. Says so if we have
    /// some ourselves and may not use them: that would be a reason to give us nothing.
    fn request_space(&mut self, range: Range, has_held: bool, now: Instant) {
        let universe = self.config.universe.range();
        let Some(wanted) = range.intersection(universe) else {
            return;
        };
        if self.donors.is_asked(range) {
            return;
        }
        let mut donors = self.ring.choose_donors(wanted, &mut self.rng);
        donors.retain(|donor| self.mesh.known.contains(donor) && *donor != self.config.name);
        donors.retain(|donor| !self.donors.has_denied(*donor, range));
        let fresh = |donor: &&PeerName| !self.donors.was_silent(**donor);
        // Who told its ring can be asked at once.
        let known = |donor: &&PeerName| fresh(donor) && !self.disputes.may_surprise(**donor);
        let fresh = donors
            .iter()
            .find(known)
            .or_else(|| donors.iter().find(fresh));
        let Some(&donor) = fresh.or_else(|| donors.first()) else {
            return;
        };
        if self.asks_for_ring(donor, range, now) {
            return;
        }
        if has_held {
            let payload = Said::Holds(range).encode();
            self.effect(IpamOutput::WeftUnicast { to: donor, payload });
        }
        let is_unheard = has_held && self.donors.was_any_silent();
        let part = is_unheard.then(|| self.part_owned_by(donor, wanted));
        let sent = part.flatten().unwrap_or(range);
        self.donors.ask(donor, range, sent, now);
        let payload = Unicast::SpaceRequest(sent);
        self.effect(IpamOutput::Unicast {
            to: donor,
            payload: payload.encode(),
        });
    }

    /// Some part of a range that is a donor's alone, so that nothing we hold back counts against us there. A Weave Net
    /// peer on the way to it passes on no word of that.
    fn part_owned_by(&mut self, donor: PeerName, range: Range) -> Option<Range> {
        debug!(%donor, "asking for a part of the donor's own");
        let owned = self.ring.owned_ranges(donor).into_iter();
        let parts = owned.filter_map(|owned| owned.intersection(range));
        parts.choose(&mut self.rng)
    }

    /// Whether a peer has to tell its ring before it may be asked for space, which it is asked for here: what it gave us
    /// before our disk was lost could not be told from what it gives now.
    pub(super) fn asks_for_ring(&mut self, donor: PeerName, range: Range, now: Instant) -> bool {
        let has_to = self.disputes.may_surprise(donor);
        if has_to {
            debug!(%donor, "asking for a ring before space");
            self.donors.question(donor, range, now);
            self.ask_for_ring(donor);
        }
        has_to
    }
}
