//! Whatever is given away, used and lost: who comes back agrees with the others, and no address has two users
//! (docs/ipam.md, "Generations" and "Ranges that are held").

mod cluster;

use std::collections::{BTreeMap, BTreeSet};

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
    fn who_lost_its_disk_gives_out_nothing_that_it_had_given_away(
        given in prop::collection::btree_set(0_u8..8, 0..4),
        is_away in any::<bool>(),
        wanted in 1_usize..5,
    ) {
        let mut c = cluster();
        c.isolate(2);
        give(&mut c, &given);
        c.crash(1);
        if is_away {
            c.crash(3);
        }
        let blank = ipam::IpamConfig { init: Init::Observer, ..c.config_of(1) };
        c.restart_as(1, blank, BTreeMap::new()).expect("it starts");
        c.heal();
        let tickets: Vec<_> = (0..wanted).map(|n| c.ask(1, allocate(&format!("new{n}")))).collect();
        c.pass_secs(60);
        if is_away {
            c.restart(3);
            c.heal();
        }
        c.pass_secs(60);
        c.gossip();
        assert_whole(&c, 3);
        prop_assert!(tickets.iter().all(|ticket| c.answer(1, *ticket).is_some()));
    }
}
