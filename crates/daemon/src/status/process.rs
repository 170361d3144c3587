//! Process metrics: this process's resource usage, as the kernel reports it.

use rustix::process::{Resource, getrlimit};

/// The resource usage of this process.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Process {
    /// The CPU time used, in seconds.
    pub(crate) cpu_secs: f64,
    /// The resident memory, in bytes.
    pub(crate) resident_bytes: u64,
    /// The number of open file descriptors.
    pub(crate) open_files: u64,
    /// The limit on open file descriptors.
    pub(crate) open_files_max: u64,
    /// The virtual memory size, in bytes.
    pub(crate) virtual_bytes: u64,
    /// The limit on virtual memory, in bytes.
    pub(crate) virtual_bytes_max: u64,
    /// The number of threads.
    pub(crate) threads: u64,
    /// The start time, in seconds since 1970.
    pub(crate) start_secs: u64,
}

/// Reads `/proc`. A value that cannot be read is zero.
pub(super) fn read() -> Process {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let limit = |resource| getrlimit(resource).current.unwrap_or(u64::MAX);
    Process {
        open_files: std::fs::read_dir("/proc/self/fd").map_or(0, |files| files.count() as u64),
        open_files_max: limit(Resource::Nofile),
        virtual_bytes_max: limit(Resource::As),
        ..parse(&read("/proc/self/stat"), &read("/proc/stat"))
    }
}

/// Field numbers of `/proc/PID/stat`, as in proc(5). The state is the first field after the name.
const STATE: usize = 3;
const UTIME: usize = 14;
const STIME: usize = 15;
const NUM_THREADS: usize = 20;
const STARTTIME: usize = 22;
const VSIZE: usize = 23;
const RSS: usize = 24;

/// Parses the `stat` files of a process and of the system.
fn parse(stat: &str, system: &str) -> Process {
    let ticks_per_sec = rustix::param::clock_ticks_per_second();
    let after_name = stat.rsplit(") ").next().unwrap_or_default();
    let fields: Vec<&str> = after_name.split(' ').collect();
    let number = |text: Option<&str>| text.and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
    let field = |position: usize| number(fields.get(position - STATE).copied());
    let boot_secs = number(system.lines().find_map(|line| line.strip_prefix("btime ")));

    Process {
        cpu_secs: (field(UTIME) + field(STIME)) as f64 / ticks_per_sec as f64,
        threads: field(NUM_THREADS),
        start_secs: boot_secs + field(STARTTIME) / ticks_per_sec,
        virtual_bytes: field(VSIZE),
        resident_bytes: field(RSS) * rustix::param::page_size() as u64,
        ..Process::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_figures_come_from_proc() {
        let stat = "7 (a b) c) S 1 7 7 0 -1 0 0 0 0 0 150 50 0 0 20 0 4 0 500 9000 10 0";
        let process = parse(stat, "cpu 1 2\nbtime 1000\n");
        let start_secs = 1000 + 500 / rustix::param::clock_ticks_per_second();
        assert_eq!(process.start_secs, start_secs);
        assert_eq!((process.threads, process.virtual_bytes), (4, 9000));
        assert_eq!(
            process.resident_bytes,
            10 * rustix::param::page_size() as u64
        );
        let cpu_secs = 200.0 / rustix::param::clock_ticks_per_second() as f64;
        assert_eq!(process.cpu_secs.to_bits(), cpu_secs.to_bits());
        assert!(read().resident_bytes > 0);
    }
}
