//! Frames while hosts join, leave and are cut off. The world itself fails on a loop and on too many copies.

#![expect(clippy::unwrap_used, reason = "a failure is the test's result")]

use std::ops::Range;
use std::time::Duration;

use sim::plan::{Fault, Plan};
use sim::registries::plan::Named;
use sim::scale::Crowd;
use sim::world::mac;
use wire::PeerName;
use wire::ethernet::MacAddr;

/// A network in which the last host has not started yet, and the others know where each other's containers are.
fn without_last(mut plan: Plan, seed: u64) -> Crowd {
    let last = plan.sites.len() - 1;
    plan.sites[last].start_at = Duration::MAX;
    let mut world = sim::world::World::new(&plan, sim::plan::Setting::seeded(seed), None);
    world.set_traffic(true);
    let mut crowd = Crowd { world };
    crowd.pass(20).unwrap();
    for site in 0..last {
        crowd.world.send_frame(site, MacAddr::BROADCAST, 0);
    }
    crowd.pass(1).unwrap();
    crowd
}

/// Sends frames among `talkers` for five seconds after a fault, and checks that each arrives exactly once.
fn assert_undisturbed(crowd: &mut Crowd, fault: &[Fault], talkers: Range<usize>, floods: bool) {
    let (world, mut expected) = (&mut crowd.world, Vec::new());
    world.delivered.clear();
    fault.iter().for_each(|fault| world.befall(fault).unwrap());
    for round in 0..250 {
        for from in talkers.clone() {
            let others = talkers.clone().filter(|to| *to != from);
            let number = 2 * (round * talkers.end + from) as u64;
            let to = others.clone().cycle().nth(round).unwrap();
            world.send_frame(from, mac(to), number);
            expected.push((number, to));
            if floods {
                world.send_frame(from, MacAddr::BROADCAST, number + 1);
                expected.extend(others.map(|to| (number + 1, to)));
            }
        }
        let next = world.now() + Duration::from_millis(20);
        world.run_until(next).unwrap();
    }
    crowd.pass(1).unwrap();
    for key in expected {
        let copies = crowd.world.delivered.get(&key);
        assert_eq!(copies, Some(&1), "frame and site {key:?} after {fault:?}");
    }
}

#[test]
fn in_a_full_mesh_the_others_lose_nothing_while_a_host_joins_restarts_and_is_cut_off() {
    let encrypted = [3, 4, 6].map(sim::scale::plan);
    for (mut plan, seed) in encrypted
        .into_iter()
        .chain([Plan::undisturbed(14)])
        .zip(1..)
    {
        let last = plan.sites.len() - 1;
        plan.sites[last].launch_peers = (0..last).collect();
        let mut crowd = without_last(plan, seed);
        for fault in [
            vec![Fault::Restart(last)],
            vec![Fault::Kill(last), Fault::Restart(last)],
            vec![Fault::PowerOff(last), Fault::Restart(last)],
            (0..last).map(|other| Fault::Cut(other, last)).collect(),
            Vec::new(),
            (0..last).map(|other| Fault::Mend(other, last)).collect(),
            vec![Fault::Leave(last)],
        ] {
            assert_undisturbed(&mut crowd, &fault, 0..last.min(5), true);
        }
    }
}

#[test]
fn relayed_hosts_lose_nothing_when_a_newcomer_becomes_their_relay() {
    for seed in 0..20 {
        let mut plan = sim::scale::plan(4);
        plan.sites[3].name = PeerName::from_u64(1);
        plan.sites[3].launch_peers = [1].into();
        plan.faults.push((Duration::ZERO, Fault::Cut(1, 2)));
        let mut crowd = without_last(plan, seed);
        let relay = |crowd: &Crowd| {
            let hosts = &crowd.world.hosts;
            hosts[1].forwarder.table.routes.unicast[&hosts[2].site.name]
        };
        assert_eq!(relay(&crowd), crowd.world.hosts[0].site.name);
        assert_undisturbed(&mut crowd, &[Fault::Restart(3)], 1..3, false);
        assert_eq!(relay(&crowd), PeerName::from_u64(1));
    }
}

#[test]
#[ignore = "slow"]
fn in_a_sparse_mesh_hosts_that_talk_lose_nothing_while_another_joins_and_leaves() {
    let mut plan = sim::scale::plan(70);
    plan.sites
        .iter_mut()
        .for_each(|site| site.start_at = Duration::ZERO);
    let mut crowd = without_last(plan, 1);
    for fault in [
        // The talkers get their direct links.
        Vec::new(),
        vec![Fault::Restart(69)],
        vec![Fault::Kill(69), Fault::Restart(69)],
        vec![Fault::Leave(69)],
    ] {
        assert_undisturbed(&mut crowd, &fault, 1..7, false);
    }
}

/// A far host may still have the topology entry of a restarted peer's earlier run, whose version is as high as that of the
/// new one. If that entry won, the peer's old names would count as current.
#[test]
fn the_entry_of_a_restarted_host_replaces_that_of_its_earlier_run_at_once() {
    let old = Named {
        hostname: "old",
        container: 0,
        address: 0,
    };
    for down_ms in (100..2500).step_by(100) {
        let mut plan = sim::scale::plan(3);
        for (site, peers) in plan.sites.iter_mut().zip([&[1][..], &[], &[1]]) {
            (site.discovery, site.launch_peers) = (false, peers.iter().copied().collect());
        }
        let mut world = sim::world::World::new(&plan, sim::plan::Setting::seeded(down_ms), None);
        world.run_until(Duration::from_secs(10)).unwrap();
        world.befall(&Fault::AddName(0, old.clone())).unwrap();
        world.run_until(Duration::from_secs(20)).unwrap();
        assert_eq!(world.hosts[2].names.names().count(), 1);

        let down = Duration::from_millis(down_ms);
        world.befall(&Fault::Suspend(2)).unwrap();
        world.befall(&Fault::Kill(0)).unwrap();
        world.hosts[0].alive.clear();
        world.schedule(down, Fault::Restart(0));
        world.schedule(down - Duration::from_millis(50), Fault::Resume(2));
        // The old names are served for three more seconds.
        let restarted = world.now() + down;
        world.run_until(restarted + Duration::from_secs(5)).unwrap();
        while world.now() < restarted + Duration::from_secs(15) {
            let served = world.hosts.iter().map(|host| host.names.names().count());
            assert_eq!(served.sum::<usize>(), 0, "down for {down_ms} ms");
            let next = world.now() + Duration::from_millis(10);
            world.run_until(next).unwrap();
        }
    }
}
