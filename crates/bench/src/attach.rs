//! `cargo xtask attaching`: how long it takes to attach a container, beside the `ip` commands that do the
//! same to the kernel, and beside another binary of Weft.
//!
//! The commands are those one would type: make the pair, move one end into the namespace, plug the other
//! into the bridge, an address, both ends up, the route for multicast. Weft finds a free address besides,
//! writes it to disk, guards against other subnets' multicast, and waits until packets get through.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use crate::bench::{Bench, summary};
use crate::options::exit_code;
use crate::race::document;
use crate::stage::{Outcome, Stage, run};
use crate::stopwatch::Stopwatch;
use lab::setup;

const STAGE: &str = "weftattach";
const SERVER: &str = "127.0.0.1:6784";

/// The goals: one attachment and many at once, beside the commands.
const ONE_GOAL: f64 = 2.0;
const MANY_GOAL: f64 = 1.5;

/// What was asked for on the command line.
struct Plan {
    rounds: u64,
    count: u64,
    bench: Bench,
    before: Option<PathBuf>,
}

/// Who attaches.
struct Contestant {
    name: &'static str,
    /// The host it attaches to.
    space: &'static str,
    /// The program, unless it is `ip`.
    weft: Option<PathBuf>,
    /// Seconds for one, and for many at once, by round.
    rounds: Vec<[f64; 2]>,
}

/// Runs the measurement and prints the table.
pub(crate) fn run_attaching(arguments: &[&str]) -> ExitCode {
    exit_code(
        "the measurement failed",
        read(arguments).and_then(|plan| measure(&plan)),
    )
}

fn read(arguments: &[&str]) -> Outcome<Plan> {
    let mut plan = Plan {
        rounds: 5,
        count: 100,
        bench: Bench::default(),
        before: None,
    };
    let bench = Bench::read(arguments, |name, options| {
        match name {
            "--rounds" => plan.rounds = options.number()?.clamp(1, 100),
            "--count" => plan.count = options.number()?.clamp(2, 250),
            "--before" => plan.before = Some(PathBuf::from(options.value()?)),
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
    let stage = Stage::new(STAGE)?;
    let contestant = |name, space, weft| Contestant {
        name,
        space,
        weft,
        rounds: Vec::new(),
    };
    let mut contestants = vec![contestant("ip commands", "ip", None)];
    contestants.push(contestant("weft", "weft", Some(weft)));
    let before = plan.before.clone();
    contestants.extend(before.map(|weft| contestant("weft before", "before", Some(weft))));
    for contestant in &contestants {
        contestant.set_up(&stage)?;
    }
    for round in 1..=plan.rounds {
        for contestant in &mut contestants {
            let one = contestant.one_after_another(&stage, plan.count / 5 + 1)?;
            let many = contestant.at_once(&stage, plan.count)?;
            println!(
                "round {round} of {}: {}: one {:.1} ms, {} at once {:.0} ms",
                plan.rounds,
                contestant.name,
                one * 1e3,
                plan.count,
                many * 1e3
            );
            contestant.rounds.push([one, many]);
        }
    }
    let (text, reached) = report(plan, &contestants);
    plan.bench.finish("attaching", &text, reached)
}

impl Contestant {
    fn set_up(&self, stage: &Stage) -> Outcome<()> {
        stage.add(self.space)?;
        stage.ip(self.space, &["link", "set", "lo", "up"])?;
        let Some(weft) = &self.weft else {
            stage.ip(self.space, &["link", "add", "weave", "type", "bridge"])?;
            return stage.ip(self.space, &["link", "set", "weave", "up"]);
        };
        let mut launch = stage.weft(self.space, weft, &["launch", "--name", "00:00:00:00:00:01"]);
        run(launch.args(["--ipalloc-init", "consensus=1"])).map(drop)
    }

    /// Median seconds of one attachment.
    fn one_after_another(&self, stage: &Stage, count: u64) -> Outcome<f64> {
        let containers = Containers::add(stage, self.space, count)?;
        let mut times = Vec::new();
        for number in 0..count {
            let time = Stopwatch::start();
            match &self.weft {
                Some(weft) => self.attach(stage, weft, &containers.name(number))?,
                None => self.commands(stage, &containers.name(number), number)?,
            }
            times.push(time.elapsed().as_secs_f64());
        }
        times.sort_by(f64::total_cmp);
        Ok(times[times.len() / 2])
    }

    /// Seconds until many that were asked for at once are attached.
    fn at_once(&self, stage: &Stage, count: u64) -> Outcome<f64> {
        let containers = Containers::add(stage, self.space, count)?;
        if self.weft.is_some() {
            let arguments = [
                "attachments",
                SERVER,
                &containers.prefix,
                &count.to_string(),
            ];
            let said = run(&mut stage.traffic(self.space, &arguments))?;
            let seconds = said.trim().parse();
            return seconds.map_err(|_| format!("odd answer: {said}"));
        }
        let time = Stopwatch::start();
        std::thread::scope(|scope| {
            let commands = |number| self.commands(stage, &containers.name(number), number);
            let running: Vec<_> = (0..count)
                .map(|number| scope.spawn(move || commands(number)))
                .collect();
            let mut ended = running.into_iter().map(|thread| thread.join());
            ended.try_for_each(|end| end.expect("no panic"))
        })?;
        Ok(time.elapsed().as_secs_f64())
    }

    fn attach(&self, stage: &Stage, weft: &Path, container: &str) -> Outcome<()> {
        run(&mut stage.weft(self.space, weft, &["attach", "--netns", container])).map(drop)
    }

    fn commands(&self, stage: &Stage, container: &str, number: u64) -> Outcome<()> {
        let host = stage.full(self.space);
        let (near, far) = (format!("near{number}"), format!("far{number}"));
        let address = format!("10.32.0.{}/12", number + 1);
        for words in [
            &[
                "-n", &host, "link", "add", &near, "type", "veth", "peer", "name", &far,
            ][..],
            &["-n", &host, "link", "set", &far, "netns", container],
            &["-n", &host, "link", "set", &near, "master", "weave"],
            &["-n", container, "address", "add", &address, "dev", &far],
            &["-n", &host, "link", "set", &near, "up"],
            &["-n", container, "link", "set", &far, "up"],
            &["-n", container, "route", "add", "224.0.0.0/4", "dev", &far],
        ] {
            run(Command::new("ip").args(words))?;
        }
        Ok(())
    }
}

/// Namespaces that go, and their interfaces with them, when this does.
struct Containers {
    prefix: String,
    count: u64,
}

impl Containers {
    fn add(stage: &Stage, space: &str, count: u64) -> Outcome<Self> {
        let prefix = format!("{}-c", stage.full(space));
        let containers = Self { prefix, count };
        for number in 0..count {
            run(Command::new("ip").args(["netns", "add", &containers.name(number)]))?;
        }
        Ok(containers)
    }

    fn name(&self, number: u64) -> String {
        format!("{}{number}", self.prefix)
    }
}

impl Drop for Containers {
    fn drop(&mut self) {
        for number in 0..self.count {
            // One that was never made is no matter.
            let _ = run(Command::new("ip").args(["netns", "delete", &self.name(number)]));
        }
    }
}

/// Text for the document, and whether the goals were reached.
fn report(plan: &Plan, contestants: &[Contestant]) -> (String, bool) {
    let mut text = format!(
        "## Attaching containers\n\n\
         Written by `cargo xtask attaching --write`. Namespaces are attached with any free address by one \
         `weft attach` each, then {} at once by one client. Beside it the seven `ip` commands that do as much \
         to the kernel, one after another for each namespace. Medians of {} interleaved rounds \
         (lowest–highest), {}.\n\n\
         | who | one, ms | {} at once, ms |\n\
         |---|---|---|\n",
        plan.count,
        plan.rounds,
        document::machine(),
        plan.count,
    );
    for contestant in contestants {
        let cells = [0, 1].map(|column| {
            let (low, median, high) = contestant.summary(column);
            format!("{:.1} ({:.1}–{:.1})", median * 1e3, low * 1e3, high * 1e3)
        });
        text.push_str(&format!(
            "| {} | {} |\n",
            contestant.name,
            cells.join(" | ")
        ));
    }
    let [commands, weft, ..] = contestants else {
        return (text, false);
    };
    let ratio = |column| weft.summary(column).1 / commands.summary(column).1;
    let (one, many) = (ratio(0), ratio(1));
    let is_reached = one <= ONE_GOAL && many <= MANY_GOAL;
    let word = if is_reached { "reached" } else { "missed" };
    text.push_str(&format!(
        "\nWeft beside the commands: {one:.2} of their time for one (goal {ONE_GOAL}), {many:.2} for many \
         (goal {MANY_GOAL}): {word}.\n"
    ));
    (text, is_reached)
}

impl Contestant {
    /// Lowest, median and highest of the rounds.
    fn summary(&self, column: usize) -> (f64, f64, f64) {
        summary(self.rounds.iter().map(|round| round[column]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_goals_are_judged_by_medians_beside_the_commands() {
        let plan = read(&["--rounds", "3"]).expect("read");
        let contestant = |name, one: f64, many: f64| Contestant {
            name,
            space: name,
            weft: None,
            rounds: [1.0, 3.0, 2.0]
                .map(|factor| [one * factor, many * factor])
                .to_vec(),
        };
        let commands = || contestant("ip commands", 0.01, 1.0);
        let (text, reached) = report(&plan, &[commands(), contestant("weft", 0.02, 1.5)]);
        assert!(
            reached && text.contains("| weft | 40.0 (20.0–60.0) |"),
            "{text}"
        );
        assert!(!report(&plan, &[commands(), contestant("weft", 0.021, 1.0)]).1);
        assert!(!report(&plan, &[commands(), contestant("weft", 0.01, 1.6)]).1);
    }
}
