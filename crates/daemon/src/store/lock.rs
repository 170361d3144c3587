//! The lock file that keeps a second process out of a directory, and names the process that holds it.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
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
pub(super) const ENDING_TRIES: u32 = 100;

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
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path)
            .map_err(failed)?;
        if !try_lock(&file) {
            let mut pid = String::new();
            let _ = file.read_to_string(&mut pid);
            let pid = pid.trim().to_owned();
            return Err(StoreError::InUse {
                path: directory.to_owned(),
                pid,
            });
        }
        let lock = Self { file };
        lock.sign().map_err(failed)?;
        Ok(lock)
    }

    /// Has it name this process as its holder.
    pub fn sign(&self) -> io::Result<()> {
        // Whoever reads meanwhile finds one whole number or the other.
        let line = format!("{:<10}\n", std::process::id());
        self.file.write_all_at(line.as_bytes(), 0)?;
        self.file.set_len(line.len() as u64)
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

/// The process that a held lock names.
fn lock_holder(path: &Path) -> Option<u32> {
    let mut file = File::open(path).ok()?;
    if flock(&file, FlockOperation::NonBlockingLockShared).is_ok() {
        return None;
    }
    let mut pid = String::new();
    file.read_to_string(&mut pid).ok()?;
    pid.trim().parse().ok()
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
