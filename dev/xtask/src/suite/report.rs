//! The verdicts and times of a test run, and the summary that ends it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// How many of the most expensive jobs the summary names.
const MOST_EXPENSIVE: usize = 10;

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
    /// Each job's CPU time, or else its duration, with the line that describes it.
    costs: Vec<(Duration, String)>,
    stages: Vec<(String, Duration)>,
    notes: Vec<String>,
}

impl Report {
    /// Counts one test.
    pub(super) fn add(&mut self, test: &str, verdict: Verdict) {
        match verdict {
            Verdict::Passed => self.passed += 1,
            Verdict::Failed => self.failures.push(test.to_owned()),
            Verdict::Skipped(reason) => *self.skips.entry(reason).or_default() += 1,
        }
    }

    /// Notes what a job took, and returns that as a line.
    pub(super) fn add_cost(
        &mut self,
        job: &str,
        duration: Duration,
        cpu: Option<Duration>,
    ) -> String {
        let cpu_text = cpu.map(|cpu| format!(" {:6.1} s of CPU", cpu.as_secs_f64()));
        let line = format!(
            "{:6.1} s{}  {job}",
            duration.as_secs_f64(),
            cpu_text.unwrap_or_default()
        );
        self.costs.push((cpu.unwrap_or(duration), line.clone()));
        line
    }

    /// Notes the time that a stage took.
    pub(super) fn took(&mut self, stage: &str, duration: Duration) {
        self.stages.push((stage.to_owned(), duration));
    }

    /// Adds a line to the summary.
    pub(super) fn note(&mut self, line: String) {
        self.notes.push(line);
    }

    pub(super) const fn failed(&self) -> usize {
        self.failures.len()
    }

    /// A run in which every test was skipped has shown nothing, and is no success.
    pub(super) const fn is_success(&self) -> bool {
        self.failures.is_empty() && self.passed > 0
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.costs.len() > MOST_EXPENSIVE {
            let mut costs = Vec::from_iter(&self.costs);
            costs.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));
            writeln!(f, "most expensive:")?;
            for (_, line) in &costs[..MOST_EXPENSIVE] {
                writeln!(f, "{line}")?;
            }
            writeln!(f, "stages:")?;
        }
        for (stage, duration) in &self.stages {
            writeln!(f, "{:6.1} s  {stage}", duration.as_secs_f64())?;
        }

        for note in &self.notes {
            writeln!(f, "{note}")?;
        }
        for (reason, count) in &self.skips {
            writeln!(f, "SKIPPED {count}: {reason}")?;
        }
        for failure in &self.failures {
            writeln!(f, "FAILED {failure}")?;
        }

        let skipped: usize = self.skips.values().sum();
        write!(
            f,
            "{} passed, {} failed, {skipped} skipped",
            self.passed,
            self.failed()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_succeeds_only_with_a_pass_and_no_failure() {
        let mut report = Report::default();
        report.add("a", Verdict::Skipped("not root".to_owned()));
        assert!(!report.is_success());
        report.add("b", Verdict::Passed);
        assert!(report.is_success());
        report.add("c", Verdict::Failed);
        assert!(!report.is_success());
        assert_eq!(
            report.to_string(),
            "SKIPPED 1: not root\nFAILED c\n1 passed, 1 failed, 1 skipped"
        );
    }

    #[test]
    fn the_jobs_with_the_most_cpu_time_are_named_first() {
        let mut report = Report::default();
        for seconds in 1..=12 {
            let cpu = Duration::from_secs(seconds);
            report.add_cost(
                &format!("job{seconds}"),
                Duration::from_secs(20 - seconds),
                Some(cpu),
            );
        }
        let summary = report.to_string();
        assert!(
            summary.starts_with("most expensive:\n   8.0 s   12.0 s of CPU  job12\n"),
            "{summary}"
        );
        assert!(summary.contains("job3\nstages:"), "{summary}");
    }
}
