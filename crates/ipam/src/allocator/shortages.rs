//! Chooses the subnets that the status checks for a [shortage](crate::status::Shortage).
//!
//! A small subnet can be full by design, so one other than the default subnet counts only after a request has failed there.

use std::collections::BTreeMap;
use std::time::Instant;

use super::Ipam;
use crate::Refusal;
use crate::address::Subnet;

/// How many subnets with refused requests are remembered, and how many waiting requests are looked at.
const SUBNETS_MAX: usize = 8;

impl Ipam {
    /// Remembers the subnet of a request that was refused for lack of addresses.
    pub(super) fn note_refusal(&mut self, refusal: &Refusal, now: Instant) {
        if let Refusal::Exhausted { subnet, .. } | Refusal::PeersUnreachable { subnet, .. } =
            refusal
        {
            self.refused_subnets.retain(|(known, _)| known != subnet);
            if self.refused_subnets.len() == SUBNETS_MAX {
                self.refused_subnets.remove(0);
            }
            self.refused_subnets.push((*subnet, now));
        }
    }

    /// Forgets the refusals in subnets that have a free address again.
    pub(super) fn forget_relieved_subnets(&mut self) {
        let mut refused = std::mem::take(&mut self.refused_subnets);
        refused.retain(|(subnet, at)| {
            let shortage = || self.shares().shortage(self.config.name, *subnet, Some(*at));
            !self.has_free_in(*subnet) && shortage().is_some()
        });
        self.refused_subnets = refused;
    }

    /// Returns the subnets of interest in which this peer has no free address, with the time of the last refusal.
    pub(super) fn depleted_subnets(&self) -> BTreeMap<Subnet, Option<Instant>> {
        let waiting = self.queues.allocations.iter().take(SUBNETS_MAX);
        let wanted = [self.config.universe, self.config.default_subnet]
            .into_iter()
            .chain(waiting.map(|waiting| waiting.request.subnet));
        let mut subnets = BTreeMap::from_iter(wanted.map(|subnet| (subnet, None)));
        subnets.extend(
            self.refused_subnets
                .iter()
                .map(|(subnet, at)| (*subnet, Some(*at))),
        );
        subnets.retain(|subnet, _| !self.has_free_in(*subnet));
        subnets
    }

    fn has_free_in(&self, subnet: Subnet) -> bool {
        let hosts = self
            .stand_ins(subnet)
            .unwrap_or_else(|| subnet.host_range());
        self.space.free_in(hosts) > 0
    }
}
