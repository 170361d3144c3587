//! Property tests: after any donations, allocations and losses, a returning peer converges, and no address has two users
//! (docs/internals/ipam.md, "Generations" and "Ranges that are held"; which property is for which rule: dev/xtask/src/tidy/claims/ipam-rules.tsv).

mod backups;
mod cuts;
mod newcomers;
mod objections;

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use crate::cluster::{Cluster, allocate, allocate_soon, cidr, claim, config, name};
use ipam::{Allocate, Answer, Delete, Init, IpamConfig, Keep, Request, TakeOver, WaitPolicy};
use proptest::prelude::*;
use wire::Ipv4Cidr;
use wire::ipam::{decode_state, encode_state};
use wire::message::Delivery;

/// Of 10.32.0.0/24 peer 1 has the lower half, 2 and 3 a quarter each.
fn cluster() -> Cluster {
    let mut c = Cluster::seeded(3, "10.32.0.0/24");
    c.gossip();
    c
}

/// A peer joins that owns nothing.
fn join(c: &mut Cluster, n: u8) {
    let mut config = config(n, "10.32.0.0/24");
    config.init = Init::Observer;
    c.join(n, config, 1);
}

/// A peer wants an address in each of these subnets of 16 that belong to 1.
fn give(c: &mut Cluster, to: u8, subnets: &BTreeSet<u8>) {
    for subnet in subnets {
        let text = format!("10.32.0.{}/28", subnet * 16);
        let given = c.get(to, allocate_soon(&format!("given{subnet}"), Some(&text)));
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
    give(&mut c, 3, subnets);
    let given = held(&c, 3);
    c.crash(3);
    c.lose_disk(1);
    c.heal();
    (c, given)
}

/// Peer 1 gives something to 2, which never hears of it. Only 3 does, which owns nothing and is away when 1, cut off, loses its
/// disk. What 2 had asked for.
fn forget_gifts_that_never_arrived(subnets: &BTreeSet<u8>) -> (Cluster, BTreeSet<Ipv4Cidr>) {
    let mut c = Cluster::seeded(2, "10.32.0.0/24");
    join(&mut c, 3);
    c.gossip();
    let unheard = c.peers[&2].rows.clone();
    give(&mut c, 2, subnets);
    let given = held(&c, 2);
    c.gossip();
    c.crash(3);
    c.crash(2);
    c.isolate(1);
    c.lose_disk(1);
    let config = c.config_of(2);
    c.restart_as(2, config, unheard).expect("it starts");
    (c, given)
}

/// What a peer gets of these addresses within a minute.
fn grab(c: &mut Cluster, n: u8, wanted: &BTreeSet<Ipv4Cidr>) -> usize {
    grab_within(c, n, wanted, 60)
}

fn grab_within(c: &mut Cluster, n: u8, wanted: &BTreeSet<Ipv4Cidr>, seconds: u64) -> usize {
    for cidr in wanted {
        c.ask(
            n,
            claim(&format!("grab{}", cidr.address()), &cidr.to_string()),
        );
    }
    c.pass_secs(seconds);
    held(c, n).intersection(wanted).count()
}

/// Somebody waits at a peer for any address of the lowest 16.
fn ask_for_lowest(c: &mut Cluster, n: u8, ident: String) {
    let wanted = Allocate {
        ident,
        subnet: Some("10.32.0.0/28".parse().expect("a subnet")),
        order: ipam::Order::Lowest,
        is_container: false,
        wait: WaitPolicy::Forever,
    };
    c.ask(n, Request::Allocate(wanted));
}

/// Everybody who runs reaches everybody, for a minute.
fn rest(c: &mut Cluster) {
    c.heal();
    c.pass_secs(60);
    c.gossip();
}

fn told_by(c: &Cluster, n: u8) -> Vec<u8> {
    c.peers[&n].ipam.gossip_state().expect("it has a ring")
}

fn remove(c: &mut Cluster, at: u8, victim: u8) {
    let removal = TakeOver {
        peer: format!("host{victim}"),
        is_forced: true,
    };
    c.get(at, Request::TakeOver(removal)).expect("it is away");
}

fn donations() -> impl Strategy<Value = BTreeSet<u8>> {
    prop::collection::btree_set(0_u8..8, 1..4)
}

/// One to three addresses with such last bytes.
fn addresses(hosts: Range<u8>) -> impl Strategy<Value = BTreeSet<Ipv4Cidr>> {
    let address = hosts.prop_map(|host| cidr(&format!("10.32.0.{host}/24")));
    prop::collection::btree_set(address, 1..4)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_removed_peer_that_returns_takes_nothing_from_the_new_owners(
        unheard in prop::collection::btree_set(0_u8..8, 0..3),
        used in prop::collection::btree_set(1_u8..128, 0..6),
        passed_on in prop::collection::btree_set(1_u8..128, 0..4),
        is_back_first in any::<bool>(),
    ) {
        let mut c = cluster();
        c.isolate(2);
        give(&mut c, 3, &unheard);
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

        join(&mut c, 4);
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
    fn after_state_loss_earlier_donations_are_not_allocated_again(subnets in donations()) {
        let (mut c, given) = forget_gifts(&subnets);
        prop_assert_eq!(grab(&mut c, 1, &given), 0);
        prop_assert!(!c.status(1).unconfirmed.is_empty());
        c.restart(3);
        rest(&mut c);
        assert_whole(&c, 3);
        prop_assert_eq!(held(&c, 3), given);
    }

    #[test]
    fn after_state_loss_new_donations_are_usable_while_old_ranges_are_held(
        subnets in donations(),
        wanted in 1_usize..5,
        has_weave_between in any::<bool>(),
    ) {
        let (mut c, _) = forget_gifts(&subnets);
        c.has_weave_between = has_weave_between;
        for n in 0..wanted {
            c.ask(1, allocate(&format!("new{n}")));
        }
        c.pass_secs(if has_weave_between { 2 } else { 0 });
        prop_assert_eq!(held(&c, 1).len(), wanted);
    }

    #[test]
    fn removing_a_witness_ends_the_wait_for_it(subnets in donations(), at in 1_u8..3) {
        let (mut c, given) = forget_gifts(&subnets);
        c.pass_secs(6);
        remove(&mut c, at, 3);
        prop_assert_eq!(grab(&mut c, 1, &given), given.len());
        c.gossip();
        assert_whole(&c, 2);
    }

    #[test]
    fn a_successor_gets_no_held_range(subnets in donations(), seconds in 0_u64..90) {
        let (mut c, given) = forget_gifts(&subnets);
        c.pass_secs(seconds);
        c.ask(1, Request::Leave);
        c.gossip();
        c.crash(1);
        prop_assert_eq!(grab(&mut c, 2, &given), 0);
    }

    #[test]
    fn a_takeover_keeps_its_addresses_whatever_the_removed_peers_successor_does(
        hosts in prop::collection::btree_map(1_u8..128, any::<bool>(), 1..8),
    ) {
        let [taken, inherited] = [true, false].map(|is_new_owners| {
            let hosts = hosts.iter().filter(|(_, belongs_to_new_owner)| **belongs_to_new_owner == is_new_owners);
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

        rest(&mut c);
        prop_assert_eq!(c.ring(2), c.ring(3));
        prop_assert_eq!(c.shares(2)[&3], 64 + inherited.len() as u64);
        prop_assert_eq!((held(&c, 2), held(&c, 3)), (taken, inherited));
    }

    #[test]
    fn after_state_loss_a_range_learned_late_is_not_allocated_if_it_was_passed_on(
        passed_on in addresses(1..128),
        is_started_again in any::<bool>(),
    ) {
        let mut c = cluster();
        join(&mut c, 4);
        c.gossip();
        c.isolate(2);

        grab(&mut c, 4, &passed_on);
        c.crash(1);
        for (ident, _) in c.held(4) {
            c.ask(4, Request::Delete(Delete { ident }));
        }
        prop_assert_eq!(grab(&mut c, 3, &passed_on), passed_on.len());
        c.crash(3);

        c.lose_disk(4);
        c.heal();
        prop_assert!(!c.shares(4).contains_key(&4));
        if is_started_again {
            c.crash(4);
            c.restart(4);
        }

        c.restart(1);
        c.heal();
        prop_assert_eq!(grab(&mut c, 4, &passed_on), 0);

        c.restart(3);
        rest(&mut c);
        assert_whole(&c, 4);
        prop_assert_eq!(held(&c, 3), passed_on);
    }

    #[test]
    fn a_new_peer_uses_what_it_asks_for_although_an_owner_is_away(
        wanted in addresses(1..192),
        sender in 1_u8..3,
    ) {
        let mut c = cluster();
        c.crash(3);
        join(&mut c, 4);
        c.gossip_from(sender);
        // Space is given once a second.
        prop_assert_eq!(grab_within(&mut c, 4, &wanted, 2), wanted.len());
    }

    #[test]
    fn a_peer_that_connects_during_recovery_from_state_loss_keeps_its_donations(
        subnets in donations(),
        comes_after_secs in 40_u64..120,
        answers_after_secs in 0_u64..20,
    ) {
        let mut c = cluster();
        join(&mut c, 4);
        c.gossip();
        c.crash(2);
        c.crash(3);

        give(&mut c, 4, &subnets);
        let given = held(&c, 4);
        c.crash(4);

        c.lose_disk(1);
        c.restart(2);
        c.heal();
        prop_assert_eq!(grab_within(&mut c, 1, &given, comes_after_secs), 0);

        c.deaf.insert(4);
        c.restart(4);
        c.restart(3);
        c.gossip_from(3);
        c.pass_secs(answers_after_secs);
        prop_assert!(held(&c, 1).is_empty());

        c.deaf.clear();
        rest(&mut c);
        assert_whole(&c, 4);
        prop_assert_eq!(held(&c, 4), given);
    }

    #[test]
    fn a_silent_witness_that_owns_nothing_is_awaited_for_30_seconds(
        wanted in addresses(1..128),
        are_gone in prop::collection::vec(any::<bool>(), 1..4),
    ) {
        let mut c = cluster();
        for (n, _) in (4..).zip(&are_gone) {
            join(&mut c, n);
            c.deaf.insert(n);
        }
        c.lose_disk(1);
        c.gossip_from(2);
        for (n, _) in (4..).zip(&are_gone).filter(|(_, is_gone)| **is_gone) {
            c.crash(n);
        }
        prop_assert_eq!(grab_within(&mut c, 1, &wanted, 25), 0);
        c.pass_secs(10);
        prop_assert_eq!(held(&c, 1), wanted);
    }

    #[test]
    fn a_new_generation_is_not_allocated_while_an_owner_may_accept_an_old_donation(
        subnets in donations(),
        seconds in 0_u64..120,
    ) {
        let (mut c, given) = forget_gifts_that_never_arrived(&subnets);
        let told = told_by(&c, 2);
        c.deliver(1, Delivery::Neighbour(name(2)), &told);
        prop_assert_eq!(grab_within(&mut c, 1, &given, seconds), 0);
        c.restart(3);
        c.gossip();
        prop_assert_eq!(grab(&mut c, 2, &given), given.len());
        rest(&mut c);
        assert_whole(&c, 3);
        prop_assert_eq!(held(&c, 2), given);
    }

    #[test]
    fn an_owner_that_confirms_but_rejects_our_ring_does_not_block_a_range_for_ever(
        wanted in addresses(1..128),
        pause_secs in 1_u64..20,
    ) {
        let mut c = Cluster::seeded(2, "10.32.0.0/24");
        c.gossip();
        c.isolate(1);
        c.lose_disk(1);
        let told = told_by(&c, 2);
        grab_within(&mut c, 1, &wanted, 0);
        for seconds in (0..60).step_by(pause_secs as usize) {
            c.deliver(1, Delivery::Neighbour(name(2)), &told);
            prop_assert!(seconds >= 30 || held(&c, 1).is_empty());
            c.pass_secs(pause_secs);
        }
        prop_assert_eq!(held(&c, 1), wanted);
    }

    #[test]
    fn a_donation_from_before_state_loss_takes_no_address_that_the_donor_uses(
        subnets in donations(),
        used in 0_usize..4,
    ) {
        let (mut c, given) = forget_gifts_that_never_arrived(&subnets);
        c.heal();
        let used = given.iter().copied().take(used).collect();
        grab(&mut c, 1, &used);
        c.isolate(1);
        c.restart(3);
        c.gossip();
        prop_assert_eq!(grab(&mut c, 2, &given), 0);
        rest(&mut c);
        assert_whole(&c, 3);
        prop_assert_eq!(held(&c, 2), &given - &used);
        prop_assert_eq!(held(&c, 1), used);
    }

    #[test]
    fn claims_of_held_addresses_are_served_before_allocations(
        wanted in addresses(1..8),
        seconds in 0_u64..90,
    ) {
        let mut c = cluster();
        c.crash(3);
        c.lose_disk(1);
        c.heal();
        (0..8).for_each(|n| ask_for_lowest(&mut c, 1, format!("any{n}")));
        prop_assert_eq!(grab_within(&mut c, 2, &wanted, seconds), 0);
        c.restart(3);
        rest(&mut c);
        prop_assert_eq!(held(&c, 2), wanted);
        prop_assert_eq!(held(&c, 1).len(), 8);
    }

    #[test]
    fn held_addresses_go_to_their_user_despite_earlier_claims(
        living in addresses(1..8),
        rival in prop::sample::select(vec![1_u8, 4]),
        seconds in 0_u64..25,
        is_word_lost in any::<bool>(),
    ) {
        let mut c = cluster();
        c.has_weave_between = is_word_lost;
        join(&mut c, 4);
        c.gossip();
        c.crash(3);
        c.lose_disk(1);
        rest(&mut c);
        prop_assert_eq!(grab_within(&mut c, rival, &living, seconds), 0);
        for &cidr in &living {
            c.ask(2, Request::Keep(Keep { ident: format!("web{}", cidr.address()), cidr, is_container: true }));
        }
        c.gossip_from(2);
        c.restart(3);
        rest(&mut c);
        assert_whole(&c, 4);
        prop_assert_eq!(held(&c, 2), living);
    }

    #[test]
    fn reservations_for_a_remote_user_survive_a_restart(
        living in addresses(1..64),
        rival in 3_u8..5,
    ) {
        let mut c = Cluster::seeded(4, "10.32.0.0/24");
        c.gossip();
        c.has_weave_between = true;
        c.crash(1);
        c.deaf.extend([3, 4]);
        remove(&mut c, 3, 1);
        for &cidr in &living {
            c.ask(2, Request::Keep(Keep { ident: cidr.to_string(), cidr, is_container: true }));
        }
        c.gossip_from(2);
        c.isolate(2);
        c.crash(3);
        c.restart(3);
        c.deaf.clear();
        prop_assert_eq!(grab(&mut c, rival, &living), 0);
        rest(&mut c);
        prop_assert_eq!(held(&c, 2), living);
    }

    #[test]
    fn after_state_loss_a_peer_gets_a_donation_although_its_ring_shows_free_addresses(host in 1_u8..128) {
        let mut c = cluster();
        join(&mut c, 4);
        let only = cidr(&format!("10.32.0.{host}/24"));
        c.crash(3);
        c.claim(4, "web", &only.to_string()).expect("it is free");
        // The others last hear that its one address is free.
        c.ask(4, Request::Delete(Delete { ident: "web".into() }));
        c.gossip();
        c.lose_disk(4);
        rest(&mut c);
        c.ask(4, Request::Keep(Keep { ident: "web".into(), cidr: only, is_container: true }));
        c.ask(4, allocate("new"));
        rest(&mut c);
        prop_assert_eq!(held(&c, 4).len(), 2);
    }

    #[test]
    fn running_containers_keep_their_addresses_after_state_loss(
        living in addresses(1..8),
        rival in 1_u8..4,
    ) {
        let mut c = cluster();
        grab(&mut c, 1, &living);
        let containers = c.held(1);
        c.isolate(1);
        c.lose_disk(1);
        for (ident, cidr) in containers.clone() {
            c.ask(1, Request::Keep(Keep { ident, cidr, is_container: true }));
        }
        (0..8).for_each(|n| ask_for_lowest(&mut c, rival, format!("any{n}")));
        rest(&mut c);
        assert_whole(&c, 3);
        let kept = c.held(1);
        prop_assert!(containers.iter().all(|container| kept.contains(container)), "{:?}", kept);
    }

    #[test]
    fn a_forgotten_donation_stands_whatever_addresses_the_donor_finds_in_use(living in addresses(1..128)) {
        let mut c = cluster();
        c.isolate(2);
        c.claim(3, "web", "10.32.0.0/24").expect("it is free");
        c.crash(3);
        c.lose_disk(1);
        rest(&mut c);
        for cidr in living {
            c.ask(1, Request::Keep(Keep { ident: cidr.to_string(), cidr, is_container: true }));
        }
        c.gossip();
        c.crash(1);
        c.restart(3);
        rest(&mut c);
        prop_assert_eq!(c.status(3).contested, []);
        prop_assert_eq!(c.ring(2), c.ring(3));
    }

    #[test]
    fn a_takeover_does_not_allocate_an_unknown_donation_to_a_reachable_peer(
        subnets in donations(),
        seconds in 0_u64..120,
    ) {
        let mut c = cluster();
        c.isolate(2);
        give(&mut c, 3, &subnets);
        let given = held(&c, 3);
        c.crash(1);
        // Peer 2 sees 3 again, and hears nothing yet.
        let known = [2, 3].map(|n| (name(n), format!("host{n}"))).into();
        c.at(2, |ipam, now| ipam.handle_peers(known, now));
        remove(&mut c, 2, 1);
        prop_assert_eq!(grab_within(&mut c, 2, &given, seconds), 0);
        rest(&mut c);
        prop_assert_eq!(c.status(2).unconfirmed, []);
        prop_assert_eq!((held(&c, 2).len(), held(&c, 3)), (0, given));
    }

    #[test]
    fn a_donation_from_a_removed_peer_is_not_used_until_the_new_owner_confirms(
        wanted in addresses(1..128),
        used in 0_usize..4,
    ) {
        let mut unaware = cluster();
        grab(&mut unaware, 3, &wanted);
        let mut c = cluster();
        c.deaf.extend([1, 2]);
        grab_within(&mut c, 3, &wanted, 0);
        c.crash(1);
        remove(&mut c, 2, 1);
        c.gossip_from(3);
        let used = wanted.iter().copied().take(used).collect();
        grab_within(&mut c, 2, &used, 0);
        c.deliver(3, Delivery::Neighbour(name(1)), &told_by(&unaware, 1));
        prop_assert!(held(&c, 3).is_empty());
        c.deaf.clear();
        rest(&mut c);
        prop_assert_eq!(held(&c, 3), &wanted - &used);
        prop_assert_eq!(held(&c, 2), used);
    }

    #[test]
    fn a_removed_peer_that_returns_keeps_unallocated_addresses_and_reports_conflicts(
        old in addresses(1..8),
        new in addresses(1..8),
    ) {
        let mut c = cluster();
        grab(&mut c, 1, &old);
        c.crash(1);
        remove(&mut c, 2, 1);
        grab(&mut c, 2, &new);
        c.may_have_duplicates.insert(1);
        c.restart(1);
        rest(&mut c);
        let clashes = c.status(1).displaced.into_iter().filter(|lost| lost.clash.is_some());
        prop_assert_eq!(clashes.map(|lost| lost.cidr).collect::<BTreeSet<_>>(), &old & &new);
        prop_assert_eq!(held(&c, 1), &old - &new);
        prop_assert_eq!(held(&c, 2), new);
    }

    #[test]
    fn a_removed_peer_gets_nothing_back_however_often_it_changed_its_entry(
        passed_on in addresses(1..128),
        changes in 0_usize..80,
    ) {
        let mut c = cluster();
        c.isolate(1);
        for _ in 0..changes {
            c.allocate(1, "brief");
            c.ask(1, Request::Delete(Delete { ident: "brief".into() }));
        }
        remove(&mut c, 2, 1);
        grab(&mut c, 3, &passed_on);
        let shares = c.shares(2);
        rest(&mut c);
        assert_whole(&c, 3);
        prop_assert_eq!(c.shares(1), shares);
        prop_assert_eq!(held(&c, 3), passed_on);
    }

    #[test]
    fn time_without_a_majority_does_not_count_towards_a_vote(
        before in 0_u64..25,
        cut_off in 1_u64..100,
    ) {
        let mut c = Cluster::with(3, |n| IpamConfig {
            init: Init::Seed((1..=3).map(name).collect()),
            reclaim_after: Some(Duration::from_secs(30)),
            ..config(n, "10.32.0.0/24")
        });
        c.gossip();
        c.crash(3);
        c.pass_secs(before);
        c.isolate(2);
        c.pass_secs(cut_off);
        c.heal();
        c.pass_secs(29);
        prop_assert!(c.shares(1).contains_key(&3));
        c.pass_secs(12);
        prop_assert!(!c.shares(1).contains_key(&3));
    }

    #[test]
    fn of_two_rivals_the_only_one_that_uses_the_range_keeps_all_of_it(
        used in addresses(1..128),
        user in 2_u8..4,
    ) {
        let mut c = cluster();
        c.crash(1);
        c.isolate(2);
        remove(&mut c, 2, 1);
        remove(&mut c, 3, 1);
        grab(&mut c, user, &used);
        rest(&mut c);
        prop_assert_eq!(c.ring(2), c.ring(3));
        prop_assert_eq!(c.shares(user)[&user], 64 + 128);
        prop_assert_eq!(held(&c, user), used);
    }

    #[test]
    fn a_takeover_allocates_nothing_while_a_known_rival_still_may(
        wanted in addresses(1..64),
        seconds in 0_u64..120,
        rings in 1_usize..4,
    ) {
        let mut c = Cluster::seeded(4, "10.32.0.0/24");
        c.gossip();
        c.crash(1);
        c.isolate(3);
        c.deaf.insert(4);

        remove(&mut c, 2, 1);
        remove(&mut c, 3, 1);

        let known = [2, 3, 4].map(|n| (name(n), format!("host{n}"))).into();
        c.at(2, |ipam, now| ipam.handle_peers(known, now));
        let told = told_by(&c, 3);
        (0..rings).for_each(|_| c.deliver(2, Delivery::Neighbour(name(3)), &told));
        prop_assert!(!c.status(2).unconfirmed.is_empty(), "its witness is still awaited");

        c.deaf.clear();
        prop_assert_eq!(grab_within(&mut c, 2, &wanted, seconds), 0);
        prop_assert_eq!(grab(&mut c, 3, &wanted), wanted.len());

        rest(&mut c);
        prop_assert_eq!(c.ring(2), c.ring(3));
        prop_assert_eq!((held(&c, 2).len(), held(&c, 3)), (0, wanted));
    }

    #[test]
    fn neither_rival_allocates_a_donation_to_their_witness(given in addresses(1..64)) {
        let mut c = Cluster::seeded(4, "10.32.0.0/24");
        c.gossip();
        c.isolate(2);
        c.isolate(3);
        grab(&mut c, 4, &given);
        c.crash(1);
        let [of_2, of_3] = [2, 3].map(|n| {
            c.know(n, &[2, 3, 4]);
            remove(&mut c, n, 1);
            told_by(&c, n)
        });
        c.deliver(3, Delivery::Neighbour(name(2)), &of_2);
        c.deliver(2, Delivery::Neighbour(name(3)), &of_3);
        let answer = told_by(&c, 2);
        c.deliver(3, Delivery::Neighbour(name(2)), &answer);
        prop_assert_eq!([2, 3].map(|n| grab_within(&mut c, n, &given, 10)), [0, 0]);
        rest(&mut c);
        prop_assert_eq!(held(&c, 4), given);
    }

    #[test]
    fn a_takeover_by_vote_leaves_a_rival_only_the_addresses_that_it_uses(
        used in addresses(193..255),
    ) {
        let mut c = Cluster::with(5, |n| IpamConfig {
            init: Init::Seed((1..=3).map(name).collect()),
            reclaim_after: Some(Duration::from_secs(30)),
            ..config(n, "10.32.0.0/24")
        });
        c.gossip();
        c.crash(3);
        c.isolate(4);
        remove(&mut c, 4, 3);
        grab(&mut c, 4, &used);
        rest(&mut c);
        prop_assert_eq!(c.ring(1), c.ring(4));
        prop_assert_eq!(c.shares(1)[&4], used.len() as u64);
        prop_assert_eq!(held(&c, 4), used);
    }

    #[test]
    fn a_range_assigned_by_a_third_peer_is_held_and_returned_if_its_owner_objects(
        used in addresses(1..128),
        versions in 1_u32..50,
        seconds in 0_u64..25,
    ) {
        let mut c = cluster();
        grab(&mut c, 1, &used);
        c.gossip();
        let mut lie = decode_state(&told_by(&c, 3)).expect("its own words");
        let first = &mut lie.ring.as_mut().expect("a ring").entries[0];
        (first.peer, first.version) = (name(2), first.version + versions);
        c.deaf.insert(1);
        c.deliver(2, Delivery::Neighbour(name(3)), &encode_state(&lie));
        prop_assert_eq!(grab_within(&mut c, 2, &used, seconds), 0);
        c.deaf.clear();
        rest(&mut c);
        assert_whole(&c, 3);
        prop_assert_eq!(c.shares(2)[&1], 128);
    }
}
