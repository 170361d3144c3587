//! The part of namespaces that comes with the feature `harness`: threads inside them, signals, and cleanup after tests.

use std::fs::File;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Once;

use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::{Namespace, PREFIX};
use crate::netns;
use crate::polling::wait_until;

static SWEEP: Once = Once::new();

impl Namespace {
    /// Does `work` on a thread inside; sockets it opens stay inside wherever they are used.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let file = File::open(netns::path(&self.name)).expect("the namespace exists");
        std::thread::scope(|scope| {
            let thread = scope.spawn(move || {
                move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
                    .expect("root may enter a network namespace");
                work()
            });
            match thread.join() {
                Ok(value) => value,
                Err(panic) => std::panic::resume_unwind(panic),
            }
        })
    }
}

/// Sends a signal; a process that is gone already is fine. `STOP` is waited for: threads keep running until one of them has handled it.
pub fn signal(pid: i32, signal: Signal) {
    if let Some(pid) = Pid::from_raw(pid) {
        // This fails only if the process has already exited.
        let _ = kill_process(pid, signal);
    }
    if signal == Signal::STOP {
        wait_until("all threads to stop", || !is_any_thread_unstopped(pid));
    }
}

fn is_any_thread_unstopped(pid: i32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"));
    threads.into_iter().flatten().flatten().any(|thread| {
        let status = std::fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        let state = status
            .lines()
            .find_map(|line| line.strip_prefix("State:\t"));
        state.is_some_and(|state| state.starts_with(['R', 'S', 'D']))
    })
}

/// Removes what test programs that were killed have left behind, once per test program.
pub(crate) fn sweep_once() {
    SWEEP.call_once(|| {
        let mut leftovers = netns::list(PREFIX);
        leftovers.retain(|name| {
            let owner = name[PREFIX.len()..].split('-').next();
            owner.is_some_and(|pid| !Path::new("/proc").join(pid).exists())
        });
        // Another test program may be sweeping too.
        let _ = netns::remove(&leftovers);
    });
}
