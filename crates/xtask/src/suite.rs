//! `cargo xtask test`: builds the tests that are asked for, runs them cheapest first, and sums up.
//!
//! The test programs are started by us rather than by cargo, so that kernel tests come after the quick
//! ones and run few at a time. Docker tests mostly wait, so simulations run beside those, on what they leave of the processors.
//! A kernel test that cannot run writes a line `skipped: <test>: <why>` to the
//! standard error; it is counted as skipped, not as passed.

mod programs;
mod reading;
mod running;
mod summary;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::thread;
use std::time::Duration;

use crate::engine;
use lab::Outcome;
use lab::cargo::cargo;
use lab::cargo::workspace_root;
use lab::chance::SEEDS_APART;
use lab::patience::{Stopwatch, since_1970};
use lab::setup;
use programs::{Rung, Target};
use running::Run;

/// No test program may take longer; it is ended and counted as one failure.
const PROGRAM_TIME_MAX: Duration = Duration::from_secs(10 * 60);

/// The same where originals take part: some fourteen tests of 45 s each, one after the other.
const INTEROP_TIME_MAX: Duration = Duration::from_secs(30 * 60);

/// The same for all together that give way to the others.
const BESIDE_TIME_MAX: Duration = Duration::from_secs(25 * 60);

/// How many kernel tests run side by side: each has several daemons, on machines of two cores.
const KERNEL_TEST_THREADS: usize = 3;

/// Docker engines are heavy; one at a time.
const DOCKER_TEST_THREADS: usize = 1;

/// What speaks to engines in their own versions, and runs with a newer engine as well; and whether also with one that
/// refuses clients as old as its next generation does.
const ENGINE_TESTS: [(&str, bool); 5] = [
    ("weft docker_clients", false),
    ("weft docker_plugin", false),
    ("weft docker_proxy", true),
    ("weft docker_proxy_life", false),
    ("weft docker_proxy_wire", false),
];
const NEWEST_FLOOR: (&str, &str) = ("DOCKER_MIN_API_VERSION", "1.44");

/// From where on tests draw histories that were not tried before.
const FRESH_SEED: &str = "WEFT_FRESH_SEED";

/// The same all day, so that a failure can be looked at again by the same command.
fn seed_of_the_day() -> u64 {
    since_1970().as_secs() / 86_400 * SEEDS_APART
}

/// Runs everything. `only` limits it to programs whose name contains one of the words.
pub(crate) fn run(only: &[&str]) -> ExitCode {
    let watch = Stopwatch::start();
    let programs = match build(only) {
        Ok(programs) => programs,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
    };
    println!("test programs built: {} in {watch}", programs.len());
    let is_late = |(target, _): &(Target, PathBuf)| target.rung() >= Rung::Docker;
    let (late, early): (Vec<_>, Vec<_>) = programs.into_iter().partition(is_late);
    let is_beside =
        |(target, _): &(Target, PathBuf)| !late.is_empty() && target.rung() == Rung::Simulation;
    let (beside, early): (Vec<_>, Vec<_>) = early.into_iter().partition(is_beside);
    let mut untried = BTreeSet::new();
    let mut runs = run_in_turn(&early, &mut untried);
    let beside = thread::spawn(move || run_beside(&beside));
    runs.extend(run_in_turn(&late, &mut untried));
    if only.is_empty() {
        let examples = cargo(&[
            "test",
            "--workspace",
            "--doc",
            "--quiet",
            "--",
            "--format=pretty",
        ]);
        runs.push(Run::of(
            "doc examples",
            examples,
            BTreeSet::new(),
            PROGRAM_TIME_MAX,
            print,
        ));
    }
    runs.extend(beside.join().expect("running programs does not panic"));
    println!("\n== summary");
    for line in summary::lines(&runs) {
        println!("{line}");
    }
    if let Some(error) = untried.first() {
        println!("NOT TRIED: a newer Docker engine cannot be had: {error}");
    }
    let total = summary::total(&runs);
    println!("all in {watch}");
    println!("{total}");
    if total.failed == 0 && total.passed > 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn print(line: &str) {
    println!("{line}");
}

/// Runs programs one after the other. `untried` gets why some could not be run with a newer engine.
fn run_in_turn(programs: &[(Target, PathBuf)], untried: &mut BTreeSet<String>) -> Vec<Run> {
    let mut runs = Vec::new();
    for (target, file, tests) in with_tests(programs) {
        let limit = match target.rung() {
            Rung::Interop => INTEROP_TIME_MAX,
            Rung::Unit | Rung::Simulation | Rung::Kernel | Rung::Docker => PROGRAM_TIME_MAX,
        };
        let mut run = |(name, command): (String, Command)| {
            runs.push(Run::of(&name, command, tests.clone(), limit, print));
        };
        run((target.name(), command(target, file)));
        match with_newer_engine(target, file) {
            Ok(again) => again.into_iter().for_each(run),
            Err(error) => drop(untried.insert(error)),
        }
    }
    runs
}

/// Runs programs at the lowest priority. What each says is printed in one piece, when it has ended.
fn run_beside(programs: &[(Target, PathBuf)]) -> Vec<Run> {
    let watch = Stopwatch::start();
    let runs = with_tests(programs).map(|(target, file, tests)| {
        let mut command = lab::program::in_front_of("nice", &["-n", "19"], &command(target, file));
        command.current_dir(directory(target));
        let limit = BESIDE_TIME_MAX.saturating_sub(watch.elapsed());
        let mut said = String::new();
        let run = Run::of(&target.name(), command, tests, limit, |line| {
            said.extend([line, "\n"])
        });
        print(&said);
        run
    });
    runs.collect()
}

/// Programs with their tests, but for those that say that they have none.
fn with_tests(
    programs: &[(Target, PathBuf)],
) -> impl Iterator<Item = (&Target, &Path, BTreeSet<String>)> {
    programs.iter().filter_map(|(target, file)| {
        let tests = running::list(command(target, file));
        let has_none = tests.as_ref().is_some_and(BTreeSet::is_empty);
        (!has_none).then(|| (target, file.as_path(), tests.unwrap_or_default()))
    })
}

fn build(only: &[&str]) -> Outcome<Vec<(Target, PathBuf)>> {
    let all = programs::all(&workspace_root());
    let wanted = programs::choose(&all, only)?;
    prepare(&wanted);
    programs::build(&all, &wanted)
}

fn prepare(wanted: &[Target]) {
    if !setup::is_root() {
        println!("NOT ROOT: kernel and Docker tests need root and will be skipped");
    }
    let mut missing = setup::ensure(setup::FOR_TEST);
    missing.extend(setup::ensure(setup::DOCKER));
    missing.extend(setup::ensure(setup::DOCKER_CLIENTS));
    if wanted.iter().any(|target| target.rung() == Rung::Kernel) {
        crate::promtool::ensure();
    }
    if !missing.is_empty() {
        println!(
            "MISSING {}: tests that need them will be skipped",
            missing.join(" ")
        );
    }
}

/// Where Cargo would run a program.
fn directory(target: &Target) -> PathBuf {
    workspace_root().join("crates").join(&target.krate)
}

fn command(target: &Target, file: &Path) -> Command {
    let mut command = lab::program::command(file);
    command
        .current_dir(directory(target))
        .env(FRESH_SEED, seed_of_the_day().to_string());
    let threads = match target.rung() {
        Rung::Unit | Rung::Simulation => None,
        Rung::Kernel => Some(KERNEL_TEST_THREADS),
        Rung::Docker | Rung::Interop => Some(DOCKER_TEST_THREADS),
    };
    command.args(threads.map(|threads| format!("--test-threads={threads}")));
    command
}

/// The further runs of a program, with their names; most have none.
fn with_newer_engine(target: &Target, file: &Path) -> Outcome<Vec<(String, Command)>> {
    let name = target.name();
    let Some((_, with_floor)) = ENGINE_TESTS.iter().find(|(known, _)| *known == name) else {
        return Ok(Vec::new());
    };
    let own = lab::program::search_path();
    let path = engine::newer()?
        .into_iter()
        .chain(std::env::split_paths(&own));
    let path = std::env::join_paths(path).expect("no path of ours has a colon");
    let floors = [None]
        .into_iter()
        .chain(with_floor.then_some(Some(NEWEST_FLOOR)));
    let runs = floors.map(|floor| {
        let mut command = command(target, file);
        command.env("PATH", &path).envs(floor);
        let floor = floor.map(|(_, version)| format!(", which serves API {version} and later"));
        let floor = floor.unwrap_or_default();
        (format!("{name} with a newer engine{floor}"), command)
    });
    Ok(runs.collect())
}
