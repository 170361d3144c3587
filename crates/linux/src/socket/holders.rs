//! Finds the sockets of the processes that may administer the network.
//!
//! For a TCP socket the kernel reports only a user ID, which root in a container shares with root on the host. Capabilities
//! belong to processes, so this searches `/proc` for the sockets that each has open.

use std::collections::BTreeSet;
use std::ffi::{CStr, CString};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::{CWD, Dir, Mode, OFlags, fstat, openat, readlinkat};
use rustix::path::Arg;
use rustix::thread::CapabilitySet;

/// Returns the inodes of the sockets that are open in a process of root with `CAP_NET_ADMIN` in our user namespace, and in no
/// process of root without it. Processes outside our PID namespace are not seen. Blocks while it lists root's descriptors.
///
/// # Errors
///
/// `/proc` could not be read.
pub fn sockets_of_network_admins() -> io::Result<BTreeSet<u32>> {
    let own_pid = readlinkat(CWD, "/proc/self", [])?;
    let own_pid = own_pid.to_string_lossy();
    let own_namespace = Process::open("/proc/self")?.user_namespace();

    let mut of_admins = BTreeSet::new();
    let mut of_others = BTreeSet::new();
    for entry in std::fs::read_dir("/proc")? {
        let entry = entry?;
        if !entry
            .file_name()
            .as_encoded_bytes()
            .iter()
            .all(u8::is_ascii_digit)
        {
            continue;
        }
        // A process may exit at any moment, and then has no sockets.
        let Some(process) = Process::open(entry.path()).ok().filter(Process::is_root) else {
            continue;
        };
        let sockets = process.sockets().unwrap_or_default();
        if sockets.is_empty() {
            continue;
        }
        let Ok(status) = process.status() else {
            continue;
        };

        // A process gains all capabilities when it enters a user namespace, and cannot leave it. So the namespace is read last.
        if is_admin(&status, &own_pid) && process.user_namespace() == own_namespace {
            of_admins.extend(sockets);
        } else {
            of_others.extend(sockets);
        }
    }
    Ok(&of_admins - &of_others)
}

/// Returns whether a process's `status` file shows `CAP_NET_ADMIN`. This process and its children do not count, because the
/// client of a Unix socket can pass them any descriptor.
fn is_admin(status: &str, own_pid: &str) -> bool {
    let field = |name| {
        status
            .lines()
            .find_map(|line| Some(line.strip_prefix(name)?.trim()))
    };
    let is_ours = field("Pid:") == Some(own_pid) || field("PPid:") == Some(own_pid);
    let effective = field("CapEff:").and_then(|bits| u64::from_str_radix(bits, 16).ok());
    !is_ours && effective.is_some_and(|bits| bits & CapabilitySet::NET_ADMIN.bits() != 0)
}

/// A directory of `/proc`. It never leads to a later process with the same number.
struct Process(OwnedFd);

impl Process {
    const READ: OFlags = OFlags::RDONLY.union(OFlags::CLOEXEC);

    fn open(path: impl Arg) -> io::Result<Self> {
        Ok(Self(openat(CWD, path, Self::READ, Mode::empty())?))
    }

    fn is_root(&self) -> bool {
        fstat(&self.0).is_ok_and(|directory| directory.st_uid == 0)
    }

    /// Returns the inodes of its sockets.
    fn sockets(&self) -> io::Result<Vec<u32>> {
        let descriptors = openat(&self.0, "fd", Self::READ, Mode::empty())?;
        let inode = |name: &CStr| -> Option<u32> {
            let link = readlinkat(&descriptors, name, []).ok()?;
            let number = link.to_str().ok()?.strip_prefix("socket:[")?;
            number.strip_suffix(']')?.parse().ok()
        };

        let mut sockets = Vec::new();
        for entry in Dir::read_from(&descriptors)? {
            sockets.extend(inode(entry?.file_name()));
        }
        Ok(sockets)
    }

    /// Reads its `status` file, in which the name need not be UTF-8.
    fn status(&self) -> io::Result<String> {
        const BYTES_MAX: usize = 1 << 20;
        let file = File::from(openat(&self.0, "status", Self::READ, Mode::empty())?);
        let mut bytes = Vec::new();
        crate::system::file::read_into(&file, BYTES_MAX, &mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Returns `None` if the kernel has no user namespaces.
    fn user_namespace(&self) -> Option<CString> {
        readlinkat(&self.0, "ns/user", []).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_effective_capability_of_another_program_counts() {
        let status = |pid: u32, parent: u32, effective: &str| {
            format!(
                "Name:\tCapEff: 1000\nPid:\t{pid}\nPPid:\t{parent}\nCapPrm:\t1000\nCapEff:\t{effective}\n"
            )
        };
        assert!(is_admin(&status(8, 1, "0000000000001000"), "7"));
        // Docker's default capabilities.
        assert!(!is_admin(&status(8, 1, "00000000a80425fb"), "7"));
        assert!(!is_admin(&status(8, 1, ""), "7"));
        assert!(!is_admin(&status(7, 1, "1000"), "7"));
        assert!(!is_admin(&status(8, 7, "1000"), "7"));
    }
}
