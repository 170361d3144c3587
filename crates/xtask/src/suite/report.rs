//! The verdicts of all stages of a test run, and the summary that ends it.

use std::collections::BTreeMap;
use std::fmt;

use lab::polling::Stopwatch;
use lab::require;

use super::timing::Timing;

/// How a test ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    Failed,
    /// With the reason.
    Skipped(String),
}

/// Printed as the summary, whose last line is `N passed, N failed, N skipped`.
#[derive(Debug, Default)]
pub(super) struct Report {
    passed: usize,
    failures: Vec<String>,
    /// How many tests were skipped for each reason.
    skips: BTreeMap<String, usize>,
    timing: Timing,
}

impl Report {
    /// Counts one test. A skip for a reason that [`require`] does not list is a failure.
    pub(super) fn add(&mut self, stage: &str, test: &str, verdict: Verdict) {
        match verdict {
            Verdict::Passed => self.passed += 1,
            Verdict::Failed => self.failures.push(format!("{stage}: {test}")),
            Verdict::Skipped(reason) if require::is_allowed(&reason) => {
                *self.skips.entry(reason).or_default() += 1;
            }
            Verdict::Skipped(reason) => {
                let failure = format!("{stage}: {test} may not skip for this reason: {reason}");
                self.failures.push(failure);
            }
        }
    }

    /// Counts the tests in a JUnit report of nextest. XML escapes every `<` in their output, so each one begins a tag.
    pub(super) fn add_junit(&mut self, stage: &str, junit: &str) {
        for case in junit.split("<testcase").skip(1) {
            let attribute = |name: &str| {
                let (_, rest) = case.split_once(&format!(" {name}=\"")).unwrap_or_default();
                rest.split('"').next().unwrap_or_default()
            };
            let test = format!("{} {}", attribute("classname"), attribute("name"));
            self.timing
                .add_test(stage, &test, attribute("timestamp"), attribute("time"));
            self.add(stage, &test, verdict_of(case));
        }
    }

    /// Counts the tests in the output of Rust's own test runner.
    pub(super) fn add_libtest(&mut self, stage: &str, printed: &str) {
        let lines = printed.lines();
        for (test, word) in lines.filter_map(|line| line.strip_prefix("test ")?.split_once(" ... "))
        {
            let verdict = if word == "ok" {
                Verdict::Passed
            } else {
                Verdict::Failed
            };
            self.add(stage, test, verdict);
        }
    }

    /// Notes the time that a stage took.
    pub(super) fn took(&mut self, stage: &str, watch: &Stopwatch) {
        self.timing.add_stage(stage, watch.elapsed());
    }

    pub(super) const fn failed(&self) -> usize {
        self.failures.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.passed == 0 && self.failures.is_empty() && self.skips.is_empty()
    }

    pub(super) fn is_success(&self) -> bool {
        self.failures.is_empty() && !self.is_empty()
    }
}

fn verdict_of(case: &str) -> Verdict {
    if case.contains("<failure") || case.contains("<error") {
        return Verdict::Failed;
    }
    let lines = case.split(['\n', '<', '>']);
    let reasons = lines.filter_map(|line| line.strip_prefix(require::SKIPPED));
    // A reason that is not allowed counts before one that is.
    let reason = reasons.min_by_key(|reason| require::is_allowed(reason));
    reason.map_or(Verdict::Passed, |reason| {
        Verdict::Skipped(reason.to_owned())
    })
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.timing)?;
        for (reason, count) in &self.skips {
            writeln!(f, "SKIPPED {count}: {reason}")?;
        }
        for failure in &self.failures {
            writeln!(f, "FAILED {failure}")?;
        }
        let (passed, failed) = (self.passed, self.failed());
        let skipped: usize = self.skips.values().sum();
        write!(f, "{passed} passed, {failed} failed, {skipped} skipped")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skip_is_not_a_pass() {
        let report = of(&[
            "<system-out>ok</system-out>",
            "<system-err>\nskipped: not root\n</system-err>",
            "<system-err>skipped: the kernel lacks TCX</system-err>",
        ]);
        assert!(report.is_success());
        let summary = report.to_string();
        assert!(
            summary.contains("SKIPPED 1: the kernel lacks TCX\n"),
            "{summary}"
        );
        assert!(
            summary.ends_with("\n1 passed, 0 failed, 2 skipped"),
            "{summary}"
        );
    }

    #[test]
    fn a_skip_for_a_reason_that_is_not_listed_fails() {
        let report = of(&[
            "<system-err>skipped: not root\nskipped: the engine does not start\n</system-err>",
        ]);
        assert!(!report.is_success());
        let summary = report.to_string();
        let line =
            "FAILED all: weft::it t0 may not skip for this reason: the engine does not start\n";
        assert!(summary.contains(line), "{summary}");
    }

    #[test]
    fn a_test_that_skips_a_part_and_then_fails_has_failed() {
        let report = of(&[
            "<failure type=\"test failure\"/><system-err>skipped: not root\n</system-err>",
            "<error type=\"execution failure\"/>",
            "<system-out>&lt;failure</system-out>",
        ]);
        assert!(
            report
                .to_string()
                .ends_with("1 passed, 2 failed, 0 skipped")
        );
    }

    #[test]
    fn the_times_of_a_junit_report_come_before_the_closing_line() {
        let mut report = Report::default();
        let case = r#"<testcase name="t" classname="api" timestamp="2027-01-01T04:34:01.806+00:00" time="2.500"/>"#;
        report.add_junit("all", case);
        let summary =
            "slowest tests:\n     2.5 s  all: api t\nstages:\n1 passed, 0 failed, 0 skipped";
        assert_eq!(report.to_string(), summary);
    }

    #[test]
    fn a_run_without_tests_is_no_success() {
        assert!(!of(&[]).is_success());
    }

    #[test]
    fn documentation_examples_are_counted() {
        let mut report = Report::default();
        let printed = "test a.rs - f (line 1) ... ok\ntest a.rs - g (line 9) ... FAILED\ntest result: FAILED. 1 passed";
        report.add_libtest("docs", printed);
        let end = "FAILED docs: a.rs - g (line 9)\n1 passed, 1 failed, 0 skipped";
        assert!(report.to_string().ends_with(end), "{report}");
    }

    /// The report of test cases with these contents.
    fn of(cases: &[&str]) -> Report {
        let case = |(number, content)| {
            format!("<testcase name=\"t{number}\" classname=\"weft::it\">{content}</testcase>\n")
        };
        let junit: String = cases.iter().enumerate().map(case).collect();
        let mut report = Report::default();
        report.add_junit("all", &format!("<testsuite name=\"s\">{junit}</testsuite>"));
        report
    }
}
