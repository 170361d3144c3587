//! Machines whose clocks stand still, while traffic goes on.

use std::time::Duration;

use sim::come_to_rest;
use sim::plan::{Fault, Plan, Setting};
use sim::world::{World, mac};

const HOUR: Duration = Duration::from_secs(3600);
/// The longest time until a machine that goes on is a peer again: what it believes to be connected has to fail first.
const BACK_MAX: Duration = Duration::from_secs(2);

fn send(world: &mut World, from: usize, to: usize, number: u64) -> bool {
    world.send_frame(from, mac(to), number);
    let soon = world.now() + Duration::from_millis(100);
    world.run_until(soon).expect("no rule is broken");
    world.delivered.contains_key(&(number, to))
}

#[test]
fn a_machine_suspended_for_an_hour_under_traffic_is_a_peer_again_within_seconds() {
    let plan = Plan::undisturbed(3);
    let setting = Setting::seeded(1);
    let mut world = World::new(&plan, setting, None);
    come_to_rest(&mut world, &plan).expect("three sites find each other");
    for site in 0..3 {
        assert!(send(&mut world, site, (site + 1) % 3, 1));
    }
    world.befall(&Fault::Suspend(1)).unwrap();
    let woken_at = world.now() + HOUR;
    let mut number = 1;
    while world.now() < woken_at {
        // The others are not disturbed; in vain they send to the one that is suspended.
        number += 1;
        assert!(send(&mut world, 0, 2, number), "at {:?}", world.now());
        send(&mut world, 2, 1, number);
        let next = world.now() + Duration::from_secs(1);
        world.run_until(next).unwrap();
    }
    world.befall(&Fault::Resume(1)).unwrap();
    let woken_at = world.now();
    loop {
        number += 1;
        let there = send(&mut world, 0, 1, number);
        let back = send(&mut world, 1, 2, number);
        if there && back {
            break;
        }
        assert!(world.now() < woken_at + BACK_MAX, "still not back");
    }
    come_to_rest(&mut world, &plan).expect("all is as before");
}

/// Nothing is sent that could show it, and the first site was given nobody to dial.
#[test]
fn an_idle_machine_that_slept_has_its_links_again_within_seconds_whoever_had_dialled() {
    for (sites, sleeper) in [(2, 0), (2, 1), (8, 0), (8, 7)] {
        let plan = Plan::undisturbed(sites);
        let mut world = World::new(&plan, Setting::seeded(1), None);
        come_to_rest(&mut world, &plan).expect("the sites find each other");
        // The second time the sleeper has dialled them all.
        for round in 0..2 {
            world.befall(&Fault::Suspend(sleeper)).unwrap();
            world.run_until(world.now() + HOUR / 4).unwrap();
            world.befall(&Fault::Resume(sleeper)).unwrap();
            world.run_until(world.now() + BACK_MAX).unwrap();
            for other in (0..sites).filter(|other| *other != sleeper) {
                let is_reached = send(&mut world, other, sleeper, (round * sites + other) as u64);
                assert!(is_reached, "{sleeper} of {sites} from {other}");
            }
            come_to_rest(&mut world, &plan).expect("all is as before");
        }
    }
}
