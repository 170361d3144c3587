//! Where the time of a test run goes: its stages, its slowest tests, and the time in which only one test ran.

use std::fmt;
use std::time::Duration;

/// How many of the slowest tests are printed.
const SLOWEST: usize = 10;

/// The times of a run. Printed as whole lines.
#[derive(Debug, Default)]
pub(super) struct Timing {
    stages: Vec<(String, Duration)>,
    tests: Vec<Test>,
}

#[derive(Debug)]
struct Test {
    stage: String,
    name: String,
    /// Since midnight.
    start: Duration,
    length: Duration,
}

impl Timing {
    /// Notes the time that a stage took.
    pub(super) fn add_stage(&mut self, stage: &str, length: Duration) {
        self.stages.push((stage.to_owned(), length));
    }

    /// Notes a test by its JUnit attributes `timestamp` and `time`. A test without them is left out.
    pub(super) fn add_test(&mut self, stage: &str, name: &str, timestamp: &str, time: &str) {
        if let Some((start, length)) = time_of_day(timestamp).zip(seconds(time)) {
            self.tests.push(Test {
                stage: stage.to_owned(),
                name: name.to_owned(),
                start,
                length,
            });
        }
    }

    /// Returns for how long exactly one test of a stage was running, or `None` if the stage has no tests.
    fn alone(&self, stage: &str) -> Option<Duration> {
        const DAY: Duration = Duration::from_hours(24);
        let tests = Vec::from_iter(self.tests.iter().filter(|test| test.stage == stage));
        let latest = tests.iter().map(|test| test.start).max()?;
        let mut changes = Vec::new();
        for test in tests {
            // No run takes half a day, so such a test began after midnight.
            let is_next_day = latest - test.start > DAY / 2;
            let start = test.start + DAY * u32::from(is_next_day);
            changes.extend([(start, 1), (start + test.length, -1)]);
        }
        changes.sort_unstable();
        let (mut running, mut since, mut alone) = (0, Duration::ZERO, Duration::ZERO);
        for (at, change) in changes {
            if running == 1 {
                alone += at - since;
            }
            (running, since) = (running + change, at);
        }
        Some(alone)
    }
}

fn seconds(text: &str) -> Option<Duration> {
    Duration::try_from_secs_f64(text.parse().ok()?).ok()
}

/// Reads the time in `2027-01-01T04:34:01.806+00:00`.
fn time_of_day(timestamp: &str) -> Option<Duration> {
    let (_, time) = timestamp.split_once('T')?;
    let mut parts = time.split([':', '+', '-', 'Z']).map(seconds);
    Some(parts.next()?? * 3600 + parts.next()?? * 60 + parts.next()??)
}

impl fmt::Display for Timing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut tests = Vec::from_iter(&self.tests);
        tests.sort_by_key(|test| std::cmp::Reverse(test.length));
        if !tests.is_empty() {
            writeln!(f, "slowest tests:")?;
        }
        for test in tests.iter().take(SLOWEST) {
            let seconds = test.length.as_secs_f64();
            writeln!(f, "{seconds:8.1} s  {}: {}", test.stage, test.name)?;
        }
        writeln!(f, "stages:")?;
        for (stage, length) in &self.stages {
            write!(f, "{:8.1} s  {stage}", length.as_secs_f64())?;
            if let Some(alone) = self.alone(stage) {
                write!(
                    f,
                    ", of which tests ran alone for {:.1} s",
                    alone.as_secs_f64()
                )?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times of tests in the stage `all`, each with its start and its length.
    fn of(tests: &[(&str, &str)]) -> Timing {
        let mut timing = Timing::default();
        for (start, length) in tests {
            let timestamp = format!("2027-01-01T{start}-05:00");
            timing.add_test("all", &format!("t{length}"), &timestamp, length);
        }
        timing
    }

    #[test]
    fn a_test_is_alone_only_while_no_other_test_of_its_stage_runs() {
        let mut timing = of(&[("04:00:00", "10"), ("04:00:02", "3"), ("04:01:00.5", "1.5")]);
        timing.add_test("rerun", "t", "2027-01-01T04:00:00Z", "100");
        assert_eq!(timing.alone("all"), Some(Duration::from_millis(8500)));
        assert_eq!(timing.alone("building"), None);
    }

    #[test]
    fn tests_overlap_across_midnight() {
        let timing = of(&[("00:00:00", "10"), ("23:59:57", "13")]);
        assert_eq!(timing.alone("all"), Some(Duration::from_secs(3)));
    }

    #[test]
    fn the_ten_slowest_tests_and_all_stages_are_printed() {
        let lengths = [
            "3", "12", "1", "4", "5", "6", "7", "8", "9", "10", "2", "11", "NaN", "",
        ];
        let mut timing = of(&lengths.map(|length| ("04:00:00", length)));
        timing.add_stage("building", Duration::from_secs(90));
        timing.add_stage("all", Duration::from_secs(13));
        let printed = timing.to_string();
        let start = "slowest tests:\n    12.0 s  all: t12\n    11.0 s  all: t11\n";
        let end = "     3.0 s  all: t3\nstages:\n    90.0 s  building\n    13.0 s  all, of which tests ran alone for 1.0 s\n";
        assert!(
            printed.starts_with(start) && printed.ends_with(end),
            "{printed}"
        );
        assert_eq!(printed.lines().count(), 14);
    }
}
