//! Graceful restart, as routers have it (RFC 4724): what the kernel forwards by goes on for a while when it is withdrawn. A
//! neighbour whose connection ends may be back in a second, as its daemon was killed or replaced, and its kernel forwards all
//! the time. So does ours when we were.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use linux::fastdp::{Rest, Tables, Way};
use wire::{Cidr, PeerName};

/// For how long.
const LASTS: Duration = Duration::from_secs(10);
/// How long a neighbour that is back is served as before, if its new connection has not tried the way yet.
const TRIAL: Duration = Duration::from_secs(1);

/// What was said last, and what of it is kept though it is not said any more.
#[derive(Debug, Default)]
pub(crate) struct GracefulRestart {
    /// By the control plane.
    said: Tables,
    /// To the kernel.
    told: Tables,
    /// Peers with connections that the kernel has no part in, and where they are: nothing to them goes on in clear.
    refused: BTreeMap<PeerName, Option<IpAddr>>,
    /// The tunnel addresses of the kernel's WireGuard: what goes there is not in clear.
    pub(crate) tunnels: Option<Cidr>,
    /// Neighbours that have said farewell.
    parting: BTreeSet<PeerName>,
    /// Neighbours that are gone, and until when they are served.
    gone: BTreeMap<IpAddr, Instant>,
    /// Those of them at tunnel addresses, also if they are reached in another way, and until when they keep their keys.
    keyed: BTreeMap<IpAddr, (PeerName, Instant)>,
    /// Those that are back and reached by the daemon first, and until when frames for them go as before.
    back: BTreeMap<IpAddr, Instant>,
    /// Those that are back, and until when they get the frames for peers that they have not met again yet.
    relaying: BTreeMap<IpAddr, Instant>,
    /// Short ids that are nobody's any more, and until when they mean who had them.
    ids: BTreeMap<u16, (PeerName, Instant)>,
}

impl GracefulRestart {
    /// After a daemon that had these tables and was killed.
    pub(crate) fn after(left: &Tables) -> Self {
        Self {
            said: left.clone(),
            told: left.clone(),
            ..Self::default()
        }
    }

    /// What to tell the kernel, now that the control plane says this, and has connections to `refused` that are not for
    /// the kernel.
    pub(crate) fn follow(
        &mut self,
        said: Tables,
        refused: BTreeMap<PeerName, Option<IpAddr>>,
        now: Instant,
    ) -> Tables {
        let neighbours = self.said.neighbours.iter();
        for (ip, peer) in neighbours.filter(|(ip, _)| !said.neighbours.contains_key(ip)) {
            self.gone.entry(*ip).or_insert(now + LASTS);
            if self.tunnels.is_some_and(|tunnels| tunnels.contains(*ip)) {
                self.keyed.insert(*ip, (*peer, now + LASTS));
            }
        }
        for (id, peer) in &self.said.short_ids {
            if !said.short_ids.contains_key(id) {
                self.ids.entry(*id).or_insert((*peer, now + LASTS));
            }
        }
        (self.said, self.refused) = (said, refused);
        self.renew(now)
    }

    /// Nothing is to be kept for this neighbour, whether its connection has ended or is about to.
    pub(crate) fn part_from(&mut self, peer: PeerName) {
        self.parting.insert(peer);
    }

    /// What to tell the kernel once some time has passed.
    pub(crate) fn renew(&mut self, now: Instant) -> Tables {
        self.forget(now);
        let mut tables = self.said.clone();
        for (id, (peer, _)) in &self.ids {
            tables.short_ids.insert(*id, *peer);
        }
        let mut copies = Vec::new();
        for (ip, peer) in &self.told.neighbours {
            let way = self.told.ways.get(peer);
            let Some(way) = way.filter(|way| way.vxlan_address() == Some(*ip)) else {
                continue;
            };
            if self.back.contains_key(ip) {
                tables.ways.insert(*peer, *way);
            } else if self.gone.contains_key(ip) {
                tables.neighbours.insert(*ip, *peer);
                copies.push(*way);
                self.keep_behind(*ip, &mut tables);
            }
        }
        for ip in self.relaying.keys() {
            self.keep_behind(*ip, &mut tables);
        }
        // Of what others flood the neighbours that are gone get nothing: somebody else may tell them.
        if !copies.is_empty() {
            let nobody = || (Vec::new(), Rest::Nothing);
            let flood = tables.floods.entry(tables.us).or_insert_with(nobody);
            flood.0.extend(copies);
        }
        self.told = tables.clone();
        tables
    }

    /// Where neighbours are, or were until just now, whose keys are still needed.
    pub(crate) fn keyed(&self) -> impl Iterator<Item = IpAddr> {
        let there = self.told.neighbours.keys();
        there.chain(self.keyed.keys()).copied()
    }

    /// When [`Self::renew`] has news.
    pub(crate) fn next(&self) -> Option<Instant> {
        let ids = self.ids.values().chain(self.keyed.values());
        let ids = ids.map(|(_, until)| *until);
        let neighbours = self.gone.values().chain(self.back.values());
        let neighbours = neighbours.chain(self.relaying.values());
        neighbours.copied().chain(ids).min()
    }

    /// Drops what is over, and what is said otherwise by now.
    fn forget(&mut self, now: Instant) {
        let Self {
            said,
            told,
            refused,
            tunnels,
            parting,
            gone,
            keyed,
            back,
            relaying,
            ids,
        } = self;
        let way_to = |ip: &IpAddr| {
            let peer = told.neighbours.get(ip)?;
            said.ways.get(peer).filter(|way| !way.is_closed())
        };
        // Or somebody else is there by now.
        let is_refused = |ip: &IpAddr| {
            let peer = told.neighbours.get(ip);
            let is_other = said.neighbours.get(ip).is_some_and(|new| Some(new) != peer);
            let is_there = refused.values().any(|other| other.as_ref() == Some(ip));
            let is_clear = !tunnels.is_some_and(|tunnels| tunnels.contains(*ip));
            let is_over = |peer| parting.contains(peer) || is_clear && refused.contains_key(peer);
            is_other || is_there || peer.is_none_or(is_over)
        };
        let is_same = |ip: &IpAddr, way: &Way| {
            let old = told.neighbours.get(ip).and_then(|peer| told.ways.get(peer));
            old.is_some_and(|old| old.short_id() == way.short_id())
        };
        gone.retain(|ip, until| {
            let way = way_to(ip);
            let is_by_daemon =
                way.is_some_and(|way| way.vxlan_address().is_none() && is_same(ip, way));
            // Its new connection has the kernel's tunnel too, which was not heard to work yet.
            if is_by_daemon && said.neighbours.contains_key(ip) && !is_refused(ip) {
                back.insert(*ip, now + TRIAL);
            }
            if way.is_some() {
                relaying.insert(*ip, *until);
            }
            way.is_none() && *until > now && !is_refused(ip)
        });
        relaying.retain(|ip, until| {
            let is_missed = |(peer, way): (&PeerName, &Way)| {
                way.vxlan_address() == Some(*ip) && said.ways.get(peer).is_none_or(Way::is_closed)
            };
            let is_there = said.neighbours.contains_key(ip) && !is_refused(ip);
            is_there && *until > now && told.ways.iter().any(is_missed)
        });
        back.retain(|ip, until| {
            let way = way_to(ip);
            let is_by_daemon =
                way.is_some_and(|way| way.vxlan_address().is_none() && is_same(ip, way));
            is_by_daemon && *until > now && !is_refused(ip)
        });
        keyed.retain(|ip, (peer, until)| {
            *until > now && !parting.contains(peer) && !said.neighbours.contains_key(ip)
        });
        parting.retain(|peer| said.neighbours.values().any(|other| other == peer));
        ids.retain(|id, (_, until)| !said.short_ids.contains_key(id) && *until > now);
    }

    /// Who was reached by a neighbour that is or was gone, itself included, and is not reached at all now, goes on to be.
    fn keep_behind(&self, ip: IpAddr, tables: &mut Tables) {
        let is_by_it = |way: &Way| way.vxlan_address() == Some(ip);
        for (peer, way) in self.told.ways.iter().filter(|(_, way)| is_by_it(way)) {
            let is_closed = tables.ways.get(peer).is_none_or(Way::is_closed);
            let is_sealed = self.tunnels.is_some_and(|tunnels| tunnels.contains(ip));
            if is_closed && (is_sealed || !self.refused.contains_key(peer)) {
                tables.ways.insert(*peer, *way);
            }
        }
    }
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

    fn by_vxlan(id: u16) -> Way {
        Way::by_vxlan(id, ip(), None, true)
    }

    /// One neighbour, and one behind it.
    fn both(own_id: u16) -> Tables {
        Tables {
            us: US,
            ways: [
                (US, Way::closed(Some(own_id))),
                (OTHER, by_vxlan(20)),
                (BEHIND, by_vxlan(30)),
            ]
            .into(),
            short_ids: [(own_id, US), (20, OTHER), (30, BEHIND)].into(),
            floods: [(US, (vec![by_vxlan(20)], Rest::Nothing))].into(),
            neighbours: [(ip(), OTHER)].into(),
        }
    }

    fn alone(own_id: u16) -> Tables {
        Tables {
            us: US,
            ways: [(US, Way::closed(Some(own_id)))].into(),
            short_ids: [(own_id, US)].into(),
            ..Tables::default()
        }
    }

    #[expect(clippy::disallowed_methods, reason = "base of virtual time")]
    fn base() -> Instant {
        Instant::now()
    }

    #[test]
    fn who_vanishes_is_served_for_ten_seconds() {
        let now = base();
        let mut graceful_restart = GracefulRestart::default();
        assert_eq!(graceful_restart.follow(both(10), NOBODY, now), both(10));
        assert_eq!(graceful_restart.next(), None);
        assert_eq!(graceful_restart.follow(alone(10), NOBODY, now), both(10));
        let later = now + Duration::from_secs(9);
        assert_eq!(graceful_restart.follow(alone(10), NOBODY, later), both(10));
        assert_eq!(graceful_restart.next(), Some(now + LASTS));
        assert_eq!(graceful_restart.renew(now + LASTS), alone(10));
        assert_eq!(graceful_restart.next(), None);
    }

    #[test]
    fn who_is_reached_in_another_way_gets_nothing_by_the_old_one() {
        let now = base();
        let mut graceful_restart = GracefulRestart::default();
        graceful_restart.follow(both(10), NOBODY, now);
        let mut by_sleeve = alone(10);
        by_sleeve.ways.insert(OTHER, Way::by_daemon(Some(20)));
        by_sleeve.short_ids.insert(20, OTHER);
        let told = graceful_restart.follow(by_sleeve.clone(), NOBODY, now);
        assert_eq!(told.neighbours, [].into());
        assert_eq!(told.floods, [].into());
        assert_eq!(told.ways, by_sleeve.ways);
    }

    #[test]
    fn who_is_back_is_served_as_before_until_the_way_was_tried() {
        let now = base();
        let mut graceful_restart = GracefulRestart::default();
        graceful_restart.follow(both(10), NOBODY, now);
        graceful_restart.follow(alone(10), NOBODY, now);
        let mut untried = both(10);
        untried.ways.insert(OTHER, Way::by_daemon(Some(20)));
        assert_eq!(
            graceful_restart.follow(untried.clone(), NOBODY, now).ways,
            both(10).ways
        );
        assert_eq!(graceful_restart.renew(now + TRIAL), untried);
    }

    #[test]
    fn who_is_back_gets_frames_for_those_behind_it_until_the_ten_seconds_are_over() {
        let now = base();
        let mut near = both(10);
        near.ways.remove(&BEHIND);
        near.short_ids.remove(&30);
        let mut graceful_restart = GracefulRestart::default();
        graceful_restart.follow(both(10), NOBODY, now);
        graceful_restart.follow(alone(10), NOBODY, now);
        let later = now + Duration::from_secs(2);
        assert_eq!(
            graceful_restart.follow(near.clone(), NOBODY, later),
            both(10)
        );
        assert_eq!(graceful_restart.renew(now + LASTS), near);
    }

    #[test]
    fn who_is_back_with_a_connection_that_is_not_for_the_kernel_gets_nothing_in_clear() {
        let now = base();
        for (peer, is_kept) in [(OTHER, false), (BEHIND, true)] {
            let mut graceful_restart = GracefulRestart::default();
            graceful_restart.follow(both(10), NOBODY, now);
            let told = graceful_restart.follow(alone(10), [(peer, None)].into(), now);
            assert!(told.ways.get(&peer).is_none_or(Way::is_closed));
            assert_eq!(told.ways.contains_key(&OTHER), is_kept);
            assert_eq!(told.neighbours.is_empty(), !is_kept);
        }
    }

    #[test]
    fn who_is_reached_inside_wireguard_is_served_whatever_connection_comes_until_its_farewell() {
        let (now, refused) = (base(), BTreeMap::from([(OTHER, None)]));
        let mut graceful_restart = GracefulRestart {
            tunnels: Cidr::new(ip(), 20),
            ..GracefulRestart::default()
        };
        graceful_restart.follow(both(10), refused.clone(), now);
        assert_eq!(graceful_restart.follow(alone(10), refused, now), both(10));
        graceful_restart.part_from(OTHER);
        assert_eq!(graceful_restart.renew(now).neighbours, [].into());
        assert_eq!(graceful_restart.keyed().count(), 0);
    }

    #[test]
    fn who_seems_to_be_reached_by_a_relay_keeps_its_keys_for_ten_seconds() {
        let now = base();
        let mut graceful_restart = GracefulRestart {
            tunnels: Cidr::new(ip(), 20),
            ..GracefulRestart::default()
        };
        graceful_restart.follow(both(10), NOBODY, now);
        let mut relayed = alone(10);
        relayed.ways.insert(OTHER, Way::by_daemon(Some(20)));
        graceful_restart.follow(relayed, NOBODY, now);
        assert_eq!(Vec::from_iter(graceful_restart.keyed()), [ip()]);
        assert_eq!(graceful_restart.next(), Some(now + LASTS));
        graceful_restart.renew(now + LASTS);
        assert_eq!(graceful_restart.keyed().count(), 0);
    }

    #[test]
    fn a_daemon_goes_on_with_what_the_killed_one_had() {
        let now = base();
        let left = Tables {
            floods: BTreeMap::new(),
            ..both(10)
        };
        let mut graceful_restart = GracefulRestart::after(&left);
        assert_eq!(graceful_restart.follow(alone(10), NOBODY, now), both(10));
        let later = now + Duration::from_secs(1);
        assert_eq!(graceful_restart.follow(both(10), NOBODY, later), both(10));
        assert_eq!(graceful_restart.next(), None);
    }
}
