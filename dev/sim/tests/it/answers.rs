//! What clients are told of a name while hosts die and daemons restart.

use std::time::Duration;

use names::LookupError;
use sim::come_to_rest;
use sim::plan::{Fault, Plan, Setting};
use sim::registries::plan::Named;
use sim::registries::world::add;
use sim::world::{World, mac};

const SITES: usize = 4;
const OWNER: usize = 1;
const STEP: Duration = Duration::from_millis(10);

const fn named(hostname: &'static str) -> Named {
    Named {
        hostname,
        container: 0,
        address: 0,
    }
}

/// All sites but the first have a `web`, and the owner has `db`.
fn world(seed: u64) -> World {
    let mut plan = Plan::undisturbed(SITES);
    plan.sites.iter_mut().for_each(|site| site.names = Some(0));
    let mut world = World::new(&plan, Setting::seeded(seed), None);
    come_to_rest(&mut world, &plan).expect("the sites find each other");

    for site in 1..SITES {
        world
            .befall(&Fault::AddName(site, named("web")))
            .expect("no rule is broken");
    }
    world
        .befall(&Fault::AddName(OWNER, named("db")))
        .expect("no rule is broken");
    world
        .run_until(world.now() + Duration::from_secs(20))
        .expect("no rule is broken");
    world
}

/// Runs, and fails as soon as any site denies `db`.
fn run_without_denial(world: &mut World, duration: Duration) {
    let (name, end) = (add(OWNER, &named("db")).hostname, world.now() + duration);
    while world.now() < end {
        for site in 0..SITES {
            let answer = world.look_up(site, &name);
            assert_ne!(
                answer,
                Some(Err(LookupError::NoSuchName)),
                "site {site} at {:?}",
                world.now()
            );
        }
        world
            .run_until(world.now() + STEP)
            .expect("no rule is broken");
    }
}

#[test]
fn a_name_that_exists_is_never_denied_while_a_daemon_restarts() {
    let faults = [Fault::Kill, Fault::PowerOff];
    for (seed, away_millis) in (1..).zip([0, 300, 5_000, 25_000, 80_000]) {
        let mut world = world(seed);
        for (site, fault) in [OWNER, 2]
            .into_iter()
            .flat_map(|site| faults.map(|fault| (site, fault)))
        {
            world.befall(&fault(site)).unwrap();
            run_without_denial(&mut world, Duration::from_millis(away_millis));
            world.befall(&Fault::Restart(site)).unwrap();
            run_without_denial(&mut world, Duration::from_secs(30));
        }
    }
}

#[test]
fn a_host_that_dies_under_traffic_leaves_a_shared_name_within_five_seconds() {
    for seed in 1..4 {
        let mut world = world(seed);
        let web = add(OWNER, &named("web"));
        let mut frames = 0..;
        let mut time_until = |world: &mut World, is_answered: bool| {
            let start = world.now();
            loop {
                let addresses = world.look_up(0, &web.hostname).unwrap().unwrap();
                assert!(
                    addresses.len() >= SITES - 2,
                    "only the dead host is left out"
                );
                if addresses.contains(&web.address) == is_answered {
                    return world.now() - start;
                }
                world.send_frame(0, mac(OWNER), frames.next().unwrap());
                world.run_until(world.now() + 10 * STEP).unwrap();
            }
        };

        world.send_frame(OWNER, mac(0), 1 << 30);
        world
            .run_until(world.now() + Duration::from_secs(1))
            .unwrap();
        for site in (0..SITES).filter(|site| *site != OWNER) {
            world.befall(&Fault::Cut(OWNER, site)).unwrap();
        }
        let took = time_until(&mut world, false);
        assert!(took < Duration::from_secs(5), "{took:?}");

        for site in (0..SITES).filter(|site| *site != OWNER) {
            world.befall(&Fault::Mend(OWNER, site)).unwrap();
        }
        let took = time_until(&mut world, true);
        assert!(took < Duration::from_secs(3), "{took:?}");
    }
}
