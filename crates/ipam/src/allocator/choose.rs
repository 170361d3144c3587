//! Chooses which free address is allocated or donated, so that remembered ones go last (docs/internals/ipam.md).

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use wire::{Ipv4Cidr, PeerName, Range};

use super::Ipam;
use crate::address::Subnet;
use crate::space::{Priority, Space};
use crate::{Answer, Order, Recall, Remember};

/// For how long a request for space counts as a repetition of one that was denied.
const REPETITION_TIME: Duration = Duration::from_secs(10);

impl Ipam {
    pub(super) fn recall(&self, recall: &Recall) -> Answer {
        let subnet = recall.subnet.unwrap_or(self.config.default_subnet);
        let tenant = recall.tenant.as_ref();
        Answer::Tenancies(match self.stand_ins(subnet) {
            Some(_) => self.outside_tenancies(subnet, tenant),
            None => self.remembered.tenancies(subnet, tenant),
        })
    }

    pub(super) fn remember(&mut self, request: Remember, now: Instant) -> Answer {
        match request {
            Remember::Tenant(address, tenant) => {
                if let Some(cidr) = self.allocated(address) {
                    if cidr.address() != address {
                        self.forget_earlier_outside(address, &tenant);
                    }
                    self.remembered.set_tenant(cidr, tenant, &self.space);
                }
            }
            Remember::Fixed(address) => {
                if let Some(cidr) = self.allocated(address) {
                    self.remembered.set_fixed(cidr, &self.space);
                }
            }
            Remember::Nothing(address) => {
                let address = self
                    .stand_in(address)
                    .map_or(address, |cidr| cidr.address());
                self.remembered.forget(address.to_bits());
            }
            Remember::SetAside(subnets) => self.remembered.set_aside(subnets),
            Remember::Networks(subnets) => {
                self.remembered.set_networks(subnets);
                self.keep_stand_ins(now);
            }
        }
        Answer::Done
    }

    /// Runs `work` with the subnets of named networks blocked, except those that contain the whole requested range.
    pub(super) fn outside_networks<T>(
        &mut self,
        requested: Range,
        work: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let foreign = self.remembered.foreign_networks(requested);
        if foreign.is_empty() {
            return work(self);
        }

        let before = self.space.block_also(&foreign);
        let result = work(self);
        self.space.restore_blocked(before);
        result
    }

    /// Returns an address or its stand-in with its prefix length, if it is in use and in this peer's space.
    fn allocated(&self, address: Ipv4Addr) -> Option<Ipv4Cidr> {
        let address = self
            .stand_in(address)
            .map_or(address, |cidr| cidr.address());
        let mut cidrs = self
            .holdings
            .cidrs(self.holdings.holder(address)?)
            .iter()
            .copied();
        cidrs.find(|cidr| cidr.address() == address && self.space.is_used(address.to_bits()))
    }

    /// Takes the address that the requester had before, unless it is in use or no longer ours.
    pub(super) fn take_former(&mut self, hosts: Range, order: Order) -> Option<u32> {
        let Order::LongestFree {
            former: Some(former),
            except,
        } = order
        else {
            return None;
        };
        let address = former.to_bits();
        if !hosts.contains(address) || except == Some(former) {
            return None;
        }

        if let Some(holder) = self.holdings.holder(former).map(str::to_owned)
            && self.holdings.is_dead(&holder)
        {
            self.holdings.remove(&holder, former);
            self.space_free(former);
        }
        self.space.claim(address).then_some(address)
    }

    /// Takes a free address that no existing container is expected to want again.
    pub(super) fn take_spare(&mut self, hosts: Range, order: Order) -> Option<u32> {
        let pick = |space: &mut Space| match order {
            Order::Lowest => space.allocate(hosts),
            Order::High => space.allocate_high(hosts),
            Order::LongestFree { .. } => None,
        };
        let remembered = self.remembered.kept(hosts, Priority::Removed);
        let picked = self.space.without(&remembered, pick);
        picked.or_else(|| self.take_longest_free(hosts, order, Some(Priority::Stopped)))
    }

    /// Takes a free address that is kept for somebody else, whose loss does the least harm.
    pub(super) fn take_kept(
        &mut self,
        hosts: Range,
        order: Order,
        may_take_fixed: bool,
    ) -> Option<u32> {
        // Each attempt leaves out the addresses from this priority up, so the least important ones go first.
        let mut spared = vec![Some(Priority::SetAside), Some(Priority::Fixed)];
        if may_take_fixed {
            spared.push(None);
        }
        spared
            .into_iter()
            .find_map(|least| self.take_longest_free(hosts, order, least))
    }

    /// Returns the other peers that report free addresses in a range.
    pub(super) fn others_with_free(&self, hosts: Range) -> Vec<PeerName> {
        let owners = self.free_by_owner(hosts).into_iter();
        let others = owners.filter(|(peer, part)| *peer != self.config.name && part.free > 0);
        others.map(|(peer, _)| peer).collect()
    }

    /// Takes the address that has been free longest, among those that are not kept with the priority `spared` or more.
    fn take_longest_free(
        &mut self,
        hosts: Range,
        order: Order,
        spared: Option<Priority>,
    ) -> Option<u32> {
        let except = match order {
            Order::LongestFree { except, .. } => except.map(Ipv4Addr::to_bits),
            Order::Lowest | Order::High => None,
        };
        let kept = spared.map(|least| self.remembered.kept(hosts, least));
        let address = self.space.without(&kept.unwrap_or_default(), |space| {
            self.recently_released.longest_free(space, hosts, except)
        })?;
        self.space.claim(address).then_some(address)
    }

    /// Takes a block for the peer `to` out of `wanted`, the useful part of the `requested` range. Addresses that are kept
    /// for containers go only if no others are free.
    pub(super) fn take_donation(
        &mut self,
        to: PeerName,
        wanted: Range,
        requested: Range,
        now: Instant,
    ) -> Option<Range> {
        if requested.size() == 1 || self.remembered.kept(wanted, Priority::Removed).is_empty() {
            return self.space.donate(wanted);
        }

        // The first and last address of a subnet would be of no use to the peer.
        let subnet = requested.as_cidr().and_then(|cidr| Subnet::new(cidr).ok());
        let hosts = wanted.intersection(subnet.map_or(requested, Subnet::host_range))?;
        let donate_below = |ipam: &mut Self, least| {
            let kept = ipam.remembered.kept(hosts, least);
            ipam.space.without(&kept, |space| space.donate(hosts))
        };

        let spare =
            donate_below(self, Priority::Removed).or_else(|| donate_below(self, Priority::Stopped));
        if spare.is_some() || !self.must_donate_kept(to, hosts, requested, now) {
            return spare;
        }
        donate_below(self, Priority::SetAside)
            .or_else(|| donate_below(self, Priority::Fixed))
            .or_else(|| self.space.donate(hosts))
    }

    /// Returns whether a peer has no other source than the addresses that this one keeps. If a third peer reports free
    /// ones, the first request is denied. Those may be kept too, so the second is not.
    fn must_donate_kept(
        &mut self,
        to: PeerName,
        hosts: Range,
        requested: Range,
        now: Instant,
    ) -> bool {
        if self.requesters.is_held(to, requested, now) {
            return false;
        }

        self.kept_denied_at
            .retain(|_, at| now < *at + REPETITION_TIME);
        let has_third = self.others_with_free(hosts).iter().any(|peer| *peer != to);
        if !has_third {
            return true;
        }
        let previous_denial = self.kept_denied_at.insert(to, now);
        previous_denial.is_some()
    }
}
