//! What a paced TCP stream costs on each path, finely enough to tell paths apart that differ by a hundredth.
//!
//! A control group will not do for that. Cores are mostly idle here, and what the kernel does on an idle core or in threads of
//! its own is in no group: a third of all. So a program that yields to everybody spins on each core, and the time that it does
//! not get is the cost, less what the daemons of other paths took. Paths take [turns](super::turns).

use std::collections::BTreeSet;
use std::process::Command;
use std::thread;
use std::time::Duration;

use lab::Outcome;
use lab::program::own_program;

use super::measure::Bench;
use super::network::Lane;
use super::turns::{Player, Stream, TURN_MILLIS, Together, order};

/// The spinning begins so much earlier, and ends so much later: the kernel frees some memory only after a grace period.
const LEAD_MILLIS: u64 = 2;
const TAIL_MILLIS: u64 = 25;

/// CPU seconds per gigabit of each lane, in one round.
pub(super) fn costs(bench: &Bench<'_>, lanes: &[Lane<'_>], gbits: f64) -> Outcome<Together> {
    let own = own_program();
    let rate = format!("{:.0}", gbits * 1e3);
    let streams = lanes
        .iter()
        .map(|lane| Stream::start(bench, lane, "pace", &[&rate]));
    let mut streams = streams.collect::<Outcome<Vec<_>>>()?;
    let mut spinners = Vec::new();
    let places = lanes.iter().flat_map(|lane| [&lane.from[0], &lane.to]);
    let cores: BTreeSet<&str> = places.flat_map(|place| place.cores.split(',')).collect();
    for core in cores {
        let mut spin = Command::new("taskset");
        spin.args(["-c", core, "chrt", "--idle", "0"]);
        spin.args([&own, "traffic", "spin"]);
        spinners.push(Player::start(bench.meter.yielding(&spin))?);
    }
    let mut sums = vec![(0.0, 0.0); lanes.len()];
    for at in order(lanes.len(), bench.seconds) {
        let others = || -> f64 {
            let others = lanes.iter().filter(|lane| lane.name != lanes[at].name);
            others.map(|lane| bench.meter.now(lane.name).group).sum()
        };
        let before = others();
        let (seconds, gbits) = turn(&mut streams[at].sender, &mut spinners)?;
        // Of a stream that stalled, some went when nobody measured.
        if gbits > 0.0 {
            sums[at].0 += seconds - (others() - before);
            sums[at].1 += gbits;
        }
    }
    let costs = sums.into_iter().map(|(seconds, gbits)| seconds / gbits);
    Ok(Together::new(lanes, costs))
}

/// CPU seconds of the whole machine, and gigabits.
fn turn(sender: &mut Player, spinners: &mut [Player]) -> Outcome<(f64, f64)> {
    for spinner in &mut *spinners {
        spinner.ask(LEAD_MILLIS + TURN_MILLIS + TAIL_MILLIS)?;
    }
    thread::sleep(Duration::from_millis(LEAD_MILLIS));
    sender.ask(TURN_MILLIS)?;
    let seconds = spinners.iter_mut().map(Player::answer);
    Ok((seconds.sum::<Outcome<f64>>()?, sender.answer()?))
}
