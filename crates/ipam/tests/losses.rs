//! Whatever is given away, used and lost: who comes back agrees with the others, and no address has two users
//! (docs/ipam.md, "Generations" and "Ranges that are held").

mod cluster;

use std::collections::BTreeSet;

use cluster::{Cluster, allocate, allocate_soon, cidr, claim, config};
use ipam::{Answer, Init, Request, TakeOver};
use proptest::prelude::*;
use wire::Ipv4Cidr;

/// Of 10.32.0.0/24 peer 1 has the lower half, 2 and 3 a quarter each.
fn cluster() -> Cluster {
    let mut c = Cluster::seeded(3, "10.32.0.0/24");
    c.gossip();
    c
}

/// Peer 3 wants an address in each of these subnets of 16 that belong to 1.
fn give(c: &mut Cluster, subnets: &BTreeSet<u8>) {
    for subnet in subnets {
        let text = format!("10.32.0.{}/28", subnet * 16);
        let given = c.get(3, allocate_soon(&format!("given{subnet}"), Some(&text)));
        assert!(matches!(given, Ok(Answer::Address(_))), "{given:?}");
        // Space is given once a second.
        c.pass_secs(2);
    }
}

fn held(c: &Cluster, n: u8) -> BTreeSet<Ipv4Cidr> {
    let held = c.held(n).into_iter();
    held.map(|(_, held)| cidr(&format!("{}/24", held.address())))
        .collect()
}

/// All agree, nothing is held back, and nobody uses what another one uses.
fn assert_whole(c: &Cluster, peers: u8) {
    let mut all = BTreeSet::new();
    for n in 1..=peers {
        assert_eq!(c.ring(1), c.ring(n));
        let status = c.status(n);
        assert_eq!(status.contested, []);
        assert_eq!(status.unconfirmed, []);
        assert_eq!(status.displaced, []);
        for held in held(c, n) {
            assert!(all.insert(held), "{held} is held twice");
        }
    }
}

/// Peer 1 gives something to 3 unheard by 2, and loses its disk while 3 is away. What 3 uses.
fn forget_gifts(subnets: &BTreeSet<u8>) -> (Cluster, BTreeSet<Ipv4Cidr>) {
    let mut c = cluster();
    c.isolate(2);
    give(&mut c, subnets);
    let given = held(&c, 3);
    c.crash(3);
    c.lose_disk(1);
    c.heal();
    (c, given)
}

/// What a peer gets of these addresses within a minute.
fn grab(c: &mut Cluster, n: u8, wanted: &BTreeSet<Ipv4Cidr>) -> usize {
    for cidr in wanted {
        c.ask(
            n,
            claim(&format!("grab{}", cidr.address()), &cidr.to_string()),
        );
    }
    c.pass_secs(60);
    held(c, n).intersection(wanted).count()
}

fn remove(c: &mut Cluster, at: u8, victim: u8) {
    let removal = TakeOver {
        peer: format!("host{victim}"),
        is_forced: true,
    };
    c.get(at, Request::TakeOver(removal)).expect("it is away");
}

fn gifts() -> impl Strategy<Value = BTreeSet<u8>> {
    prop::collection::btree_set(0_u8..8, 1..4)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_removed_peer_that_returns_takes_nothing_from_who_has_its_ranges_now(
        unheard in prop::collection::btree_set(0_u8..8, 0..3),
        used in prop::collection::btree_set(1_u8..128, 0..6),
        passed_on in prop::collection::btree_set(1_u8..128, 0..4),
        is_back_first in any::<bool>(),
    ) {
        let mut c = cluster();
        c.isolate(2);
        give(&mut c, &unheard);
        let given = held(&c, 3);
        c.crash(1);
        c.crash(3);
        c.pass_secs(6);
        let removal = TakeOver { peer: "host1".into(), is_forced: false };
        prop_assert_eq!(c.get(2, Request::TakeOver(removal)), Ok(Answer::TakenOver(128)));
        for host in &used {
            let text = format!("10.32.0.{host}/24");
            if !given.contains(&cidr(&text)) {
                prop_assert_eq!(c.get(2, claim(&format!("used{host}"), &text)), Ok(Answer::Done));
            }
        }
        let kept = held(&c, 2);
        c.join(4, ipam::IpamConfig { init: Init::Observer, ..config(4, "10.32.0.0/24") }, 1);
        c.heal();
        for host in passed_on.difference(&used) {
            let text = format!("10.32.0.{host}/24");
            if !given.contains(&cidr(&text)) {
                c.ask(4, claim(&format!("passed{host}"), &text));
                c.pass_secs(6);
                prop_assert!(held(&c, 4).contains(&cidr(&text)));
            }
        }
        let passed_on = held(&c, 4);
        for n in if is_back_first { [1, 3] } else { [3, 1] } {
            c.restart(n);
            c.heal();
            c.pass_secs(40);
            c.gossip();
        }
        c.pass_secs(60);
        c.gossip();
        assert_whole(&c, 4);
        prop_assert_eq!(held(&c, 4), passed_on);
        prop_assert!(held(&c, 2).is_superset(&kept));
        prop_assert_eq!(held(&c, 3), given);
    }

    #[test]
    fn who_lost_its_disk_gives_out_nothing_that_it_had_given_away(subnets in gifts()) {
        let (mut c, given) = forget_gifts(&subnets);
        prop_assert_eq!(grab(&mut c, 1, &given), 0);
        prop_assert!(!c.status(1).unconfirmed.is_empty());
        c.restart(3);
        c.heal();
        c.pass_secs(60);
        c.gossip();
        assert_whole(&c, 3);
        prop_assert_eq!(held(&c, 3), given);
    }

    #[test]
    fn who_lost_its_disk_uses_new_space_meanwhile(
        subnets in gifts(),
        wanted in 1_usize..5,
        has_originals_between in any::<bool>(),
    ) {
        let (mut c, _) = forget_gifts(&subnets);
        c.has_originals_between = has_originals_between;
        for n in 0..wanted {
            c.ask(1, allocate(&format!("new{n}")));
        }
        c.pass_secs(if has_originals_between { 2 } else { 0 });
        prop_assert_eq!(held(&c, 1).len(), wanted);
    }

    #[test]
    fn the_removal_of_who_is_awaited_ends_the_wait(subnets in gifts(), at in 1_u8..3) {
        let (mut c, given) = forget_gifts(&subnets);
        c.pass_secs(6);
        remove(&mut c, at, 3);
        prop_assert_eq!(grab(&mut c, 1, &given), given.len());
        c.gossip();
        assert_whole(&c, 2);
    }

    #[test]
    fn no_heir_gets_what_is_held_back(subnets in gifts(), seconds in 0_u64..90) {
        let (mut c, given) = forget_gifts(&subnets);
        c.pass_secs(seconds);
        c.ask(1, Request::Leave);
        c.gossip();
        c.crash(1);
        prop_assert_eq!(grab(&mut c, 2, &given), 0);
    }

    #[test]
    fn a_taker_keeps_what_it_uses_whatever_the_heir_of_the_removed_does(
        hosts in prop::collection::btree_map(1_u8..128, any::<bool>(), 1..8),
    ) {
        let [taken, inherited] = [true, false].map(|is_takers| {
            let hosts = hosts.iter().filter(|(_, whose)| **whose == is_takers);
            hosts.map(|(host, _)| cidr(&format!("10.32.0.{host}/24"))).collect::<BTreeSet<_>>()
        });
        let mut c = cluster();
        c.crash(1);
        c.isolate(2);
        c.pass_secs(6);
        remove(&mut c, 2, 1);
        grab(&mut c, 2, &taken);
        c.restart(1);
        c.gossip();
        c.ask(1, Request::Leave);
        c.gossip();
        c.crash(1);
        grab(&mut c, 3, &inherited);
        c.heal();
        c.pass_secs(60);
        c.gossip();
        prop_assert_eq!(c.ring(2), c.ring(3));
        prop_assert_eq!((held(&c, 2), held(&c, 3)), (taken, inherited));
    }
}
