//! The addresses of named networks outside the allocation range. Each is held together with its [stand-in](crate::stand_in).
//!
//! Both are ordinary holdings of one holder, so they are stored, and released with their container, like any other. A stand-in has
//! the prefix length 32, and no answer shows it.

use std::net::Ipv4Addr;
use std::time::Instant;

use wire::{Ipv4Cidr, Range};

use super::Ipam;
use super::holdings::holder_name;
use super::waiting::{Allocation, Claim};
use crate::address::Subnet;
use crate::{Answer, Keep, Order, Outcome, Refusal, Tenancy, Tenant, Ticket, stand_in};

impl Ipam {
    /// Returns the stand-in of an address outside the range, whether or not a network has it.
    fn stand_in_of(&self, address: Ipv4Addr) -> Option<Ipv4Cidr> {
        let range = self.config.universe.range();
        let outside = Some(address.to_bits()).filter(|address| !range.contains(*address))?;
        Ipv4Cidr::new(Ipv4Addr::from_bits(stand_in::of(outside, range)), 32)
    }

    /// Returns the stand-in of an address, if that is in a network outside the range.
    pub(super) fn stand_in(&self, address: Ipv4Addr) -> Option<Ipv4Cidr> {
        let stand_in = self.stand_in_of(address)?;
        (self.remembered.is_in_network(address.to_bits())).then_some(stand_in)
    }

    /// Returns whether a holder has this address only as the stand-in of another.
    pub(super) fn is_stand_in(&self, ident: &str, cidr: Ipv4Cidr) -> bool {
        let mut held = self.holdings.cidrs(ident).iter();
        cidr.prefix_len() == 32 && held.any(|own| self.stand_in_of(own.address()) == Some(cidr))
    }

    /// Returns the stand-ins among which a request for any address of a subnet is served, if that is in an outside network.
    pub(super) fn stand_ins(&self, subnet: Subnet) -> Option<Range> {
        let dynamic = self.remembered.dynamic_part(subnet).unwrap_or(subnet);
        let stand_ins = stand_in::for_allocation(dynamic, self.config.universe.range())?;
        (self.remembered.is_in_network(subnet.base())).then_some(stand_ins)
    }

    /// Allocates an address of an outside network. Returns `None` if the request has to wait.
    pub(super) fn allocate_outside(
        &mut self,
        allocation: &mut Allocation,
        stand_ins: Range,
        ticket: Option<Ticket>,
        now: Instant,
    ) -> Option<Ipv4Cidr> {
        let subnet = allocation.subnet;
        let range = self.config.universe.range();
        let order = match allocation.order {
            Order::LongestFree { former, except } => {
                let map = |address: Option<Ipv4Addr>| Some(self.stand_in(address?)?.address());
                Order::LongestFree {
                    former: map(former),
                    except: map(except),
                }
            }
            order @ (Order::Lowest | Order::High) => order,
        };

        loop {
            let taken = self.outside_networks(stand_ins, |ipam| {
                ipam.take_address(allocation, order, stand_ins, now)
            })?;
            let address = stand_in::address_in(subnet, taken, range).expect("it is the subnet's");
            let cidr = subnet.cidr(address);
            let stand_in = self.stand_in_of(cidr.address()).expect("it is outside");

            match self.holdings.holder(cidr.address()).map(str::to_owned) {
                // It was found in use while something else had the stand-in.
                Some(holder) if !self.holdings.is_dead(&holder) => {
                    self.record(&holder, stand_in, false);
                    continue;
                }
                Some(dead) => drop(self.holdings.remove(&dead, cidr.address())),
                None => {}
            }
            let ident = holder_name(&allocation.ident, cidr.address());
            self.assign(ticket, &ident, cidr, allocation.is_container);
            self.assign(ticket, &ident, stand_in, allocation.is_container);
            return Some(cidr);
        }
    }

    /// Claims an address of an outside network by claiming its stand-in. Returns `None` if the claim has to wait.
    pub(super) fn claim_outside(
        &mut self,
        claim: &mut Claim,
        stand_in: Ipv4Cidr,
        ticket: Option<Ticket>,
        now: Instant,
    ) -> Option<Outcome> {
        let cidr = claim.cidr;
        if let Some(outcome) = self.claim_held(&claim.ident, cidr, claim.is_container) {
            return Some(outcome);
        }

        let ident = holder_name(&claim.ident, cidr.address());
        let asker = std::mem::replace(&mut claim.ident, ident.clone());
        claim.cidr = stand_in;
        let outcome = self.claim_now(claim, ticket, now);
        claim.cidr = cidr;
        claim.ident = asker;

        Some(match outcome? {
            Ok(_) => {
                self.assign(ticket, &ident, cidr, claim.is_container);
                Ok(Answer::Done)
            }
            Err(Refusal::OwnedHere { holder, .. }) => Err(Refusal::OwnedHere { cidr, holder }),
            Err(Refusal::InUse { holder, .. }) => Err(Refusal::InUse { cidr, holder }),
            Err(Refusal::OwnedElsewhere {
                owner, response, ..
            }) => Err(Refusal::OwnedElsewhere {
                cidr,
                owner,
                response,
            }),
            Err(refusal) => Err(refusal),
        })
    }

    /// Returns the address in the ring whose owner decides a claim.
    pub(super) fn claimed_in_ring(&self, claim: &Claim) -> u32 {
        let address = claim.cidr.address();
        let stand_in = self.stand_in(address);
        stand_in.map_or(address, |cidr| cidr.address()).to_bits()
    }

    /// Releases the stand-in of an address that its holder has just lost.
    pub(super) fn free_stand_in(&mut self, ident: &str, address: Ipv4Addr) {
        let Some(stand_in) = self.stand_in_of(address) else {
            return;
        };
        self.displaced.remove(ident, stand_in.address());
        if self.holdings.cidrs(ident).contains(&stand_in) {
            self.holdings.remove(ident, stand_in.address());
            self.space_free(stand_in.address());
        }
    }

    /// Takes the stand-in of an address that is in use already, whoever owns it.
    pub(super) fn keep_stand_in(&mut self, ident: &str, address: Ipv4Addr, now: Instant) {
        let Some(cidr) = self.stand_in(address) else {
            return;
        };
        if self.holdings.holder(cidr.address()) == Some(ident) || self.holdings.is_dead(ident) {
            return;
        }
        let keep = Keep {
            ident: ident.to_owned(),
            cidr,
            is_container: self.holdings.is_container(ident),
        };
        if let Err(refusal) = self.keep(&keep, now) {
            tracing::warn!(ident, %address, %refusal, "cannot reserve an address of a network");
        }
    }

    /// Takes the stand-ins of the addresses that were found in use before their networks were known, as after a loss of state.
    pub(super) fn keep_stand_ins(&mut self, now: Instant) {
        let range = self.config.universe.range();
        for outside in [Range::new(0, range.start), Range::new(range.end, u32::MAX)] {
            for (ident, cidr) in self.holdings.held_in(outside) {
                self.keep_stand_in(&ident, cidr.address(), now);
            }
        }
    }

    /// Lists the tenancies in an outside network, which are remembered under their stand-ins.
    pub(super) fn outside_tenancies(
        &self,
        subnet: Subnet,
        tenant: Option<&Tenant>,
    ) -> Vec<Tenancy> {
        let range = self.config.universe.range();
        let tenancies = self.remembered.tenancies_of_stand_ins(tenant).into_iter();
        let in_subnet = tenancies.filter_map(|tenancy| {
            let address = stand_in::address_in(subnet, tenancy.address.to_bits(), range)?;
            Some(Tenancy {
                address: Ipv4Addr::from_bits(address),
                ..tenancy
            })
        });
        in_subnet.collect()
    }

    /// Forgets the unused addresses that a tenant had in the outside network in which it has this one now.
    pub(super) fn forget_earlier_outside(&mut self, address: Ipv4Addr, tenant: &Tenant) {
        let held = self.holdings.held_in(Range::new(
            address.to_bits(),
            address.to_bits().saturating_add(1),
        ));
        let subnet = held
            .first()
            .and_then(|(_, cidr)| wire::Cidr::from(*cidr).network().ipv4());
        let Some(subnet) = subnet.and_then(|cidr| Subnet::new(cidr).ok()) else {
            return;
        };
        for tenancy in self.outside_tenancies(subnet, Some(tenant)) {
            let stand_in = stand_in::of(tenancy.address.to_bits(), self.config.universe.range());
            if !self.space.is_used(stand_in) {
                self.remembered.forget(stand_in);
            }
        }
    }
}
