//! Which subnet a network gets, and whether it may have the one that its user gave.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use api::v1::query::Query;
use futures_util::future::join_all;
use ipam::Recall;
use ipam::address::Subnet;
use ipam::snapshot::IpamCounts;
use names::networks::{Network, Surroundings};
use node::NodeSnapshot;
use wire::{Cidr, Ipv4Cidr};

use super::known::{self, Known};
use super::{FETCHER, NamedNetworks, NetworkError};
use crate::endpoint::addresses::AddressError;

/// How long a peer may take to say whether it uses a subnet. Weave Net and release 0.5.0 never do.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// How many subnets are tried for a new network, if peers turn out to use them.
const CHOICES_MAX: usize = 8;

/// The state of the node at one moment.
pub(super) struct Facts {
    pub(super) node: Arc<NodeSnapshot>,
    pub(super) ipam: IpamCounts,
    /// The addresses that are allocated on this host.
    held: Vec<Ipv4Addr>,
    /// The addresses that peers have reported when they were asked.
    held_elsewhere: Vec<Ipv4Addr>,
}

impl NamedNetworks {
    /// Fails if no network can have a subnet, whatever its name. `None` stands for one that Weft chooses.
    pub async fn check_subnet(&self, subnet: Option<Ipv4Cidr>) -> Result<(), NetworkError> {
        let facts = self.facts().await?;
        let Some(subnet) = subnet else {
            return Ok(());
        };
        let ipam = &facts.ipam;
        let outside = || NetworkError::OutsideRange(subnet, ipam.range, ipam.default_subnet);
        if !known::is_possible(subnet, ipam) {
            return Err(outside());
        }

        let known = self.known_now(&facts);
        let is_known = known.reserved().any(|other| other.subnet == subnet);
        if let Some(other) = known
            .reserved()
            .find(|other| !is_known && other.overlaps(subnet))
        {
            return Err(known.overlap(subnet, other));
        }
        if self.containing(subnet.address()).is_some() {
            return Ok(());
        }

        let whole = Subnet::new(subnet).map_err(|_| outside())?;
        let holdings = self.0.allocator.holdings().await?.unwrap_or_default();
        let of_containers = holdings.iter().filter(|holding| holding.is_container);
        let mut held = of_containers.flat_map(|holding| &holding.cidrs);
        if let Some(cidr) = held.find(|cidr| whole.contains(cidr.address().to_bits())) {
            return Err(NetworkError::Occupied(subnet, cidr.address()));
        }
        if is_known {
            return Ok(());
        }

        let was_own = known.former().any(|former| former.subnet == subnet);
        self.check_peers(&facts, whole, was_own).await
    }

    /// Fails if another host uses a subnet that no network has, or may use it. Only the owners of its addresses can. If the
    /// subnet `was_own`, the network is being created again, which need not wait for hosts that are away.
    async fn check_peers(
        &self,
        facts: &Facts,
        whole: Subnet,
        was_own: bool,
    ) -> Result<(), NetworkError> {
        let subnet = whole.cidr(whole.base());
        let names = facts.node.names().into_iter();
        let mut named = names.flat_map(|names| names.addresses());
        if let Some((.., address)) = named.find(|(_, container, address)| {
            *container != names::EXTERN && whole.contains(address.to_bits())
        }) {
            return Err(NetworkError::Occupied(subnet, address));
        }

        let shares = &facts.ipam.shares;
        let mut owners = shares.pieces_of(whole).map(|(_, peer)| peer);
        if let Some(peer) = owners.find(|peer| !was_own && !shares.reachable().contains(peer)) {
            return Err(NetworkError::OwnerAway(subnet, peer));
        }

        match self.ask_owners(facts, whole).await {
            Some(address) => Err(NetworkError::Occupied(subnet, address)),
            None => Ok(()),
        }
    }

    /// Returns an address in a subnet that a reachable peer has allocated outside its networks.
    async fn ask_owners(&self, facts: &Facts, whole: Subnet) -> Option<Ipv4Addr> {
        let shares = &facts.ipam.shares;
        let mut owners = BTreeSet::from_iter(shares.pieces_of(whole).map(|(_, peer)| peer));
        owners.remove(&facts.node.name());

        let ends = [whole.base(), whole.range().end - 1].map(Ipv4Addr::from_bits);
        let replies = owners.intersection(shares.reachable()).map(|peer| {
            let driver = &self.0.driver;
            driver.query_within::<Vec<Ipv4Addr>>(*peer, Query::Allocated(ends), QUERY_TIMEOUT)
        });
        let replies = join_all(replies).await;
        replies.into_iter().flatten().flatten().next()
    }

    /// Chooses the subnet of a network that needs an address. A new one must not hold a container that only its own host knows of.
    pub(super) async fn choose_unused(
        &self,
        facts: &mut Facts,
        known: &Known,
        name: &str,
    ) -> Option<Ipv4Cidr> {
        for _ in 0..CHOICES_MAX {
            let subnet = self.choose(facts, known, name, true).await?;
            if known.all().any(|network| network.subnet == subnet) {
                return Some(subnet);
            }
            match self.ask_owners(facts, Subnet::new(subnet).ok()?).await {
                Some(address) => facts.held_elsewhere.push(address),
                None => return Some(subnet),
            }
        }
        None
    }

    /// Returns one of the addresses that this host has allocated in a range to something other than a network.
    pub(crate) async fn allocated_in(
        &self,
        range: RangeInclusive<Ipv4Addr>,
    ) -> Result<Option<Ipv4Addr>, AddressError> {
        let mut holdings = self.0.allocator.holdings().await?.unwrap_or_default();
        holdings.retain(|holding| holding.id.to_string() != FETCHER);
        let cidrs = holdings.iter().flat_map(|holding| &holding.cidrs);
        // The asker may not have heard yet of a network that both hosts are creating.
        Ok(cidrs
            .map(Ipv4Cidr::address)
            .find(|address| range.contains(address) && self.containing(*address).is_none()))
    }

    /// Returns the subnet that a network should have. It keeps one in which this host remembers the address of a container.
    pub(super) async fn choose(
        &self,
        facts: &Facts,
        known: &Known,
        name: &str,
        needs_address: bool,
    ) -> Option<Ipv4Cidr> {
        let best = facts.choose(known, name, needs_address);
        let current = known.own(name).map(|network| network.subnet);
        if best != current
            && let Some(last) = facts.last_chosen(known, name, needs_address)
            && let Ok(tenancies) = self
                .0
                .allocator
                .ask(Recall {
                    subnet: Subnet::new(last).ok(),
                    tenant: None,
                })
                .await
            && !tenancies.is_empty()
        {
            return Some(last);
        }
        best
    }

    pub(super) async fn facts(&self) -> Result<Facts, NetworkError> {
        let driver = &self.0.driver;
        let node = driver.snapshot().await.map_err(AddressError::from)?;
        let ipam = driver
            .counts()
            .await
            .map_err(AddressError::from)?
            .ipam
            .clone();
        let Some(ipam) = ipam.filter(|_| node.names().is_some()) else {
            return Err(NetworkError::Disabled);
        };

        let holdings = self.0.allocator.holdings().await?.unwrap_or_default();
        let cidrs = holdings.iter().flat_map(|holding| &holding.cidrs);
        let held = cidrs.map(Ipv4Cidr::address).collect();
        Ok(Facts {
            node,
            ipam,
            held,
            held_elsewhere: Vec::new(),
        })
    }
}

impl Facts {
    pub(super) fn range(&self) -> Ipv4Cidr {
        self.ipam.range.cidr(self.ipam.range.base())
    }

    /// Returns the subnet that a network should have. Only if `needs_address` does it leave one whose owners are away.
    fn choose(&self, known: &Known, name: &str, needs_address: bool) -> Option<Ipv4Cidr> {
        let current = known.own(name);
        if let Some(current) = current
            && (current.is_fixed || self.held.iter().any(|address| current.contains(*address)))
        {
            return Some(current.subnet);
        }

        let current = current.map(|network| network.subnet);
        let is_available =
            |cidr| !needs_address && Some(cidr) == current || self.is_available(cidr);
        let own = known.all_own().filter(|network| network.name != name);
        let surroundings = Surroundings {
            range: self.range(),
            present: own.chain(known.of_present_peers()).collect(),
            absent: known.of_absent_peers().collect(),
            is_in_use: &|subnet| self.is_in_use(subnet),
            is_needed_otherwise: &|subnet| self.is_needed_otherwise(subnet),
            is_available: &is_available,
        };
        surroundings.choose(name, current).or(current)
    }

    /// Returns the subnet that Weft last chose for a network on this host, if the network can still have it.
    fn last_chosen(&self, known: &Known, name: &str, needs_address: bool) -> Option<Ipv4Cidr> {
        let former = || known.former().find(|former| former.name == name);
        let last = known.own(name).or_else(former)?;
        let subnet = last.subnet;

        let is_rival = |other: &Network| match other.name == name {
            true => other.is_fixed && other.subnet != subnet,
            false => other.overlaps(subnet),
        };
        let is_reserved = known.all().any(|other| other.subnet == subnet);
        let is_possible = !last.is_fixed
            && known::is_possible(subnet, &self.ipam)
            && !known.reserved().any(is_rival)
            && (is_reserved || !self.is_in_use(subnet) && !self.is_needed_otherwise(subnet))
            && (!needs_address || self.is_available(subnet));
        is_possible.then_some(subnet)
    }

    /// Returns whether this host can get an address in a subnet now.
    fn is_available(&self, subnet: Ipv4Cidr) -> bool {
        let shares = &self.ipam.shares;
        shares.entries() == 0
            || Subnet::new(subnet).is_ok_and(|subnet| shares.has_reachable_free(subnet))
    }

    fn is_in_use(&self, subnet: Ipv4Cidr) -> bool {
        let names = self.node.names().into_iter();
        let named = names.flat_map(|names| names.addresses().map(|(_, _, address)| address));
        let mut addresses = self
            .held
            .iter()
            .chain(&self.held_elsewhere)
            .copied()
            .chain(named);
        addresses.any(|address| Cidr::from(subnet).contains(address.into()))
    }

    /// Returns whether a subnet is where other containers get their addresses, also those that have no name.
    fn is_needed_otherwise(&self, subnet: Ipv4Cidr) -> bool {
        let Ok(subnet) = Subnet::new(subnet) else {
            return true;
        };
        let default = self.ipam.default_subnet;
        subnet.contains(default.base())
            || default != self.ipam.range && default.range().overlaps(subnet.range())
            || self.ipam.shares.is_probably_in_use(subnet)
    }

    /// Returns a subnet that the user gave, if a network of this name may have it.
    pub(super) fn check_fixed(
        &self,
        known: &Known,
        name: &str,
        subnet: Ipv4Cidr,
    ) -> Result<Ipv4Cidr, NetworkError> {
        // A conflict that arises later is reported, and stops no container.
        if known.own(name).is_some_and(|own| own.subnet == subnet) {
            return Ok(subnet);
        }
        if !known::is_possible(subnet, &self.ipam) {
            return Err(NetworkError::OutsideRange(
                subnet,
                self.ipam.range,
                self.ipam.default_subnet,
            ));
        }
        match known
            .reserved()
            .find(|other| other.name != name && other.overlaps(subnet))
        {
            Some(other) => Err(known.overlap(subnet, other)),
            None => Ok(subnet),
        }
    }
}
