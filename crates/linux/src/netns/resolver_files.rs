//! Reads the files with which a container resolves names.
//!
//! The container controls these files and every directory and link on the way to them. Paths are therefore resolved inside its
//! root directory, and only small regular files of ordinary file systems are opened.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::{AsRawFd as _, OwnedFd};

use rustix::fs::{FileType, Mode, OFlags, ResolveFlags, fstat, fstatfs, openat2};

const RESOLV_CONF: &str = "/etc/resolv.conf";
const BYTES_MAX: u64 = 64 << 10;
/// The magic numbers of procfs, sysfs, debugfs and tracefs, where a read can block or have side effects.
const KERNEL_FILE_SYSTEMS: [u64; 4] = [0x9fa0, 0x6265_6572, 0x6462_6720, 0x7472_6163];

/// The text of a container's resolver configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolverFiles {
    /// Its `/etc/resolv.conf`.
    pub resolv_conf: String,
    /// Its `/etc/hosts`; empty if that cannot be read.
    pub hosts: String,
}

/// Reads the files of a process, or returns `None` if it shares the host's `resolv.conf`. It may block.
pub(super) fn of_process(pid: u32) -> io::Result<Option<ResolverFiles>> {
    let root = open_root(&format!("/proc/{pid}/root"))?;
    let file = find(&root, RESOLV_CONF)?;
    let identity = |file: &OwnedFd| fstat(file).map(|status| (status.st_dev, status.st_ino));
    let own = identity(&file)?;

    // If the daemon runs in a container, its own file differs from that of the host's first process.
    let identity_under =
        |root| Ok::<_, io::Error>(identity(&find(&open_root(root)?, RESOLV_CONF)?)?);
    if ["/", "/proc/1/root"]
        .into_iter()
        .any(|root| identity_under(root).is_ok_and(|other| other == own))
    {
        return Ok(None);
    }

    let hosts = find(&root, "/etc/hosts").and_then(|file| read(&file));
    Ok(Some(ResolverFiles {
        resolv_conf: read(&file)?,
        hosts: hosts.unwrap_or_default(),
    }))
}

fn open_root(path: &str) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?)
}

/// Resolves a path as if `root` were the root directory, without opening the file.
fn find(root: &OwnedFd, path: &str) -> io::Result<OwnedFd> {
    let how = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    Ok(openat2(
        root,
        path,
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
        how,
    )?)
}

fn read(found: &OwnedFd) -> io::Result<String> {
    let status = fstat(found)?;
    let file_system = u64::try_from(fstatfs(found)?.f_type);
    if FileType::from_raw_mode(status.st_mode) != FileType::RegularFile
        || file_system.is_ok_and(|magic| KERNEL_FILE_SYSTEMS.contains(&magic))
        || status.st_size.unsigned_abs() > BYTES_MAX
    {
        return Err(io::ErrorKind::InvalidData.into());
    }

    // Without NONBLOCK, a lease on the file would delay the call.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let path = format!("/proc/self/fd/{}", found.as_raw_fd());
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let mut bytes = Vec::new();
    file.take(BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_small_regular_files_inside_the_root_are_read() {
        let outer = std::env::temp_dir().join(format!("weft-resolver-{}", std::process::id()));
        let inner = outer.join("root");
        fs::create_dir_all(&inner).unwrap();
        fs::write(outer.join("outside"), "outside").unwrap();
        fs::write(inner.join("file"), "inside").unwrap();
        fs::write(inner.join("large"), vec![b'#'; BYTES_MAX as usize + 1]).unwrap();
        symlink("/file", inner.join("link")).unwrap();
        symlink("../outside", inner.join("relative")).unwrap();
        symlink(outer.join("outside"), inner.join("absolute")).unwrap();
        symlink("loop", inner.join("loop")).unwrap();
        let root = open_root(inner.to_str().unwrap()).unwrap();
        rustix::fs::mknodat(&root, "fifo", FileType::Fifo, Mode::RUSR, 0).unwrap();
        let text = |root, path| find(root, path).and_then(|file| read(&file)).ok();
        assert_eq!(text(&root, "/link").as_deref(), Some("inside"));
        for path in ["/relative", "/absolute", "/loop", "/fifo", "/large", "/"] {
            assert_eq!(text(&root, path), None, "{path}");
        }
        assert_eq!(text(&open_root("/").unwrap(), "/proc/self/status"), None);
        fs::remove_dir_all(outer).unwrap();
    }

    #[test]
    fn a_process_with_the_file_of_the_host_has_none_of_its_own() {
        assert_eq!(of_process(std::process::id()).ok().flatten(), None);
    }
}
