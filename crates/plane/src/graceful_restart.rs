//! Graceful restart, as routers have it (RFC 4724): the kernel keeps using a withdrawn route for a while.
//!
//! A peer whose connections end may be back in a second, because only its daemon was killed and its kernel still forwards. The
//! same holds for this host after a kill. While the topology converges, a peer that is gone seems reachable through one
//! neighbour after another. Those routes can form loops, so they neither replace a stale route nor become stale themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use linux::datapath::fastdp::{FloodRemainder, ForwardingTables, KernelNextHop};
use wire::{Cidr, PeerName};

/// How long stale routes, neighbours and short ids are kept, unless the configuration says otherwise.
pub const DEFAULT_RESTART_GRACE: Duration = Duration::from_secs(10);
/// How long the topology may take to converge. A route through a relay is trusted once it is this old.
const CONVERGENCE: Duration = Duration::from_secs(2);
/// How long the stale route to a reconnected neighbour stays in use, while its new connection tests the path.
const RECONNECT_HOLD_DOWN: Duration = Duration::from_secs(1);

/// The latest contents of the BPF maps that the control plane asked for, and the withdrawn (stale) routes, neighbours
/// and short ids that stay in the maps for a grace period.
#[derive(Debug, Default)]
pub(crate) struct GracefulRestart {
    /// The grace period, if it is not the default.
    grace: Option<Duration>,
    current: ForwardingTables,
    /// The peers that no stale unencrypted route may lead to, with their addresses.
    refused: BTreeMap<PeerName, Option<IpAddr>>,
    /// The tunnel addresses of kernel WireGuard. Traffic to them is encrypted.
    pub(crate) tunnel_range: Option<Cidr>,
    /// Neighbours that announced their shutdown, and so get no grace period.
    departing: BTreeSet<PeerName>,
    /// Neighbours whose connection has ended, and until when their packets are accepted.
    gone: BTreeMap<IpAddr, (PeerName, Instant)>,
    /// The entries of `gone` that are kernel WireGuard tunnel addresses, and until when they keep their keys.
    keyed: BTreeMap<IpAddr, (PeerName, Instant)>,
    /// The stale routes, by destination peer.
    routes: BTreeMap<PeerName, StaleRoute>,
    /// When the current route to a peer appeared, if that was within [`CONVERGENCE`].
    changed: BTreeMap<PeerName, Instant>,
    /// Short ids that no peer has any more, and until when they still map to their last owner.
    ids: BTreeMap<u16, (PeerName, Instant)>,
}

/// A withdrawn route. It is used while there is no current route, or during the current route's hold-down.
#[derive(Debug)]
struct StaleRoute {
    /// The route's entry for the BPF map.
    map_entry: KernelNextHop,
    /// The address and name of the neighbour to which the route sends frames.
    next_hop: (IpAddr, PeerName),
    /// The neighbour from which the destination's own frames came.
    parent: Option<PeerName>,
    until: Instant,
    /// Whether the route leads directly to a neighbour whose connection has ended. Such a route delays the use of any
    /// current one (hold-down).
    is_direct_to_lost_peer: bool,
    /// Whether the connection to its next hop has ended. Such a route delays a current one that takes the new
    /// connection's sleeve, because that neighbour's threads may not know the destination yet.
    is_via_lost_peer: bool,
    hold_down: Option<HoldDown>,
}

/// The time during which a stale route is used although a current one exists.
#[derive(Debug, Clone, Copy)]
struct HoldDown {
    /// Whether the neighbour had reconnected when the hold-down began.
    has_reconnected: bool,
    /// When the hold-down ends; `None` once it is over.
    until: Option<Instant>,
}

impl GracefulRestart {
    /// Starts from the contents of the BPF maps that a killed daemon left.
    pub(crate) fn from_tables(left: &ForwardingTables) -> Self {
        Self {
            current: left.clone(),
            ..Self::default()
        }
    }

    /// Sets how long stale entries are kept.
    pub(crate) const fn with_grace(mut self, grace: Duration) -> Self {
        self.grace = Some(grace);
        self
    }

    fn end_of_grace(&self, now: Instant) -> Instant {
        now + self.grace.unwrap_or(DEFAULT_RESTART_GRACE)
    }

    /// Takes the map contents that the control plane wants, and returns them with the stale entries added. `refused`
    /// lists the peers, with their addresses, that must not be reached unencrypted: no stale unencrypted route may lead
    /// to them.
    pub(crate) fn update(
        &mut self,
        tables: ForwardingTables,
        refused: BTreeMap<PeerName, Option<IpAddr>>,
        now: Instant,
    ) -> ForwardingTables {
        let before = std::mem::replace(&mut self.current, tables);
        self.refused = refused;

        for (ip, peer) in &before.neighbours {
            if !self.current.neighbours.contains_key(ip) {
                self.gone.insert(*ip, (*peer, self.end_of_grace(now)));
                if self.is_tunnel(*ip) {
                    self.keyed.insert(*ip, (*peer, self.end_of_grace(now)));
                }
            }
        }
        for (id, peer) in &before.short_ids {
            if !self.current.short_ids.contains_key(id) {
                self.ids.insert(*id, (*peer, self.end_of_grace(now)));
            }
        }

        self.keep_withdrawn_routes(&before, now);
        self.refresh(now)
    }

    /// Records as stale the VXLAN routes of `before` that the current tables no longer have.
    fn keep_withdrawn_routes(&mut self, before: &ForwardingTables, now: Instant) {
        self.changed.retain(|_, since| now < *since + CONVERGENCE);
        for (destination, map_entry) in &before.next_hops {
            let next_hop = map_entry.vxlan_address();
            let next_hop =
                next_hop.filter(|ip| next_hop_of(&self.current, destination) != Some(*ip));
            let Some((ip, peer)) = next_hop.and_then(|ip| Some((ip, *before.neighbours.get(&ip)?)))
            else {
                continue;
            };
            let is_direct = peer == *destination;
            let is_gone = self.gone.contains_key(&ip);
            let route = StaleRoute {
                map_entry: map_entry.with_standby_in_use(),
                next_hop: (ip, peer),
                parent: before.parents.get(destination).copied(),
                until: self.end_of_grace(now),
                is_direct_to_lost_peer: is_direct && is_gone,
                is_via_lost_peer: is_gone,
                hold_down: None,
            };
            if is_direct || !self.changed.contains_key(destination) {
                self.routes.insert(*destination, route);
            } else if is_gone {
                self.routes.entry(*destination).or_insert(route);
            }
        }
        for (destination, map_entry) in &self.current.next_hops {
            if map_entry.vxlan_address() != next_hop_of(before, destination) {
                self.changed.insert(*destination, now);
            }
        }
    }

    /// Denies this neighbour a grace period, whether its connection has ended or is about to.
    pub(crate) fn skip_grace(&mut self, peer: PeerName) {
        self.departing.insert(peer);
    }

    /// Expires stale entries, and returns what the BPF maps must now contain.
    pub(crate) fn refresh(&mut self, now: Instant) -> ForwardingTables {
        self.expire(now);

        let mut tables = self.current.clone();
        let ids = self.ids.iter().map(|(id, (peer, _))| (*id, *peer));
        tables.short_ids.extend(ids);
        let gone = self.gone.iter().map(|(ip, (peer, _))| (*ip, *peer));
        tables.neighbours.extend(gone);

        let mut copies = Vec::new();
        for (destination, route) in &mut self.routes {
            let has_reconnected = self.current.neighbours.contains_key(&route.next_hop.0);
            let current = self.current.next_hops.get(destination);
            let current = current.filter(|map_entry| !map_entry.is_unreachable());
            // If the neighbour has reconnected from another address, the stale route must not delay the new one.
            let hop = current.and_then(KernelNextHop::vxlan_address);
            route.is_direct_to_lost_peer &=
                hop.and_then(|ip| self.current.neighbours.get(&ip)) != Some(destination);
            let is_same_way = self.current.parents.get(destination) == Some(&route.next_hop.1);
            let is_untested = has_reconnected && is_same_way && hop.is_none();
            let delays = route.is_direct_to_lost_peer || route.is_via_lost_peer && is_untested;
            if route.is_preferred_to(current, delays, has_reconnected, now) {
                tables.next_hops.insert(*destination, route.map_entry);
            }
            // Keep the stale reverse-path parent only if there is no current route. The data-plane threads check
            // against the current parent, and the eBPF programs must not accept a different one.
            if current.is_none() {
                tables
                    .parents
                    .extend(route.parent.map(|parent| (*destination, parent)));
            }
            if route.is_direct_to_lost_peer && !has_reconnected && current.is_none() {
                copies.push(route.map_entry);
            }
        }

        // A neighbour that is gone gets only our own floods. It may get those of others from another peer.
        if !copies.is_empty() {
            let empty_flood_list = || (Vec::new(), FloodRemainder::Nothing);
            let flood = tables
                .floods
                .entry(tables.local_peer)
                .or_insert_with(empty_flood_list);
            flood.0.extend(copies);
        }
        tables
    }

    /// Iterates over the addresses of current neighbours, and of former ones that keep their WireGuard keys during the
    /// grace period.
    pub(crate) fn keyed_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let recent = self.keyed.keys();
        self.current.neighbours.keys().chain(recent).copied()
    }

    /// Returns when [`Self::refresh`] must be called next.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let entries = self.ids.values().chain(self.keyed.values());
        let entries = entries.chain(self.gone.values()).map(|(_, until)| *until);
        let routes = self.routes.values();
        let hold_downs = routes.clone().filter_map(|route| route.hold_down?.until);
        let routes = routes.map(|route| route.until);
        entries.chain(routes).chain(hold_downs).min()
    }

    /// Drops the stale entries that have expired, are current again, or must not be used.
    fn expire(&mut self, now: Instant) {
        let mut gone = std::mem::take(&mut self.gone);
        let mut routes = std::mem::take(&mut self.routes);
        let current = &self.current;
        gone.retain(|ip, (peer, until)| {
            *until > now && !current.neighbours.contains_key(ip) && !self.is_refused(*ip, *peer)
        });

        routes.retain(|destination, route| {
            let (ip, peer) = route.next_hop;
            let neighbour = current
                .neighbours
                .get(&ip)
                .or_else(|| gone.get(&ip).map(|(peer, _)| peer));
            let is_usable = neighbour == Some(&peer) && !self.is_refused(ip, peer);
            let is_allowed = self.is_tunnel(ip) || !self.refused.contains_key(destination);
            let is_current = next_hop_of(current, destination) == Some(ip);
            route.until > now && is_usable && is_allowed && !is_current
        });
        self.gone = gone;
        self.routes = routes;

        self.keyed.retain(|ip, (peer, until)| {
            *until > now && !self.departing.contains(peer) && !current.neighbours.contains_key(ip)
        });
        self.departing
            .retain(|peer| current.neighbours.values().any(|other| other == peer));
        self.ids
            .retain(|id, (_, until)| !current.short_ids.contains_key(id) && *until > now);
    }

    /// Returns whether stale entries for this peer at this address are forbidden.
    fn is_refused(&self, ip: IpAddr, peer: PeerName) -> bool {
        self.departing.contains(&peer)
            || self.refused.values().any(|other| *other == Some(ip))
            || !self.is_tunnel(ip) && self.refused.contains_key(&peer)
    }

    fn is_tunnel(&self, ip: IpAddr) -> bool {
        self.tunnel_range
            .is_some_and(|tunnels| tunnels.contains(ip))
    }
}

impl StaleRoute {
    /// Starts or ends the hold-down of the current route, and returns whether the stale one is used instead.
    ///
    /// There is a hold-down only if the stale route `delays` the current one. `has_reconnected` says whether its
    /// neighbour is connected again. The hold-down starts anew when that changes.
    fn is_preferred_to(
        &mut self,
        current: Option<&KernelNextHop>,
        delays: bool,
        has_reconnected: bool,
        now: Instant,
    ) -> bool {
        let before = self.hold_down.take();
        let Some(current) = current else {
            return true;
        };
        if !delays || current.short_id() != self.map_entry.short_id() {
            return false;
        }
        let until = match before.filter(|before| before.has_reconnected == has_reconnected) {
            Some(before) => before.until.filter(|until| *until > now),
            None => Some(
                now + if has_reconnected {
                    RECONNECT_HOLD_DOWN
                } else {
                    CONVERGENCE
                },
            ),
        };
        self.hold_down = Some(HoldDown {
            has_reconnected,
            until,
        });
        until.is_some()
    }
}

/// Returns where the kernel sends frames for a peer, if it does that itself or has a standby.
fn next_hop_of(tables: &ForwardingTables, destination: &PeerName) -> Option<IpAddr> {
    tables.next_hops.get(destination)?.vxlan_address()
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: PeerName = PeerName::from_u64(1);
    const OTHER: PeerName = PeerName::from_u64(2);
    const BEHIND: PeerName = PeerName::from_u64(3);
    const NOBODY: BTreeMap<PeerName, Option<IpAddr>> = BTreeMap::new();

    fn ip() -> IpAddr {
        IpAddr::from([192, 0, 2, 2])
    }

    fn by_vxlan(id: u16) -> KernelNextHop {
        KernelNextHop::via_vxlan(id, ip(), None, true)
    }

    /// One neighbour, and one behind it.
    fn both(own_id: u16) -> ForwardingTables {
        ForwardingTables {
            relays: BTreeMap::new(),
            local_peer: US,
            next_hops: [
                (US, KernelNextHop::unreachable(Some(own_id))),
                (OTHER, by_vxlan(20)),
                (BEHIND, by_vxlan(30)),
            ]
            .into(),
            short_ids: [(own_id, US), (20, OTHER), (30, BEHIND)].into(),
            floods: [(US, (vec![by_vxlan(20)], FloodRemainder::Nothing))].into(),
            parents: [(OTHER, OTHER), (BEHIND, OTHER)].into(),
            neighbours: [(ip(), OTHER)].into(),
        }
    }

    fn alone(own_id: u16) -> ForwardingTables {
        ForwardingTables {
            local_peer: US,
            next_hops: [(US, KernelNextHop::unreachable(Some(own_id)))].into(),
            short_ids: [(own_id, US)].into(),
            ..ForwardingTables::default()
        }
    }

    #[expect(clippy::disallowed_methods, reason = "base of virtual time")]
    fn base() -> Instant {
        Instant::now()
    }

    #[test]
    fn a_longer_grace_period_keeps_the_routes_until_it_ends() {
        let (now, grace) = (base(), Duration::from_secs(600));
        let mut graceful_restart = GracefulRestart::from_tables(&both(10)).with_grace(grace);
        graceful_restart.update(alone(10), NOBODY, now);

        assert_eq!(graceful_restart.refresh(now + grace / 2), both(10));
        assert_eq!(graceful_restart.refresh(now + grace), alone(10));
    }

    #[test]
    fn a_lost_peer_keeps_its_routes_for_ten_seconds() {
        let now = base();
        let mut graceful_restart = GracefulRestart::default();
        assert_eq!(graceful_restart.update(both(10), NOBODY, now), both(10));
        assert_eq!(graceful_restart.next_deadline(), None);
        assert_eq!(graceful_restart.update(alone(10), NOBODY, now), both(10));
        let later = now + Duration::from_secs(9);
        assert_eq!(graceful_restart.update(alone(10), NOBODY, later), both(10));
        assert_eq!(
            graceful_restart.next_deadline(),
            Some(now + DEFAULT_RESTART_GRACE)
        );
        assert_eq!(
            graceful_restart.refresh(now + DEFAULT_RESTART_GRACE),
            alone(10)
        );
        assert_eq!(graceful_restart.next_deadline(), None);
    }

    #[test]
    fn the_standby_path_is_used_while_a_neighbour_is_gone() {
        let now = base();
        let mut by_daemon = both(10);
        for hop in by_daemon.next_hops.values_mut() {
            *hop = hop.as_standby();
        }
        let mut graceful_restart = GracefulRestart::from_tables(&by_daemon);

        assert_eq!(graceful_restart.update(alone(10), NOBODY, now), both(10));
        assert_eq!(
            graceful_restart.update(by_daemon.clone(), NOBODY, now),
            by_daemon
        );
    }

    /// `OTHER` is no neighbour, and seems to be reachable through `BEHIND`.
    fn relayed() -> ForwardingTables {
        let relay = IpAddr::from([192, 0, 2, 3]);
        let mut tables = both(10);
        tables.neighbours = [(relay, BEHIND)].into();
        tables.floods.clear();
        tables.parents = [(OTHER, BEHIND), (BEHIND, BEHIND)].into();
        for (peer, id) in [(OTHER, 20), (BEHIND, 30)] {
            tables
                .next_hops
                .insert(peer, KernelNextHop::via_vxlan(id, relay, None, true));
        }
        tables
    }

    fn without_other(mut tables: ForwardingTables) -> ForwardingTables {
        tables.next_hops.remove(&OTHER);
        tables.parents.remove(&OTHER);
        tables
    }

    #[test]
    fn a_relay_replaces_the_direct_route_only_after_the_topology_has_converged() {
        let now = base();
        let mut graceful_restart = GracefulRestart::from_tables(&both(10));
        let told = graceful_restart.update(relayed(), NOBODY, now);
        assert_eq!(told.next_hops[&OTHER], by_vxlan(20));
        assert_eq!(told.parents, relayed().parents);
        assert_eq!(graceful_restart.next_deadline(), Some(now + CONVERGENCE));
        let told = graceful_restart.refresh(now + CONVERGENCE);
        assert_eq!(told.next_hops, relayed().next_hops);
        assert_eq!(told.neighbours[&ip()], OTHER, "it may still send directly");
        assert_eq!(
            graceful_restart.next_deadline(),
            Some(now + DEFAULT_RESTART_GRACE)
        );
        assert_eq!(
            graceful_restart.refresh(now + DEFAULT_RESTART_GRACE),
            relayed()
        );
    }

    #[test]
    fn a_relay_that_appears_during_convergence_never_becomes_the_stale_route() {
        for has_stopped in [false, true] {
            let now = base();
            let mut graceful_restart = GracefulRestart::from_tables(&both(10));
            if has_stopped {
                graceful_restart.skip_grace(OTHER);
            }
            graceful_restart.update(relayed(), NOBODY, now);
            let told = graceful_restart.update(without_other(relayed()), NOBODY, now);
            assert_eq!(
                told.next_hops.get(&OTHER).copied(),
                (!has_stopped).then(|| by_vxlan(20))
            );
        }
    }

    #[test]
    fn a_neighbour_that_is_back_at_another_address_is_reached_there_at_once() {
        let (now, moved) = (base(), IpAddr::from([192, 0, 2, 9]));
        let mut graceful_restart = GracefulRestart::from_tables(&both(10));
        graceful_restart.update(alone(10), NOBODY, now);
        let (mut tables, map_entry) = (alone(10), KernelNextHop::via_vxlan(20, moved, None, true));
        tables.neighbours.insert(moved, OTHER);
        tables.next_hops.insert(OTHER, map_entry);
        assert_eq!(
            graceful_restart.update(tables, NOBODY, now).next_hops[&OTHER],
            map_entry
        );
    }

    #[test]
    fn a_peer_that_vanishes_behind_a_relay_is_served_for_ten_seconds() {
        let now = base();
        let mut graceful_restart = GracefulRestart::from_tables(&relayed());
        let told = graceful_restart.update(without_other(relayed()), NOBODY, now);
        assert_eq!(told, relayed());
        assert_eq!(
            graceful_restart.refresh(now + DEFAULT_RESTART_GRACE),
            without_other(relayed())
        );
    }

    #[test]
    fn a_reconnected_peer_and_those_behind_it_keep_their_old_routes_during_the_hold_down() {
        let now = base();
        let mut graceful_restart = GracefulRestart::default();
        graceful_restart.update(both(10), NOBODY, now);
        graceful_restart.update(alone(10), NOBODY, now);
        let mut untried = both(10);
        for (peer, id) in [(OTHER, 20), (BEHIND, 30)] {
            let hop = KernelNextHop::via_daemon(Some(id));
            untried.next_hops.insert(peer, hop);
        }
        assert_eq!(
            graceful_restart
                .update(untried.clone(), NOBODY, now)
                .next_hops,
            both(10).next_hops
        );
        assert_eq!(graceful_restart.refresh(now + RECONNECT_HOLD_DOWN), untried);
    }

    #[test]
    fn routes_through_a_reconnected_peer_last_until_the_grace_period_ends() {
        let now = base();
        let mut near = both(10);
        near.next_hops.remove(&BEHIND);
        near.parents.remove(&BEHIND);
        near.short_ids.remove(&30);
        let mut graceful_restart = GracefulRestart::default();
        graceful_restart.update(both(10), NOBODY, now);
        graceful_restart.update(alone(10), NOBODY, now);
        let later = now + Duration::from_secs(2);
        assert_eq!(
            graceful_restart.update(near.clone(), NOBODY, later),
            both(10)
        );
        assert_eq!(graceful_restart.refresh(now + DEFAULT_RESTART_GRACE), near);
    }

    #[test]
    fn a_peer_that_reconnects_without_a_kernel_tunnel_gets_no_plaintext() {
        let now = base();
        for (peer, is_kept) in [(OTHER, false), (BEHIND, true)] {
            let mut graceful_restart = GracefulRestart::default();
            graceful_restart.update(both(10), NOBODY, now);
            let told = graceful_restart.update(alone(10), [(peer, None)].into(), now);
            assert!(
                told.next_hops
                    .get(&peer)
                    .is_none_or(KernelNextHop::is_unreachable)
            );
            assert_eq!(told.next_hops.contains_key(&OTHER), is_kept);
            assert_eq!(told.neighbours.is_empty(), !is_kept);
        }
    }

    #[test]
    fn a_wireguard_peer_keeps_its_routes_across_connections_until_its_farewell() {
        let (now, refused) = (base(), BTreeMap::from([(OTHER, None)]));
        let mut graceful_restart = GracefulRestart {
            tunnel_range: Cidr::new(ip(), 20),
            ..GracefulRestart::default()
        };
        graceful_restart.update(both(10), refused.clone(), now);
        assert_eq!(graceful_restart.update(alone(10), refused, now), both(10));
        graceful_restart.skip_grace(OTHER);
        assert_eq!(graceful_restart.refresh(now).neighbours, [].into());
        assert_eq!(graceful_restart.keyed_addresses().count(), 0);
    }

    #[test]
    fn a_peer_that_appears_relayed_keeps_its_keys_for_ten_seconds() {
        let now = base();
        let mut graceful_restart = GracefulRestart {
            tunnel_range: Cidr::new(ip(), 20),
            ..GracefulRestart::default()
        };
        graceful_restart.update(both(10), NOBODY, now);
        let mut relayed = alone(10);
        relayed
            .next_hops
            .insert(OTHER, KernelNextHop::via_daemon(Some(20)));
        graceful_restart.update(relayed, NOBODY, now);
        assert_eq!(Vec::from_iter(graceful_restart.keyed_addresses()), [ip()]);
        graceful_restart.refresh(now + CONVERGENCE);
        assert_eq!(
            graceful_restart.next_deadline(),
            Some(now + DEFAULT_RESTART_GRACE)
        );
        graceful_restart.refresh(now + DEFAULT_RESTART_GRACE);
        assert_eq!(graceful_restart.keyed_addresses().count(), 0);
    }

    #[test]
    fn a_restarted_daemon_keeps_the_tables_of_the_killed_one() {
        let now = base();
        let left = ForwardingTables {
            floods: BTreeMap::new(),
            ..both(10)
        };
        let mut graceful_restart = GracefulRestart::from_tables(&left);
        assert_eq!(graceful_restart.update(alone(10), NOBODY, now), both(10));
        let later = now + Duration::from_secs(1);
        assert_eq!(graceful_restart.update(both(10), NOBODY, later), both(10));
        assert_eq!(graceful_restart.next_deadline(), None);
    }
}
