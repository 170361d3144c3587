//! Describes the machine that a result was measured on.

use std::fs;

/// The number of cores, the processor and the kernel.
pub(crate) fn describe() -> String {
    let read = |file: &str| fs::read_to_string(file).unwrap_or_default();
    let cpu = read("/proc/cpuinfo");
    let model = cpu
        .lines()
        .find_map(|line| line.strip_prefix("model name")?.split(": ").nth(1));
    let release = read("/proc/sys/kernel/osrelease");
    let kernel: Vec<&str> = release.trim().split(['.', '-']).take(2).collect();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    format!(
        "{cores} cores of {}, Linux {}",
        model.unwrap_or("an unnamed processor"),
        kernel.join(".")
    )
}

/// The clock rate that the first core reports, or not a number.
pub(crate) fn hertz() -> f64 {
    let cpu = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let megahertz = cpu.lines().find_map(|line| {
        line.strip_prefix("cpu MHz")?
            .split(": ")
            .nth(1)?
            .parse()
            .ok()
    });
    megahertz.unwrap_or(f64::NAN) * 1e6
}

/// The benchmark's CPU weight relative to other programs, unless it is the default.
pub(crate) fn weight(weight: u64) -> String {
    match weight {
        1 => String::new(),
        more => format!(", with {more} times the share of a core that another program gets"),
    }
}

/// The cores that this process may use, as `taskset` takes them.
pub(crate) fn allowed_cores() -> String {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let list = status
        .lines()
        .find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    list.expect("Linux lists them").trim().to_owned()
}

/// The load averages over 1, 5 and 15 minutes.
pub(crate) fn load_average() -> String {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let averages: Vec<&str> = text.split(' ').take(3).collect();
    averages.join(", ")
}
