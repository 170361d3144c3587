//! Peers that come into reach while something is held back.

use ipam::{Answer, Request, TakeOver};

use super::cluster::Cluster;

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
