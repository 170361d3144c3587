//! The part `cost`: what each daemon spends on a byte of one TCP stream, closely enough to see a change of 2%.
//!
//! The paths take [turns](super::turns), and the scheduler's accounts of their daemons are read around each. System calls are
//! counted afterwards, because counting slows them down.

use std::fs;
use std::process::Command;
use std::time::Duration;

use lab::Outcome;
use lab::polling::{Stopwatch, try_for};

use super::measure::Bench;
use super::network::{Lane, Place};
use super::turns::{self, Player, Stream, TURN_MILLIS};
use crate::figures::TICKS_PER_SECOND;
use crate::machine;

const BYTES_PER_GBIT: f64 = 1e9 / 8.0;
const COUNTING_MILLIS: u64 = 500;
const PERF_PATIENCE: Duration = Duration::from_secs(10);

/// What one host has used since some moment, or between two.
#[derive(Clone, Copy, Default)]
struct Usage {
    /// Of the daemon's threads, with the kernel's work on their behalf.
    cpu_seconds: f64,
    wake_ups: f64,
    idle_seconds: f64,
}

impl Usage {
    fn read(host: &MeasuredHost) -> Self {
        let mut usage = Self {
            idle_seconds: idle_seconds(&host.core),
            ..Self::default()
        };
        let threads = host
            .daemons
            .iter()
            .flat_map(|pid| fs::read_dir(format!("/proc/{pid}/task")));
        for thread in threads.flatten().flatten() {
            let read = |file| fs::read_to_string(thread.path().join(file)).unwrap_or_default();
            usage.cpu_seconds += number_after(&read("schedstat"), "") / 1e9;
            usage.wake_ups += number_after(&read("status"), "\nvoluntary_ctxt_switches:");
        }
        usage
    }

    fn add_difference(&mut self, before: Self, after: Self) {
        self.cpu_seconds += after.cpu_seconds - before.cpu_seconds;
        self.wake_ups += after.wake_ups - before.wake_ups;
        self.idle_seconds += after.idle_seconds - before.idle_seconds;
    }
}

struct MeasuredHost {
    daemons: Vec<u32>,
    core: String,
}

/// One path's stream, and the totals of its turns. Each pair is the sender's and the receiver's.
struct Account {
    stream: Stream,
    hosts: [MeasuredHost; 2],
    used: [Usage; 2],
    gbits: f64,
    seconds: f64,
}

impl Account {
    fn open(bench: &Bench<'_>, lane: &Lane<'_>) -> Outcome<Self> {
        let host = |place: &Place<'_>| MeasuredHost {
            daemons: bench.meter.processes_in(lane.name, place.host_name),
            core: place.cores.clone(),
        };
        Ok(Self {
            stream: Stream::start(bench, lane, "pour", &[])?,
            hosts: [host(&lane.from[0]), host(&lane.to)],
            used: Default::default(),
            gbits: 0.0,
            seconds: 0.0,
        })
    }

    fn pour(&mut self, millis: u64) -> Outcome<f64> {
        self.stream.sender.ask(millis)?;
        self.stream.sender.answer()
    }

    fn take_turn(&mut self) -> Outcome<()> {
        let before = self.hosts.each_ref().map(Usage::read);
        let clock = Stopwatch::start();
        self.gbits += self.pour(TURN_MILLIS)?;
        self.seconds += clock.elapsed().as_secs_f64();

        for ((used, host), before) in self.used.iter_mut().zip(&self.hosts).zip(before) {
            used.add_difference(before, Usage::read(host));
        }
        Ok(())
    }

    /// Counts the system calls of both daemons for each megabyte of one more turn.
    fn count_system_calls(&mut self, bench: &Bench<'_>) -> Outcome<f64> {
        let file = bench.testbed.directory().join("system-calls.csv");
        let daemons = self.hosts.iter().flat_map(|host| &host.daemons);
        let daemons = Vec::from_iter(daemons.map(u32::to_string)).join(",");

        // perf counts while the shell runs, which is until it gets a line.
        let mut perf = Command::new("perf");
        perf.args([
            "stat",
            "-x",
            " ",
            "-e",
            "raw_syscalls:sys_enter",
            "-p",
            &daemons,
            "-o",
        ]);
        perf.arg(&file)
            .args(["--", "sh", "-c", "echo 0; read line"]);
        let mut counter = Player::start(perf)?;
        let megabytes = self.pour(COUNTING_MILLIS)? * BYTES_PER_GBIT / 1e6;
        counter.ask(0)?;

        let calls = try_for("perf's count", PERF_PATIENCE, || {
            let text = fs::read_to_string(&file).unwrap_or_default();
            let line = text.lines().find(|line| line.contains("sys_enter"));
            line.map(|line| number_after(line, ""))
                .ok_or_else(|| text.clone())
        })?;
        Ok(calls / megabytes)
    }

    fn row(&mut self, bench: &Bench<'_>) -> Outcome<Vec<f64>> {
        let (bytes, [sender, receiver]) = (self.gbits * BYTES_PER_GBIT, self.used);
        let cycles_per_byte = |used: Usage| used.cpu_seconds * machine::hertz() / bytes;
        Ok(vec![
            self.gbits / self.seconds,
            cycles_per_byte(sender),
            cycles_per_byte(receiver),
            self.count_system_calls(bench)?,
            (sender.wake_ups + receiver.wake_ups) / bytes * 1e6,
            sender.idle_seconds / self.seconds * 100.0,
            receiver.idle_seconds / self.seconds * 100.0,
        ])
    }
}

/// Measures one round, and returns a row for each lane.
pub(super) fn round(bench: &Bench<'_>, lanes: &[Lane<'_>]) -> Outcome<Vec<Vec<f64>>> {
    let accounts = lanes.iter().map(|lane| Account::open(bench, lane));
    let mut accounts = accounts.collect::<Outcome<Vec<_>>>()?;
    for index in turns::order(lanes.len(), bench.seconds) {
        accounts[index].take_turn()?;
    }
    accounts
        .iter_mut()
        .map(|account| account.row(bench))
        .collect()
}

/// Returns the first word after `label` as a number, or 0 for a thread that has ended.
fn number_after(text: &str, label: &str) -> f64 {
    let word = text
        .split_once(label)
        .and_then(|(_, rest)| rest.split_whitespace().next());
    word.and_then(|word| word.parse().ok()).unwrap_or_default()
}

/// Returns not a number for a host that has several cores.
fn idle_seconds(core: &str) -> f64 {
    const IDLE_COLUMN: usize = 3;
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let columns = stat
        .lines()
        .find_map(|line| line.strip_prefix(&format!("cpu{core} ")));
    let ticks = columns.and_then(|columns| columns.split(' ').nth(IDLE_COLUMN)?.parse().ok());
    ticks.unwrap_or(f64::NAN) / TICKS_PER_SECOND
}
