//! Cuts that who took a range over never heard of: whose they are, and how soon that is known.

use ipam::{Answer, Request, TakeOver};
use wire::ipam::{Entry, decode_state, encode_state};
use wire::message::Delivery;

use super::cluster::{Cluster, allocate_soon, cidr, name};
use super::come_back;

/// Peer 1 gave 10.32.0.72 to 79 to 3, and both went before 2 heard of it. Peer 2 removed 1.
fn removed_unheard() -> Cluster {
    let mut c = Cluster::seeded(3, "10.32.0.0/24");
    c.gossip();
    c.isolate(2);
    let gift = c.get(3, allocate_soon("x", Some("10.32.0.64/28")));
    assert_eq!(gift, Ok(Answer::Address(cidr("10.32.0.72/28"))));
    c.crash(1);
    c.crash(3);
    c.pass_secs(6);
    let peer = "host1".into();
    let is_forced = false;
    let gained = c.get(2, Request::TakeOver(TakeOver { peer, is_forced }));
    assert_eq!(gained, Ok(Answer::TakenOver(128)));
    c
}

#[test]
fn who_took_a_range_over_agrees_to_an_unheard_gift_in_it_while_it_uses_nothing_there() {
    let mut c = removed_unheard();
    come_back(&mut c, &[3]);
    assert_eq!(c.status(3).displaced, []);
    assert_eq!(c.held(3).len(), 1);
    assert_eq!(c.shares(2)[&3], 64 + 8);
    // Its own range is shorter now. Originals hear of that by a new version only.
    let shortened = c
        .ring(2)
        .into_iter()
        .find(|entry| entry.starts_with("10.32.0.0 "));
    assert_eq!(
        shortened,
        Some(format!("10.32.0.0 {} v{}", name(2), 524_288 + 1))
    );
}

#[test]
fn who_uses_what_it_took_over_keeps_it_and_the_other_asks_for_its_addresses() {
    let mut c = removed_unheard();
    c.claim(2, "y", "10.32.0.75/24").unwrap();
    come_back(&mut c, &[3]);
    assert_eq!(c.held(2).len(), 1);
    assert_eq!(c.held(3).len(), 1);
    assert_eq!(c.status(3).displaced, []);
    assert_eq!(c.shares(2)[&3], 64 + 1);
}

#[test]
fn who_keeps_a_part_that_was_cut_unheard_says_so_at_once() {
    let mut c = removed_unheard();
    c.claim(2, "y", "10.32.0.75/24").unwrap();
    c.mend();
    c.restart(3);
    c.gossip_from(3);
    assert_eq!(c.shares(3)[&3], 64 + 1);
}

#[test]
fn who_first_hears_of_both_a_takeover_and_an_unheard_cut_tells_the_taker() {
    let mut c = removed_unheard();
    c.claim(2, "y", "10.32.0.75/24").unwrap();
    c.mend();
    c.restart(3);
    c.gossip_from(2);
    assert_eq!(c.shares(3)[&3], 64 + 1);
}

#[test]
fn a_taker_that_is_not_in_reach_yet_is_told_of_an_unheard_cut_when_it_is() {
    let mut c = removed_unheard();
    c.claim(2, "y", "10.32.0.75/24").unwrap();
    c.mend();
    c.restart(3);
    c.know(3, &[3]);
    c.gossip_from(2);
    c.know(3, &[2, 3]);
    assert_eq!(c.shares(3)[&3], 64 + 1);
}

#[test]
fn a_removed_peer_that_returns_and_had_cut_its_range_unheard_agrees_with_who_took_it_over() {
    let mut c = removed_unheard();
    c.claim(2, "y", "10.32.0.9/24").unwrap();
    come_back(&mut c, &[1, 3]);
    assert_eq!(c.ring(1), c.ring(3));
    assert_eq!(c.held(2).len(), 1);
    assert_eq!(c.held(3).len(), 1);
    assert_eq!(c.status(3).displaced, []);
}

#[test]
fn what_a_removed_peer_kept_behind_an_unheard_cut_goes_with_its_range() {
    let mut c = removed_unheard();
    come_back(&mut c, &[1, 3]);
    assert_eq!(c.ring(1), c.ring(2));
    assert_eq!(c.shares(2).get(&1), None);
}

#[test]
fn who_lost_its_disk_outbids_nothing_by_telling_of_an_unheard_cut() {
    let mut c = Cluster::seeded(4, "10.32.0.0/24");
    c.gossip();
    c.isolate(1);
    c.lose_disk(1);
    c.know(1, &[1, 2, 3]);
    let mut hear = |teller: u8, entries: &[(u32, u8, u32)]| {
        let told = c.peers[&teller].ipam.gossip_state().unwrap();
        let mut state = decode_state(&told).unwrap();
        let ring = state.ring.as_mut().unwrap();
        let entries = entries.iter().map(|&(host, owner, version)| Entry {
            token: ring.start + host,
            peer: name(owner),
            version,
            free: 1,
        });
        ring.entries = entries.collect();
        c.deliver(1, Delivery::Neighbour(name(teller)), &encode_state(&state));
    };
    hear(2, &[(0, 4, 1), (64, 2, 524_288)]);
    hear(3, &[(0, 1, 2), (64, 2, 0), (70, 3, 0), (128, 4, 0)]);
    assert_eq!(c.ring(1)[0], format!("10.32.0.0 {} v2", name(1)));
}
