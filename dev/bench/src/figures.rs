//! Single figures that are not compared in rounds, and the CPU time and memory of a process.

use std::fs;

use lab::Outcome;

/// Units per second of the counters in `/proc` (`USER_HZ`).
pub(crate) const TICKS_PER_SECOND: f64 = 100.0;

/// One measured value.
pub(crate) struct Figure {
    what: String,
    value: f64,
    unit: &'static str,
}

pub(crate) const fn figure(what: String, value: f64, unit: &'static str) -> Figure {
    Figure { what, value, unit }
}

/// A Markdown table of them.
pub(crate) fn table(figures: &[Figure]) -> String {
    let row = |Figure { what, value, unit }: &Figure| format!("| {what} | {value:.2} {unit} |\n");
    let rows: String = figures.iter().map(row).collect();
    format!("| what | measured |\n|---|---|\n{rows}")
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
