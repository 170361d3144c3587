//! What a test program prints, read line by line: verdicts, skips and the output of failures.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

/// Mark of a test that could not run, at the start of a line on its standard error: `skipped: <test>: <why>`.
const SKIP_MARK: &str = "skipped: ";
/// How many of a program's last lines are kept.
const LAST_LINES: usize = 30;

/// How many tests came to what.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Count {
    pub(super) passed: usize,
    pub(super) failed: usize,
    pub(super) skipped: usize,
}

impl Count {
    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            passed: self.passed + other.passed,
            failed: self.failed + other.failed,
            skipped: self.skipped + other.skipped,
        }
    }
}

impl fmt::Display for Count {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} passed, {} failed, {} skipped",
            self.passed, self.failed, self.skipped
        )
    }
}

/// A line of a test program.
pub(super) enum Line {
    /// Of its standard output, where the harness reports.
    Out(String),
    /// Of its standard error, where tests speak past the harness.
    Err(String),
}

/// What is known of one run of a test program.
#[derive(Debug, Default)]
pub(super) struct Reading {
    /// Tests that have no verdict yet.
    pub(super) open: BTreeSet<String>,
    /// Those of them that are known to have begun.
    pub(super) begun: BTreeSet<String>,
    /// Tests that failed, and what they printed.
    pub(super) failures: BTreeMap<String, Vec<String>>,
    /// Why tests were skipped, once for each.
    pub(super) skips: Vec<String>,
    /// The last lines of both kinds.
    pub(super) last: VecDeque<String>,
    /// By the harness's closing lines, which a program that is ended does not get to.
    results: Option<Count>,
    /// By the lines of single tests.
    verdicts: Count,
    /// Skips that the harness takes for passes.
    marks: usize,
    /// The failed test whose output is being printed.
    section: Option<String>,
    /// The test whose verdict is to come on a line of its own, because something was printed in between.
    interrupted: Option<String>,
}

impl Reading {
    /// Of a program that has these tests.
    pub(super) fn of(tests: BTreeSet<String>) -> Self {
        Self {
            open: tests,
            ..Self::default()
        }
    }

    /// Reads a line, and returns it if it tells a person something.
    pub(super) fn read<'a>(&mut self, line: &'a Line) -> Option<&'a str> {
        let (Line::Out(text) | Line::Err(text)) = line;
        let is_news = match line {
            Line::Out(_) => self.read_report(text),
            Line::Err(_) => {
                if let Some(rest) = text.strip_prefix(SKIP_MARK) {
                    let why = rest.split_once(": ").map_or(rest, |(_, why)| why);
                    self.skips.push(why.to_owned());
                    self.marks += 1;
                }
                true
            }
        };
        if !is_news {
            return None;
        }
        self.last.push_back(text.clone());
        if self.last.len() > LAST_LINES {
            self.last.pop_front();
        }
        Some(text)
    }

    /// The tests so far; a skip is no pass.
    pub(super) fn count(&self) -> Count {
        let mut count = self.results.unwrap_or(self.verdicts);
        count.passed = count.passed.saturating_sub(self.marks);
        count.skipped += self.marks;
        count
    }

    /// Whether the harness got to its closing line.
    pub(super) fn has_result(&self) -> bool {
        self.results.is_some()
    }

    fn read_report(&mut self, line: &str) -> bool {
        let head = line.strip_prefix("---- ");
        if let Some(test) = head.and_then(|rest| rest.strip_suffix(" stdout ----")) {
            self.failures.entry(test.to_owned()).or_default();
            self.section = Some(test.to_owned());
        } else if line == "failures:" {
            self.section = None;
        } else if let Some(test) = &self.section {
            self.failures
                .entry(test.clone())
                .or_default()
                .push(line.to_owned());
        } else if let Some(result) = line.strip_prefix("test result: ") {
            self.results = Some(self.results.unwrap_or_default().plus(read_result(result)));
            return false;
        } else if let Some(rest) = line.strip_prefix("test ") {
            if let Some((test, verdict)) = rest.split_once(" ... ") {
                let test = test.trim_end_matches(" - should panic");
                self.read_verdict(test.to_owned(), verdict);
            } else if let Some((test, _)) = rest.split_once(" has been running for ") {
                self.begun.insert(test.to_owned());
            }
        } else if let Some(test) = self.interrupted.take() {
            self.read_verdict(test, line);
        } else {
            let frame = ["running ", "all doctests ran in "];
            return !line.is_empty() && !frame.iter().any(|start| line.starts_with(start));
        }
        true
    }

    fn read_verdict(&mut self, test: String, verdict: &str) {
        match verdict.split(',').next() {
            Some("ok") => self.verdicts.passed += 1,
            Some("FAILED") => {
                self.verdicts.failed += 1;
                self.failures.entry(test.clone()).or_default();
            }
            Some("ignored") => {
                self.verdicts.skipped += 1;
                self.skips.push(verdict.to_owned());
            }
            _ => {
                self.begun.insert(test.clone());
                self.interrupted = Some(test);
                return;
            }
        }
        self.interrupted = None;
        self.open.remove(&test);
    }
}

/// Of `ok. 1 passed; 0 failed; 0 ignored; …`.
fn read_result(result: &str) -> Count {
    let number = |what: &str| {
        let mut parts = result.split([';', '.']);
        let number = parts.find_map(|part| part.strip_suffix(what)?.trim().parse().ok());
        number.unwrap_or(0)
    };
    Count {
        passed: number(" passed"),
        failed: number(" failed"),
        skipped: number(" ignored"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_counted_and_skips_are_not_passes() {
        let (reading, _) = read(&[
            "!skipped: tests::a: needs root",
            "test tests::a ... ok",
            "test b ... ignored, takes an hour",
            "test result: FAILED. 15 passed; 1 failed; 1 ignored; 0 measured; 0 filtered out",
        ]);
        assert_eq!(
            reading.count().to_string(),
            "14 passed, 1 failed, 2 skipped"
        );
        assert_eq!(reading.skips, ["needs root", "ignored, takes an hour"]);
    }

    #[test]
    fn a_block_without_tests_shows_nothing() {
        let result = "test result: ok. 0 passed; 0 failed; 0 ignored; 0 measured";
        let (_, shown) = read(&["", "running 0 tests", "", result, ""]);
        assert_eq!(shown, [""; 0]);
    }

    #[test]
    fn the_output_of_a_failure_is_kept_with_its_test() {
        let (reading, _) = read(&[
            "test a ... FAILED",
            "failures:",
            "---- a stdout ----",
            "test b ... ok",
            "!of another test",
            "it broke",
            "failures:",
            "    a",
        ]);
        assert_eq!(reading.failures.len(), 1);
        assert_eq!(reading.failures["a"], ["test b ... ok", "it broke"]);
        assert_eq!(reading.count().to_string(), "0 passed, 1 failed, 0 skipped");
    }

    #[test]
    fn a_verdict_is_found_behind_what_a_child_of_the_test_printed() {
        let (reading, _) = read(&[
            "test a ... noise",
            "more",
            "FAILED",
            "test b - should panic ... ok",
        ]);
        assert!(reading.failures.contains_key("a"));
        assert_eq!(Vec::from_iter(reading.open), ["c"]);
    }

    /// Of a program with the tests a, b and c; `!` marks the standard error. Also the lines that are shown.
    fn read(lines: &[&str]) -> (Reading, Vec<String>) {
        let mut reading = Reading::of(["a", "b", "c"].map(str::to_owned).into());
        let shown = lines.iter().filter_map(|text| {
            let line = match text.strip_prefix('!') {
                Some(text) => Line::Err(text.to_owned()),
                None => Line::Out((*text).to_owned()),
            };
            reading.read(&line).map(str::to_owned)
        });
        let shown = shown.collect();
        (reading, shown)
    }
}
