//! The last lines of the suite: whoever sees only them knows what failed, what was skipped and what took the time.

use std::collections::BTreeMap;

use super::reading::Count;
use super::running::Run;

/// Lines of output that are repeated for one failure, and for all together: the log of CI shows the last 200.
const LINES_EACH: usize = 30;
const LINES_ALL: usize = 150;
/// Characters of a line that is repeated.
const WIDTH: usize = 300;
/// How many of the slowest programs are named.
const SLOWEST: usize = 5;

/// All tests of all runs.
pub(super) fn total(runs: &[Run]) -> Count {
    runs.iter()
        .map(Run::count)
        .fold(Count::default(), Count::plus)
}

/// Everything before the closing line; the more it matters, the later it comes.
pub(super) fn lines(runs: &[Run]) -> Vec<String> {
    [outputs(runs), slowest(runs), skipped(runs), failed(runs)].concat()
}

fn outputs(runs: &[Run]) -> Vec<String> {
    let mut outputs: Vec<(String, Vec<&String>)> = Vec::new();
    for Run {
        name,
        reading,
        mishap,
        ..
    } in runs
    {
        for (test, output) in &reading.failures {
            outputs.push((format!("{name}: {test}"), output.iter().collect()));
        }
        if mishap.is_some() {
            outputs.push((format!("{name}, at its end"), reading.last.iter().collect()));
        }
    }
    outputs.retain(|(_, output)| !output.is_empty());
    let each = (LINES_ALL / outputs.len().max(1)).clamp(6, LINES_EACH);
    let mut lines = Vec::new();
    for (what, mut output) in outputs {
        lines.push(format!("output of {what}"));
        output.retain(|line| !line.trim().is_empty());
        lines.extend(excerpt(&output, each));
    }
    lines
}

/// The end of an output, and the beginning of its panic, whose message may be longer than all that is shown.
fn excerpt(output: &[&String], count: usize) -> Vec<String> {
    let shown = |line: &&String| format!("  | {line:.WIDTH$}");
    let end = output.len().saturating_sub(count);
    let panic = output[..end]
        .iter()
        .position(|line| line.contains(" panicked at "));
    let Some(panic) = panic else {
        return output[end..].iter().map(shown).collect();
    };
    let first = output[panic..][..count / 2].iter().map(shown);
    let last = output[end + count / 2..].iter().map(shown);
    first.chain(["  | …".to_owned()]).chain(last).collect()
}

fn slowest(runs: &[Run]) -> Vec<String> {
    let mut runs: Vec<&Run> = runs.iter().collect();
    runs.sort_by_key(|run| std::cmp::Reverse(run.time));
    let line = |run: &&Run| format!("{:7.1} s  {}", run.time.as_secs_f64(), run.name);
    under("slowest:", runs.iter().take(SLOWEST).map(line).collect())
}

fn skipped(runs: &[Run]) -> Vec<String> {
    let mut reasons: BTreeMap<&str, usize> = BTreeMap::new();
    for reason in runs.iter().flat_map(|run| &run.reading.skips) {
        *reasons.entry(reason).or_default() += 1;
    }
    let mut reasons = Vec::from_iter(reasons);
    reasons.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let lines = reasons
        .iter()
        .map(|(reason, count)| format!("{count:7}    {reason:.WIDTH$}"));
    under("skipped, by reason:", lines.collect())
}

fn failed(runs: &[Run]) -> Vec<String> {
    let mut lines = Vec::new();
    for Run {
        name,
        reading,
        mishap,
        ..
    } in runs
    {
        lines.extend(
            reading
                .failures
                .keys()
                .map(|test| format!("  {name}: {test}")),
        );
        let Some(mishap) = mishap else {
            continue;
        };
        lines.push(format!("  {name} {mishap}"));
        let (begun, others): (Vec<&str>, Vec<&str>) = (reading.open.iter().map(String::as_str))
            .partition(|test| reading.begun.contains(*test));
        for (what, tests) in [("still running", begun), ("no verdict", others)] {
            lines.extend((!tests.is_empty()).then(|| format!("    {what}: {}", tests.join(", "))));
        }
    }
    under("FAILED:", lines)
}

/// Lines under a heading; nothing, if there are none.
fn under(heading: &str, mut lines: Vec<String>) -> Vec<String> {
    if !lines.is_empty() {
        lines.insert(0, heading.to_owned());
    }
    lines
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_program_that_takes_too_long_is_named_with_the_tests_that_had_no_verdict() {
        let script = "echo 'test a ... ok'; printf 'test b ... '; exec sleep 100";
        let runs = [run(script, Duration::from_secs(3))];
        let end = [
            "FAILED:",
            "  weft x was ended after 3 s, too long",
            "    still running: b",
            "    no verdict: c",
        ];
        assert!(
            lines(&runs).ends_with(&end.map(str::to_owned)),
            "{:#?}",
            lines(&runs)
        );
        assert_eq!(total(&runs).to_string(), "1 passed, 1 failed, 0 skipped");
    }

    #[test]
    fn a_failure_is_named_last_and_its_panic_and_its_end_are_repeated() {
        let script = "for test in a c; do echo \"skipped: $test: needs root\" >&2; echo \"test $test ... ok\"; done
            echo 'test b ... FAILED'; echo '---- b stdout ----'; echo 'thread b panicked at b.rs:1'; seq 500
            echo failures:; echo 'test result: FAILED. 2 passed; 1 failed; 0 ignored'; exit 101";
        let runs = [run(script, Duration::MAX)];
        let text = lines(&runs).join("\n");
        assert!(
            text.starts_with("output of weft x: b\n  | thread b panicked at b.rs:1\n  | 1\n"),
            "{text}"
        );
        assert!(text.contains("  | 500\nslowest:\n"), "{text}");
        assert!(
            text.ends_with("      2    needs root\nFAILED:\n  weft x: b"),
            "{text}"
        );
        assert!(text.lines().count() < LINES_EACH + 10, "{text}");
        assert_eq!(total(&runs).to_string(), "0 passed, 1 failed, 2 skipped");
    }

    #[test]
    fn a_program_that_dies_has_failed() {
        let runs = [run("echo 'stack overflow' >&2; exit 3", Duration::MAX)];
        let text = lines(&runs).join("\n");
        assert!(text.contains("  | stack overflow\n"), "{text}");
        assert!(
            text.ends_with("ended without a verdict (exit status: 3)\n    no verdict: a, b, c"),
            "{text}"
        );
        assert_eq!(total(&runs).failed, 1);
    }

    #[test]
    fn a_program_that_ends_well_before_its_result_has_failed() {
        let early = run("echo 'test a ... ok'", Duration::MAX);
        assert_eq!(early.count().to_string(), "1 passed, 1 failed, 0 skipped");
        let script = "echo 'test result: ok. 3 passed; 0 failed; 0 ignored'";
        assert_eq!(run(script, Duration::MAX).mishap, None);
    }

    fn run(script: &str, limit: Duration) -> Run {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]);
        Run::of(
            "weft x",
            shell,
            ["a", "b", "c"].map(str::to_owned).into(),
            limit,
            |_| {},
        )
    }
}
