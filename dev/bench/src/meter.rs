//! CPU time of everything that belongs to a path, by control groups.
//!
//! Daemons, traffic programs and all their threads are started inside a group of their path. A group sees
//! what the kernel does on behalf of its processes and in interrupts while they run, but not interrupts
//! that hit an idle core; the machine's own count, taken beside it, says how much that is.
//!
//! ```text
//!   testbed / path / namespace      every host's daemon, every container's programs
//! ```
//!
//! The groups below a path also take part in scheduling: where a daemon and programs want the same core,
//! each group gets the same share, as services and containers do. Without them the kernel would share by
//! session, and a daemon that makes a session of its own would be treated differently from one that does not.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use lab::Outcome;
use lab::host::Host;
use lab::program::in_front_of;

use crate::figures::TICKS_PER_SECOND;

/// The largest weight that version 2 of control groups can express, which is that of `weft.service`.
pub(crate) const WEIGHT_MAX: u64 = 100;

/// The control groups of one command. The guard removes them.
pub(crate) struct Meter {
    name: String,
    /// Where groups are made; the first one has the time.
    roots: Vec<PathBuf>,
    /// Name of the file with the time, and its units per second.
    unit: (&'static str, f64),
}

/// CPU time in seconds, since some moment in the past or between two.
#[derive(Clone, Copy)]
pub(crate) struct CpuTime {
    /// Of a path's group; not a number where there are no control groups.
    pub(crate) group: f64,
    /// Of the whole machine, this tool and other programs included.
    pub(crate) machine: f64,
}

impl CpuTime {
    pub(crate) fn since(self, before: Self) -> Self {
        Self {
            group: self.group - before.group,
            machine: self.machine - before.machine,
        }
    }
}

impl Meter {
    /// A meter whose groups are called after `name`. Where other programs want a core too, all that is
    /// measured gets `weight` times the share of one of them.
    pub(crate) fn new(name: &str, weight: u64) -> Self {
        let root = Path::new("/sys/fs/cgroup");
        let v1 = root.join("cpuacct").is_dir();
        let roots = if v1 {
            vec![root.join("cpuacct"), root.join("cpu")]
        } else {
            vec![root.to_owned()]
        };
        let unit = if v1 {
            ("cpuacct.usage", 1e9)
        } else {
            ("cpu.stat", 1e6)
        };
        for root in roots.iter().filter(|_| weight != 1) {
            let base = root.join(name);
            let _ = fs::create_dir_all(&base);
            let _ = fs::write(root.join("cgroup.subtree_control"), "+cpu");
            set_weight(&base, weight);
        }
        Self {
            name: name.to_owned(),
            roots,
            unit,
        }
    }

    /// The group of a lane that has its time, those of its namespaces included.
    fn group(&self, lane: &str) -> PathBuf {
        self.roots[0].join(&self.name).join(lane.replace(' ', "-"))
    }

    /// The command, started so that it and its children are counted for `lane`, in a group of those that run
    /// in namespace `space`.
    pub(crate) fn inside(&self, lane: &str, space: &str, command: &Command) -> Command {
        // Without control groups the column shows "-"; nothing else depends on it.
        let enter = "while [ \"$1\" != -- ]; do echo $$ > \"$1\"; shift; done 2>/dev/null";
        let script = format!("{enter}; shift; exec \"$@\"");
        let mut options = vec!["-c".to_owned(), script, "sh".to_owned()];
        for root in &self.roots {
            let path = root.join(&self.name).join(lane.replace(' ', "-"));
            let group = path.join(space);
            let _ = fs::create_dir_all(&group);
            for above in path.ancestors().take(3) {
                // Version 2 schedules by a group only when told so from above.
                let _ = fs::write(above.join("cgroup.subtree_control"), "+cpu");
            }
            options.push(group.join("cgroup.procs").display().to_string());
        }
        let options: Vec<&str> = options.iter().map(String::as_str).chain(["--"]).collect();
        in_front_of("sh", &options, command)
    }

    /// Gives the group of a namespace the weight that `weft.service` has beside containers.
    pub(crate) fn weigh_as_service(&self, lane: &str, space: &str) {
        for root in &self.roots {
            let lane = root.join(&self.name).join(lane.replace(' ', "-"));
            set_weight(&lane.join(space), WEIGHT_MAX);
        }
    }

    /// The command, started so that it runs only while no path wants its core.
    pub(crate) fn yielding(&self, command: &Command) -> Command {
        let command = self.inside("yielding", "all", command);
        for root in &self.roots {
            // Where groups take no part in scheduling there is no such file, nor need of it.
            let _ = fs::write(root.join(&self.name).join("yielding/cpu.idle"), "1");
        }
        command
    }

    /// The processes counted for `lane` at this moment.
    pub(crate) fn processes(&self, lane: &str) -> Vec<u32> {
        let groups = directories(&self.group(lane));
        groups.iter().flat_map(|group| members(group)).collect()
    }

    /// Those of them that run in the namespace `space`.
    pub(crate) fn processes_in(&self, lane: &str, space: &str) -> Vec<u32> {
        members(&self.group(lane).join(space))
    }

    /// CPU time used so far.
    pub(crate) fn now(&self, lane: &str) -> CpuTime {
        let (file, per_second) = self.unit;
        let text = fs::read_to_string(self.group(lane).join(file)).unwrap_or_default();
        let number = text.lines().next().and_then(|line| line.rsplit(' ').next());
        let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
        CpuTime {
            group: number
                .and_then(|number| number.parse().ok())
                .map_or(f64::NAN, |n: f64| n / per_second),
            machine: busy_seconds(&stat),
        }
    }

    /// Removes the groups; those that still hold a process after a while stay.
    pub(crate) fn remove(&self) {
        for _ in 0..20 {
            let bases = self.roots.iter().map(|root| root.join(&self.name));
            let left: Vec<PathBuf> = bases.filter(|base| base.is_dir()).collect();
            for base in &left {
                for lane in directories(base) {
                    // Busy until its last process is gone; the next turn comes back to it.
                    let _ = directories(&lane).iter().try_for_each(fs::remove_dir);
                    let _ = fs::remove_dir(lane);
                }
                let _ = fs::remove_dir(base);
            }
            if left.iter().all(|base| !base.exists()) {
                return;
            }
            thread::sleep(Duration::from_millis(100));
        }
    }
}

/// Has one core process the packets that a host receives (RPS). Otherwise the sender's core does, and is charged for it.
pub(crate) fn receive_on_core(host: &Host, core: u8) -> Outcome<()> {
    let mask = 1_u32 << core;
    let script =
        format!("for q in /sys/class/net/eth*/queues/rx-0/rps_cpus; do echo {mask:x} > $q; done");
    host.namespace.try_run("sh", &["-c", &script]).map(drop)
}

/// Gives a group this many times the usual share of the processor.
fn set_weight(group: &Path, weight: u64) {
    // A group has at most one of these files, depending on the version. Without one, every program is equal.
    for (file, usual) in [("cpu.shares", 1024), ("cpu.weight", 100)] {
        let _ = fs::write(group.join(file), (usual * weight).to_string());
    }
}

fn members(group: &Path) -> Vec<u32> {
    let text = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

fn directories(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let paths = entries.map(|entry| entry.path());
    paths.filter(|path| path.is_dir()).collect()
}

/// Seconds all cores were busy for us: user, nice, system, irq and softirq of the first line.
pub(crate) fn busy_seconds(stat: &str) -> f64 {
    let first = stat.lines().next().unwrap_or_default();
    let ticks: Vec<f64> = first
        .split_whitespace()
        .skip(1)
        .map_while(|field| field.parse().ok())
        .collect();
    if ticks.len() < 7 {
        return f64::NAN;
    }
    [0, 1, 2, 5, 6].iter().map(|&at| ticks[at]).sum::<f64>() / TICKS_PER_SECOND
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_waiting_and_stolen_time_is_not_busy() {
        let stat = "cpu  100 200 300 9000 50 1 2 70 0 0\ncpu0 1 2 3\n";
        assert!((busy_seconds(stat) - 6.03).abs() < 1e-9);
        assert!(busy_seconds("").is_nan());
    }
}
