//! What `/proc` shows about the processes of a container.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use docker::PROGRAM;
use docker::container::Container;
use linux::netns::Netns;
use platform::task;
use wait::Variant;

/// The maximum number of bytes that are read from a file in `/proc`.
const BYTES_MAX: usize = 1 << 20;
/// The maximum number of a container's processes that are searched for the wait program.
const PROCESSES_MAX: usize = 4;

/// Returns the PID of a running container, unless that number means another process here, or none. An Engine in another
/// PID namespace, or on another machine, reports its own numbers.
pub async fn visible_pid(container: &Container) -> Option<u32> {
    let pid = container.pid?;
    let id = container.id.clone();

    // A rootless container may have no control group. Its `/etc/hostname` comes from a directory that is named by an
    // id.
    let directory = Path::new(&container.hostname_path)
        .parent()
        .and_then(Path::file_name);
    let mount = directory.map(|name| format!("/{}/hostname /etc/hostname ", name.display()));
    let is_inside = move || {
        read_text(pid, "cgroup").contains(&id)
            || mount.is_some_and(|mount| read_text(pid, "mountinfo").contains(&mount))
    };
    task::run_blocking(is_inside).await.then_some(pid)
}

/// Returns which of these containers has a process in a network namespace. It needs no request to the Engine, and blocks.
pub fn container_in(netns: &Netns, ids: &[String]) -> Option<String> {
    let entries = std::fs::read_dir("/proc")
        .ok()
        .filter(|_| !ids.is_empty())?;
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let is_inside =
        |pid: &u32| Netns::of_process(*pid).is_ok_and(|own| own.identity() == netns.identity());
    pids.filter(is_inside).find_map(|pid| {
        let groups = read_text(pid, "cgroup");
        ids.iter().find(|id| groups.contains(*id)).cloned()
    })
}

/// Returns whether a container is still in the wait program, so that its own command has not started yet.
pub fn is_waiting(pid: u32) -> bool {
    let position = |pid| {
        read_text(pid, "cmdline")
            .split('\0')
            .take(3)
            .position(|word| word == PROGRAM)
    };
    // runc is about to execute the entry point.
    read_text(pid, "comm").starts_with("runc:")
        || match position(pid) {
            None => false,
            Some(0) => true,
            // With `--init`, the wait program is the first child of `docker-init -- /w/w …`.
            Some(_) => children(pid)
                .first()
                .is_none_or(|child| position(*child).is_some()),
        }
}

/// Returns whether a container's wait program waits for the multicast route. The container may have been started before
/// this daemon, which is configured not to add that route.
pub fn wants_route(pid: u32) -> bool {
    let program = wait::program(Variant::Route);
    let mut pids = std::iter::once(pid)
        .chain(children(pid))
        .take(PROCESSES_MAX);
    pids.any(|pid| read(pid, "exe", program.len() + 1) == program)
}

/// Returns whether a process runs, and has no interface of this name.
pub fn lacks_interface(pid: u32, interface: &str) -> bool {
    let interfaces = read_text(pid, "net/dev");
    let mut names = interfaces.lines().filter_map(|line| line.split_once(':'));
    !interfaces.is_empty() && names.all(|(name, _)| name.trim() != interface)
}

fn children(pid: u32) -> Vec<u32> {
    let children = read_text(pid, &format!("task/{pid}/children"));
    children
        .split(' ')
        .filter_map(|pid| pid.parse().ok())
        .collect()
}

fn read_text(pid: u32, file: &str) -> String {
    String::from_utf8_lossy(&read(pid, file, BYTES_MAX)).into_owned()
}

/// Reads the start of a file of a process. It is empty if the process has exited.
fn read(pid: u32, file: &str, bytes_max: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    let read = File::open(format!("/proc/{pid}/{file}"))
        .and_then(|file| file.take(bytes_max as u64).read_to_end(&mut bytes));
    read.map_or_default(|_| bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_other_program_is_taken_for_the_wait_program() {
        for pid in [std::process::id(), u32::MAX] {
            assert!(!wants_route(pid) && !is_waiting(pid));
        }
    }
}
