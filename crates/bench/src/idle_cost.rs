//! `cargo xtask upkeep`: what it costs a daemon to look after its host: many containers that do nothing, a bridge that
//! somebody keeps deleting, and a container that gives itself thousands of addresses.

use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::thread;
use std::time::Duration;

use crate::bench::Bench;
use crate::findings::{Finding, cpu_seconds, finding, resident_mb, table};
use crate::options::exit_code;
use crate::race::document;
use crate::stage::{Outcome, Stage, run, text, wait_for};
use crate::stopwatch::Stopwatch;
use lab::setup;

const STAGE: &str = "weftupkeep";
const HOST: &str = "host";
/// How long each part lasts: as long as the longest of the daemon's periods.
const TIME: Duration = Duration::from_secs(60);
/// Addresses that a container gives itself.
const OWN_ADDRESSES: u32 = 20_000;

/// What was asked for on the command line.
struct Plan {
    containers: u64,
    bench: Bench,
}

/// Runs the measurement and prints the table.
pub(crate) fn run_upkeep(arguments: &[&str]) -> ExitCode {
    let done = read(arguments).and_then(|plan| measure(&plan));
    exit_code("the measurement failed", done)
}

fn read(arguments: &[&str]) -> Outcome<Plan> {
    let mut plan = Plan {
        containers: 500,
        bench: Bench::default(),
    };
    let bench = Bench::read(arguments, |name, options| {
        match name {
            "--containers" => plan.containers = options.number()?.clamp(2, 4000),
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    Ok(Plan { bench, ..plan })
}

/// Whether everything that was to be checked is well.
fn measure(plan: &Plan) -> Outcome<bool> {
    let missing = setup::ensure(setup::FOR_DEMO);
    if !missing.is_empty() {
        return Err(format!("please install: {}", missing.join(" ")));
    }
    let weft = plan.bench.weft()?;
    let host = Host::set_up(&weft, plan.containers)?;
    let mut findings = host.rest(plan.containers)?;
    findings.extend(host.lose_bridges()?);
    findings.extend(host.bear_a_greedy_container()?);
    let (text, reached) = report(&findings);
    plan.bench.finish("upkeep", &text, reached)
}

/// A daemon with containers.
struct Host<'a> {
    stage: Stage,
    weft: &'a Path,
    containers: u64,
}

impl<'a> Host<'a> {
    fn set_up(weft: &'a Path, containers: u64) -> Outcome<Self> {
        let host = Self {
            stage: Stage::new(STAGE)?,
            weft,
            containers,
        };
        host.stage.add(HOST)?;
        host.run(&[
            "launch",
            "--name",
            "00:00:00:00:00:01",
            "--ipalloc-init",
            "consensus=1",
        ])?;
        for number in 0..containers {
            host.attach(&format!("c{number}"))?;
        }
        println!("{containers} containers attached");
        Ok(host)
    }

    fn run(&self, words: &[&str]) -> Outcome<String> {
        run(&mut self.stage.weft(HOST, self.weft, words))
    }

    fn attach(&self, name: &str) -> Outcome<()> {
        self.stage.add(name)?;
        self.run(&["attach", "--netns", &self.stage.full(name)])
            .map(drop)
    }

    fn daemon(&self) -> Outcome<u32> {
        let is_daemon = |pid: &u32| {
            let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            words.split(|byte| *byte == 0).nth(1) == Some(b"daemon")
        };
        let mut pids = self.stage.pids(HOST).into_iter();
        pids.find(is_daemon).ok_or_else(|| "no daemon".to_owned())
    }

    /// CPU seconds of the daemon and of the programs it ran.
    fn cpu_secs(&self) -> Outcome<f64> {
        cpu_seconds(self.daemon()?)
    }

    fn log_lines(&self) -> usize {
        let log = self.stage.directory().join(HOST).join("run/weft.log");
        text(&fs::read(log).unwrap_or_default()).lines().count()
    }

    /// Nobody does anything.
    fn rest(&self, containers: u64) -> Outcome<Vec<Finding>> {
        // What attaching left to do is done by then.
        thread::sleep(Duration::from_secs(15));
        let before = self.cpu_secs()?;
        thread::sleep(2 * TIME);
        let share = (self.cpu_secs()? - before) / (2 * TIME).as_secs_f64();
        let what = format!("{containers} containers that do nothing");
        Ok(vec![finding(what, share * 100.0, 1.0, "% of a core")])
    }

    /// Somebody deletes the bridge every second.
    fn lose_bridges(&self) -> Outcome<Vec<Finding>> {
        let (before, lines) = (self.cpu_secs()?, self.log_lines());
        let time = Stopwatch::start();
        while time.elapsed() < TIME {
            // It may not be back yet.
            let _ = self.stage.ip(HOST, &["link", "del", "weave"]);
            thread::sleep(Duration::from_secs(1));
        }
        let share = (self.cpu_secs()? - before) / time.elapsed().as_secs_f64();
        let lines = self.log_lines() - lines;
        let back = Stopwatch::start();
        wait_for("all ports in the bridge", 2 * TIME, || {
            let ports = ["-o", "link", "show", "master", "weave"];
            let name = self.stage.full(HOST);
            let ports = run(Command::new("ip").args(["-n", &name]).args(ports))?;
            let count = ports.lines().count() as u64;
            if count > self.containers {
                Ok(())
            } else {
                Err(format!("{count} ports"))
            }
        })?;
        let what = |what: &str| format!("a bridge deleted every second for a minute: {what}");
        let back = back.elapsed().as_secs_f64();
        Ok(vec![
            finding(what("CPU"), share * 100.0, 5.0, "% of a core"),
            finding(what("lines of log"), lines as f64, 10.0, ""),
            finding(what("all containers back after"), back, 20.0, "s"),
        ])
    }

    /// A container puts thousands of addresses on its own interface, and the daemon is started again.
    fn bear_a_greedy_container(&self) -> Outcome<Vec<Finding>> {
        let script: String = (0..OWN_ADDRESSES)
            .map(|n| {
                format!(
                    "address add 10.40.{}.{}/12 dev ethwe\n",
                    n / 250,
                    n % 250 + 1
                )
            })
            .collect();
        let file = self.stage.directory().join("batch");
        fs::write(&file, script).map_err(|error| error.to_string())?;
        let before = self.restart()?.1;
        self.stage.ip("c0", &["-batch", &file.to_string_lossy()])?;
        let (answered, after) = self.restart()?;
        let what = |what: &str| format!("{OWN_ADDRESSES} addresses in one container: {what}");
        Ok(vec![
            finding(what("`attach` and `ps` answered after"), answered, 1.0, "s"),
            finding(what("memory"), after - before, 10.0, "MB"),
        ])
    }

    /// Kills the daemon. Returns how long the first who ask the next one wait, and its memory.
    fn restart(&self) -> Outcome<(f64, f64)> {
        let old = self.daemon()?;
        lab::program::signal(&[old], "KILL");
        wait_for("another daemon", TIME, || {
            let status = self.run(&["status"]);
            status.and_then(|_| self.daemon()).and_then(|pid| {
                if pid == old {
                    Err("the old one".to_owned())
                } else {
                    Ok(())
                }
            })
        })?;
        let time = Stopwatch::start();
        self.run(&["ps"])?;
        let listed = time.elapsed();
        let time = Stopwatch::start();
        self.run(&["attach", "--netns", &self.stage.full("c1")])?;
        let slowest = listed.max(time.elapsed()).as_secs_f64();
        thread::sleep(Duration::from_secs(5));
        Ok((slowest, resident_mb(self.daemon()?)?))
    }
}

/// Text for the document, and whether the goals were reached.
fn report(findings: &[Finding]) -> (String, bool) {
    let (table, is_reached) = table(findings);
    let text = format!(
        "## Looking after a host\n\n\
         Written by `cargo xtask upkeep --write`: what a daemon does beside carrying packets, {}.\n\n{table}",
        document::machine(),
    );
    (text, is_reached)
}
