//! Finds the subnets in which this peer cannot get an address.
//!
//! The ring has one count of free addresses for each entry. If another peer's entry lies only partly inside a subnet, that
//! count gives just a lower and an upper bound for the subnet. A shortage is certain if even the upper bound is zero.

use std::collections::BTreeMap;
use std::time::Instant;

use wire::PeerName;

use super::Shares;
use crate::address::Subnet;
use crate::stand_in;
use crate::status::Shortage;

/// The bounds of the number of free addresses that a peer has in a subnet.
#[derive(Debug, Clone, Copy, Default)]
struct Free {
    least: u64,
    most: u64,
}

impl Shares {
    /// Returns the shortage in a subnet, if there is one. The caller has found that `us` has no free address there.
    pub(crate) fn shortage(
        &self,
        us: PeerName,
        subnet: Subnet,
        refused_at: Option<Instant>,
    ) -> Option<Shortage> {
        let mut owners = self.free_in(subnet);
        if owners.is_empty() {
            return None;
        }

        owners.remove(&us);
        let (reachable, unreachable): (Vec<_>, Vec<_>) = owners
            .into_iter()
            .filter(|(_, free)| free.most > 0)
            .partition(|(peer, _)| self.known.contains(peer));

        let is_certain = reachable.is_empty();
        let is_probable = refused_at.is_some() && reachable.iter().all(|(_, free)| free.least == 0);
        (is_certain || is_probable).then(|| Shortage {
            subnet,
            unreachable: Vec::from_iter(unreachable.iter().map(|(peer, free)| (*peer, free.most))),
            refused_at,
            is_certain,
        })
    }

    /// Returns whether a peer that `is_meant` accepts may have a free address in a subnet.
    pub fn has_free(&self, subnet: Subnet, is_meant: impl Fn(PeerName) -> bool) -> bool {
        let mut owners = self.free_in(subnet).into_iter();
        owners.any(|(peer, free)| free.most > 0 && is_meant(peer))
    }

    /// Returns whether this peer or a reachable one may have a free address in a subnet.
    pub fn has_reachable_free(&self, subnet: Subnet) -> bool {
        self.has_free(subnet, |peer| self.known.contains(&peer))
    }

    fn free_in(&self, subnet: Subnet) -> BTreeMap<PeerName, Free> {
        let entries = self.ring.entries();
        let last = entries.last().map_or(0, |entry| entry.free);
        let stand_ins = stand_in::for_allocation(subnet, self.ring.universe());
        let mut owners = BTreeMap::<PeerName, Free>::new();
        for (range, peer) in self.ring.segments() {
            let Some(hosts) = range.intersection(stand_ins.unwrap_or_else(|| subnet.host_range()))
            else {
                continue;
            };

            let found = entries.binary_search_by_key(&range.start, |entry| entry.token);
            let reported = found.map_or(last, |index| entries[index].free);
            let without = |others: u32| reported.saturating_sub(others).min(hosts.size());

            // The first and the last address of a subnet count as free, but are never allocated.
            let with_ends = range.intersection(subnet.range()).unwrap_or(hosts);
            let free = owners.entry(peer).or_default();
            free.least += u64::from(without(range.size() - hosts.size()));
            free.most += u64::from(without(with_ends.size() - hosts.size()));
        }
        owners
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::ring::Ring;

    #[test]
    fn addresses_in_use_elsewhere_in_an_entry_do_not_prove_that_a_subnet_is_full() {
        let [us, owner] = [1, 2].map(PeerName::from_u64);
        let [whole, part]: [Subnet; 2] =
            ["10.32.0.0/24", "10.32.0.16/28"].map(|text| text.parse().unwrap());
        let shortage = |free, subnet, refused_at| {
            let mut ring = Ring::new(whole.range(), owner);
            ring.claim_for_peers(&[owner]);
            ring.report_free(|_| free);
            let known = Arc::new([us, owner].into());
            let found = Shares { ring, known }.shortage(us, subnet, refused_at);
            found.map(|shortage| shortage.is_certain)
        };
        #[expect(
            clippy::disallowed_methods,
            reason = "an Instant can be had in no other way"
        )]
        let refused_at = Some(Instant::now());
        assert_eq!(shortage(3, whole, None), None);
        assert_eq!(shortage(2, whole, None), Some(true));
        assert_eq!(shortage(100, part, None), None);
        assert_eq!(shortage(100, part, refused_at), Some(false));
        assert_eq!(shortage(250, part, refused_at), None);
    }
}
