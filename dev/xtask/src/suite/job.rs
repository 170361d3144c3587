//! A job is one process of a test program: all its selected plain tests, or one test that needs something.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use lab::bundle::{COMPOSE, NEWER_ENGINE, newer_engine_path};
use lab::cargo::{WEFT_BINARY, workspace_root};
use lab::dockerd::CONTAINERD_STORE;
use lab::polling::{Stopwatch, since_1970};
use lab::program::{in_front_of, search_path, text};
use lab::{Outcome, require};

use super::build::Programs;
use super::catalogue::{Target, TargetKind};
use super::corrections::{self, Correction};
use super::cpu_meter::CpuMeter;
use super::needs::Need;
use super::report::{Report, Verdict};
use super::tiers::{Engine, Run};

/// After this time a job is killed, and its tests have failed.
const TIME_LIMIT: Duration = Duration::from_mins(20);
/// The same for simulations, which get only the processor time that other tests leave.
const TIME_LIMIT_AT_LOW_PRIORITY: Duration = Duration::from_mins(60);

/// Tells this run from others, so that its tests can share the files that they build.
static RUN_ID: LazyLock<String> = LazyLock::new(|| since_1970().as_nanos().to_string());

/// What a job takes of the machine. Jobs start in this order, so that the long ones do not come last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Class {
    Cluster,
    BootedMachine,
    Runtime,
    WeaveNet,
    /// It never waits.
    Computation,
    /// It mostly waits for daemons.
    Lab,
    /// It needs a core of its own to end within its time limit.
    Emulated,
    /// It floods or measures time.
    Alone,
}

/// A process that is yet to be started.
pub(super) struct Job {
    pub(super) class: Class,
    title: String,
    command: Command,
    /// The directory of its crate, in which Cargo would run it too.
    directory: PathBuf,
    time_limit: Duration,
    /// The name of each test in its program, and in the report.
    tests: Vec<(String, String)>,
    /// How its only test must fail, if at all.
    corrections: Vec<Correction>,
}

/// Returns the jobs for these runs. Those whose Docker Engine is missing are counted as skipped instead.
pub(super) fn plan(
    runs: &[Run<'_>],
    programs: &Programs,
    report: &mut Report,
) -> Outcome<Vec<Job>> {
    let mut jobs = Vec::new();
    let mut plain: BTreeMap<&Target, Vec<Run<'_>>> = BTreeMap::new();
    for run in runs {
        let program = programs.of(&run.test.target)?;
        if !program.tests.contains(&run.test.name) {
            // It is for another architecture.
            continue;
        }
        if run.test.is_plain() {
            plain.entry(&run.test.target).or_default().push(*run);
        } else if let Some(job) = Job::single(run, &program.file) {
            jobs.push(job);
        } else {
            let missing = if COMPOSE.find().is_none() {
                COMPOSE
            } else {
                NEWER_ENGINE
            };
            let reason = require::not_given(&missing.wanted());
            report.add(&run.to_string(), Verdict::Skipped(reason));
        }
    }
    for (target, runs) in plain {
        jobs.push(Job::plain(target, &runs, &programs.of(target)?.file));
    }

    if let Some(weft) = programs.binary("weft") {
        for job in &mut jobs {
            job.command.env(WEFT_BINARY, weft);
        }
    }
    Ok(jobs)
}

impl Job {
    fn plain(target: &Target, runs: &[Run<'_>], program: &Path) -> Self {
        let mut command = Command::new(program);
        command.args(["--format=pretty", "--color=never", "--exact"]);
        command.args(runs.iter().map(|run| &run.test.name));

        let kind = match &target.kind {
            TargetKind::Library | TargetKind::Binary => "unit tests".to_owned(),
            TargetKind::Integration(name) => format!("tests of `{name}`"),
        };
        Self {
            class: Class::Computation,
            title: format!("{} {kind} ({})", target.package, runs.len()),
            command,
            directory: target.directory.clone(),
            time_limit: TIME_LIMIT,
            tests: runs.iter().map(names).collect(),
            corrections: Vec::new(),
        }
    }

    /// Returns `None` if the run's Docker Engine is missing.
    fn single(run: &Run<'_>, program: &Path) -> Option<Self> {
        let mut command = Command::new(program);
        command.args([
            "--format=pretty",
            "--color=never",
            "--ignored",
            "--exact",
            &run.test.name,
        ]);
        command.env(require::RUNNER_COUNTS_SKIPS, "1");
        command.env("WEFT_TEST_RUN", &*RUN_ID);
        if !run.test.corrections.is_empty() {
            // The backtrace shows where a panic's message ends.
            command.env("RUST_BACKTRACE", "1");
        }
        if run.engine != Engine::System {
            command.env("PATH", path_with_newer_engine()?);
        }
        if run.engine == Engine::Newer {
            command.env(CONTAINERD_STORE, "1");
        }
        if run.engine == Engine::NewestApi {
            command.env("DOCKER_MIN_API_VERSION", "1.44");
        }

        let mut time_limit = TIME_LIMIT;
        if run.test.needs(Need::Time) {
            command = in_front_of("nice", &["-n", "19"], &command);
            time_limit = TIME_LIMIT_AT_LOW_PRIORITY;
        }
        Some(Self {
            class: class_of(run),
            title: run.to_string(),
            command,
            directory: run.test.target.directory.clone(),
            time_limit,
            tests: vec![names(run)],
            corrections: run.test.corrections.clone(),
        })
    }

    /// Starts its process. If that fails, its tests are counted as failed.
    pub(super) fn start(self, report: &mut Report) -> Option<RunningJob> {
        let meter = CpuMeter::new();
        let mut command = match &meter {
            Some(meter) => meter.around(&self.command),
            None => in_front_of("env", &[], &self.command),
        };
        command.current_dir(&self.directory).stdin(Stdio::null());

        // Files, because a daemon that outlives its test would hold a pipe open.
        let spawned = fs::create_dir_all(log_directory()).and_then(|()| {
            command.stdout(File::create(self.log("out"))?);
            command.stderr(File::create(self.log("err"))?).spawn()
        });
        match spawned {
            Ok(child) => Some(RunningJob {
                job: self,
                child,
                meter,
                watch: Stopwatch::start(),
            }),
            Err(error) => {
                println!("{} does not start: {error}", self.title);
                for (_, name) in &self.tests {
                    report.add(name, Verdict::Failed);
                }
                None
            }
        }
    }

    /// Returns its command, for somebody else to run.
    pub(super) fn command_in_its_directory(&self) -> Command {
        let mut command = in_front_of("env", &[], &self.command);
        command.current_dir(&self.directory);
        command
    }

    /// Counts its tests by what its process printed, and prints the result. `cost` is its duration and its CPU time.
    pub(super) fn count(
        &self,
        has_succeeded: bool,
        out: &str,
        err: &str,
        cost: (Duration, Option<Duration>),
        report: &mut Report,
    ) {
        let names = Vec::from_iter(self.tests.iter().map(|(name, _)| name.as_str()));
        let mut verdicts = judge(&names, has_succeeded, out, err);
        if let [verdict] = verdicts.as_mut_slice()
            && !self.corrections.is_empty()
        {
            self.apply_corrections(verdict, out, report);
        }

        let word = match verdicts.as_slice() {
            all if all.contains(&Verdict::Failed) => "FAILED",
            [Verdict::Skipped(_)] => "skipped",
            _ => "ok",
        };
        for ((_, name), verdict) in self.tests.iter().zip(verdicts) {
            report.add(name, verdict);
        }

        let line = report.add_cost(&self.title, cost.0, cost.1);
        println!("{word:<7} {line}");
        if word == "FAILED" {
            let lines = out.lines().filter(|line| !line.ends_with(" ... ok"));
            let output = format!("{}\n{err}", Vec::from_iter(lines).join("\n"));
            println!("{output}");
            report.note(format!("{}:\n{}", self.title, first_panic(&output)));
            self.keep_failure(&output);
        }
    }

    /// Passes a test that has failed exactly as its corrections say, and fails it otherwise. A skip stays a skip.
    fn apply_corrections(&self, verdict: &mut Verdict, out: &str, report: &mut Report) {
        if matches!(verdict, Verdict::Skipped(_)) {
            return;
        }
        match corrections::check(&self.corrections, out) {
            Ok(()) => {
                *verdict = Verdict::Passed;
                let reasons = self.corrections.iter().map(|correction| &correction.reason);
                for reason in BTreeSet::from_iter(reasons) {
                    report.note(format!("CORRECTED {}: {reason}", self.title));
                }
            }
            Err(mismatch) => {
                *verdict = Verdict::Failed;
                report.note(format!("{}: {mismatch}", self.title));
            }
        }
    }

    /// Saves the output of a failed job outside the checkout, where neither a rerun nor a clean build removes it.
    fn keep_failure(&self, output: &str) {
        let directory = std::env::temp_dir().join("weft-failed-tests");
        let log = self.log("log");
        let path = directory.join(log.file_name().unwrap_or_default());
        if fs::create_dir_all(&directory)
            .and_then(|()| fs::write(&path, output))
            .is_ok()
        {
            println!("this output is also in {}", path.display());
        }
    }

    fn log(&self, extension: &str) -> PathBuf {
        let words = self
            .title
            .split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        let name = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
        log_directory().join(name).with_extension(extension)
    }
}

/// Returns the place and the message of the first panic in a test's output.
fn first_panic(output: &str) -> String {
    let from_panic = output
        .lines()
        .skip_while(|line| !line.contains("panicked at"));
    let message = from_panic.take_while(|line| !line.starts_with("stack backtrace"));
    let lines = message.take(6).map(|line| format!("    {line:.300}"));
    Vec::from_iter(lines).join("\n")
}

fn names(run: &Run<'_>) -> (String, String) {
    (run.test.name.clone(), run.to_string())
}

fn class_of(run: &Run<'_>) -> Class {
    let needs = |need| run.test.needs(need);
    if needs(Need::IdleMachine) {
        Class::Alone
    } else if needs(Need::Kubernetes) {
        Class::Cluster
    } else if needs(Need::EmulatedMachine) {
        Class::Emulated
    } else if needs(Need::BootedMachine) {
        Class::BootedMachine
    } else if run.has_runtime() {
        Class::Runtime
    } else if needs(Need::WeaveNet) {
        Class::WeaveNet
    } else if needs(Need::Time) {
        Class::Computation
    } else {
        Class::Lab
    }
}

fn log_directory() -> PathBuf {
    workspace_root().join("target/test-output")
}

fn path_with_newer_engine() -> Option<String> {
    Some(format!("{}:{}", newer_engine_path()?, search_path()))
}

/// A job whose process was started.
pub(super) struct RunningJob {
    pub(super) job: Job,
    child: Child,
    meter: Option<CpuMeter>,
    watch: Stopwatch,
}

impl RunningJob {
    /// Returns whether it has ended, in which case its tests have been counted.
    pub(super) fn poll(&mut self, report: &mut Report) -> bool {
        let status = match self.child.try_wait() {
            Ok(None) if self.watch.elapsed() < self.job.time_limit => return false,
            Ok(Some(status)) => Some(status),
            Ok(None) | Err(_) => {
                println!("{} is killed after {}", self.job.title, self.watch);
                let _ = self.child.kill();
                self.child.wait().ok()
            }
        };
        self.finish(status, report);
        true
    }

    fn finish(&self, status: Option<ExitStatus>, report: &mut Report) {
        let read = |extension| text(&fs::read(self.job.log(extension)).unwrap_or_default());
        let out = read("out");
        let err = read("err");
        let has_succeeded = status.is_some_and(|status| status.success());
        let cpu = self.meter.as_ref().and_then(CpuMeter::read);
        let cost = (self.watch.elapsed(), cpu);
        self.job.count(has_succeeded, &out, &err, cost, report);
    }
}

/// Returns the verdict of each of the tests that one process was to run.
fn judge(names: &[&str], has_succeeded: bool, out: &str, err: &str) -> Vec<Verdict> {
    let all_passed = format!("test result: ok. {} passed;", names.len());
    if has_succeeded && out.contains(&all_passed) {
        let reasons = err
            .lines()
            .filter_map(|line| line.strip_prefix(require::SKIPPED));
        // A reason that is not allowed takes precedence over one that is.
        let verdict = match reasons.min_by_key(|reason| require::is_allowed(reason)) {
            Some(reason) if require::is_allowed(reason) => Verdict::Skipped(reason.to_owned()),
            Some(_) => Verdict::Failed,
            None => Verdict::Passed,
        };
        return vec![verdict; names.len()];
    }

    let printed = BTreeMap::from_iter(libtest_verdicts(out));
    let verdict = |name| printed.get(name).cloned().unwrap_or(Verdict::Failed);
    let verdicts = Vec::from_iter(names.iter().map(verdict));
    if verdicts.contains(&Verdict::Failed) {
        verdicts
    } else {
        // The process failed after its last test, and any of them may be the cause.
        vec![Verdict::Failed; names.len()]
    }
}

/// Returns the names and verdicts in the output of Rust's test harness.
pub(super) fn libtest_verdicts(printed: &str) -> impl Iterator<Item = (&str, Verdict)> {
    printed.lines().filter_map(|line| {
        let (name, word) = line.strip_prefix("test ")?.split_once(" ... ")?;
        let verdict = if word == "ok" {
            Verdict::Passed
        } else {
            Verdict::Failed
        };
        Some((name.trim_end_matches(" - should panic"), verdict))
    })
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Failed, Passed, Skipped};
    use super::*;

    const ONE_PASSED: &str = "test a ... ok\n\ntest result: ok. 1 passed; 0 failed";

    #[test]
    fn a_skip_is_not_a_pass_and_fails_for_a_reason_that_is_not_listed() {
        assert_eq!(judge(&["a"], true, ONE_PASSED, "noise"), [Passed]);
        let skipped = judge(&["a"], true, ONE_PASSED, "\nskipped: not root\n");
        assert_eq!(skipped, [Skipped("not root".to_owned())]);
        let excused = "skipped: not root\nskipped: the engine does not start\n";
        assert_eq!(judge(&["a"], true, ONE_PASSED, excused), [Failed]);
    }

    #[test]
    fn a_test_that_skips_a_part_and_then_fails_has_failed() {
        assert_eq!(
            judge(&["a"], false, "test a ... FAILED", "skipped: not root"),
            [Failed]
        );
    }

    #[test]
    fn a_test_that_did_not_run_or_whose_process_failed_has_not_passed() {
        assert_eq!(
            judge(&["a"], true, "test result: ok. 0 passed; 0 failed", ""),
            [Failed]
        );
        assert_eq!(judge(&["a", "b"], true, ONE_PASSED, ""), [Passed, Failed]);
        assert_eq!(judge(&["a"], false, ONE_PASSED, ""), [Failed]);
        let aborted = "test b - should panic ... ok\ntest c ... FAILED\n";
        assert_eq!(
            judge(&["a", "b", "c"], false, aborted, ""),
            [Failed, Passed, Failed]
        );
    }
}
