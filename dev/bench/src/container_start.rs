//! `cargo xtask bench container-start`: how long it takes until a Docker container runs its program, through the proxy and
//! without it.
//!
//! Each row has a host and a Docker Engine of its own. A start lasts from the client's beginning to the first word
//! of the container's program, which has address, name and hosts file by then if it came through a proxy.

use std::io::Read;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use clap::Args;
use lab::Outcome;
use lab::dockerd::{BUSYBOX_IMAGE as IMAGE, Dockerd};
use lab::host::Host;
use lab::polling::{Stopwatch, try_for};
use lab::program::{finish, output, start};
use lab::setup::{self, Program};
use lab::testbed::Testbed;
use lab::weaver::{self, Setting};

use crate::frame::{self, Benchmark, WEAVE_NET, between};
use crate::machine;
use crate::table::{Column, Comparison, Ratio, Table};

/// Where Weave Net's proxy listens: its Unix socket has one place on a machine.
const WEAVE_PROXY: &str = "tcp://127.0.0.1:12375";
const LIMIT: Duration = Duration::from_secs(60);

const ALONE: &str = "Docker Engine alone";
const WEFT: &str = "through Weft";

const ONE: Column = Column::new("one, ms", 0);
const COLUMNS: &[Column] = &[
    ONE,
    Column::new("all at once, s", 1).ratio(Ratio::Of("the time for all at once")),
];
const COMPARISON: Comparison = Comparison {
    words: "Weft to Docker Engine alone",
    weft: WEFT,
    other: ALONE,
};

#[derive(Args)]
pub(crate) struct Options {
    /// Rounds; the table shows their median
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = between(1, 100))]
    rounds: u64,
    /// Containers that are started at once
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = between(2, 250))]
    count: u64,
}

/// A way to start containers.
struct Starter {
    name: &'static str,
    // Before the host, so that it removes its containers and stops before the host's processes are killed.
    engine: Dockerd,
    host: Host,
    /// Where its clients connect: a proxy, or Docker Engine itself.
    url: String,
    /// How many containers did not start, or timed out.
    failed: usize,
}

impl Benchmark for Options {
    const TESTBED: &str = "weft_start";
    const PROGRAMS: &[&[Program]] = &[setup::FOR_DEMO, setup::DOCKER, setup::FOR_IMAGES];

    fn measure(&self, testbed: &Testbed) -> Outcome<()> {
        let mut starters = vec![
            Starter::on(testbed, ALONE, ("alone", "172.21.5.1/24"))?,
            behind_weft(testbed)?,
        ];
        let wait = frame::peer_program(WEAVE_NET, "WEFT_PEER_WAIT");
        if let Some((weaver, wait)) = frame::weaver().zip(wait) {
            starters.push(behind_weave(testbed, &weaver, &wait)?);
        }
        // Single starts come first: Docker Engine is busy for long after many at once.
        let mut singles = Vec::new();
        for round in 1..=self.rounds {
            for starter in &mut starters {
                let millis = starter.one_after_another(self.count / 10 + 1)? * 1e3;
                println!(
                    "round {round} of {}: {}: {millis:.1} ms for one",
                    self.rounds, starter.name
                );
                singles.push(millis);
            }
        }
        let names: Vec<_> = starters.iter().map(|starter| starter.name).collect();
        let mut table = Table::new(COLUMNS, &names);
        for (round, singles) in (1..).zip(singles.chunks(names.len())) {
            for (row, starter) in starters.iter_mut().enumerate() {
                let seconds = starter.at_once(self.count)?;
                println!(
                    "round {round} of {}: {}: {seconds:.1} s for all at once",
                    self.rounds, starter.name
                );
                table.add(row, vec![singles[row], seconds]);
            }
        }
        let mut text = self.report(&table);
        for starter in starters.iter().filter(|starter| starter.failed > 0) {
            text += &format!("\n{}: {} starts failed.\n", starter.name, starter.failed);
        }
        println!("\n{text}");
        Ok(())
    }
}

impl Options {
    fn report(&self, table: &Table) -> String {
        let one = |name| table.median(name, &ONE).unwrap_or(f64::NAN);
        format!(
            "## Starting Docker containers\n\n\
             `docker run` until the container's first output, one \
             after another, and {} of `docker run --detach` at once until all have returned. Each row has a host \
             and a Docker Engine of its own. Medians of {} interleaved rounds (lowest–highest), {}.\n\n\
             {}\nWeft adds {:.0} ms to one start.\n",
            self.count,
            self.rounds,
            machine::describe(),
            table.render("method", &[COMPARISON]),
            one(WEFT) - one(ALONE),
        )
    }
}

fn behind_weft(testbed: &Testbed) -> Outcome<Starter> {
    let mut starter = Starter::on(testbed, WEFT, ("weft", "172.21.6.1/24"))?;
    let mut launch =
        starter
            .host
            .launch_command(&["--ipalloc-init", "consensus=1", "--plugin=false"]);
    output(launch.env("DOCKER_HOST", starter.engine.url()))?;
    let proxy = starter.host.try_weft(&["config"])?;
    starter.url = proxy.trim().trim_start_matches("-H=").to_owned();
    Ok(starter)
}

/// Weave Net finds its wait program in the volumes of a container named `weave`.
fn behind_weave(testbed: &Testbed, weaver: &Path, wait: &Path) -> Outcome<Starter> {
    let mut starter = Starter::on(testbed, "through Weave Net", ("weave", "172.21.7.1/24"))?;
    let directory = starter.host.directory();
    let error = |error: std::io::Error| format!("{}: {error}", directory.display());
    let mut make = vec!["create".to_owned(), "--name=weave".to_owned()];
    for volume in ["w", "w-noop", "w-nomcast"] {
        let at = directory.join(volume);
        std::fs::create_dir_all(&at).map_err(error)?;
        std::fs::copy(wait, at.join("w")).map_err(error)?;
        make.push(format!("--volume={}:/{volume}", at.display()));
    }
    let mut words: Vec<&str> = make.iter().map(String::as_str).collect();
    words.extend([IMAGE, "sh"]);
    output(&mut starter.client(&words))?;
    let arguments = [
        &["--proxy", "-H", WEAVE_PROXY, "--no-rewrite-hosts"][..],
        &[weaver::DNS_LISTEN, "172.21.7.1:53"],
        &["--ipalloc-range", "10.32.0.0/12"],
        &["--ipalloc-init", "consensus=1"],
    ];
    let setting = Setting::Engine(&starter.url);
    weaver::spawn_on(
        &starter.host,
        (weaver, setting),
        &arguments.concat(),
        |command| command,
    )?;
    starter.url = WEAVE_PROXY.to_owned();
    try_for("the proxy of Weave Net", LIMIT, || starter.one())?;
    Ok(starter)
}

impl Starter {
    fn on(testbed: &Testbed, name: &'static str, (host, bridge): (&str, &str)) -> Outcome<Self> {
        let host = testbed.host(host, 1)?;
        let engine = Dockerd::start_on(&host, bridge)?;
        Ok(Self {
            name,
            url: engine.url(),
            engine,
            host,
            failed: 0,
        })
    }

    fn client(&self, words: &[&str]) -> Command {
        self.client_at(&self.url, words)
    }

    fn client_at(&self, url: &str, words: &[&str]) -> Command {
        // A proxy may never respond.
        let mut command = self.host.namespace.entered("timeout");
        command
            .args(["-k", "5", "60", "docker", "--host", url])
            .args(words);
        command
    }

    /// Seconds until a container's program says something.
    fn one(&self) -> Outcome<f64> {
        let time = Stopwatch::start();
        let mut client = start(&mut self.client(&["run", "--rm", IMAGE, "echo", "ready"]))?;
        let mut first = [0];
        let output = client.stdout.as_mut().ok_or("a client without output")?;
        let said = output.read(&mut first).map_err(|error| error.to_string())?;
        let seconds = time.elapsed().as_secs_f64();
        finish(client, "docker run")?;
        if said == 1 {
            Ok(seconds)
        } else {
            Err("the container printed nothing".to_owned())
        }
    }

    /// Median seconds of one start, of those that came about.
    fn one_after_another(&mut self, count: u64) -> Outcome<f64> {
        let mut times = Vec::new();
        let mut failed = "none was asked for".to_owned();
        for _ in 0..count {
            match self.one() {
                Ok(time) => times.push(time),
                Err(error) => {
                    println!("{}: not started, or timed out: {error}", self.name);
                    self.failed += 1;
                    failed = error;
                }
            }
        }
        times.sort_by(f64::total_cmp);
        times.get(times.len() / 2).copied().ok_or(failed)
    }

    /// Seconds until many that were asked for at once run, or have failed.
    fn at_once(&mut self, count: u64) -> Outcome<f64> {
        let time = Stopwatch::start();
        let words = ["run", "--detach", IMAGE, "sleep", "1000"];
        let begun: Outcome<Vec<_>> = (0..count)
            .map(|_| start(&mut self.client(&words)))
            .collect();
        for client in begun? {
            if let Err(error) = finish(client, "docker run") {
                println!("{}: not started, or timed out: {error}", self.name);
                self.failed += 1;
            }
        }
        let seconds = time.elapsed().as_secs_f64();
        // One whose client had no answer may still be starting.
        let direct = self.engine.url();
        loop {
            let ids = output(&mut self.client_at(&direct, &["ps", "--quiet"]))?;
            if ids.trim().is_empty() {
                break;
            }
            for some in ids.lines().collect::<Vec<_>>().chunks(20) {
                output(&mut self.client_at(&direct, &[&["rm", "--force"], some].concat()))?;
            }
        }
        // What removing leaves to do is done by then.
        thread::sleep(Duration::from_secs(2));
        Ok(seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weft_is_compared_with_docker_engine_alone() {
        let mut table = Table::new(COLUMNS, &[ALONE, WEFT]);
        table.add(0, vec![200.0, 10.0]);
        table.add(1, vec![230.0, 13.0]);
        let text = frame::parse::<Options>(&[]).unwrap().report(&table);
        assert!(text.contains("1.30 of the time for all at once"), "{text}");
        assert!(text.contains("Weft adds 30 ms to one start"), "{text}");
    }
}
