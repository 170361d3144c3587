//! A machine that boots: the real systemd as the first process of namespaces of its own, on a copy of this machine's files that
//! lasts from boot to boot. Nothing else does: interfaces, rules, processes and `/run` end with each.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use crate::host::Answer;
use crate::namespace::{next_id, run};
use crate::polling::{LONG, try_for, wait_for, wait_until};
use crate::program::{command, output, signal};
use crate::{Lab, require, say};

const SCRIPT: &str = concat!(include_str!("cgroups.sh"), include_str!("machine.sh"));

/// A machine, which is either running or powered off.
pub struct Machine {
    directory: PathBuf,
    /// The name of its control groups.
    name: String,
    /// The process that waits for the machine's first process.
    running: Option<Child>,
    _lab: Lab,
}

impl Machine {
    /// Creates a machine with these Debian packages, which are installed only on it. Returns `None` if the test is skipped.
    pub fn new(packages: &[&str]) -> Option<Self> {
        let lab = Lab::plain()?;
        let machine = Self {
            directory: lab.directory().join("machine"),
            name: next_id(),
            running: None,
            _lab: lab,
        };

        let made = Answer::new(&run(machine.step("make").args(packages)));
        // By now the attempt to mount has loaded the module, if there is one.
        let filesystems = fs::read_to_string("/proc/filesystems").expect("procfs is mounted");
        if !require::kernel("overlayfs", filesystems.contains("\toverlay\n")) {
            return None;
        }
        made.ok();
        Some(machine)
    }

    /// Returns the outside path of its `/root`, in which commands run.
    pub fn home(&self) -> PathBuf {
        self.directory.join("home")
    }

    /// Starts it, and waits until all its units are up.
    pub fn boot(&mut self) {
        let log =
            File::create(self.directory.join("console")).expect("the lab's directory is writable");
        let mut boot = self.step("boot");
        boot.stdout(log.try_clone().expect("a file")).stderr(log);
        self.running = Some(boot.spawn().expect("it starts"));

        wait_for("the end of the boot", || {
            self.first_process().ok_or("no process")?;
            let state = self.try_run("systemctl is-system-running").out;
            if ["running", "degraded"].contains(&state.trim()) {
                Ok(())
            } else {
                Err(state)
            }
        });
    }

    /// Shuts it down cleanly.
    pub fn shut_down(&mut self) {
        self.try_run("systemctl poweroff");
        let mut child = self.running.take().expect("it runs");
        wait_until("the machine to be off", || {
            !matches!(child.try_wait(), Ok(None))
        });
    }

    /// Kills it without a shutdown, like a power failure.
    pub fn cut_power(&mut self) {
        signal(self.first_process().as_slice(), "KILL");
        if let Some(mut child) = self.running.take() {
            let _ = child.wait();
        }
    }

    /// Runs a shell script on it.
    pub fn try_run(&self, script: &str) -> Answer {
        let first = self.first_process().expect("it runs").to_string();
        // The script runs in the machine's control groups, like a login session.
        Answer::new(&run(self
            .step("enter")
            .args([&first, &format!("cd\n{script}")])))
    }

    /// Runs a script that has to succeed, and returns what it printed.
    pub fn run(&self, script: &str) -> String {
        let answer = self.try_run(script);
        assert_eq!(answer.code, 0, "{script}\n{}{}", answer.out, answer.err);
        answer.out
    }

    /// Repeats the script until it succeeds.
    pub fn wait(&self, script: &str) -> String {
        wait_for(script, || {
            let answer = self.try_run(script);
            if answer.code == 0 {
                Ok(answer.out)
            } else {
                Err(answer.out + &answer.err)
            }
        })
    }

    fn step(&self, step: &str) -> Command {
        let mut shell = command("sh");
        shell
            .args(["-ec", SCRIPT, SCRIPT, step, &self.name])
            .arg(&self.directory);
        shell
    }

    /// Returns the PID of its systemd, whose namespaces are the machine's, once that takes requests.
    pub fn first_process(&self) -> Option<u32> {
        let outer = self.running.as_ref()?.id();
        let children = fs::read_to_string(format!("/proc/{outer}/task/{outer}/children")).ok()?;
        let pid = children.split(' ').next()?.parse().ok()?;
        let is_booted = Path::new(&format!("/proc/{pid}/root/run/systemd/private")).exists();
        let is_systemd = fs::read_to_string(format!("/proc/{pid}/comm")).ok()? == "systemd\n";
        (is_systemd && is_booted).then_some(pid)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            say(&fs::read_to_string(self.directory.join("console")).unwrap_or_default());
            if self.first_process().is_some() {
                say(&self.try_run("journalctl -b -n 80 -o cat").out);
            }
        }

        if let Some(child) = &mut self.running {
            // Killing it also ends the machine's first process.
            let _ = child.kill();
            let _ = child.wait();
        }
        let _ = try_for("its control groups to be empty", LONG, || {
            output(&mut self.step("remove"))
        });
    }
}
