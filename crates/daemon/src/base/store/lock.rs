//! The lock file that keeps a second process out of a directory, and names the process that holds it.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};

use super::{StoreError, create_directory};

/// Name of the lock file.
pub(super) const LOCK_NAME: &str = "weft.lock";

/// How often and how long apart a lock is tried.
const LOCK_TRIES: u32 = 5;
pub(super) const LOCK_PAUSE: Duration = Duration::from_millis(20);
/// How often a lock is looked at whose holder is ending.
const ENDING_TRIES: u32 = 100;

/// Exclusive use of a directory; ends when dropped.
#[derive(Debug)]
pub struct Lock {
    file: File,
}

impl Lock {
    /// Takes a directory, creating it if needed, for this process.
    pub fn take(directory: &Path) -> Result<Self, StoreError> {
        Self::take_named(directory, LOCK_NAME)
    }

    /// As `take`, with another lock file.
    pub fn take_named(directory: &Path, name: &str) -> Result<Self, StoreError> {
        create_directory(directory)?;
        let path = directory.join(name);
        let failed = |cause| StoreError::File {
            path: path.clone(),
            cause,
        };
        let opened = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path);
        // On a read-only file system the file of an earlier start can still be locked.
        let file = opened.or_else(|error| File::open(&path).map_err(|_| failed(error)))?;
        if !try_lock(&file) {
            let pid =
                lock_holder(&path).map_or_else(|| "unknown".to_owned(), |pid| pid.to_string());
            return Err(StoreError::InUse {
                path: directory.to_owned(),
                pid,
            });
        }
        let lock = Self { file };
        lock.sign();
        Ok(lock)
    }

    /// Writes the number of this process into the file, if that is possible.
    pub fn sign(&self) {
        // Whoever reads meanwhile finds one whole number or the other.
        let line = format!(
            "{:<10}
",
            std::process::id()
        );
        let written = self.file.write_all_at(line.as_bytes(), 0);
        if let Err(error) = written.and_then(|()| self.file.set_len(line.len() as u64)) {
            tracing::debug!(%error, "the lock file does not name its holder");
        }
    }

    /// The process that holds a directory, if any does. Waits for one that is ending: the kernel gives
    /// the locks of a killed process back some time after the process was last seen anywhere.
    pub fn holder(directory: &Path) -> Option<u32> {
        Self::holder_named(directory, LOCK_NAME)
    }

    /// As `holder`, with another lock file.
    pub fn holder_named(directory: &Path, name: &str) -> Option<u32> {
        let path = directory.join(name);
        for _ in 0..ENDING_TRIES {
            if !is_ending(lock_holder(&path)?) {
                break;
            }
            std::thread::sleep(LOCK_PAUSE);
        }
        lock_holder(&path)
    }
}

/// It is held as long as any process has this descriptor.
impl AsFd for Lock {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl From<OwnedFd> for Lock {
    fn from(held: OwnedFd) -> Self {
        Self { file: held.into() }
    }
}

/// The process that holds a lock. The file names it, unless that process could not write.
fn lock_holder(path: &Path) -> Option<u32> {
    let mut file = File::open(path).ok()?;
    if flock(&file, FlockOperation::NonBlockingLockShared).is_ok() {
        return None;
    }
    let mut pid = String::new();
    file.read_to_string(&mut pid).ok()?;
    let (named, lock) = (pid.trim().parse().ok(), file.metadata().ok()?);
    let is_holder = |pid: &u32| holds(*pid, &lock).unwrap_or(false);
    let search = || {
        let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let others = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        others
            .filter(|pid| *pid != std::process::id())
            .find(is_holder)
    };
    // Descriptors may be hidden from us. The caller may end the process, so a stale number must not pass.
    let is_plausible = |pid: &u32| is_ending(*pid) || runs_a_locking_verb(*pid);
    named
        .filter(is_holder)
        .or_else(search)
        .or_else(|| named.filter(is_plausible))
}

fn runs_a_locking_verb(pid: u32) -> bool {
    let words = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let mut words = words.split(|byte| *byte == 0);
    let program = words
        .next()
        .and_then(|path| path.rsplit(|byte| *byte == b'/').next());
    program.is_some_and(|name| name.starts_with(b"weft") || name == b"weave")
        && words.any(|word| matches!(word, b"daemon" | b"supervise" | b"launch" | b"takeover"))
}

/// Whether a process has a descriptor with an exclusive lock on this file.
fn holds(pid: u32, lock: &Metadata) -> io::Result<bool> {
    // Unlike following a link in `fd`, reading `fdinfo` cannot hang on a network file system.
    let inode = format!(":{} ", lock.ino());
    let is_lock =
        |line: &str| line.starts_with("lock:") && line.contains(" WRITE ") && line.contains(&inode);
    for entry in std::fs::read_dir(format!("/proc/{pid}/fdinfo"))?.flatten() {
        let text = match std::fs::read_to_string(entry.path()) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
            other => other.unwrap_or_default(),
        };
        let file =
            || std::fs::metadata(Path::new(&format!("/proc/{pid}/fd")).join(entry.file_name()));
        if text.lines().any(is_lock) && file()?.dev() == lock.dev() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a process is gone, or has given its memory back already.
fn is_ending(pid: u32) -> bool {
    let program = std::fs::read_link(format!("/proc/{pid}/exe"));
    // One that hides its memory may refuse to tell.
    program.is_err_and(|error| error.kind() != io::ErrorKind::PermissionDenied)
}

/// Somebody who merely asks for the holder has the lock for a moment; that must not count.
fn try_lock(file: &File) -> bool {
    for _ in 0..LOCK_TRIES {
        if flock(file, FlockOperation::NonBlockingLockExclusive).is_ok() {
            return true;
        }
        std::thread::sleep(LOCK_PAUSE);
    }
    false
}
