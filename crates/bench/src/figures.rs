//! What a bench finds that has nobody to compare itself with: values, each with a limit.

use std::fs;

use crate::stage::Outcome;

/// Units per second of the counters in `/proc/PID/stat` (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

/// One value and the most it may be.
pub(crate) struct Finding {
    what: String,
    value: f64,
    goal: f64,
    unit: &'static str,
}

pub(crate) const fn finding(what: String, value: f64, goal: f64, unit: &'static str) -> Finding {
    Finding {
        what,
        value,
        goal,
        unit,
    }
}

/// A table of them, and whether all goals were reached.
pub(crate) fn table(findings: &[Finding]) -> (String, bool) {
    let mut text = "| what | measured | at most |\n|---|---|---|\n".to_owned();
    for Finding {
        what,
        value,
        goal,
        unit,
    } in findings
    {
        text.push_str(&format!("| {what} | {value:.2} {unit} | {goal} {unit} |\n"));
    }
    let is_reached = findings.iter().all(|finding| finding.value <= finding.goal);
    let word = if is_reached { "reached" } else { "missed" };
    text.push_str(&format!("\nGoals: {word}.\n"));
    (text, is_reached)
}

/// Memory of a process that is its own or shared, MiB.
pub(crate) fn resident_mb(pid: u32) -> Outcome<f64> {
    memory_mb(pid, "VmRSS:")
}

/// The part of it that is no file's: the kernel does not take that away, so nothing hides its growth.
pub(crate) fn anonymous_mb(pid: u32) -> Outcome<f64> {
    memory_mb(pid, "RssAnon:")
}

fn memory_mb(pid: u32, field: &str) -> Outcome<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"));
    let status = status.map_err(|error| error.to_string())?;
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let kib: f64 = line
        .and_then(|line| line.split_whitespace().next()?.parse().ok())
        .ok_or("a process without memory")?;
    Ok(kib / 1024.0)
}

/// CPU time of a process and of the programs it ran.
pub(crate) fn cpu_seconds(pid: u32) -> Outcome<f64> {
    let file = format!("/proc/{pid}/stat");
    let stat = fs::read_to_string(&file).map_err(|error| format!("{file}: {error}"))?;
    let (_, fields) = stat.rsplit_once(") ").ok_or("odd process")?;
    let fields = fields.split(' ').skip(11).take(4);
    let ticks: f64 = fields.filter_map(|field| field.parse::<f64>().ok()).sum();
    Ok(ticks / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_goal_has_to_be_reached() {
        let one = |value| finding("it".to_owned(), value, 1.0, "s");
        let (text, reached) = table(&[one(0.5), one(1.0)]);
        assert!(reached && text.contains("| it | 0.50 s | 1 s |"), "{text}");
        assert!(!table(&[one(0.5), one(1.1)]).1);
    }
}
