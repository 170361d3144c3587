//! Replaces and removes files so that a crash leaves none half written.

use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::Context;

/// Has a file be the old one or the new one, whole, at any moment and after any crash.
pub(crate) fn replace(path: &Path, bytes: &[u8], mode: u32) -> anyhow::Result<()> {
    let (fresh, directory) = (path.with_added_extension("new"), path.with_file_name(""));
    remove(&fresh)?;
    let write = || {
        std::fs::create_dir_all(&directory)?;
        let mut file = std::fs::File::options()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&fresh)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        std::fs::rename(&fresh, path)?;
        std::fs::File::open(&directory)?.sync_all()
    };
    write().with_context(|| format!("writing {}", path.display()))
}

/// Not an error if it is gone.
pub(crate) fn remove(path: &Path) -> anyhow::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("removing {}", path.display())),
    }
}
