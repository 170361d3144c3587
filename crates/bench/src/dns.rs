//! `cargo xtask lookups`: how many questions about names a server answers, beside dnsmasq and the original.
//!
//! ```text
//!   core 0: dnsperf, and the resolver all pass questions on to ── veth ── core 1: one of the servers
//! ```
//!
//! Every server has the same names, a pair of namespaces of its own and no cache, and is asked in turn,
//! round after round. The resolver is a Weft with names of another domain, because it takes the least from who asks. Packets are received on the core of who gets them, as between two machines. One more
//! Weft has a hundred times as many names.

mod lateness;

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use lab::program::in_front_of;
use lab::weaver::{self, Launch, Setting, VARIABLE as ORIGINAL};

use crate::bench::{Bench, summary};
use crate::options::exit_code;
use crate::race::document;
use crate::race::meter::Meter;
use crate::stage::{Outcome, Stage, run, wait_for};
use lab::setup;
use lateness::{Lateness, Span};

const STAGE: &str = "weftasks";
const SERVER: &str = "10.53.0.1";
const CLIENT: &str = "10.53.0.2";
const LIMIT: Duration = Duration::from_secs(60);
/// Questions that are not answered yet, at most. They come from one socket: to look at many would cost who asks more
/// than the asking.
const OPEN: &str = "100";
/// The names of each server.
const DOMAIN: &str = "weave.local";
/// The names of the resolver, and how many: so many more than are open that none is asked for twice at once.
const FOREIGN_DOMAIN: &str = "example.com";
const FOREIGN_NAMES: u64 = 2000;

/// How long questions are asked for at a time to learn how late answers are.
const STRETCH_MILLIS: &str = "500";
/// As long, and the time the programs need to start and to wait for the last answers.
const WITNESS_MILLIS: &str = "1000";

/// What differs by chance.
const SPREAD: f64 = 0.1;

/// What was asked for on the command line.
struct Plan {
    rounds: u64,
    seconds: u64,
    names: u64,
    weight: u64,
    bench: Bench,
}

/// One server and what was measured of it, for each kind of question.
struct Contestant {
    name: &'static str,
    names: u64,
    rounds: [Vec<Sample>; 2],
}

/// What is asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Own,
    Forwarded,
}

/// One round.
#[derive(Debug, Clone, Copy)]
struct Sample {
    per_second: f64,
    cpu_micros: f64,
    /// How late answers are at half that rate.
    late: Lateness,
    /// Share of the machine's busy time that was ours.
    counted: f64,
}

/// The Weft with more names than the others, and how many times as many.
const GROWN: &str = "weft-grown";
const GROWTH: u64 = 100;

const KINDS: [Kind; 2] = [Kind::Own, Kind::Forwarded];

impl Kind {
    /// The file with the questions to a server that has so many names.
    fn file(self, names: u64) -> String {
        match self {
            Self::Own => format!("own-{names}"),
            Self::Forwarded => "forwarded".to_owned(),
        }
    }
}

/// Runs the measurement and prints the tables.
pub(crate) fn run_lookups(arguments: &[&str]) -> ExitCode {
    exit_code(
        "the measurement failed",
        read(arguments).and_then(|plan| measure(&plan)),
    )
}

fn read(arguments: &[&str]) -> Outcome<Plan> {
    let mut plan = Plan {
        rounds: 5,
        seconds: 3,
        names: 1000,
        weight: 1,
        bench: Bench::default(),
    };
    let bench = Bench::read(arguments, |name, options| {
        match name {
            "--rounds" => plan.rounds = options.number()?.clamp(1, 100),
            "--seconds" => plan.seconds = options.number()?.clamp(1, 600),
            "--names" => plan.names = options.number()?.clamp(1, 1000),
            "--weight" => plan.weight = options.number()?.clamp(1, 100),
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    Ok(Plan { bench, ..plan })
}

/// Whether everything that was to be checked is well.
fn measure(plan: &Plan) -> Outcome<bool> {
    let missing = setup::ensure(setup::FOR_LOOKUPS);
    if !missing.is_empty() {
        return Err(format!("please install: {}", missing.join(" ")));
    }
    let weft = plan.bench.weft()?;
    let meter = Meter::new(STAGE, plan.weight);
    let stage = Stage::new(STAGE)?;
    let ground = Ground {
        stage: &stage,
        meter: &meter,
        plan,
        weft: &weft,
    };
    ground.write_questions()?;
    let mut contestants = vec![
        ground.start_weft("weft", plan.names)?,
        ground.start_dnsmasq()?,
    ];
    match weaver::path() {
        Some(weaver) => contestants.push(ground.start_original(&weaver)?),
        None => println!("NOT TAKING PART: the original router; set {ORIGINAL} to its weaver"),
    }
    contestants.push(ground.start_weft(GROWN, plan.names * GROWTH)?);
    for round in 1..=plan.rounds {
        for contestant in &mut contestants {
            for (at, kind) in KINDS.into_iter().enumerate() {
                let sample = ground.sample(contestant, kind)?;
                println!(
                    "round {round} of {}: {}, {}: {sample:.2?}",
                    plan.rounds,
                    contestant.name,
                    kind.file(contestant.names)
                );
                contestant.rounds[at].push(sample);
            }
        }
    }
    let (text, reached) = report(plan, &contestants);
    plan.bench.finish("lookups", &text, reached == Some(true))
}

/// Where it happens.
struct Ground<'a> {
    stage: &'a Stage,
    meter: &'a Meter,
    plan: &'a Plan,
    weft: &'a Path,
}

impl Ground<'_> {
    fn file(&self, name: &str) -> PathBuf {
        self.stage.directory().join(name)
    }

    fn write(&self, name: &str, text: &str) -> Outcome<()> {
        let path = self.file(name);
        fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))
    }

    /// What is asked, and the resolver for the rest.
    fn write_questions(&self) -> Outcome<()> {
        let grown = self.plan.names * GROWTH;
        self.write_names(&Kind::Own.file(self.plan.names), self.plan.names, DOMAIN)?;
        self.write_names(&Kind::Own.file(grown), grown, DOMAIN)?;
        self.write_names(&Kind::Forwarded.file(0), FOREIGN_NAMES, FOREIGN_DOMAIN)?;
        self.write("resolv.conf", &format!("nameserver {CLIENT}\n"))
    }

    /// Questions for so many names, and the names as each server takes them. The order is one in which
    /// neighbours are far from each other.
    fn write_names(&self, file: &str, names: u64, domain: &str) -> Outcome<()> {
        let (mut questions, mut hosts, mut puts) = (String::new(), String::new(), String::new());
        for number in 0..names {
            let _ = writeln!(questions, "host{}.{domain} A", number * 7919 % names);
            let address = format!(
                "10.{}.{}.{}",
                40 + (number >> 16),
                number >> 8 & 255,
                number & 255
            );
            let _ = writeln!(hosts, "{address} host{number}.{domain}");
            let _ = write!(
                puts,
                "url = \"http://127.0.0.1:6784/name/c{number}/{address}\"\nrequest = PUT\nsilent\n\
                 data = \"fqdn=host{number}.{domain}\"\nnext\n"
            );
        }
        self.write(file, &questions)?;
        self.write(&format!("{file}.hosts"), &hosts)?;
        self.write(&format!("{file}.puts"), puts.trim_end_matches("next\n"))
    }

    /// The namespaces of a server and of who asks it, and the resolver that knows the rest.
    fn join(&self, name: &str) -> Outcome<()> {
        let asker = format!("{name}-asks");
        self.stage.add(name)?;
        self.stage.add(&asker)?;
        let near = format!("{SERVER}/24");
        let far = format!("{CLIENT}/24");
        self.stage
            .cable((name, "eth0", &near), (&asker, "eth0", &far))?;
        self.receive_on_core(1, name)?;
        self.receive_on_core(0, &asker)?;
        let listen = format!("{CLIENT}:53");
        let mut resolver = self.stage.weft(&asker, self.weft, &["launch"]);
        resolver
            .args(["--name", "00:00:00:00:00:02"])
            .args(["--dns-listen-address", &listen])
            .args(["--dns-domain", FOREIGN_DOMAIN]);
        let resolver = on_core(0, &resolver);
        run(&mut self.meter.inside(&lane(name, &asker), &asker, &resolver))?;
        self.put_names(&asker, &Kind::Forwarded.file(0))
    }

    /// Has the kernel take in packets of a namespace on this core. By itself it does so on that of who sends
    /// them.
    fn receive_on_core(&self, core: usize, space: &str) -> Outcome<()> {
        let mask = format!(
            "echo {:x} > /sys/class/net/eth0/queues/rx-0/rps_cpus",
            1 << core
        );
        run(self.stage.command(space, "sh").args(["-c", &mask])).map(drop)
    }

    /// Starts a server that ends with its namespace.
    fn spawn(&self, name: &str, space: &str, command: &Command) -> Outcome<()> {
        let log = fs::File::create(self.file(&format!("{space}.log")));
        let log = log.map_err(|error| format!("{space}: {error}"))?;
        let copy = log
            .try_clone()
            .map_err(|error| format!("{space}: {error}"))?;
        let mut command = self.meter.inside(&lane(name, space), space, command);
        command
            .stdin(Stdio::null())
            .stdout(copy)
            .stderr(log)
            .current_dir(self.stage.directory());
        let spawned = command.spawn();
        spawned
            .map(drop)
            .map_err(|error| format!("{space}: {error}"))
    }

    fn start_weft(&self, name: &'static str, names: u64) -> Outcome<Contestant> {
        self.join(name)?;
        let listen = format!("{SERVER}:53");
        let list = self.file("resolv.conf");
        let mut launch = self.stage.weft(name, self.weft, &["launch"]);
        launch
            .args([
                "--name",
                "00:00:00:00:00:01",
                "--dns-listen-address",
                &listen,
            ])
            .arg("--resolv-conf")
            .arg(list);
        run(&mut self
            .meter
            .inside(&lane(name, name), name, &on_core(1, &launch)))?;
        self.name_all(name, names)
    }

    fn start_original(&self, weaver: &Path) -> Outcome<Contestant> {
        let name = "original";
        self.join(name)?;
        let (listen, list) = (format!("{SERVER}:53"), self.file("resolv.conf"));
        let launch = Launch {
            program: weaver,
            netns: &self.stage.full(name),
            directory: &self.file(name),
            name: "00:00:00:00:00:01",
            nickname: name,
            password: None,
            setting: Setting::Alone,
            arguments: &[
                weaver::DNS_LISTEN,
                &listen,
                "--resolv-conf",
                &list.to_string_lossy(),
            ],
        };
        let lane = lane(name, name);
        launch.spawn_by(|command| self.meter.inside(&lane, name, &on_core(1, &command)))?;
        self.name_all(name, self.plan.names)
    }

    fn start_dnsmasq(&self) -> Outcome<Contestant> {
        let (name, names) = ("dnsmasq", self.plan.names);
        self.join(name)?;
        let mut command = self.stage.command(name, "dnsmasq");
        command
            .args([
                "--no-daemon",
                "--no-resolv",
                "--no-hosts",
                "--bind-interfaces",
            ])
            .args(["--conf-file=/dev/null", "--user=root", "--cache-size=0"])
            .args(["--local=/weave.local/", "--dns-forward-max=2000"])
            .arg(format!("--listen-address={SERVER}"))
            .arg(format!("--server={CLIENT}"))
            .arg(format!(
                "--addn-hosts={}",
                self.file(&format!("{}.hosts", Kind::Own.file(names)))
                    .display()
            ));
        self.spawn(name, name, &on_core(1, &command))?;
        self.contestant(name, names)
    }

    fn name_all(&self, name: &'static str, names: u64) -> Outcome<Contestant> {
        self.put_names(name, &Kind::Own.file(names))?;
        self.contestant(name, names)
    }

    /// Gives a daemon its names; Weft and the original take them alike.
    fn put_names(&self, space: &str, file: &str) -> Outcome<()> {
        wait_for(&format!("the daemon of {space}"), LIMIT, || {
            let status = "http://127.0.0.1:6784/status";
            run(self.stage.command(space, "curl").args(["-s", status]))
        })?;
        let puts = self.file(&format!("{file}.puts"));
        run(self.stage.command(space, "curl").arg("-K").arg(puts)).map(drop)
    }

    /// One that answers.
    fn contestant(&self, name: &'static str, names: u64) -> Outcome<Contestant> {
        let last = format!("host{}.weave.local", names - 1);
        wait_for(&format!("an answer of {name}"), LIMIT, || {
            let mut dig = self.stage.command(&format!("{name}-asks"), "dig");
            let answer = run(dig.args([&format!("@{SERVER}"), "+short", "+time=1", &last]))?;
            if answer.starts_with("10.") {
                Ok(())
            } else {
                Err(answer)
            }
        })?;
        Ok(Contestant {
            name,
            names,
            rounds: [Vec::new(), Vec::new()],
        })
    }

    fn sample(&self, contestant: &Contestant, kind: Kind) -> Outcome<Sample> {
        let name = contestant.name;
        let (server, asker) = (lane(name, name), lane(name, &format!("{name}-asks")));
        let before = [&server, &asker].map(|lane| self.meter.now(lane));
        let file = kind.file(contestant.names);
        let said = self.ask(name, &file)?;
        let after = [&server, &asker].map(|lane| self.meter.now(lane));
        let [served, asked] = [0, 1].map(|at| after[at].since(before[at]));
        let per_second = number_after(&said, "Queries per second:")?;
        let count = number_after(&said, "Queries completed:")?;
        Ok(Sample {
            per_second,
            cpu_micros: served.group * 1e6 / count,
            late: self.lateness(name, &file, per_second / 2.0)?,
            counted: (served.group + asked.group) / served.machine,
        })
    }

    /// How late answers are at a steady rate, by a program that does nothing else, while a witness on each core looks
    /// on.
    fn lateness(&self, name: &str, file: &str, per_second: f64) -> Outcome<Lateness> {
        let asker = format!("{name}-asks");
        let list = self.file(file).display().to_string();
        let rate = format!("{per_second:.0}");
        let asks = ["asks", SERVER, &list, &rate, STRETCH_MILLIS];
        let asks = on_core(0, &self.stage.traffic(&asker, &asks));
        let mut asks = self.meter.inside(&lane(name, &asker), &asker, &asks);
        let (mut asked, mut stood) = (Vec::new(), Vec::new());
        for _ in 0..self.plan.seconds * 2 {
            let witnesses = [self.witness(0)?, self.witness(1)?];
            asked.extend(Span::read(&run(&mut asks)?)?);
            for witness in witnesses {
                let told = witness.wait_with_output();
                let told = told.map_err(|error| format!("a witness: {error}"))?;
                if !told.status.success() {
                    return Err(format!(
                        "a witness: {}",
                        String::from_utf8_lossy(&told.stderr)
                    ));
                }
                stood.extend(Span::read(&String::from_utf8_lossy(&told.stdout))?);
            }
        }
        Ok(Lateness::of(&asked, &stood))
    }

    /// Notes when a core stands still. It belongs to no group: those have no time for who comes before everything.
    fn witness(&self, core: usize) -> Outcome<Child> {
        let stalls = self.stage.traffic("weft", &["stalls", WITNESS_MILLIS]);
        in_front_of("chrt", &["--fifo", "50"], &on_core(core, &stalls))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| format!("chrt: {error}"))
    }

    fn ask(&self, name: &str, file: &str) -> Outcome<String> {
        let asker = format!("{name}-asks");
        let mut command = self.stage.command(&asker, "dnsperf");
        command
            .args(["-s", SERVER, "-q", OPEN, "-c", "1", "-l"])
            .arg(self.plan.seconds.to_string())
            .arg("-d")
            .arg(self.file(file));
        let lane = lane(name, &asker);
        // It comes before the resolver, which then answers many questions at a time.
        let command = in_front_of("nice", &["-n", "-20"], &on_core(0, &command));
        let mut command = self.meter.inside(&lane, &asker, &command);
        run(&mut command)
    }
}

/// The group that a namespace of a contestant is counted in.
fn lane(name: &str, space: &str) -> String {
    if name == space {
        format!("{name} server")
    } else {
        format!("{name} asks")
    }
}

/// The same command on one core.
fn on_core(core: usize, command: &Command) -> Command {
    in_front_of("taskset", &["-c", &core.to_string()], command)
}

fn number_after(said: &str, words: &str) -> Outcome<f64> {
    let rest = said.split(words).nth(1).unwrap_or_default();
    let number = rest.split_whitespace().next().unwrap_or_default();
    number
        .parse()
        .map_err(|_| format!("dnsperf did not say {words:?}: {said}"))
}

/// Text for the document, and whether the goals were reached if all took part.
fn report(plan: &Plan, contestants: &[Contestant]) -> (String, Option<bool>) {
    let mut text = format!(
        "## Names beside dnsmasq and the original\n\n\
         Written by `cargo xtask lookups --write`. dnsperf asks from one core, {OPEN} questions open at most; \
         the server has the other one, {} names and no cache; `{GROWN}` has {GROWTH} times as many. \
         Names of others are passed on to a resolver on the first core, another Weft. The 99th percentile is that at half the rate, asked for by one thread that never sleeps. A guest's cores stand still at times: a witness on each notes when, and what was asked then and for as long again is left out; the next columns have the 99th percentile of all questions, and the share left out. Medians of {} interleaved \
         rounds of {} s (lowest–highest), {}{}.\n",
        plan.names,
        plan.rounds,
        plan.seconds,
        document::machine(),
        document::weight(plan.weight),
    );
    let mut reached = Some(true);
    let titles = ["names of the network", "names of others"];
    for (at, title) in titles.into_iter().enumerate() {
        text.push_str(&table(title, at, contestants));
        for goal in &GOALS {
            let Some(ratio) = goal.ratio(at, contestants) else {
                reached = None;
                continue;
            };
            let (verdict, is_reached) = goal.verdict(ratio);
            reached = reached.map(|all| all && is_reached);
            text.push_str(&verdict);
        }
    }
    (text, reached)
}

type Column = fn(&Sample) -> f64;

const RATE: Column = |sample| sample.per_second;
const CPU: Column = |sample| sample.cpu_micros;
const LATE: Column = |sample| sample.late.own;
const LATE_OF_ALL: Column = |sample| sample.late.whole;
const LEFT_OUT: Column = |sample| sample.late.left_out;
const COUNTED: Column = |sample| sample.counted;

/// The rounds of one kind of question.
fn table(title: &str, kind: usize, contestants: &[Contestant]) -> String {
    let mut text = format!(
        "\n| {title} | answers per second | server's CPU, µs each | 99th percentile, µs | of all | left out | counted CPU of all |\n\
         |---|---|---|---|---|---|---|\n"
    );
    for contestant in contestants {
        let cells = [
            (RATE, 0),
            (CPU, 1),
            (LATE, 0),
            (LATE_OF_ALL, 0),
            (LEFT_OUT, 2),
            (COUNTED, 2),
        ]
        .map(|(column, digits)| {
            let (low, middle, high) = contestant.summary(kind, column);
            format!("{middle:.digits$} ({low:.digits$}–{high:.digits$})")
        });
        let _ = writeln!(text, "| {} | {} |", contestant.name, cells.join(" | "));
    }
    text.push('\n');
    text
}

/// What Weft's median is to be beside that of another, or by itself.
struct Goal {
    other: Option<&'static str>,
    what: &'static str,
    column: Column,
    /// The bound of the ratio, and whether it is the least.
    bound: (f64, bool),
}

const GOALS: [Goal; 5] = [
    Goal {
        other: Some("original"),
        what: "rate",
        column: RATE,
        bound: (5.0, true),
    },
    Goal {
        other: Some("original"),
        what: "99th percentile",
        column: LATE,
        bound: (0.5, false),
    },
    Goal {
        other: Some("dnsmasq"),
        what: "rate",
        column: RATE,
        bound: (1.0 - SPREAD, true),
    },
    Goal {
        other: Some("dnsmasq"),
        what: "CPU time",
        column: CPU,
        bound: (1.0 + SPREAD, false),
    },
    Goal {
        other: None,
        what: "99th percentile in µs",
        column: LATE,
        bound: (1000.0, false),
    },
];

impl Goal {
    fn ratio(&self, kind: usize, contestants: &[Contestant]) -> Option<f64> {
        let median = |who: &str| {
            let contestant = contestants
                .iter()
                .find(|contestant| contestant.name == who)?;
            Some(contestant.summary(kind, self.column).1)
        };
        let other = self.other.map_or(Some(1.0), median);
        Some(median("weft")? / other?)
    }

    fn verdict(&self, ratio: f64) -> (String, bool) {
        let (bound, is_least) = self.bound;
        let is_reached = if is_least {
            ratio >= bound
        } else {
            ratio <= bound
        };
        let least = if is_least { "at least" } else { "at most" };
        let word = if is_reached { "reached" } else { "MISSED" };
        let beside = self.other.map(|other| format!(" beside {other}"));
        let (what, beside) = (self.what, beside.unwrap_or_default());
        let line = format!("* {what}{beside}: {least} {bound}; {ratio:.2}: {word}\n");
        (line, is_reached)
    }
}

impl Contestant {
    /// Lowest, median and highest of the rounds of a kind.
    fn summary(&self, kind: usize, column: fn(&Sample) -> f64) -> (f64, f64, f64) {
        summary(self.rounds[kind].iter().map(column))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contestant(name: &'static str, per_second: f64, micros: f64) -> Contestant {
        let sample = Sample {
            per_second,
            cpu_micros: micros,
            late: Lateness {
                own: micros,
                whole: micros,
                left_out: 0.0,
            },
            counted: 1.0,
        };
        Contestant {
            name,
            names: 1,
            rounds: [vec![sample], vec![sample]],
        }
    }

    #[test]
    fn goals_are_judged_beside_both() {
        let plan = read(&["--names", "5"]).expect("read");
        let others = || {
            [
                contestant("dnsmasq", 50.0, 10.0),
                contestant("original", 10.0, 60.0),
            ]
        };
        let judged = |weft| {
            let [one, two] = others();
            report(&plan, &[weft, one, two]).1
        };
        assert_eq!(judged(contestant("weft", 50.0, 10.0)), Some(true));
        assert_eq!(judged(contestant("weft", 49.0, 10.0)), Some(false));
        assert_eq!(judged(contestant("weft", 60.0, 12.0)), Some(false));
        assert_eq!(report(&plan, &[contestant("weft", 60.0, 1.0)]).1, None);
    }

    #[test]
    fn what_dnsperf_says_is_read() {
        let said = "  Queries per second:   59.5\n";
        assert_eq!(number_after(said, "Queries per second:"), Ok(59.5));
        assert!(number_after(said, "Queries lost:").is_err());
    }
}
