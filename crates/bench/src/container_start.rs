//! `cargo xtask starts`: how long it takes until a Docker container runs its program, through the proxy and
//! without it.
//!
//! Each contestant has a host and an engine of its own. A start lasts from the client's beginning to the first word
//! of the container's program, which has address, name and hosts file by then if it came through a proxy.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use lab::weaver::{self, Launch, Setting, VARIABLE as ORIGINAL};

use crate::bench::{Bench, summary};
use crate::docker::{Engine, IMAGE, socket};
use crate::options::exit_code;
use crate::race::document;
use crate::stage::{Outcome, Stage, finish_started, run, start, wait_for};
use crate::stopwatch::Stopwatch;
use lab::setup;

const STAGE: &str = "weftstarts";
/// Names the program that the original puts into containers.
const ORIGINAL_WAIT: &str = "WEFT_PEER_WAIT";
/// Where the original's proxy listens: its Unix socket has one place on a machine.
const ORIGINAL_PROXY: &str = "tcp://127.0.0.1:12375";
const LIMIT: Duration = Duration::from_secs(60);

/// The goals: milliseconds added to one start, and the time of many beside the engine alone.
const ONE_GOAL_MS: f64 = 30.0;
const MANY_GOAL: f64 = 1.3;

/// What was asked for on the command line.
struct Plan {
    rounds: u64,
    count: u64,
    bench: Bench,
}

/// A way to start containers.
struct Contestant {
    name: &'static str,
    engine: Engine,
    /// Where its clients go, unless to the engine itself.
    proxy: Option<String>,
    /// How many of those started at once did not start, or whose clients never had an answer.
    failed: usize,
    /// Seconds for one, and for many at once, by round.
    rounds: [Vec<f64>; 2],
}

/// Runs the measurement and prints the table.
pub(crate) fn run_starts(arguments: &[&str]) -> std::process::ExitCode {
    let done = read(arguments).and_then(|plan| measure(&plan));
    exit_code("the measurement failed", done)
}

fn read(arguments: &[&str]) -> Outcome<Plan> {
    let mut plan = Plan {
        rounds: 5,
        count: 100,
        bench: Bench::default(),
    };
    let bench = Bench::read(arguments, |name, options| {
        match name {
            "--rounds" => plan.rounds = options.number()?.clamp(1, 100),
            "--count" => plan.count = options.number()?.clamp(2, 250),
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    Ok(Plan { bench, ..plan })
}

/// Whether everything that was to be checked is well.
fn measure(plan: &Plan) -> Outcome<bool> {
    let missing = [setup::FOR_DEMO, setup::DOCKER, setup::FOR_IMAGES]
        .map(setup::ensure)
        .concat();
    if !missing.is_empty() {
        return Err(format!("please install: {}", missing.join(" ")));
    }
    let weft = plan.bench.weft()?;
    let stage = Stage::new(STAGE)?;
    let mut contestants = vec![
        Contestant::on(&stage, "the engine alone", ("alone", "172.21.5.1/24"))?,
        behind_weft(&stage, &weft)?,
    ];
    match [
        weaver::path(),
        std::env::var_os(ORIGINAL_WAIT).map(PathBuf::from),
    ] {
        [Some(weaver), Some(wait)] => contestants.push(behind_original(&stage, &weaver, &wait)?),
        _ => println!("NOT TAKING PART: the original; set {ORIGINAL} and {ORIGINAL_WAIT}"),
    }
    // First all that is to be quick: an engine is busy for long with what many at once leave behind.
    for (at, unit) in [(0, "ms for one"), (1, "s for many at once")] {
        for round in 1..=plan.rounds {
            for contestant in &mut contestants {
                let seconds = if at == 0 {
                    contestant.one_after_another(plan.count / 10 + 1)?
                } else {
                    contestant.at_once(plan.count)?
                };
                let shown = if at == 0 { seconds * 1e3 } else { seconds };
                println!(
                    "round {round} of {}: {}: {shown:.1} {unit}",
                    plan.rounds, contestant.name
                );
                contestant.rounds[at].push(seconds);
            }
        }
    }
    let (text, reached) = report(plan, &contestants);
    plan.bench.finish("starts", &text, reached)
}

fn behind_weft(stage: &Stage, weft: &Path) -> Outcome<Contestant> {
    let host = "weft";
    let mut contestant = Contestant::on(stage, "through Weft", (host, "172.21.6.1/24"))?;
    let mut launch = stage.weft(host, weft, &["launch", "--name", "00:00:00:00:00:01"]);
    launch.args(["--ipalloc-init", "consensus=1", "--plugin=false"]);
    run(launch.env("DOCKER_HOST", socket(stage, host)))?;
    let proxy = run(&mut stage.weft(host, weft, &["config"]))?;
    contestant.proxy = Some(proxy.trim().trim_start_matches("-H=").to_owned());
    Ok(contestant)
}

/// The original finds its program in the volumes of a container of a certain name.
fn behind_original(stage: &Stage, weaver: &Path, wait: &Path) -> Outcome<Contestant> {
    let host = "original";
    let name = "through the original";
    let mut contestant = Contestant::on(stage, name, (host, "172.21.7.1/24"))?;
    let directory = stage.directory().join(host);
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
    run(&mut contestant.engine.client(&words))?;
    let arguments = [
        &["--proxy", "-H", ORIGINAL_PROXY, "--no-rewrite-hosts"][..],
        &[weaver::DNS_LISTEN, "172.21.7.1:53"],
        &["--ipalloc-range", "10.32.0.0/12"],
        &["--ipalloc-init", "consensus=1"],
    ];
    let launch = Launch {
        program: weaver,
        netns: &stage.full(host),
        directory: &directory,
        name: "00:00:00:00:00:01",
        nickname: host,
        password: None,
        setting: Setting::Engine(&socket(stage, host)),
        arguments: &arguments.concat(),
    };
    launch.spawn()?;
    contestant.proxy = Some(ORIGINAL_PROXY.to_owned());
    wait_for("the proxy of the original", LIMIT, || contestant.one())?;
    Ok(contestant)
}

impl Contestant {
    fn on(
        stage: &Stage,
        name: &'static str,
        (host, bridge): (&'static str, &str),
    ) -> Outcome<Self> {
        stage.add(host)?;
        stage.ip(host, &["link", "set", "lo", "up"])?;
        Ok(Self {
            name,
            engine: Engine::start(stage, host, bridge)?,
            proxy: None,
            failed: 0,
            rounds: [Vec::new(), Vec::new()],
        })
    }

    fn client(&self, words: &[&str]) -> std::process::Command {
        match &self.proxy {
            Some(proxy) => self.engine.client_at(proxy, words),
            None => self.engine.client(words),
        }
    }

    /// Seconds until a container's program says something.
    fn one(&self) -> Outcome<f64> {
        let time = Stopwatch::start();
        let mut client = start(&mut self.client(&["run", "--rm", IMAGE, "echo", "ready"]))?;
        let mut first = [0];
        let output = client.stdout.as_mut().ok_or("a client without output")?;
        let said = output.read(&mut first).map_err(|error| error.to_string())?;
        let seconds = time.elapsed().as_secs_f64();
        finish_started(client, "docker run")?;
        if said == 1 {
            Ok(seconds)
        } else {
            Err("a silent container".to_owned())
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
                    println!("{}: not started, or no answer in time: {error}", self.name);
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
            if let Err(error) = finish_started(client, "docker run") {
                println!("{}: not started, or no answer in time: {error}", self.name);
                self.failed += 1;
            }
        }
        let seconds = time.elapsed().as_secs_f64();
        // One whose client had no answer may still be starting.
        loop {
            let ids = run(&mut self.engine.client(&["ps", "--quiet"]))?;
            if ids.trim().is_empty() {
                break;
            }
            for some in ids.lines().collect::<Vec<_>>().chunks(20) {
                run(&mut self.engine.client(&[&["rm", "--force"], some].concat()))?;
            }
        }
        // What removing leaves to do is done by then.
        thread::sleep(Duration::from_secs(2));
        Ok(seconds)
    }

    /// Lowest, median and highest of the rounds.
    fn summary(&self, column: usize) -> (f64, f64, f64) {
        summary(self.rounds[column].iter().copied())
    }
}

/// Text for the document, and whether the goals were reached.
fn report(plan: &Plan, contestants: &[Contestant]) -> (String, bool) {
    let mut text = format!(
        "## Starting Docker containers\n\n\
         Written by `cargo xtask starts --write`. `docker run` until the container's program says its first word, one \
         after another, and {} of `docker run --detach` at once until all have returned. Each contestant has a host \
         and an engine of its own. Medians of {} interleaved rounds (lowest–highest), {}.\n\n\
         | who | one, ms | {} at once, s |\n\
         |---|---|---|\n",
        plan.count,
        plan.rounds,
        document::machine(),
        plan.count,
    );
    for contestant in contestants {
        let [one, many] = [0, 1].map(|column| contestant.summary(column));
        text.push_str(&format!(
            "| {} | {:.0} ({:.0}–{:.0}) | {:.1} ({:.1}–{:.1}){} |\n",
            contestant.name,
            one.1 * 1e3,
            one.0 * 1e3,
            one.2 * 1e3,
            many.1,
            many.0,
            many.2,
            match contestant.failed {
                0 => String::new(),
                failed => format!(", {failed} failed"),
            }
        ));
    }
    let [alone, weft, ..] = contestants else {
        return (text, false);
    };
    let failed = alone.failed + weft.failed;
    let (verdict, is_reached) = judge(
        (weft.summary(0).1 - alone.summary(0).1) * 1e3,
        weft.summary(1).1 / alone.summary(1).1,
        failed,
    );
    (text + &verdict, is_reached)
}

/// Milliseconds added to one start, the time of many beside the engine alone, and how many failed.
fn judge(added_ms: f64, ratio: f64, failed: usize) -> (String, bool) {
    let is_reached = added_ms <= ONE_GOAL_MS && ratio <= MANY_GOAL && failed == 0;
    let word = if is_reached { "reached" } else { "missed" };
    let text = format!(
        "\nWeft adds {added_ms:.0} ms to one start (goal {ONE_GOAL_MS}); many take {ratio:.2} of the engine's time \
         (goal {MANY_GOAL}): {word}.\n"
    );
    (text, is_reached)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_goals_are_to_be_reached() {
        assert!(judge(30.0, 1.3, 0).1);
        assert!(!judge(31.0, 1.0, 0).1 && !judge(0.0, 1.4, 0).1 && !judge(0.0, 1.0, 1).1);
        assert_eq!(summary([3.0, 1.0, 2.0].into_iter()), (1.0, 2.0, 3.0));
        assert!(read(&["--count", "x"]).is_err());
    }
}
