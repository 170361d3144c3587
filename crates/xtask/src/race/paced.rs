//! What a paced TCP stream costs on each path, finely enough to tell paths apart that differ by a hundredth.
//!
//! A control group will not do for that. Cores are mostly idle here, and what the kernel does on an idle core or in threads of
//! its own is in no group: a third of all. So a program that yields to everybody spins on each core, and the time that it does
//! not get is the cost, less what the daemons of other paths took. And as the machine's speed drifts within seconds,
//! paths take turns of a tenth of one.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::thread;
use std::time::Duration;

use super::measure::Bench;
use super::network::Lane;
use crate::stage::{Outcome, own_program};

const TURN_MILLIS: u64 = 100;
/// The spinning begins so much earlier, and ends so much later: the kernel frees some memory only after a grace period.
const LEAD_MILLIS: u64 = 2;
const TAIL_MILLIS: u64 = 25;
/// Turns of each path for each second that a round is to take.
const TURNS: u64 = 20;

/// CPU seconds per gigabit of each lane, in one round.
pub(super) fn costs(bench: &Bench<'_>, lanes: &[Lane], gbits: f64) -> Outcome<Vec<f64>> {
    let own = own_program();
    let rate = format!("{:.0}", gbits * 1e3);
    let mut streams = Vec::new();
    for lane in lanes {
        let address = lane.to.address.as_str();
        let sink = [&own, "traffic", "sink", address];
        let sink = Player::start(bench.counted(lane, &lane.to, &sink))?;
        let pace = [&own, "traffic", "pace", address, &rate];
        let pace = Player::start(bench.counted(lane, &lane.from[0], &pace))?;
        streams.push((pace, sink));
    }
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
    let mut order: Vec<usize> = (0..lanes.len()).collect();
    for _ in 0..TURNS * bench.seconds {
        for &at in &order {
            let others = || -> f64 {
                let others = lanes.iter().filter(|lane| lane.name != lanes[at].name);
                others.map(|lane| bench.meter.now(lane.name).group).sum()
            };
            let before = others();
            let (seconds, gbits) = turn(&mut streams[at].0, &mut spinners)?;
            // Of a stream that stalled, some went when nobody measured.
            if gbits > 0.0 {
                sums[at].0 += seconds - (others() - before);
                sums[at].1 += gbits;
            }
        }
        order.reverse();
    }
    let costs = sums.into_iter().map(|(seconds, gbits)| seconds / gbits);
    Ok(costs.collect())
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

/// A program of `traffic::turns`, which ends with this.
struct Player {
    child: Child,
    said: BufReader<ChildStdout>,
}

impl Player {
    /// Returns when it is ready.
    fn start(mut command: Command) -> Outcome<Self> {
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.map_err(|error| format!("a traffic program: {error}"))?;
        let said = BufReader::new(child.stdout.take().expect("it is piped"));
        let mut player = Self { child, said };
        player.answer()?;
        Ok(player)
    }

    fn ask(&mut self, millis: u64) -> Outcome<()> {
        let pipe = self.child.stdin.as_mut().expect("it is piped");
        let line = format!("{millis}\n");
        (pipe.write_all(line.as_bytes())).map_err(|error| format!("a traffic program: {error}"))
    }

    fn answer(&mut self) -> Outcome<f64> {
        let mut line = String::new();
        // One that has ended says no number.
        let _ = self.said.read_line(&mut line);
        (line.trim().parse()).map_err(|_| format!("a traffic program said {line:?}"))
    }
}

impl Drop for Player {
    fn drop(&mut self) {
        // It may have ended by itself, which is as good.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
