//! Allocates any free address (docs/protocol/ipam.md 5), and chooses a donor to ask for space (2.3).

use std::time::{Duration, Instant};

use rand::seq::IteratorRandom;
use tracing::debug;
use wire::ipam::Unicast;
use wire::{Ipv4Cidr, PeerName, Range};

use super::Ipam;
use super::holdings::holder_name;
use super::ranges::Notice;
use super::waiting::Allocation;
use crate::address::overlaps_any;
use crate::{ANONYMOUS, Answer, IpamOutput, Order, Outcome, Refusal, Ticket};

/// How long an allocation waits for a donation before it takes an address that is kept for another container.
const DONATION_WAIT: Duration = Duration::from_secs(2);

impl Ipam {
    /// Allocates an address. Returns `None` if the request has to wait, for example for a donation.
    pub(super) fn try_allocate(
        &mut self,
        allocation: &mut Allocation,
        ticket: Option<Ticket>,
        now: Instant,
    ) -> Option<Outcome> {
        let outcome = self.allocate_now(allocation, ticket, now);
        self.despite_write_failure(outcome, ticket, allocation.needs_write)
    }

    fn allocate_now(
        &mut self,
        allocation: &mut Allocation,
        ticket: Option<Ticket>,
        now: Instant,
    ) -> Option<Outcome> {
        if self.event.is_leaving {
            return Some(Err(Refusal::Cancelled));
        }
        if let Some(cidr) = self.held_already(allocation) {
            let cidr = allocation.subnet.cidr(cidr.address().to_bits());
            return Some(Ok(Answer::Address(cidr)));
        }

        if let Some(name_conflict) = &self.event.name_conflict {
            return Some(Err(Refusal::NameTaken(name_conflict.clone())));
        }
        let universe = self.config.universe;
        let stand_ins = self.stand_ins(allocation.subnet);
        if !allocation.subnet.range().overlaps(universe.range()) && stand_ins.is_none() {
            let subnet = allocation.subnet;
            return Some(Err(Refusal::OutOfRange { subnet, universe }));
        }
        if let Some(refusal) = self.write_refusal()
            && (allocation.needs_write || self.ring.is_empty())
        {
            return Some(Err(refusal));
        }
        if self.event.is_paused {
            return None;
        }

        self.establish();
        if self.ring.is_empty() {
            return None;
        }
        if let Some(stand_ins) = stand_ins {
            let cidr = self.allocate_outside(allocation, stand_ins, ticket, now)?;
            return Some(Ok(Answer::Address(cidr)));
        }

        let hosts = allocation
            .subnet
            .host_range()
            .intersection(universe.range());
        let Some(hosts) = hosts else {
            self.request_space(allocation.subnet.range(), false, now);
            return None;
        };
        let order = allocation.order;
        let address = self.outside_networks(hosts, |ipam| {
            ipam.take_address(allocation, order, hosts, now)
        })?;
        let cidr = allocation.subnet.cidr(address);
        if !self.disputes.unknown.is_empty() {
            debug!(%cidr, "allocating from newly donated space while our earlier ranges are held");
        }
        self.assign(ticket, &allocation.ident, cidr, allocation.is_container);
        Some(Ok(Answer::Address(cidr)))
    }

    /// Takes a free address out of the space, or asks a peer for some.
    pub(super) fn take_address(
        &mut self,
        allocation: &mut Allocation,
        order: Order,
        hosts: Range,
        now: Instant,
    ) -> Option<u32> {
        if let Some(address) = self.take_former(hosts, order) {
            return Some(address);
        }

        let mut taken = self.take_spare(hosts, order);
        if taken.is_none() {
            // A frozen entry of ours may report more free addresses than there are.
            let has_held_back =
                self.space.free_in(hosts) > 0 || overlaps_any(&self.disputes.frozen(), hosts);
            let subnet = allocation.subnet;
            let range = self.stand_ins(subnet).unwrap_or_else(|| subnet.range());
            self.request_space(range, has_held_back, now);

            // What is left is kept for other containers. Take such an address if no peer donates in time, but a fixed
            // one only if no peer has any to give.
            if self.space.usable(hosts).next().is_some() {
                let deadline = *allocation
                    .donation_deadline
                    .get_or_insert(now + DONATION_WAIT);
                let mut others = self.others_with_free(hosts).into_iter();
                let may_get_donation = self.donors.is_asked(range)
                    || others.any(|peer| !self.donors.has_refused(peer, range));
                if now >= deadline || !may_get_donation {
                    taken = self.take_kept(hosts, order, !may_get_donation);
                }
            }
        }
        taken.inspect(|address| self.remembered.forget(*address))
    }

    /// Returns the address that the requester already holds in the subnet. The request shows that its holder is alive.
    fn held_already(&mut self, allocation: &Allocation) -> Option<Ipv4Cidr> {
        if allocation.ident == ANONYMOUS {
            return None;
        }

        let range = allocation.subnet.range();
        let foreign = self.remembered.foreign_networks(range);
        let held = self
            .holdings
            .cidrs(&allocation.ident)
            .iter()
            .copied()
            .find(|cidr| {
                let address = Range::single(cidr.address().to_bits());
                range.encloses(address)
                    && !overlaps_any(&foreign, address)
                    && !self.is_stand_in(&allocation.ident, *cidr)
            });
        if held.is_some() {
            self.holdings.mark_alive(&allocation.ident);
            self.holdings
                .mark_container(&allocation.ident, allocation.is_container);
            return held;
        }

        // If another peer now owns the container's address, the container keeps it while we ask that peer for it. If
        // the address is known to be in use there too, the container is allocated a new one.
        self.displaced.settle(&allocation.ident, range)
    }

    /// Records an address that a request has just got.
    pub(super) fn assign(
        &mut self,
        ticket: Option<Ticket>,
        ident: &str,
        cidr: Ipv4Cidr,
        is_container: bool,
    ) {
        let ident = holder_name(ident, cidr.address());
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

    /// Asks a peer that reports free addresses in the range, unless an answer is pending. If we have free addresses
    /// that we may not use, the donor is told so, because it would otherwise give us nothing.
    fn request_space(&mut self, range: Range, has_held_back: bool, now: Instant) {
        let universe = self.config.universe.range();
        let Some(wanted) = range.intersection(universe) else {
            return;
        };
        if self.donors.is_asked(range) {
            return;
        }

        let mut donors = self.ring.choose_donors(wanted, &mut self.rng);
        donors.retain(|donor| self.mesh.reachable.contains(donor) && *donor != self.config.name);
        donors.retain(|donor| !self.donors.has_denied(*donor, range));

        let is_responsive = |donor: &&PeerName| !self.donors.was_silent(**donor);
        // A peer whose ring we have received can be asked at once.
        let is_ready = |donor: &&PeerName| {
            is_responsive(donor) && !self.disputes.may_report_old_donation(**donor)
        };
        let preferred = donors
            .iter()
            .find(is_ready)
            .or_else(|| donors.iter().find(is_responsive));
        let Some(&donor) = preferred.or_else(|| donors.first()) else {
            return;
        };

        if self.asks_for_ring(donor, range, now) {
            return;
        }
        if has_held_back {
            let payload = Notice::HeldBack(range).encode();
            self.effect(IpamOutput::WeftUnicast { to: donor, payload });
        }

        let may_miss_notice = has_held_back && self.donors.was_any_silent();
        let part = may_miss_notice.then(|| self.part_owned_by(donor, wanted));
        let sent = part.flatten().unwrap_or(range);
        self.donors.ask(donor, range, sent, now);
        let payload = Unicast::SpaceRequest(sent);
        self.effect(IpamOutput::Unicast {
            to: donor,
            payload: payload.encode(),
        });
    }

    /// Picks a part of the range that only the donor owns. A donor ignores a peer that seems to have enough free
    /// addresses in the requested range, and ours count even while we may not use them. We send a notice that says
    /// so, but a Weave Net peer on the route does not relay it. In the donor's own part we have no free addresses.
    fn part_owned_by(&mut self, donor: PeerName, range: Range) -> Option<Range> {
        debug!(%donor, "asking for space in a range that only the donor owns");
        let owned = self.ring.owned_ranges(donor).into_iter();
        let parts = owned.filter_map(|owned| owned.intersection(range));

        // The donor would take a request for a part of a named network as one for that network's containers.
        let networks = self.remembered.foreign_networks(range);
        let is_usable = |part: &Range| !networks.iter().any(|network| network.encloses(*part));
        parts.filter(is_usable).choose(&mut self.rng)
    }

    /// Asks a donor for its ring if we need that before we ask for space, and returns whether we do. Without the ring,
    /// a donation from before our disk was lost could not be told from a new one.
    pub(super) fn asks_for_ring(&mut self, donor: PeerName, range: Range, now: Instant) -> bool {
        let needs_ring = self.disputes.may_report_old_donation(donor);
        if needs_ring {
            debug!(%donor, "asking a donor for its ring before asking for space");
            self.donors.ask_for_ring(donor, range, now);
            self.ask_for_ring(donor);
        }
        needs_ring
    }
}
