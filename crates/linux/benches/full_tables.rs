//! What 30,000 Ethernet addresses and 1,000 peers in the tables of the fast datapath cost of its packet rate. Needs root.
#![allow(
    clippy::unwrap_used,
    reason = "a benchmark may stop at the first surprise"
)]
#![allow(unreachable_pub, reason = "tests share the rig")]
#![allow(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "a benchmark reads the clock, and tells"
)]

#[path = "../tests/it/netns_programs/rig.rs"]
mod rig;
#[path = "../tests/it/support.rs"]
mod support;

use std::time::Instant;

use rig::{Rig, crowd, frame, packet, tables};

const ROUNDS: usize = 201;
const EXCHANGES: u32 = 2000;

/// Has it learn so many machines behind so many peers; a packet from each, and the answer to it.
fn fill(rig: &mut Rig, peers: u16, machines: u32) -> Vec<[Vec<u8>; 2]> {
    let crowd = crowd(peers);
    rig.fastdp.write_tables(tables(0, &crowd)).unwrap();
    rig.machine.send(&frame(0, 1));
    while rig.cable.waiting().is_some() {}
    let places = (1..=machines).zip(crowd.into_iter().cycle());
    let flows: Vec<_> = places
        .map(|(n, peer)| [packet(peer, &frame(n, 0)), frame(0, n)])
        .collect();
    flows.iter().for_each(|flow| exchange(rig, flow));
    assert_eq!(rig.fastdp.mac_map().entries().len(), flows.len() + 1);
    flows
}

fn exchange(rig: &Rig, [packet, answer]: &[Vec<u8>; 2]) {
    rig.cable.send(packet);
    rig.machine.waiting().unwrap_or_else(|| rig.machine.next());
    rig.machine.send(answer);
    rig.cable.waiting().unwrap_or_else(|| rig.cable.next());
}

fn seconds<'a>(rig: &Rig, flows: impl Iterator<Item = &'a [Vec<u8>; 2]>) -> f64 {
    let start = Instant::now();
    flows
        .take(EXCHANGES as usize)
        .for_each(|flow| exchange(rig, flow));
    start.elapsed().as_secs_f64()
}

fn compare(empty: &mut Rig, full: &mut Rig) {
    let (one, all) = (fill(empty, 1, 1), fill(full, 1000, 30_000));
    for (what, repeats) in [
        ("one flow at a time", EXCHANGES as usize),
        ("each packet of another machine", 1),
    ] {
        let mut flows = all
            .iter()
            .cycle()
            .step_by(149)
            .flat_map(|flow| std::iter::repeat_n(flow, repeats));
        let round = |_| seconds(empty, one.iter().cycle()) / seconds(full, &mut flows);
        let mut shares: Vec<f64> = (0..ROUNDS).map(round).collect();
        shares.sort_by(f64::total_cmp);
        let [low, median, high] = [1, 2, 3].map(|quarter| shares[quarter * ROUNDS / 4]);
        println!(
            "full tables, {what}: {median:.3} of the packet rate (quartiles {low:.3}, {high:.3})"
        );
    }
}

fn main() {
    if lab::privileges::require()
        .inspect_err(|error| eprintln!("{error}"))
        .is_ok()
    {
        Rig::with(|empty| Rig::with(|full| compare(empty, full)));
    }
}
