//! `cargo xtask bench idle-cost`: what it costs a daemon to look after its host: many containers that do nothing, a bridge that
//! somebody keeps deleting, and a container that gives itself thousands of addresses.

use std::fs;
use std::thread;
use std::time::Duration;

use clap::Args;
use lab::Outcome;
use lab::host::Host;
use lab::namespace::Namespace;
use lab::polling::{Stopwatch, try_for};
use lab::program::output;
use lab::setup::{self, Program};
use lab::testbed::Testbed;

use crate::figures::{Figure, cpu_seconds, figure, resident_mb, table};
use crate::frame::{Benchmark, between};
use crate::machine;

/// How long each part lasts: as long as the longest of the daemon's periods.
const TIME: Duration = Duration::from_secs(60);
/// Addresses that a container gives itself.
const OWN_ADDRESSES: u32 = 20_000;

#[derive(Args)]
pub(crate) struct Options {
    /// Containers on the host
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = between(2, 4000))]
    containers: u64,
}

impl Benchmark for Options {
    const TESTBED: &str = "weft_idle";
    const PROGRAMS: &[&[Program]] = &[setup::FOR_DEMO];

    fn measure(&self, testbed: &Testbed) -> Outcome<()> {
        let daemon = Daemon::set_up(testbed, self.containers)?;
        let mut figures = vec![figure(
            format!("{} idle containers", self.containers),
            daemon.idle_percent(2 * TIME)?,
            "% of a core",
        )];
        figures.extend(daemon.delete_bridges()?);
        figures.extend(daemon.add_many_addresses()?);
        println!(
            "\n## Looking after a host\n\nWhat a daemon does beside carrying packets, {}.\n\n{}",
            machine::describe(),
            table(&figures),
        );
        Ok(())
    }
}

/// The table of the performance report: CPU and memory of a daemon with idle containers.
pub(crate) fn for_report(testbed: &Testbed, containers: u64) -> Outcome<String> {
    let daemon = Daemon::set_up(testbed, containers)?;
    let (percent, memory) = (daemon.idle_percent(TIME)?, resident_mb(daemon.pid()?)?);
    Ok(format!(
        "| Containers | CPU, % of one core | Resident memory, MiB |\n|---|---|---|\n\
         | {containers} | {percent:.2} | {memory:.0} |\n"
    ))
}

/// A daemon with containers.
struct Daemon {
    host: Host,
    containers: Vec<Namespace>,
}

impl Daemon {
    fn set_up(testbed: &Testbed, count: u64) -> Outcome<Self> {
        let host = testbed.host("host", 1)?;
        output(&mut host.launch_command(&["--ipalloc-init", "consensus=1"]))?;
        let mut containers = Vec::new();
        for number in 0..count {
            let container = testbed.namespace(&format!("c{number}"))?;
            host.try_weft(&["attach", "--netns", container.name()])?;
            containers.push(container);
        }
        println!("{count} containers attached");
        Ok(Self { host, containers })
    }

    fn pid(&self) -> Outcome<u32> {
        let pid = self.host.daemon_pid().ok_or("no daemon is running")?;
        Ok(pid.cast_unsigned())
    }

    /// CPU seconds of the daemon and of the programs it ran.
    fn cpu_secs(&self) -> Outcome<f64> {
        cpu_seconds(self.pid()?)
    }

    fn log_lines(&self) -> usize {
        self.host.log().lines().count()
    }

    /// The percentage of one core that the daemon uses over `time` while nothing happens.
    fn idle_percent(&self, time: Duration) -> Outcome<f64> {
        // What attaching left to do is done by then.
        thread::sleep(Duration::from_secs(15));
        let before = self.cpu_secs()?;
        thread::sleep(time);
        Ok((self.cpu_secs()? - before) / time.as_secs_f64() * 100.0)
    }

    /// Somebody deletes the bridge every second.
    fn delete_bridges(&self) -> Outcome<Vec<Figure>> {
        let (before, lines) = (self.cpu_secs()?, self.log_lines());
        let time = Stopwatch::start();
        while time.elapsed() < TIME {
            // It may not be back yet.
            let _ = self.host.namespace.try_ip(&["link", "del", "weave"]);
            thread::sleep(Duration::from_secs(1));
        }
        let share = (self.cpu_secs()? - before) / time.elapsed().as_secs_f64();
        let lines = self.log_lines() - lines;
        let back = Stopwatch::start();
        try_for("all ports in the bridge", 2 * TIME, || {
            let ports = ["-o", "link", "show", "master", "weave"];
            let count = self.host.namespace.try_ip(&ports)?.lines().count();
            if count > self.containers.len() {
                Ok(())
            } else {
                Err(format!("{count} ports"))
            }
        })?;
        let what = |what: &str| format!("a bridge deleted every second for a minute: {what}");
        let back = back.elapsed().as_secs_f64();
        Ok(vec![
            figure(what("CPU"), share * 100.0, "% of a core"),
            figure(what("lines of log"), lines as f64, ""),
            figure(what("all containers back after"), back, "s"),
        ])
    }

    /// A container puts thousands of addresses on its own interface, and the daemon is started again.
    fn add_many_addresses(&self) -> Outcome<Vec<Figure>> {
        let script: String = (0..OWN_ADDRESSES)
            .map(|n| {
                format!(
                    "address add 10.40.{}.{}/12 dev ethwe\n",
                    n / 250,
                    n % 250 + 1
                )
            })
            .collect();
        let file = self.host.path("batch");
        fs::write(&file, script).map_err(|error| error.to_string())?;
        let before = self.restart()?.1;
        self.containers[0].try_ip(&["-batch", &file.to_string_lossy()])?;
        let (answered, after) = self.restart()?;
        let what = |what: &str| format!("{OWN_ADDRESSES} addresses in one container: {what}");
        Ok(vec![
            figure(what("`attach` and `ps` answered after"), answered, "s"),
            figure(what("memory"), after - before, "MB"),
        ])
    }

    /// Kills the daemon. Returns how long the first who ask the next one wait, and its memory.
    fn restart(&self) -> Outcome<(f64, f64)> {
        let old = self.pid()?;
        lab::program::signal(&[old], "KILL");
        try_for("another daemon", TIME, || {
            let status = self.host.try_weft(&["status"]);
            status.and_then(|_| self.pid()).and_then(|pid| {
                if pid == old {
                    Err("the old one".to_owned())
                } else {
                    Ok(())
                }
            })
        })?;
        let time = Stopwatch::start();
        self.host.try_weft(&["ps"])?;
        let listed = time.elapsed();
        let time = Stopwatch::start();
        self.host
            .try_weft(&["attach", "--netns", self.containers[1].name()])?;
        let slowest = listed.max(time.elapsed()).as_secs_f64();
        thread::sleep(Duration::from_secs(5));
        Ok((slowest, resident_mb(self.pid()?)?))
    }
}
