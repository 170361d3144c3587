//! `cargo xtask test`: installs what the tests need, runs them with cargo-nextest, and sums up.
//!
//! `.config/nextest.toml` says which tests run together. Nextest knows no documentation examples, no second run with
//! another Docker Engine and no test that skips itself, so this command adds those.

mod report;
mod timing;
pub(crate) mod tools;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use lab::bundle::NEWER_ENGINE;
use lab::cargo::{cargo, workspace_root};
use lab::polling::Stopwatch;
use lab::program::{output, search_path, text};
use lab::{Outcome, require, setup};

use crate::options::exit_code;
use report::{Report, Verdict};

/// Tells the simulations to try a tenth of their seeds.
const QUICK: &str = "WEFT_TEST_QUICK";

/// Nextest's profiles for the newer engine, each with the variables that the engine gets.
const RERUNS: [(&str, &[(&str, &str)]); 2] = [
    ("newer-engine", &[]),
    ("newest-api", &[("DOCKER_MIN_API_VERSION", "1.44")]),
];

/// What the command line asks for.
#[derive(Debug, PartialEq, Eq)]
struct Selection {
    is_quick: bool,
    /// None selects everything.
    words: Vec<String>,
}

/// Runs the tests that the arguments select.
pub(crate) fn run(arguments: &[&str]) -> ExitCode {
    let selection = Selection::read(arguments);
    exit_code("test", selection.and_then(|selection| selection.run()))
}

impl Selection {
    fn read(arguments: &[&str]) -> Outcome<Self> {
        let words = arguments.iter().filter(|word| **word != "--quick");
        let words: Vec<String> = words.map(|word| (*word).to_owned()).collect();
        let is_name = |c: char| c.is_ascii_alphanumeric() || "_:".contains(c);
        if let Some(word) = words
            .iter()
            .find(|word| word.is_empty() || !word.chars().all(is_name))
        {
            return Err(format!(
                "`{word}` is neither --quick, nor a crate, nor a part of a test's name"
            ));
        }
        let is_quick = arguments.contains(&"--quick");
        Ok(Self { is_quick, words })
    }

    /// A mistyped word must not go unnoticed beside one that selects tests.
    fn check_words(&self, nextest: &Path) -> Outcome<()> {
        for word in &self.words {
            let mut list = nextest_on_workspace(nextest, "list");
            list.args(["--ignore-default-filter", "--filterset", &filterset(word)]);
            if names(list)?.is_empty() {
                return Err(format!(
                    "`{word}` is no crate and in no test's name; `cargo nextest list` names the tests"
                ));
            }
        }
        Ok(())
    }

    fn run(&self) -> Outcome<bool> {
        let mut report = Report::default();
        let watch = Stopwatch::start();
        let nextest = tools::prepare()?;
        report.took("installing", &watch);

        println!("\n== building");
        let watch = Stopwatch::start();
        let built = cargo(&["test", "--workspace", "--tests", "--no-run"]).status();
        if !built.map_err(|error| format!("cargo: {error}"))?.success() {
            return Err("the tests do not build".to_owned());
        }
        report.took("building", &watch);
        self.check_words(&nextest)?;

        let profile = if self.is_quick { "quick" } else { "default" };
        run_profile(profile, self.nextest(&nextest, "run", profile), &mut report);
        if !self.is_quick {
            self.rerun_with_newer_engine(&nextest, &mut report);
        }
        if self.words.is_empty() {
            run_examples(&mut report);
        } else if report.is_empty() {
            return Err("--quick leaves out all of these tests".to_owned());
        }
        println!("\n== summary\n{report}");
        Ok(report.is_success())
    }

    fn nextest(&self, program: &Path, verb: &str, profile: &str) -> Command {
        let mut command = nextest_on_workspace(program, verb);
        command.args(["--profile", profile]);
        for word in &self.words {
            command.args(["--filterset", &filterset(word)]);
        }
        if self.is_quick {
            command.env(QUICK, "1");
        } else {
            command.env_remove(QUICK);
        }
        command
    }

    fn rerun_with_newer_engine(&self, nextest: &Path, report: &mut Report) {
        for (profile, variables) in RERUNS {
            let listed = match names(self.nextest(nextest, "list", profile)) {
                Ok(listed) if listed.is_empty() && self.words.is_empty() => {
                    return report.add(profile, "its filter matches no test", Verdict::Failed);
                }
                Ok(listed) if listed.is_empty() => continue,
                Ok(listed) => listed,
                Err(error) => return report.add(profile, &error, Verdict::Failed),
            };
            match path_with_newer_engine() {
                Ok(Some(path)) => {
                    let mut command = self.nextest(nextest, "run", profile);
                    command.env("PATH", path).envs(variables.iter().copied());
                    run_profile(profile, command, report);
                }
                Ok(None) => {
                    let reason = require::not_given(&NEWER_ENGINE.wanted());
                    for name in &listed {
                        report.add(profile, name, Verdict::Skipped(reason.clone()));
                    }
                }
                Err(error) => {
                    let error = format!("the newer Docker Engine cannot be fetched: {error}");
                    return report.add(profile, &error, Verdict::Failed);
                }
            }
        }
    }
}

/// A word selects the tests whose name contains it, and all tests of the crate of that name.
fn filterset(word: &str) -> String {
    if workspace_root().join("crates").join(word).is_dir() {
        format!("test(~{word}) | package(={word})")
    } else {
        format!("test(~{word})")
    }
}

fn nextest_on_workspace(program: &Path, verb: &str) -> Command {
    let mut command = tools::nextest(program);
    command.args([verb, "--workspace", "--tests", "--cargo-quiet"]);
    // `#[ignore]` is not one of the reasons for a skip.
    command.args(["--run-ignored", "all"]);
    command
}

/// The tests that a `nextest list` selects.
fn names(mut list: Command) -> Outcome<Vec<String>> {
    let listed = output(list.args(["--message-format", "oneline"]))?;
    Ok(listed.lines().map(str::to_owned).collect())
}

/// `None` on a system that has no source for that engine.
fn path_with_newer_engine() -> Outcome<Option<String>> {
    // Without root the tests skip themselves before they look for an engine.
    if !setup::is_root() {
        return Ok(Some(search_path()));
    }
    Ok(NEWER_ENGINE.ensure()?.map(|root| {
        let parts = ["usr/sbin", "usr/bin", "usr/libexec/docker/cli-plugins"];
        let parts = parts.map(|part| root.join(part).display().to_string());
        format!("{}:{}", parts.join(":"), search_path())
    }))
}

fn run_profile(profile: &str, mut nextest: Command, report: &mut Report) {
    println!("\n== tests ({profile})");
    let watch = Stopwatch::start();
    let file = junit_file(profile);
    // The report of an earlier run must not be taken for this one's.
    let _ = fs::remove_file(&file);
    let status = nextest.args(["--no-tests=pass", "--retries=0"]).status();
    let failures = report.failed();
    match fs::read(&file) {
        Ok(junit) => report.add_junit(profile, &text(&junit)),
        Err(error) => {
            let error = format!("nextest left no report at {}: {error}", file.display());
            report.add(profile, &error, Verdict::Failed);
        }
    }
    if !status.as_ref().is_ok_and(|status| status.success()) && report.failed() == failures {
        let error = format!("nextest failed, but no test did: {status:?}");
        report.add(profile, &error, Verdict::Failed);
    }
    report.took(profile, &watch);
}

/// Nextest writes it below the workspace, wherever Cargo's target directory is.
fn junit_file(profile: &str) -> PathBuf {
    workspace_root().join(format!("target/nextest/{profile}/junit.xml"))
}

fn run_examples(report: &mut Report) {
    const STAGE: &str = "doc examples";
    println!("\n== {STAGE}");
    let watch = Stopwatch::start();
    let mut command = cargo(&["test", "--workspace", "--doc", "--no-fail-fast", "--quiet"]);
    command.args(["--", "--format=pretty", "--include-ignored"]);
    match command.stderr(Stdio::inherit()).output() {
        Ok(output) => {
            let (printed, failures) = (text(&output.stdout), report.failed());
            report.add_libtest(STAGE, &printed);
            if !output.status.success() {
                println!("{printed}");
                if report.failed() == failures {
                    report.add(STAGE, "they do not build", Verdict::Failed);
                }
            }
        }
        Err(error) => report.add(STAGE, &format!("cargo: {error}"), Verdict::Failed),
    }
    report.took(STAGE, &watch);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_selects_tests_by_name_and_by_crate() {
        let selection = Selection::read(&["netns_mesh", "--quick", "ipam"]).unwrap();
        assert!(selection.is_quick);
        let filters: Vec<_> = selection.words.iter().map(|word| filterset(word)).collect();
        assert_eq!(
            filters,
            ["test(~netns_mesh)", "test(~ipam) | package(=ipam)"]
        );
        let everything = Selection::read(&[]).unwrap();
        assert!(!everything.is_quick && everything.words.is_empty());
    }

    #[test]
    fn a_mistyped_option_is_refused() {
        for word in ["--quik", "", "a) | all("] {
            let error = Selection::read(&[word]).unwrap_err();
            assert!(error.contains("neither --quick"), "{error}");
        }
    }
}
