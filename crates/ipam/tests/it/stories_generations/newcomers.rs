//! Peers that come into reach while something is held back.

use ipam::{Answer, Request, TakeOver};
use wire::message::Delivery;

use super::take_over;
use crate::cluster::{Cluster, claim, name};

/// Peer 2 removed 1 and waits for 4, which owns nothing and is gone before it answers. Peer 3 is out of its reach.
fn awaiting() -> Cluster {
    let mut c = Cluster::seeded(3, "10.32.0.0/24");
    c.gossip();
    c.crash(1);
    c.isolate(3);
    c.know(2, &[2, 4]);
    remove(&mut c, 2);
    c
}

fn remove(c: &mut Cluster, at: u8) {
    let (peer, is_forced) = ("host1".into(), false);
    let gained = c.get(at, Request::TakeOver(TakeOver { peer, is_forced }));
    assert_eq!(gained, Ok(Answer::TakenOver(128)));
}

#[test]
fn who_is_back_just_before_it_would_be_given_up_has_half_a_minute_again() {
    let mut c = awaiting();
    c.know(2, &[2]);
    c.pass_secs(24);
    c.know(2, &[2, 4]);
    c.pass_secs(20);
    assert_eq!(c.status(2).unconfirmed.len(), 1);
    c.pass_secs(20);
    assert_eq!(c.status(2).unconfirmed, []);
}

#[test]
fn who_keeps_coming_back_and_never_answers_is_given_up_in_the_end() {
    let mut c = awaiting();
    for _ in 0..12 {
        c.know(2, &[2]);
        c.know(2, &[2, 4]);
        c.pass_secs(10);
    }
    assert_eq!(c.status(2).unconfirmed, []);
}

#[test]
fn a_taker_that_still_holds_back_hears_a_rival_that_comes_into_reach_without_gossip() {
    let mut c = awaiting();
    remove(&mut c, 3);
    c.mend();
    assert_eq!(c.shares(3)[&2], 128 + 64);
}

#[test]
fn a_possible_rival_is_asked_until_it_answers() {
    let mut c = awaiting();
    remove(&mut c, 3);
    c.know(2, &[2, 3, 4]);
    c.pass_secs(10);
    c.mend();
    assert_eq!(c.shares(3)[&2], 64, "all questions were lost so far");
    c.pass_secs(5);
    assert_eq!(c.shares(3)[&2], 128 + 64);
}

#[test]
fn a_taker_waits_for_a_rival_of_an_earlier_generation_that_it_has_heard() {
    let mut c = Cluster::seeded(4, "10.32.0.0/24");
    c.gossip();
    c.crash(1);
    [2, 3, 4].into_iter().for_each(|n| c.isolate(n));
    let of_3 = take_over(&mut c, 3, 1, &[3]);
    let of_4 = take_over(&mut c, 4, 1, &[4]);
    c.deliver(2, Delivery::Neighbour(name(4)), &of_4);
    c.crash(4);
    take_over(&mut c, 2, 4, &[2, 5]);
    c.know(2, &[2, 3, 5]);
    c.deliver(2, Delivery::Neighbour(name(3)), &of_3);
    let early = c.ask(2, claim("x", "10.32.0.7/24"));
    c.pass_secs(60);
    assert_eq!(c.status(2).unconfirmed, [], "5 was given up");
    assert_eq!(c.answer(2, early), None, "3 may be giving it out");
    c.mend();
    c.gossip();
    c.pass_secs(5);
    assert_eq!(c.answer(2, early), Some(&Ok(Answer::Done)));
}

#[test]
fn a_taker_that_only_a_rival_holds_back_asks_who_comes_into_reach_too() {
    let mut c = Cluster::seeded(4, "10.32.0.0/24");
    c.gossip();
    c.crash(1);
    [2, 3, 4].into_iter().for_each(|n| c.isolate(n));
    let of_3 = take_over(&mut c, 3, 1, &[3]);
    take_over(&mut c, 4, 1, &[4]);
    take_over(&mut c, 2, 1, &[2, 5]);
    c.know(2, &[2, 3, 5]);
    c.deliver(2, Delivery::Neighbour(name(3)), &of_3);
    c.pass_secs(60);
    assert_eq!(c.status(2).unconfirmed, [], "5 was given up");
    c.mend();
    assert_eq!(c.shares(4)[&2], 64 + 64);
}

#[test]
fn a_taker_asks_for_a_rivals_word_though_it_has_restarted_since() {
    let mut c = awaiting();
    remove(&mut c, 3);
    c.crash(2);
    c.restart(2);
    c.know(2, &[2, 4]);
    assert_eq!(c.status(2).unconfirmed.len(), 1);
    c.mend();
    assert_eq!(c.shares(3)[&2], 128 + 64);
}
