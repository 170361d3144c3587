//! Two machines with one peer name hear of each other; a restarted machine is no clone of itself.

use std::collections::BTreeSet;

use crate::net::{Net, config, encrypted, name, secs};
use mesh::MeshConfig;

/// A machine with the name of the first one.
fn copy() -> MeshConfig {
    MeshConfig::new(name(0), "copy")
}

fn is_told(net: &Net, n: usize) -> bool {
    net.meshes[n].namesake().is_some()
}

#[test]
fn namesakes_that_meet_both_say_so_and_take_it_back_when_one_is_gone() {
    let mut net = Net::new(vec![config(0), copy()]);
    net.connect(0, 1);
    net.run(secs(2));
    let text = net.meshes[0].namesake().unwrap().to_string();
    assert!(
        text.contains("02:00:00:00:00:01(copy) at 10.0.0.2"),
        "{text}"
    );
    assert!(is_told(&net, 1));
    net.run(secs(3600));
    assert!(is_told(&net, 0) && is_told(&net, 1), "they are still there");
    net.leave(1);
    // Long without any connection.
    net.run(secs(1200));
    assert!(!is_told(&net, 0));
}

/// Namesakes that can only hear of each other by what lies between, and how many of them did within an hour. Which
/// one is refused there, and when it gets through, depends on what they draw.
fn apart(between: MeshConfig, draw: u8) -> (Net, usize) {
    let mut net = Net::new(vec![config(0), between, copy()]);
    net.restart(0, config(0), 100 + draw);
    net.connect(0, 1);
    net.run(secs(60));
    assert!(!is_told(&net, 0));
    net.connect(2, 1);
    let mut told = BTreeSet::new();
    for waited in 0..3600 {
        told.extend([0, 2].into_iter().filter(|n| is_told(&net, *n)));
        assert!(waited < 60 || !told.is_empty(), "one hears soon");
        if told.len() == 2 {
            break;
        }
        net.run(secs(1));
    }
    (net, told.len())
}

#[test]
fn namesakes_that_never_meet_hear_of_each_other_through_those_between() {
    // An original does not tell whom it refuses, and may do so for ever if the link it has drew a very small UID.
    for (announce_weft, least) in [(true, 40), (false, 35)] {
        let mut told = 0;
        for draw in 0..20 {
            let between = MeshConfig {
                announce_weft,
                ..config(1)
            };
            let (net, count) = apart(between, draw);
            told += count;
            assert!(!is_told(&net, 1), "nobody else");
            net.assert_bounded(1);
        }
        assert!(told >= least, "{told}");
    }
}

#[test]
fn a_clone_that_is_gone_is_forgotten_and_the_other_connects() {
    for draw in 0..20 {
        let (mut net, told) = apart(config(1), draw);
        assert_eq!(told, 2);
        net.leave(2);
        net.run(secs(1800));
        assert!(!is_told(&net, 0));
        assert_eq!(net.neighbours(0), [(name(1), true)]);
    }
}

#[test]
fn a_machine_that_restarts_again_and_again_is_no_clone_of_itself() {
    let mut net = Net::new((0..5).map(config).collect());
    for n in 1..5 {
        net.connect(n - 1, n);
    }
    net.run(secs(30));
    for round in 0..6 {
        net.restart(0, config(0), 100 + round);
        net.connect(0, 1);
        for _ in 0..20 {
            net.run(secs(1));
            assert!((0..5).all(|n| !is_told(&net, n)), "round {round}");
        }
    }
    net.run(secs(120));
    assert!((0..5).all(|n| !is_told(&net, n)));
}

/// A peer that speaks version 1 only, in which anybody on the way can change the name.
fn old_peer(called: usize) -> MeshConfig {
    MeshConfig {
        name: name(called),
        max_protocol_version: 1,
        announce_weft: false,
        ..encrypted(2)
    }
}

#[test]
fn a_name_of_version_1_ends_no_other_link_and_raises_no_alarm() {
    for seed in 0..20 {
        let mut net = Net::new(vec![encrypted(0), encrypted(1)]);
        net.connect(0, 1);
        net.run(secs(10));
        let link = net.only_link(0);
        for called in [0, 1] {
            let intruder = net.add(old_peer(called));
            net.restart(intruder, old_peer(called), 100 + seed);
            net.connect(intruder, 0);
            net.run(secs(60));
            assert_eq!(net.only_link(0), link, "in the name of {called}");
            assert_eq!(net.neighbours(intruder), []);
            assert!(!is_told(&net, 0) && !is_told(&net, 1));
        }
    }
}

#[test]
fn a_proved_name_takes_the_place_of_one_of_version_1() {
    for seed in 0..20 {
        let mut net = Net::new(vec![encrypted(0), encrypted(1), old_peer(1)]);
        net.restart(2, old_peer(1), 100 + seed);
        net.connect(2, 0);
        net.run(secs(10));
        let old = net.only_link(0);
        net.connect(1, 0);
        net.run(secs(1));
        assert_ne!(net.only_link(0), old);
        assert_eq!(net.neighbours(1), [(name(0), true)]);
        assert!(!is_told(&net, 0));
    }
}
