//! Writes the files of CNI plugins.
//!
//! Each file is written under a temporary name and renamed within its directory. A runtime therefore never sees a partial
//! one, and containerd, which misses a file that is moved in from elsewhere, notices it.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

pub(super) const EXECUTABLE: u32 = 0o755;
/// How much of a program is held at a time. A pod's memory limit may be smaller than two copies of it, and counts the pages
/// that are not yet on the disk.
const CHUNK_BYTES: u64 = 1 << 20;

/// Replaces a file by what `create` makes at a temporary path.
pub(super) fn replace(path: &Path, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let temporary = path.with_file_name(format!(".{name}.{}.tmp", std::process::id()));
    // Remove a leftover temporary file. In a container this process has the same PID in every run,
    // and an earlier run may have been killed.
    let _ = fs::remove_file(&temporary);

    let replaced = create(&temporary).and_then(|()| fs::rename(&temporary, path));
    if replaced.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    replaced
}

/// Creates a file with this content.
pub(super) fn write(path: &Path, mut content: impl Read, mode: u32) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    file.set_permissions(fs::Permissions::from_mode(mode))?;
    while io::copy(&mut content.by_ref().take(CHUNK_BYTES), &mut file)? > 0 {
        file.sync_all()?;
    }
    Ok(())
}

/// Copies a program, unless the destination is such a copy already.
pub(super) fn copy_program(source: &Path, destination: &Path) -> io::Result<()> {
    let source_bytes = fs::metadata(source)?.len();
    let may_be_current = fs::symlink_metadata(destination).is_ok_and(|file| {
        file.is_file()
            && file.len() == source_bytes
            && file.permissions().mode() & 0o777 == EXECUTABLE
    });
    if may_be_current && has_same_content(source, destination)? {
        return Ok(());
    }

    replace(destination, |path| {
        write(path, File::open(source)?, EXECUTABLE)
    })
}

fn has_same_content(first: &Path, second: &Path) -> io::Result<bool> {
    let next_chunk = |file: &File| {
        let mut chunk = Vec::new();
        file.take(CHUNK_BYTES)
            .read_to_end(&mut chunk)
            .map(|_| chunk)
    };

    let first = File::open(first)?;
    let second = File::open(second)?;
    loop {
        let chunk = next_chunk(&first)?;
        if chunk != next_chunk(&second)? {
            return Ok(false);
        }
        if chunk.is_empty() {
            return Ok(true);
        }
    }
}

pub(super) fn create_directory(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(path)
}
