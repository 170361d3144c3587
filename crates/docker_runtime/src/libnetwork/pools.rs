//! What the IPAM driver knows about Docker's address pools. Performs no I/O.
//!
//! Docker Engine asks for an auxiliary address exactly as it does for a container's `--ip`. The driver tells them
//! apart by the time: auxiliary addresses are requested after their pool, and before their network is created.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use wire::Ipv4Cidr;

/// How long after its last request a network counts as being created, in case the Engine never finishes.
const CREATION_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Pools {
    /// The subnets of networks that are being created, with the time of the last request and the number of requests.
    creating: BTreeMap<Ipv4Cidr, (Instant, u32)>,
    /// Whether a network was being created at any time since the Engine was last asked for its networks.
    is_list_stale: bool,
    /// The gateways and auxiliary addresses of this Engine's networks, whichever host holds them.
    pub(super) reserved: BTreeSet<Ipv4Addr>,
    /// The ids of the networks that combine Weft's IPAM driver with another network driver.
    pub(super) foreign_networks: BTreeSet<String>,
    /// How many containers each network has at least, by its id.
    pub(super) member_counts: BTreeMap<String, usize>,
}

impl Pools {
    /// Records a request that is part of creating a network. Returns how many there have been for this subnet.
    pub(super) fn begin(&mut self, subnet: Ipv4Cidr, now: Instant) -> u32 {
        self.expire(now);
        self.is_list_stale = true;
        let (at, count) = self.creating.entry(subnet).or_insert((now, 0));
        *at = now;
        *count = count.saturating_add(1);
        *count
    }

    /// Records that a network was created, or that its pool was released.
    pub(super) fn finish(&mut self, subnet: Ipv4Cidr) {
        self.creating.remove(&subnet);
    }

    pub(super) fn is_creating(&mut self, subnet: Ipv4Cidr, now: Instant) -> bool {
        self.expire(now);
        self.creating.contains_key(&subnet)
    }

    /// Records that the Engine is about to be asked for its networks.
    pub(super) fn begin_listing(&mut self, now: Instant) {
        self.expire(now);
        self.is_list_stale = !self.creating.is_empty();
    }

    /// Records the reserved addresses of the networks that the Engine has listed. Returns whether that list is
    /// complete: the Engine omits a network that it is still creating.
    pub(super) fn set_reserved(&mut self, listed: impl Iterator<Item = Ipv4Addr>) -> bool {
        if !self.is_list_stale {
            self.reserved.clear();
        }
        self.reserved.extend(listed);
        !self.is_list_stale
    }

    fn expire(&mut self, now: Instant) {
        self.creating.retain(|_, (at, _)| now - *at < CREATION_MAX);
    }
}
