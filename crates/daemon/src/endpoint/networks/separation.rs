//! Puts the networks into effect in the kernel: keeps them apart, and joins the parts of each (docs/internals/networks.md).

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use host::{Entry, Placement};
use ipam::address::Subnet;
use ipam::snapshot::Shares;
use linux::container::attach::AttachError;
use linux::container::attachments::find_attachments;
use linux::container::part_routes;
use linux::netfilter::isolation::{self, Hold, Plan, Reach};
use linux::network::subnet_routes;
use names::networks::Network;
use platform::task;
use report::health::{Condition, Kind};
use wire::quote::printable;
use wire::{Cidr, Ipv4Cidr};

use super::known::Known;
use super::{NamedNetworks, NetworkError};
use crate::endpoint::addresses::AddressError;
use crate::host::HostError;

/// The subnets to which containers were given routes, by the name of their port.
pub(super) type Routed = BTreeMap<String, BTreeSet<Cidr>>;

/// The known networks by their subnets, to find that of an address.
struct Subnets<'a>(BTreeMap<Ipv4Addr, &'a Network>);

impl<'a> Subnets<'a> {
    /// Where networks overlap, those of this host count.
    fn new(known: &'a Known) -> Self {
        let mut by_address = BTreeMap::new();
        for network in known.all() {
            by_address
                .entry(network.subnet.address())
                .or_insert(network);
        }
        Self(by_address)
    }

    fn containing(&self, address: Ipv4Addr) -> Option<&'a Network> {
        let mut below = self.0.range(..=address).rev();
        below.find_map(|(_, network)| network.contains(address).then_some(*network))
    }

    /// Returns each address of an endpoint that lies in a network, with that network.
    fn of(&self, entry: &Entry) -> impl Iterator<Item = (Ipv4Cidr, &'a Network)> {
        let cidrs = entry.placed(Placement::Interface).filter_map(Cidr::ipv4);
        cidrs.filter_map(|cidr| Some((cidr, self.containing(cidr.address())?)))
    }
}

/// Returns whether an address in a network's subnet was asked for there, and not in a larger subnet.
const fn is_of(cidr: Ipv4Cidr, network: &Network) -> bool {
    cidr.prefix_len() >= network.subnet.prefix_len()
}

impl NamedNetworks {
    /// Returns the subnet to which an interface with these addresses is confined, if they are those of one network.
    pub(in crate::endpoint) fn confinement_of(&self, cidrs: &[Ipv4Cidr]) -> Option<Ipv4Cidr> {
        let network = self.containing(cidrs.first()?.address())?;
        let is_member = |cidr: &Ipv4Cidr| Cidr::from(*cidr).network() == network.subnet.into();
        cidrs.iter().all(is_member).then_some(network.subnet)
    }

    /// Confines a port that carries no traffic yet to a subnet.
    pub(in crate::endpoint) async fn confine(
        &self,
        port: String,
        subnet: Ipv4Cidr,
    ) -> Result<(), HostError> {
        let confined = task::run_blocking(move || isolation::confine(&port, subnet)).await;
        Ok(confined.map_err(AttachError::from)?)
    }

    /// Lets a port that is not confined use these new addresses, if they are in a network.
    pub(in crate::endpoint) async fn admit_unconfined(
        &self,
        cidrs: &[Ipv4Cidr],
        is_confined: bool,
    ) {
        let is_in_network = |cidr: &Ipv4Cidr| {
            self.overlapping(*cidr)
                .is_some_and(|network| is_of(*cidr, &network))
        };
        if !is_confined && cidrs.iter().any(is_in_network) {
            self.keep_isolated().await;
        }
    }

    /// Returns the other subnets of the network that has this one. Its members need a route to each on their link.
    pub fn parts_of(&self, subnet: Ipv4Cidr) -> BTreeSet<Ipv4Cidr> {
        let known = self.0.known.lock();
        let network = known.all().find(|network| network.subnet == subnet);
        network.map_or_default(|network| known.parts_of(network))
    }

    /// Fails if a fixed address of the shared network lies in the subnet of a named one, where it would reach nothing.
    pub(in crate::endpoint) fn check_fixed_address(
        &self,
        cidr: Ipv4Cidr,
    ) -> Result<(), AddressError> {
        let known = self.0.known.lock();
        match Subnets::new(&known).containing(cidr.address()) {
            Some(network) if !is_of(cidr, network) => Err(AddressError::Conflict(format!(
                "{} is in the subnet {} of the network {}: choose another address",
                cidr.address(),
                network.subnet,
                printable(&network.name)
            ))),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns a condition for each address of the shared network on this host that lies in the subnet of a named one.
    pub(super) fn cut_off(&self, known: &Known) -> Vec<Condition> {
        let subnets = Subnets::new(known);
        let mut conditions = Vec::new();
        self.0.table.read(|table| {
            for entry in table.entries() {
                for (cidr, network) in subnets.of(entry) {
                    if is_of(cidr, network) {
                        continue;
                    }
                    let name = printable(&network.name);
                    let evidence = format!(
                        "{} of the shared network has {}, which is in the subnet {} of the network {name}",
                        printable(&entry.name().unwrap_or_else(|| entry.id.to_string())),
                        cidr.address(),
                        network.subnet
                    );
                    conditions.push(Condition::new(Kind::ContainersCutOff, evidence).about(&name));
                }
            }
        });
        conditions
    }

    /// Returns the subnets in which this host holds an address for published ports or for its own programs.
    pub(crate) fn held(&self) -> BTreeMap<Ipv4Cidr, Hold> {
        self.0.holds.held()
    }

    /// Begins to hold a subnet as a guest.
    pub(in crate::endpoint) async fn begin_hold(
        &self,
        subnet: Ipv4Cidr,
    ) -> Result<(), NetworkError> {
        self.check_routes(&self.facts().await?, subnet).await?;
        self.0.holds.begin(subnet);
        Ok(())
    }

    /// Says what else the address in a held subnet is for, or ends the hold. It has no effect on other subnets.
    pub(in crate::endpoint) async fn change_hold(&self, subnet: Ipv4Cidr, hold: Option<Hold>) {
        if self.0.holds.set(subnet, hold) {
            self.keep_isolated().await;
        }
    }

    /// Admits the connections from published ports to this host's members of a subnet.
    pub(in crate::endpoint) async fn admit_entrances(&self, subnet: Ipv4Cidr) {
        if self.0.holds.enter(subnet) {
            self.keep_isolated().await;
        }
    }

    /// Brings the rules up to date, as is needed when the host or an unconfined port has a new address.
    pub(in crate::endpoint) async fn keep_isolated(&self) {
        let _turn = self.0.applied.lock().await;
        let known = self.0.known.lock().clone();
        if known.is_empty() {
            return;
        }

        let counts = self.0.driver.counts().await.ok();
        let ipam = counts.as_ref().and_then(|counts| counts.ipam.as_ref());
        if let Err(error) = self.isolate(&known, ipam.map(|ipam| &ipam.shares)).await {
            tracing::warn!("{error}");
        }
    }

    /// Loads the rules that isolate networks, unless they are in place, and gives the members their routes.
    pub(super) async fn isolate(
        &self,
        known: &Known,
        shares: Option<&Shares>,
    ) -> Result<(), NetworkError> {
        let mut plan = self.plan(known, shares);
        let routes = self.routes(&plan);
        let bridge = self.0.host.bridge().to_owned();
        let loaded = self.0.host.call(move |host| {
            let reserved = plan.outside.intersection(&plan.local).copied().map(Cidr::from);
            if let Err(error) = subnet_routes::reserve(&reserved.collect()) {
                tracing::warn!(%error, "cannot keep new bridges out of the subnets of named networks");
            }
            plan.host_addresses = host.exposed();
            plan.may_route = !plan.local.is_empty() || !plan.host_addresses.is_empty();
            Ok(isolation::apply(&bridge, plan))
        });
        let loaded = loaded.await.map_err(AddressError::from)?;
        loaded.map_err(|error| NetworkError::NotIsolated(error.to_string()))?;

        self.route(routes).await;
        Ok(())
    }

    fn plan(&self, known: &Known, shares: Option<&Shares>) -> Plan {
        let mut plan = Plan {
            local: known.all_own().map(|network| network.subnet).collect(),
            prefix: self.0.host.families.configured.prefix(),
            ..Plan::default()
        };
        let range = self.0.summary.lock().range;
        for network in known.all() {
            if range.is_some_and(|range| !range.contains(network.subnet.address().to_bits())) {
                plan.outside.insert(network.subnet);
            }
            plan.subnets.entry(network.subnet).or_insert_with(|| Reach {
                parts: known.parts_of(network),
                foreign: BTreeSet::new(),
            });
        }
        for own in known.all_own() {
            if let (Some(reach), Some(shares)) = (plan.subnets.get_mut(&own.subnet), shares) {
                reach.foreign = foreign_addresses(own, &reach.parts, known, shares);
            }
        }

        let subnets = Subnets::new(known);
        self.0.table.read(|table| {
            for entry in table.entries() {
                for (cidr, network) in subnets.of(entry) {
                    if let Some(port) = entry.port().filter(|_| is_of(cidr, network)) {
                        plan.local.insert(network.subnet);
                        plan.members.push((port.name.clone(), network.subnet));
                    }
                }
            }
        });
        self.0.holds.add_to(&mut plan);
        plan
    }

    /// Returns the routes that the members should have. An interface takes none until it is up, with an address of that family.
    fn routes(&self, plan: &Plan) -> Routed {
        let mut routes = Routed::new();
        for (port, subnet) in &plan.members {
            let reach = plan.subnets.get(subnet).into_iter();
            for part in reach.flat_map(|reach| &reach.parts) {
                let wanted = routes.entry(port.clone()).or_default();
                wanted.insert((*part).into());
                wanted.extend(plan.prefix.map(|prefix| prefix.cidr(*part)));
            }
        }

        self.0.table.read(|table| {
            for port in table.entries().flat_map(|entry| entry.ports.values()) {
                let peer = port.peer.iter().filter(|peer| peer.is_up);
                let addresses = || peer.clone().flat_map(|peer| &peer.addresses);
                if let Some(wanted) = routes.get_mut(&port.name) {
                    wanted.retain(|part| addresses().any(|own| own.is_ipv6() == part.is_ipv6()));
                }
            }
        });
        routes.retain(|_, wanted| !wanted.is_empty());
        routes
    }

    /// Changes the routes of the containers that have other ones. The next call repeats what fails.
    async fn route(&self, wanted: Routed) {
        let mut routed = self.0.routed.lock().clone();
        if routed == wanted {
            return;
        }

        let bridge = self.0.host.bridge().to_owned();
        let change = move || {
            let attachments = find_attachments(&bridge).ok()?;
            let mut after = Routed::new();
            for attachment in attachments {
                let port = attachment.port.name.clone();
                let mut has = routed.remove(&port).unwrap_or_default();
                let wanted = wanted.get(&port).cloned().unwrap_or_default();
                if has != wanted {
                    match part_routes::replace(&attachment, &has, &wanted) {
                        Ok(()) => has = wanted,
                        Err(error) => {
                            tracing::debug!(port, %error, "cannot route to a network's other subnets")
                        }
                    }
                }
                after.extend((!has.is_empty()).then_some((port, has)));
            }
            Some(after)
        };
        if let Some(after) = task::run_blocking(change).await {
            *self.0.routed.lock() = after;
        }
    }
}

/// Returns the addresses in a network's subnets that belong to another network. Two hosts can give one subnet to different
/// networks at the same moment. No host has both, so the owner of an address tells them apart.
fn foreign_addresses(
    own: &Network,
    parts: &BTreeSet<Ipv4Cidr>,
    known: &Known,
    shares: &Shares,
) -> BTreeSet<Ipv4Cidr> {
    let is_rival = |other: &Network| {
        let mut subnets = parts.iter().chain([&own.subnet]);
        subnets.any(|subnet| other.overlaps(*subnet)) && other.name != own.name
    };

    let mut foreign = BTreeSet::new();
    for (rival, peer) in known.with_all_peers().filter(|(other, _)| is_rival(other)) {
        // The peer may have replaced the rival just now, and that is not forgotten yet.
        let mut present = known.with_peers().filter(|(_, peers)| peers.contains(peer));
        if present.any(|(other, _)| other.name == own.name && other.overlaps(rival.subnet)) {
            continue;
        }

        let subnet = Subnet::new(rival.subnet).into_iter();
        let pieces = subnet.flat_map(|subnet| shares.pieces_of(subnet));
        let owned = pieces.filter(|(_, owner)| owner == peer);
        foreign.extend(owned.flat_map(|(range, _)| range.cidrs()));
    }
    foreign
}
