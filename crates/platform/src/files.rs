//! Replaces and removes files so that a crash leaves none half written.

use std::fs::{Metadata, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use anyhow::Context;
use rustix::fs::{CWD, RenameFlags, renameat_with};

/// Like [`replace`], for a file that the operator may have made: it follows a symbolic link, and keeps the owner and the permissions,
/// except that it gives other users no more than `mode` does.
pub fn rewrite(path: &Path, bytes: &[u8], mode: u32) -> anyhow::Result<()> {
    let Ok((target, former)) = path
        .canonicalize()
        .and_then(|target| Ok((target, path.metadata()?)))
    else {
        return replace(path, bytes, mode);
    };
    replace(&target, bytes, 0o600)?;
    set_owner(&target, &former, mode)
}

/// Swaps two files atomically with `RENAME_EXCHANGE`. The path `first` keeps its owner and
/// permissions as in [`rewrite`]. This fails across file systems, and on some, such as NFS.
pub fn exchange(first: &Path, second: &Path, mode: u32) -> anyhow::Result<()> {
    let first = first.canonicalize()?;
    let second = second.canonicalize()?;
    set_owner(&second, &first.metadata()?, mode)?;
    renameat_with(CWD, &first, CWD, &second, RenameFlags::EXCHANGE)?;
    Ok(std::fs::File::open(first.with_file_name(""))?.sync_all()?)
}

/// Gives `path` the owner and permissions in `like`, but gives other users no more than `mode`
/// does.
fn set_owner(path: &Path, like: &Metadata, mode: u32) -> anyhow::Result<()> {
    let permissions = Permissions::from_mode(like.mode() & (mode | 0o660));
    std::os::unix::fs::chown(path, Some(like.uid()), Some(like.gid()))
        .and_then(|()| std::fs::set_permissions(path, permissions))
        .with_context(|| format!("setting the permissions of {}", path.display()))
}

/// Replaces a file atomically and durably.
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> anyhow::Result<()> {
    let temporary = path.with_added_extension("incomplete");
    let directory = path.with_file_name("");
    remove(&temporary)?;

    let write = || {
        std::fs::create_dir_all(&directory)?;
        let mut file = std::fs::File::options()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        std::fs::rename(&temporary, path)?;
        std::fs::File::open(&directory)?.sync_all()
    };
    write().with_context(|| format!("writing {}", path.display()))
}

/// Like [`replace`], for a file that all users must be able to read, whatever the umask.
pub fn publish(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    replace(path, bytes, 0o644)?;
    std::fs::set_permissions(path, Permissions::from_mode(0o644))
        .with_context(|| format!("setting the permissions of {}", path.display()))
}

/// Fails if [`replace`] could not write this file, for example on a read-only file system.
pub fn check_writable(path: &Path) -> anyhow::Result<()> {
    let target = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let existing = target.ancestors().filter(|entry| entry.exists());
    // The file and its directory, or the directories in which they will be created.
    for entry in existing.take(1 + usize::from(target.exists())) {
        rustix::fs::access(entry, rustix::fs::Access::WRITE_OK)
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// Removes a file, if it exists.
pub fn remove(path: &Path) -> anyhow::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("removing {}", path.display())),
    }
}
