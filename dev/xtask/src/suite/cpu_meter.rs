//! Measures the CPU time of a test together with its daemons, which are not its children, by a control group.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lab::program::in_front_of;

/// Where the cgroup v2 hierarchy is, alone or beside those of v1. It counts CPU time without any controller.
const HIERARCHIES: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];

/// How the name of a group begins. The ID of the process that made it follows.
const PREFIX: &str = "weft-test-";

/// Returns the directory of this process's control group.
fn own_group() -> Option<PathBuf> {
    let is_v2 = |path: &&str| Path::new(path).join("cgroup.controllers").exists();
    let hierarchy = HIERARCHIES.into_iter().find(is_v2)?;
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let own = groups.lines().find_map(|line| line.strip_prefix("0::"))?;
    Some(format!("{hierarchy}{own}").into())
}

/// Removes the empty groups of this run, and of runs that were interrupted.
pub(super) fn remove_leftovers() {
    let entries = own_group().and_then(|group| fs::read_dir(group).ok());
    for entry in entries.into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(owner) = name
            .strip_prefix(PREFIX)
            .and_then(|rest| rest.split('-').next())
        else {
            continue;
        };
        if owner == std::process::id().to_string() || !Path::new("/proc").join(owner).exists() {
            // The kernel refuses to remove a group that is in use.
            let _ = fs::remove_dir(entry.path());
        }
    }
}

/// A control group below that of this process. It is removed with this value.
pub(super) struct CpuMeter(PathBuf);

impl CpuMeter {
    /// Returns `None` where this process may not create control groups.
    pub(super) fn new() -> Option<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let group = own_group()?.join(format!("{PREFIX}{}-{number}", std::process::id()));
        fs::create_dir(&group).ok()?;
        Some(Self(group))
    }

    /// Returns a command that runs another in this group. If it cannot join the group, it runs unmeasured.
    pub(super) fn around(&self, inner: &Command) -> Command {
        let script = r#"{ echo $$ >"$0/cgroup.procs"; } 2>/dev/null; exec "$@""#;
        in_front_of("sh", &["-c", script, &self.0.to_string_lossy()], inner)
    }

    /// Returns the CPU time so far.
    pub(super) fn read(&self) -> Option<Duration> {
        let statistics = fs::read_to_string(self.0.join("cpu.stat")).ok()?;
        let usage = statistics
            .lines()
            .find_map(|line| line.strip_prefix("usage_usec "))?;
        usage.parse().ok().map(Duration::from_micros)
    }
}

impl Drop for CpuMeter {
    fn drop(&mut self) {
        // This fails while a process of the test is still ending; `remove_leftovers` tries again.
        let _ = fs::remove_dir(&self.0);
    }
}
